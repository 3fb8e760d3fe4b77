"""The options of `tcp`: the connection settings of the configuration's `network` section."""

from typing import Annotated

from msgspec import Meta, Struct


class TcpOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How connections are opened and kept.

    - `tcp_nodelay`: send at once, and do not wait for more data (RFC 896, Nagle). Turn it off only for lines that
      cost money for each packet.
    - `tcp_keepalive`: test idle connections (RFC 9293, 3.8.4). A machine that vanished is then noticed after two
      and a half minutes.
    - `connection_pooling`: keep connections open. If it is off, each batch opens a connection and closes it: for
      networks that cut idle connections.
    - `max_connections_per_node`: how many connections every remote machine may always have. It may have more while
      less than half of all places are taken. After that, one of its connections that has sent nothing is closed, or the
      new one is refused (`too_many_connections`).
    - `connection_timeout`: how long a connection may hang: while it opens, in the middle of a message, or because
      the other side takes no data.
    """

    tcp_nodelay: bool = True
    tcp_keepalive: bool = True
    connection_pooling: bool = True
    max_connections_per_node: Annotated[int, Meta(ge=1, le=65_535)] = 10
    connection_timeout: Annotated[float, Meta(gt=0, le=3600)] = 30.0
