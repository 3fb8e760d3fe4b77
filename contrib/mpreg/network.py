"""Options of the sockets of a node."""

from dataclasses import InitVar, dataclass

from mpreg.production.node import configure


@dataclass(frozen=True, kw_only=True)
class NetworkOptimizer:
    """Changes the connections of the node that runs in this program, or of the node with this id: open and later ones.

    The arguments are the keys of the configuration's section `network`. None leaves one as it is. If the node does not
    run yet, it takes them when it starts.
    """

    tcp_nodelay: bool | None = None
    tcp_keepalive: bool | None = None
    connection_pooling: bool | None = None
    max_connections_per_node: int | None = None
    connection_timeout: float | None = None
    node_id: InitVar[str | None] = None

    def __post_init__(self, node_id: str | None) -> None:
        configure(self, node_id, {f"network.{name}": value for name, value in vars(self).items()})
