"""The global hubs among a global hub's seeds and peers, before it has founded or joined a pool.

The hub sends `WhoIsThere` to each address, and `Hello` to those that have a global pool. Any node responds, also before
it has joined. A silent address counts as a global hub. So does a name that has no address yet.
"""

from mpreg_core.contracts.members import Address, Member
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_MS
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.frames import NodeHere, question_frame
from mpreg_node.kernel.hierarchy.join import Joiner
from mpreg_node.kernel.member_table import listens_at
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState

QUERY_NS = 500 * NS_PER_MS


class NamedHubs:
    """`_tokens` has the token of the queries to an address, and `_found` the node that has responded at an address."""

    def __init__(self, state: NodeState, joining: Joiner) -> None:
        self._state = state
        self._joining = joining
        self._rng = state.stream("named hubs")
        self._tokens: dict[Endpoint, int] = {}
        self._found: dict[Endpoint, NodeHere] = {}
        self._query_ns = 0

    @property
    def addresses(self) -> list[Address]:
        """The configured seeds and peers, without those that run apart on purpose."""
        settings = self._state.settings
        excluded = (settings.id, *settings.separate_from)
        return [*settings.seeds, *(address for node, address in settings.peers.items() if node not in excluded)]

    def on_identified(self, here: NodeHere) -> None:
        """Note the response to a query, and ask a member of a global pool to admit this hub."""
        for at in (at for at, token in self._tokens.items() if token == here.token):
            self._found[at] = here
            upper = self._state.upper_stack()
            is_new = upper is not None and upper.table.get(here.member.id) is None
            if is_new and self._state.founding and "global" in here.pools and self._is_related(here):
                self._joining.greet(Address(at.host, membership=at.port))

    def _is_related(self, here: NodeHere) -> bool:
        settings, member = self._state.settings, here.member
        is_apart = member.id in settings.separate_from or member.parent in settings.separate_from
        return here.federation == settings.federation and member.id != settings.id and not is_apart

    def survey(self, stack: PoolStack) -> tuple[int, list[str]]:
        """Return how many of the named global hubs are in the pool, with this one, and the others. Query those."""
        state, present = self._state, {member.id: member for member in stack.table.present()}
        listening = {_endpoint(member.address): member for member in present.values()}
        gone = (it.member for it in stack.table if it.member.status == "left" and not it.member.draining)
        removed = {_endpoint(member.address) for member in gone}.difference(listening)  # by `mpreg force-leave`
        met, missing = {state.id}, dict[str, None]()
        self._joining.names.refresh()
        for address in self.addresses:
            for at in (at for at in self._endpoints(address, listening) if at not in removed):
                here = self._found.get(at)
                member = listening.get(at) or (here.member if here is not None and self._is_related(here) else None)
                if member is None and here is None:
                    missing[str(at)] = None
                elif member is not None and member.leads("global") and member.id in present:
                    met.add(member.id)
                elif member is not None and member.leads("global"):
                    missing[f"{member.id} at {listens_at(member.address)}"] = None
        if self._query_ns <= state.now_ns:
            self._query(present, listening)
        return len(met), list(missing)

    def _endpoints(self, address: Address, listening: dict[Endpoint, Member]) -> list[Endpoint]:
        """Return the endpoints of a name. A node may have an address of each IP version, so only one counts."""
        name, *hosts = self._joining.names.hosts_of(address.host)
        found = [Endpoint(host, address.membership) for host in hosts or (name,)]
        versions = [[at for at in found if (":" in at.host) == is_ipv6] for is_ipv6 in (False, True)]
        return max(versions, key=lambda each: (any(at in self._found or at in listening for at in each), len(each)))

    def _query(self, present: dict[str, Member], listening: dict[Endpoint, Member]) -> None:
        self._query_ns = self._state.now_ns + QUERY_NS
        named = map(_endpoint, self._joining.names.expand(self.addresses))
        self._tokens = {at: self._tokens.get(at) or self._rng.getrandbits(63) for at in named}
        for at, token in self._tokens.items():
            if at not in listening and not (at in self._found and self._found[at].member.id in present):
                self._state.actions.append(Transmit((at,), "membership", "stream", question_frame(token)))


def _endpoint(address: Address) -> Endpoint:
    return Endpoint(address.host, address.membership)
