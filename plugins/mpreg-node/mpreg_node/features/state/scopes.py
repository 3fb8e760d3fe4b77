"""Resolves a key's scope at this node: its domain, the pool that decides it, and the route to that pool.

A key of scope `pool` belongs to the pool that this node leads, else to the pool that it is in. A key of scope `region`
belongs to the node's region; a global hub is in no region's pool and cannot reach such a key. A key of scope
`federation` belongs to all nodes.
"""

from mpreg_core.api.state import Scope
from mpreg_core.errors import InvalidInputError, UnavailableError
from mpreg_core.ids import TIERS, PoolTier, Tier
from mpreg_node.crdt.keys import SCOPES, FullKey, full_key
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState

STATE_SERVICE = "mpreg.state"
"""The service of every node that acts on linearizable keys for other nodes."""


class Scopes:
    """Resolves scopes by the node's position in the tree. A domain is a pool, a region, or empty for the federation."""

    def __init__(self, state: NodeState) -> None:
        self._state = state

    def domain(self, scope: Scope) -> str:
        """The domain that a scope means here.

        Raises `InvalidInputError` if this node can never reach it, `UnavailableError` before it has joined a pool.
        """
        if scope == "federation":
            return ""
        settings = self._state.settings
        if scope == "region":
            if settings.tier == "global":
                raise InvalidInputError(
                    f"the global hub {settings.id} is in no region's pool, so it has no keys of scope region; use a "
                    "node of the region, or use scope federation",
                    where="scope",
                )
            return settings.region
        if scope != "pool":
            raise InvalidInputError(f"expected a scope of {', '.join(SCOPES)}, got {scope!r:.80}", where="scope")
        own_pool = self._state.own_pool()
        if own_pool is None:
            raise UnavailableError("this node has not joined a pool yet", where=settings.id)
        return own_pool.pool

    def full(self, scope: Scope, key: str = "") -> FullKey:
        """A key that a user of this node names. Raises as `domain`."""
        return full_key(scope, self.domain(scope), key)

    def everywhere(self, key: str) -> list[FullKey]:
        """A key in each domain whose keys this node holds."""
        found = [full_key("pool", stack.pool, key) for stack in self._state.lowest_first()]
        if self._state.settings.tier != "global":
            found.append(full_key("region", self._state.settings.region, key))
        return [*found, full_key("federation", "", key)]

    def can_commit(self, scope: Scope) -> bool:
        """False if this node is not in the pool of a scope, and knows of no hub above it. Raises as `domain`."""
        state = self._state
        stack = state.deciding.get(self.full(scope).pool)
        is_member = stack is not None and not stack.is_leaving
        return is_member or state.parent is not None or state.home_address is not None or bool(state.settings.seeds)

    def above(self, scope: Scope) -> PoolTier | None:
        """The tier of the pool to ask for a decision in a scope; None if this node is in that pool.

        Raises as `domain`; also `InvalidInputError` if this node has no hub above it at all, and `UnavailableError`
        while it is a guest in another region, whose hubs would answer for their own.
        """
        state = self._state
        stack = state.deciding.get(self.full(scope).pool)
        if stack is not None and not stack.is_leaving:
            return None
        if not self.can_commit(scope):
            raise InvalidInputError(
                f"this node has no parent hub, so no pool can commit in scope {scope}; set node.parent_hub, use "
                'scope pool, or for a key pass consistency="eventual"',
                where="scope",
            )
        parent = state.member(state.parent) if state.parent is not None else None
        if scope == "region" and parent is not None and parent.region != state.settings.region:
            raise UnavailableError(
                f"this node of region {state.settings.region} has its hub {parent.id} in region {parent.region}, so it "
                "cannot reach its own region's pool now",
                where=state.id,
            )
        return "regional" if scope == "region" else "global"

    def cut_off(self, scope: Scope) -> str:
        """Return a warning if the scope's pool is known to be unreachable, else an empty string."""
        settings = self._state.settings
        top: Tier = "regional" if scope == "region" else "global"
        if scope == "pool" or settings.tier in ("global", top):
            return ""
        full = self.full(scope)
        why = f"{full.pool} is unreachable: this node resumes replication when it is back"
        name, hubs = self._state.parent, self._state.summaries()
        if name is None:
            has_hub = self._state.home_address is not None or bool(settings.seeds)
            return why if has_hub else ""
        for _ in TIERS:  # parents may be in a circle for a moment, while hubs move
            hub = (self._state.member(name) or hubs.get(name)) if name is not None else None
            if hub is None:
                return ""
            if hub.status in ("failed", "left"):
                return why
            if hub.tier == top:
                return why if scope == "region" and hub.region != full.domain else ""
            name = hub.parent
        return ""

    def belongs(self, stack: PoolStack, full: FullKey) -> bool:
        """True if a key is held in a pool."""
        if full.scope == "federation":
            return True
        if full.scope == "pool" or stack.tier == "regional":
            return stack.pool == full.pool
        return stack.tier == "local" and self._state.settings.region == full.domain
