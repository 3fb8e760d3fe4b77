"""State of one client session."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from msgspec import Struct

from mpreg_client.wire.frames import Offer
from mpreg_core.api.identity import Identity, Principal
from mpreg_core.contracts.access import ANYBODY
from mpreg_core.frames.codec import CLIENT_CHANNEL
from mpreg_core.limits import PROTOCOL_VERSION
from mpreg_core.names import Endpoint
from mpreg_node.access.enforcement import Access
from mpreg_node.kernel.state import NodeState


@dataclass(slots=True, eq=False)
class ClientSession:
    """One client connection. `name` is the client's own name, and `source` its remote endpoint."""

    source: Endpoint
    name: str
    identity: Identity
    heard_ns: int
    """When its last frame arrived."""
    to_renew: bool
    """True once it was asked to reconnect with a new token, or if it connected too late for that."""
    may_ask_until_ns: int = 0
    """The wall-clock time until which it may call all services. 0 if its role is too weak."""
    granted: dict[str, int] = field(default_factory=dict)
    """The same by service, for those that a grant was found for."""
    access: Access = field(kw_only=True)
    principal: Principal | None = None
    """That of `access`, kept for the path of a request."""
    is_closed: bool = False
    protocol: int = PROTOCOL_VERSION
    caller: tuple[str, str] = ("", "")
    """Its own hub, if this connection is a shortcut, and its name."""
    requests: dict[int, str] = field(default_factory=dict)  # number -> the request's id
    offers: dict[str, Offer] = field(default_factory=dict)  # also those that are suspended for lack of a grant
    services: dict[str, None] = field(default_factory=dict)
    calls: dict[str, None] = field(default_factory=dict)  # that it runs
    wants: dict[tuple[str, str], tuple[str, ...]] = field(default_factory=dict)  # (pattern, queue) -> its granted parts
    subscribed: dict[tuple[str, str], tuple[int, int]] = field(default_factory=dict)  # (part, queue) -> token, users
    publishing: int = 0  # messages that wait for their answer

    @property
    def acknowledges(self) -> bool:
        """True if it says when its program has read an at-least-once message."""
        return self.protocol >= PROTOCOL_VERSION

    @property
    def publisher(self) -> str:
        """The key of its share of the spool: the subject of its token or certificate, else its host."""
        return self.source.host if self.identity is ANYBODY else self.identity.subject


def send_to_client(state: NodeState, to: Endpoint | Sequence[Endpoint], message: Struct) -> None:
    """Send to one client or to several. A message over the frame limit is dropped and counted."""
    state.send_to((to,) if isinstance(to, Endpoint) else tuple(to), CLIENT_CHANNEL, "routing", message)
