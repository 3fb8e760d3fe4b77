"""The options of `tcp`: the connection settings of the configuration's `network` section."""

from typing import Annotated

from msgspec import Meta, Struct


class TcpOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Connection settings.

    - `tcp_nodelay`: disables Nagle's algorithm (RFC 896). Turn it off only for links that are billed per packet.
    - `tcp_keepalive`: probes idle connections (RFC 9293, 3.8.4). A vanished host, or a connection that a firewall has
      dropped, is then detected after about `connection_timeout`.
    - `connection_pooling`: keeps connections open. If it is off, each batch opens a connection and closes it: for
      networks that cut idle connections.
    - `max_connections_per_node`: the connections that every remote host is guaranteed. It may have more while less than
      half of the total limit is used. After that, one of its connections that has sent nothing is closed, or the new
      one is refused (`too_many_connections`).
    - `connection_timeout`: how long a connection may stall: while connecting, in the middle of a message, or because
      the peer does not read.
    """

    tcp_nodelay: bool = True
    tcp_keepalive: bool = True
    connection_pooling: bool = True
    max_connections_per_node: Annotated[int, Meta(ge=1, le=65_535)] = 10
    connection_timeout: Annotated[float, Meta(gt=0, le=3600)] = 30.0
