"""The options of `tcp`: the connection settings of the configuration's `network` section."""

from typing import Annotated

from msgspec import Meta, Struct


class TcpOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Connection settings.

    - `tcp_nodelay`: disables Nagle's algorithm (RFC 896). Turn it off only for links that are billed per packet.
    - `tcp_keepalive`: probes idle connections (RFC 9293, 3.8.4) at a third of `connection_timeout`, so that firewalls
      keep them. If it is off, a dropped connection is noticed only after a message was lost on it.
    - `connection_pooling`: keeps an idle connection for five minutes. If it is off, a connection closes after three
      idle seconds, and the node takes no shortcuts.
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
