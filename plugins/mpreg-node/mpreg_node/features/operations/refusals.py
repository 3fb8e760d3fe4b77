"""Reports the peers with which the TLS handshake fails, because one side refuses the other's key or certificate.

Such a node cannot join, so no pool knows it, and no failure detector misses it.
"""

from collections.abc import Iterator
from typing import NamedTuple

from mpreg_core import NS_PER_S, FrameDropped
from mpreg_core.api.identity import CERTIFICATE_EXPIRED
from mpreg_node.features.operations.finding import Finding, Subject
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.state import NodeState

OVER_NS = 60 * NS_PER_S
"""Silence after which a refused node has given up or joined. Otherwise it retries within a few seconds."""

MENDED_NS = 7 * NS_PER_S
"""A shorter silence is enough if a member at the host is heard after it."""

HOSTS_MAX = 32


class Refusal(NamedTuple):
    """The latest refusal of a host. `since_ms` is the time of the first."""

    why: str
    since_ms: int
    last_ns: int


class Refusals(Feature):
    """`_seen` has the hosts, the latest one last."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._seen: dict[str, Refusal] = {}
        self.events = {FrameDropped: lambda _, event: self._on_dropped(event)}

    def _on_dropped(self, event: FrameDropped) -> None:
        if event.reason != "certificate":
            return
        host, now_ns = event.source.rpartition(":")[0], self._state.now_ns  # each attempt has another port
        before = self._seen.pop(host, None)
        is_new = before is None or now_ns - before.last_ns > OVER_NS
        since_ms = self._state.wall_ms if before is None or is_new else before.since_ms
        self._seen[host] = Refusal(event.detail, since_ms, now_ns)
        if len(self._seen) > HOSTS_MAX:
            del self._seen[next(iter(self._seen))]

    def _is_over(self, host: str, refusal: Refusal) -> bool:
        state = self._state
        there = (it for stack in state.lowest_first() for it in stack.table if it.member.address.host == host)
        is_mended = any(it.member.status == "alive" and it.heard_ns > refusal.last_ns + MENDED_NS for it in there)
        return is_mended or state.now_ns - refusal.last_ns > OVER_NS

    def found(self) -> Iterator[Finding]:
        """One finding for all hosts."""
        seen = {host: each for host, each in self._seen.items() if not self._is_over(host.strip("[]"), each)}
        self._seen = seen
        if seen:
            hosts = "; ".join(f"{host}: {each.why}" for host, each in reversed(seen.items()))
            also = [
                Subject("expired_host" if each.why == CERTIFICATE_EXPIRED else "host", host.strip("[]"))
                for host, each in reversed(seen.items())
            ]
            since_ms = min(each.since_ms for each in seen.values())
            yield finding_of("different_keys", self._state.id, since_ms, also, hosts=hosts)
