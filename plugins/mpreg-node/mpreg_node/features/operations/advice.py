"""Findings as `doctor` shows them: each with its impact and remedy, and causes with their symptoms."""

from collections.abc import Sequence

from msgspec.structs import replace

from mpreg_core import FindingView
from mpreg_core.units import MS_PER_S
from mpreg_node.features.operations.causes import Diagnosis
from mpreg_node.features.operations.finding import Finding
from mpreg_node.features.operations.kinds import NETWORK, VOTERS, kind_of


def advise_all(diagnoses: Sequence[Diagnosis]) -> list[FindingView]:
    """Return the causes with their symptoms. The symptoms follow once more, for scripts that look for their kinds.

    The warnings that a link explains are not repeated: they blame ports and nodes that work.
    """
    causes: list[FindingView] = []
    repeated: list[FindingView] = []
    for cause, found in diagnoses:
        view, is_link = advise(cause), kind_of(cause).cause == "link"
        symptoms = [replace(advise(each), cause=cause.kind) for each in found]
        if kind_of(cause).cause in NETWORK:
            symptoms = [replace(each, affects=view.affects, do=view.do) for each in symptoms]
        causes.append(replace(view, symptoms=tuple(symptoms)))
        repeated += (each for each in symptoms if not is_link or each.severity == "critical")
    return causes + repeated


def advise(finding: Finding) -> FindingView:
    """Return a finding with its impact and remedy."""
    kind = kind_of(finding)
    do = " ".join(VOTERS[how] for how in finding.lacking if how in VOTERS) or kind.do
    return FindingView(
        severity="critical" if finding.is_critical else "warning",
        what=finding.what,
        where=finding.where,
        since=finding.since_ms / MS_PER_S,
        affects=kind.affects,
        do=do,
        kind=finding.kind,
    )
