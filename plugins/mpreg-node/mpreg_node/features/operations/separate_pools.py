"""Detects a second global pool of this federation.

`federation.peers` only gives addresses, so a global hub joins no hub that it names there. Each then leads a pool of its
own, and both grant the same lock. The same happens to two global hubs that only a regional hub knows of.

So a member of the global pool sends `WhoIsThere` to each configured address at which it knows no node. Any node
responds, and the query joins nothing: in a merge, the later decision of each key would replace the other pool's. If a
hub responds from another global pool, it gets this hub's `NodeHere` in return, so that both sides report it.
"""

from collections.abc import Iterator
from typing import NamedTuple

from mpreg_core import NS_PER_S, Endpoint, Member, NodeId
from mpreg_node.features.operations.finding import Finding, Subject, listed
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.features.shared.bounded_cache import BoundedCache
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.events import NodeIdentified
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.frames import NodeHere, question_frame
from mpreg_node.kernel.member_table import listens_at
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round
from mpreg_node.wire.hub_summary import nodes_below

ROUND_NS = 5 * NS_PER_S
"""Interval between queries. A hub that is just joining becomes a member within it."""

SEEN_NS = 3 * ROUND_NS
"""Silence after which a hub is no longer reported."""

UNRELATED_NS = 600 * NS_PER_S
"""Interval between queries of a node that is of no concern, such as one of another federation."""

SEEN_MAX = 64
UNASKED = 0
"""The token of a `NodeHere` that is sent in return."""


class Outsider(NamedTuple):
    """A member of another global pool, and when it was first and last heard."""

    member: Member
    first_ns: int
    last_ns: int


class SeparatePools(Feature):
    """`_tokens` has the token for each address that is queried, and `_paused_ns` when a token is next used."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._rng = state.stream("separate pools")
        self._tokens: dict[Endpoint, int] = {}
        self._paused_ns: dict[int, int] = {}
        self._seen: BoundedCache[NodeId, Outsider] = BoundedCache(SEEN_MAX)
        if state.settings.tier in ("global", "regional"):
            self.timed = (Round(state, lambda: ROUND_NS, self._query),)
            self.events = {NodeIdentified: lambda _, event: self._on_identified(event.here)}

    def _query(self) -> None:
        state = self._state
        self._tokens = {at: self._tokens.get(at) or self._rng.getrandbits(63) for at in self._unmet()}
        self._paused_ns = {token: self._paused_ns.get(token, 0) for token in self._tokens.values()}
        for at, token in self._tokens.items():
            if self._paused_ns[token] <= state.now_ns:
                state.actions.append(Transmit((at,), "membership", "stream", question_frame(token)))

    def _unmet(self) -> list[Endpoint]:
        """Return the configured addresses without a known node. A global hub joins its seeds, so they are left out."""
        state, settings, top = self._state, self._state.settings, self._state.stack_of("global")
        if top is None or state.phase == "stopped":
            return []
        peers = {node: address for node, address in settings.peers.items() if not self._is_expected(node)}
        below = set[NodeId]().union(*nodes_below(state.summaries().values())) if peers else ()
        named = [address for node, address in peers.items() if node not in below]
        named += settings.seeds if settings.tier == "regional" else ()
        met = {listens_at(it.member.address) for it in top.table if it.member.status != "left"} if named else ()
        return [Endpoint(it.host, it.membership) for it in named if listens_at(it) not in met]

    def _is_expected(self, node: NodeId) -> bool:
        """True if a node is in a pool with this one, or runs apart on purpose. A failed one has its own finding."""
        member = self._state.member(node)
        return (member is not None and member.status != "left") or node in self._state.settings.separate_from

    def _on_identified(self, here: NodeHere) -> None:
        state, member, is_response = self._state, here.member, here.token in self._paused_ns
        if (not is_response and here.token != UNASKED) or state.stack_of("global") is None:
            return
        is_peer = here.federation == state.settings.federation and member.tier in ("global", "regional")
        if not is_peer or self._is_expected(member.id):
            if is_response:
                self._paused_ns[here.token] = state.now_ns + UNRELATED_NS
        elif "global" in here.pools and member.status != "left":
            before = self._seen.get(state.now_ns, member.id)
            seen = Outsider(member, before.first_ns if before else state.now_ns, state.now_ns)
            self._seen.keep(state.now_ns, member.id, seen, state.now_ns + SEEN_NS)
            if is_response and state.sender is not None:
                own = NodeHere(UNASKED, state.own_record("global"), tuple(state.stacks), here.federation)
                state.tell((state.sender,), own)

    def found(self) -> Iterator[Finding]:
        """Yield one finding for all hubs that were heard in two rounds."""
        state = self._state
        lasting = (it.member for it in self._seen.things(state.now_ns) if it.last_ns - it.first_ns > ROUND_NS / 2)
        if hubs := sorted((it.id, listens_at(it.address)) for it in lasting if not self._is_expected(it.id)):
            also, names = [Subject("node", hub) for hub, _ in hubs], listed([f"{hub} at {at}" for hub, at in hubs])
            yield finding_of("separate_pools", state.id, state.wall_ms, also, hubs=names)
