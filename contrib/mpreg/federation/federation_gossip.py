"""The gossip of a node."""

from enum import StrEnum
from typing import Any

from mpreg.production.node import NodeCheck, configure, is_running
from mpreg_core import NodeApi, NotFoundError


class GossipStrategy(StrEnum):
    """Peer selection of gossip. All share one protocol, so a node may change from one to another."""

    RANDOM = "random"
    PROXIMITY = "proximity"
    TOPOLOGY_AWARE = "topology_aware"
    HYBRID = "hybrid"


class GossipProtocol(NodeCheck):
    """Has the node `node_id`, which runs in this program, gossip with other options in all its pools.

    `gossip_interval` is in seconds, `max_message_size` in bytes. None leaves an option as it is. If the node does
    not run yet, it takes the options when it starts.
    """

    def __init__(
        self,
        node_id: str,
        *,
        gossip_interval: float | None = None,
        fanout: int | None = None,
        strategy: GossipStrategy | str | None = None,
        max_message_size: int | None = None,
        compression_enabled: bool | None = None,
        batch_size: int | None = None,
    ) -> None:
        super().__init__(None, "gossip_protocol")
        options = {
            "strategy": strategy and GossipStrategy(strategy).value,
            "interval": gossip_interval,
            "fanout": fanout,
            "max_message_size": max_message_size,
            "compression_enabled": compression_enabled,
            "batch_size": batch_size,
        }
        configure(self, node_id, {f"gossip.{name}": value for name, value in options.items()}, self._attach)

    def _attach(self, api: NodeApi) -> None:
        self._api = api

    def _running_api(self) -> NodeApi | None:
        return self._api if self._api is not None and is_running(self._api) else None

    def statistics(self) -> dict[str, Any]:
        """Return the response of `GET /api/gossip/stats`. Raises `NotFoundError` until the node runs."""
        if self._api is None:
            raise NotFoundError("the node has not started: call this while its ProductionNode is open")
        return self._api.gossip_stats()
