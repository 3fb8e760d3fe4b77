"""Bounds on what a running node holds."""

from dataclasses import dataclass
from typing import Any

from mpreg.production.node import ProductionNode


@dataclass(frozen=True, kw_only=True)
class MemoryOptimizer:
    """The bounds, for `apply_to_node`. None leaves one as it is.

    - `max_graph_cache_size`: routes that the strategy `graph` keeps. The strategy `hub` keeps none.
    - `max_gossip_messages`: messages that each pool holds for members who missed them.
    - `max_consensus_proposals`: proposals of the node that may be open at once; a further one is refused.
    - `cleanup_interval`: seconds until the node next forgets removed keys, and members that are gone.
    """

    max_graph_cache_size: int | None = None
    max_gossip_messages: int | None = None
    max_consensus_proposals: int | None = None
    cleanup_interval: float | None = None

    def apply_to_node(self, node: ProductionNode) -> None:
        """Have the node keep to the bounds from now on. Raises `ConfigProblems` for a bound that cannot be."""
        node.change({f"memory.{name}": value for name, value in vars(self).items()})

    @staticmethod
    def held_by(node: ProductionNode) -> dict[str, int]:
        """Return a node's current use of each bounded resource. The fullest pool counts."""
        pools: list[dict[str, Any]] = node.api.gossip_stats()["pools"]
        engines: list[dict[str, Any]] = node.api.consensus_status()["pools"]
        return {
            "gossip_messages": max((pool["stats"] or {}).get("recent", 0) for pool in pools),
            "consensus_proposals": sum(engine["open"] for engine in engines),
        }
