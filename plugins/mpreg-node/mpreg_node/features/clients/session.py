"""A client of this node, and how the node speaks to its clients."""

from collections.abc import Sequence

from msgspec import Struct, field

from mpreg_core.api.identity import Identity
from mpreg_core.contracts.access import ANYBODY
from mpreg_core.frames.codec import CLIENT_CHANNEL
from mpreg_core.names import Endpoint
from mpreg_node.kernel.state import NodeState


class Session(Struct, eq=False):
    """One client, by its connection. `name` is how it signs, `source` where it comes from.

    `to_renew` says that it was told to connect anew, or came too late to be told; nothing if its token never expires.
    """

    source: Endpoint
    name: str
    identity: Identity
    heard_ns: int
    to_renew: bool
    asked: dict[int, str] = field(default_factory=dict)  # number -> the request's id
    services: dict[str, None] = field(default_factory=dict)
    calls: dict[str, None] = field(default_factory=dict)  # that it runs
    wants: dict[tuple[str, str], int] = field(default_factory=dict)  # (pattern, queue) -> token
    publishing: int = 0  # messages that wait for their answer

    @property
    def publisher(self) -> str:
        """Who shares the room for messages with others: the owner of its token or certificate, else its host."""
        return self.source.host if self.identity is ANYBODY else self.identity.subject


def tell(state: NodeState, to: Endpoint | Sequence[Endpoint], message: Struct) -> None:
    """Send to one client or to several. A message over the frame limit is dropped and counted."""
    state.send_to((to,) if isinstance(to, Endpoint) else tuple(to), CLIENT_CHANNEL, "routing", message)
