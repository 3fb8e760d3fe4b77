"""Nodes of 0.3.0 and earlier send only texts. This recovers the values from the wording of those releases."""

import re

from msgspec.structs import replace

from mpreg_core import NodeId
from mpreg_node.features.operations.finding import Finding, Subject, shortened, subjects
from mpreg_node.features.operations.kinds import UNSEEN, kind_of

NO_REGION_SCOPE = "; the region has no consensus for scope `region`"
"""Some of them append this to the finding about a dead regional hub."""

_WORD = r"([^\s,;:()]+)"
_FAILED = re.compile(rf"its (?:node|hub) {_WORD} has failed")


def failed_node_in(reason: str) -> NodeId:
    """Return the `failed_node` of a group of instances that has only a reason."""
    return found[1] if (found := _FAILED.fullmatch(reason)) else ""


def with_subjects(finding: Finding) -> Finding:
    """Add `subjects` and `unseen` to a finding that has neither."""
    kind, what, unseen = kind_of(finding), finding.what.removesuffix(NO_REGION_SCOPE), ""
    if kind.cause == "dead":
        also = subjects("host", [what.rpartition(" ")[2]])
        unseen = what.replace(" is unreachable at ", f" {UNSEEN}, at ")
    elif finding.kind == "different_keys":
        hosts = re.findall(r"(?:with|;) \[?(\S+?)\]?: (its certificate has expired)?", what)
        also = [Subject("expired_host" if has_expired else "host", host) for host, has_expired in hosts]
    elif kind.about == "service":
        nodes = [*_FAILED.findall(what), *re.findall(rf"(?:lost|open) at {_WORD}", what)]
        for names in re.findall(r"circuit breaker of (.+?)(?: and \d+ more)? is ", what):
            nodes += (name for name in names.split(", ") if name != finding.where)
        also = subjects("node", nodes)
    else:
        also = subjects("node", re.findall(_WORD, what.removeprefix(f"pool {finding.where}")))
    if finding.kind == "lost_clusters":
        unseen = kind.unseen.format(where=finding.where, lost=what.partition(": ")[2])
    elif kind.unseen and not unseen:
        unseen = f"on this side, {what.replace(' has failed', f' {UNSEEN}')}"
    return replace(finding, subjects=(Subject(kind.about, finding.where), *also), unseen=shortened(unseen))
