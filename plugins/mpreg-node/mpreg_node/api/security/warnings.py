"""Warnings about credentials, for `mpreg doctor`, the log and the metrics.

They are not health checks. The node works, so nothing must take it out of service, or stop the update that mends them.
"""

import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime

import msgspec

from mpreg_core.api.identity import warning_s
from mpreg_core.units import MS_PER_S
from mpreg_node.api.running_node import RunningNode
from mpreg_node.api.security.changes import pending_secret
from mpreg_node.api.security.digests import PART_OF_RING
from mpreg_node.api.security.replica import Replica
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.restore import RESTORED
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.operations.finding import listed
from mpreg_node.kernel.context import CounterKey
from mpreg_node.kernel.feature import Problem
from mpreg_node.runtime import clock
from mpreg_node.security.secret_ids import secret_id
from mpreg_node.security.summary import ChangeSummary, lost_changes

logger = logging.getLogger("mpreg.security")

KINDS = ("authority_expires", "crl_expires", "caller_expires", "unfinished_rotation", "security_lost")

AUTHORITY_WARNING_S = 90 * 86_400
"""A new CA must reach every node and every program, which takes longer than a renewal."""

ROTATION_MS = 10 * MS_PER_S
"""A rotation that runs is usually finished by then."""


class _Restored(msgspec.Struct, frozen=True):
    """The part of a restore's marker that the backup's header gave it."""

    security: ChangeSummary = ChangeSummary()


class SecurityWarnings:
    """The warnings of one node. All nodes give the same `where` to a problem that they share."""

    def __init__(self, node: RunningNode, core: NodeCore, replica: Replica) -> None:
        self._node = node
        self._core = core
        self._replica = replica
        self._found: list[Problem] = []
        self._reviewed_ns = 0

    def review(self) -> Sequence[Problem]:
        """Return the warnings as of now, and log the new ones."""
        now_ms, known = clock.wall_ms(), {(it.kind, it.where) for it in self._found}
        self._found = [*self._of_files(now_ms / MS_PER_S), *self._of_callers(now_ms), *self._of_record(now_ms)]
        self._found += self._node.claims.problems()
        for kind, where, what in self._found:
            if (kind, where) not in known:
                logger.warning("%s; `mpreg doctor` says what to do", what, extra={"event": "SecurityWarning"})
        return self._found

    def gauges(self) -> Mapping[CounterKey, float]:
        kinds = {it.kind for it in self._found}
        return {("mpreg_security_warning", (("kind", kind),)): float(kind in kinds) for kind in KINDS}

    def _of_files(self, now_s: float) -> Iterator[Problem]:
        tls, me = self._node.plan.tls, self._node.name
        if tls is None or tls.authority is None:
            return
        file, begins_s, ca_ends_s = tls.authority
        if ca_ends_s - now_s <= warning_s(ca_ends_s - begins_s, AUTHORITY_WARNING_S):
            yield Problem(
                "authority_expires", "security.ca_file", f"the CA of {me} {_expiry(ca_ends_s, now_s)}: {file}"
            )
        late = [ends_s for begins_s, ends_s in tls.crl_periods if ends_s - now_s <= warning_s(ends_s - begins_s)]
        if late and min(late) < ca_ends_s:
            what = f"a revocation list of {me} {_expiry(min(late), now_s)}: {self._node.plan.config.security.crl_file}"
            yield Problem("crl_expires", "security.crl_file", what)

    def _of_callers(self, now_ms: int) -> Iterator[Problem]:
        ring = self._replica.record.token_secrets.values()
        retired = {secret_id(it.value): it.ends_ms for it in ring if it.ends_ms and it.is_valid(now_ms)}
        since_ns, self._reviewed_ns = self._reviewed_ns, self._core.state.now_ns
        if ending := self._node.callers.review(self._core.clients.callers_since(since_ns), retired, now_ms):
            first, me = ending[0], self._node.name
            expiry = _expiry(first.ends_ms / MS_PER_S, now_ms / MS_PER_S)
            what = f"{first.subject[:100]!r} calls {me} with a {first.credential} that {expiry}"
            others = listed([repr(it.subject[:100]) for it in ending[1:]])
            yield Problem("caller_expires", me, what + (others and f"; the credentials of {others} follow"))

    def _of_record(self, now_ms: int) -> Iterator[Problem]:
        record, security, me = self._replica.record, self._node.plan.config.security, self._node.name
        for ring, words in PART_OF_RING.items():
            pending = pending_secret(record, security, ring)
            if pending is not None and now_ms - pending.added_ms > ROTATION_MS:
                yield Problem("unfinished_rotation", ring, f"the rotation of the {words} is not finished")
        marker = self._core.replication.store.entry(full_key("federation", "", RESTORED))
        with suppress(msgspec.ValidationError):  # a program may describe its restore in any way
            backup = msgspec.convert(marker.value if marker else {}, _Restored).security
            if lost := ", ".join(lost_changes(backup, record, security)):
                yield Problem(
                    "security_lost", "security", f"{me} lacks changes from before the restored backup: {lost}"
                )


def _expiry(ends_s: float, now_s: float) -> str:
    return f"{'expires' if now_s < ends_s else 'expired'} on {datetime.fromtimestamp(ends_s, UTC):%Y-%m-%d %H:%M} UTC"
