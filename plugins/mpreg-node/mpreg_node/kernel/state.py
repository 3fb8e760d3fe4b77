"""What all parts of a node share: `NodeWithoutPools`, and the pools."""

from collections.abc import Iterable

from mpreg_core.contracts.members import GRAVITY, Address, Member
from mpreg_core.ids import TIERS, NodeId, PoolId, PoolTier
from mpreg_core.names import Endpoint
from mpreg_node.kernel.bindings import NodeSettings, Part, PartsOf
from mpreg_node.kernel.context import NodeWithoutPools
from mpreg_node.kernel.frames import Goodbye
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.wire.hub_summary import HubSummary, nodes_below


class NodeState(NodeWithoutPools):
    """`stacks` are the pools that the node is in. `former` says where the members of the pool left last listen."""

    def __init__(self, settings: NodeSettings, parts_of: PartsOf) -> None:
        super().__init__(settings, parts_of)
        self.stacks: dict[PoolId, PoolStack] = {}
        self._lowest_first: tuple[PoolStack, ...] = ()
        self.former: dict[NodeId, Address] = {}

    def announce(self, above: int = 0) -> None:
        """Raise the incarnation, and tell every pool this node's record."""
        super().announce(above)
        for stack in self._lowest_first:
            stack.introduce()

    def on_goodbye(self, source: NodeId, goodbye: Goodbye) -> None:
        """A member leaves a pool: have the rest of it told."""
        stack, member = self.stacks.get(goodbye.pool), goodbye.member
        if stack is not None and member.id == source and member.status == "left":
            stack.take(member, "goodbye")

    def upper_stack(self) -> PoolStack | None:
        """The pool that the node joins through another, once it is in it."""
        return self.stack_of(self.upper)

    def stack_of(self, tier: PoolTier | None) -> PoolStack | None:
        """This node's pool of a tier, if it is in one."""
        for stack in self.stacks.values():
            if stack.tier == tier:
                return stack
        return None

    def change(self, tier: PoolTier, part: Part) -> None:
        """Go on with other options in the pool of a tier, unless the pool has decided what it runs."""
        if (stack := self.stack_of(tier)) is not None and (tier, part.family) not in self.swapped:
            stack.leading(part.family).change(part)

    def own_pool(self) -> PoolStack | None:
        """The pool meant by scope `pool`: the one this node leads, else the one it is in."""
        return self._lowest_first[0] if self._lowest_first else None

    def lowest_first(self) -> tuple[PoolStack, ...]:
        """The pools, from the lowest tier up."""
        return self._lowest_first

    def set_stacks(self, stacks: Iterable[PoolStack]) -> None:
        """The node is in these pools from now on."""
        self._lowest_first = tuple(sorted(stacks, key=lambda stack: TIERS.index(stack.tier), reverse=True))
        self.stacks = {stack.pool: stack for stack in self._lowest_first}

    def has_peers(self) -> bool:
        """True if a pool has another member that has not left. Until the node hears of one, its journal says so."""
        others = [entry.member for stack in self._lowest_first for entry in stack.table if entry.member.id != self.id]
        return any(member.status != "left" for member in others) if others else self.remembered.has_peers

    def is_standalone(self) -> bool:
        """True if the node neither has peers nor is configured to look for any."""
        return self.home_address is None and not self.settings.seeds and not self.has_peers()

    def is_time_confirmed(self) -> bool:
        """True if a majority vouched for `wall_ms`, or if there is no other node. Else nothing may expire by it."""
        return self.has_majority_time or self.is_standalone()

    def address_of(self, node: NodeId) -> Address | None:
        """Where a member listens. Also one of the pool that this node left last: a reply may still go there."""
        member = self.member(node)
        return member.address if member is not None else self.former.get(node)

    def members_at(self, endpoint: Endpoint) -> list[tuple[PoolStack, Member]]:
        """The members that listen at an endpoint, with the pool in which they are."""
        found = []
        for stack in self._lowest_first:
            for entry in stack.table:
                address = entry.member.address
                if address.host == endpoint.host and endpoint.port in (
                    address.gossip, address.membership, address.consensus, address.routing
                ):  # fmt: skip
                    found.append((stack, entry.member))
        return found

    def is_routed_at(self, node: NodeId, endpoint: Endpoint) -> bool:
        """True if an endpoint is the routing port of a member."""
        address = self.address_of(node)
        return address is not None and (address.host, address.routing) == endpoint

    def summaries(self) -> dict[NodeId, HubSummary]:
        """The summary of each hub known here, the lowest pool's first.

        If several pools have one, the pool that the hub is a member of knows best, unless the hub has left that pool.
        """
        known: dict[NodeId, HubSummary] = {}
        for stack in self._lowest_first:
            for name, hub in sorted(stack.summaries.items()):
                is_member = stack.table.get(name) is not None
                if hub.status == "left" and (name in known or not is_member):
                    continue
                if name not in known or known[name].status == "left" or is_member:
                    known[name] = hub
        return known

    def known_nodes(self) -> tuple[set[NodeId], set[NodeId]]:
        """The nodes in this node's pools and below hubs: those that are present, and those that failed.

        Nodes move. If a node is present in one pool or below one hub, it did not fail, whatever others remember of it.
        """
        hubs = [hub for hub in self.summaries().values() if hub.status != "left"]
        present, failed = nodes_below(hubs)
        for hub in hubs:
            (present if hub.is_present else failed).add(hub.hub)
        for stack in self.lowest_first():
            present.update(member.id for member in stack.table.present())
            failed.update(entry.member.id for entry in stack.table if entry.member.status == "failed")
        return present, failed - present

    def member(self, node: NodeId) -> Member | None:
        """The record of a member. If several pools have one, the best status wins, because nodes move."""
        found: Member | None = None
        for stack in self.stacks.values():
            member = stack.table.member(node)
            if member is not None and (found is None or GRAVITY[member.status] < GRAVITY[found.status]):
                found = member
        return found
