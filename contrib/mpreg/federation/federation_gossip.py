"""The gossip of a running node."""

from enum import StrEnum
from typing import Any

from mpreg.production.node import NodeCheck, running_node


class GossipStrategy(StrEnum):
    """To whom news goes first. All speak the same protocol, so a node may change from one to another."""

    RANDOM = "random"
    PROXIMITY = "proximity"
    TOPOLOGY_AWARE = "topology_aware"
    HYBRID = "hybrid"


class GossipProtocol(NodeCheck):
    """Has the node `node_id`, which runs in this program, gossip with other options in all its pools.

    `gossip_interval` is in seconds, `max_message_size` in bytes. None leaves an option as it is.
    """

    def __init__(
        self,
        node_id: str,
        *,
        gossip_interval: float | None = None,
        fanout: int | None = None,
        strategy: GossipStrategy | None = None,
        max_message_size: int | None = None,
        compression_enabled: bool | None = None,
        batch_size: int | None = None,
    ) -> None:
        node = running_node(node_id)
        options = {
            "strategy": strategy and strategy.value,
            "interval": gossip_interval,
            "fanout": fanout,
            "max_message_size": max_message_size,
            "compression_enabled": compression_enabled,
            "batch_size": batch_size,
        }
        node.change({f"gossip.{name}": value for name, value in options.items()})
        super().__init__(node.api, "gossip_protocol")

    def statistics(self) -> dict[str, Any]:
        """Return the response of `GET /api/gossip/stats`."""
        return self._api.gossip_stats()
