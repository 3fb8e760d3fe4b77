"""The interface between the kernel and a feature: dispatch tables, and a few callbacks.

The kernel knows no feature by name. `features/node_core.py` builds the built-in features and adds them. Plugins supply
others (`features/spec.py`).
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from msgspec import Struct

from mpreg_core.contracts.events import Event
from mpreg_core.frames.codec import Envelope
from mpreg_core.ids import NodeId, Plane
from mpreg_core.names import Endpoint
from mpreg_node.kernel.context import CounterKey
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.timers import Timed
from mpreg_node.kernel.topics import Topic
from mpreg_node.wire.channels import CONTROL_CHANNEL

type OnFrame = Callable[[NodeId, Endpoint, Any], None]
"""Arguments: the sender's id as the frame claims it, the connection on which it came, and the message."""


class Channel(NamedTuple):
    """A channel with a fixed number: the planes on which it is accepted, and whether clients may use it."""

    number: int
    planes: tuple[Plane, ...]
    for_clients: bool = False


CONTROL = Channel(CONTROL_CHANNEL, ("membership", "gossip"))
"""The channel that the kernel shares with features."""

type OnEvent = Callable[[Any, Any], object]
"""Arguments: the pool in which something happened (None: the whole node), and the event."""


class Usage(Struct, frozen=True):
    """Utilization of a store's bound. The store is full if an entry of the `largest` size does not fit."""

    store: str
    used: int
    limit: int
    unit: str
    advice: str
    largest: int = 1


class Problem(NamedTuple):
    """A warning for `mpreg doctor`: the `kind` of finding, the node or pool `where` it is, and `what` is wrong."""

    kind: str
    where: str
    what: str


class Feature:
    """Base class of features. A feature fills the tables, and overrides the callbacks, that it needs.

    - `frames`: channel -> message type -> handler.
    - `datagrams`: the message types that may come by datagram, because a forged one does no harm.
    - `items`: key prefix -> handlers of those gossip items.
    - `events`: event type -> handler.
    - `timed`: the parts that have a deadline.
    - `at_end`: called at the end of each step, so it must be quick.
    """

    frames: Mapping[Channel, Mapping[type[Struct], OnFrame]] = {}
    datagrams: Sequence[type[Struct]] = ()
    items: Mapping[str, Topic] = {}
    events: Mapping[type[Event], OnEvent] = {}
    timed: Sequence[Timed] = ()
    at_end: Callable[[], object] | None = None

    def start(self) -> None:
        """Restore the state that an earlier process run left on the disk. Raises `StorageError`."""

    def on_pool(self, stack: PoolStack) -> None:
        """The node entered a pool."""

    def on_hub(self, stack: PoolStack) -> None:
        """The node has a new parent hub, which leads this pool."""

    def on_unreachable(self, endpoint: Endpoint) -> None:
        """The transport could not reach a port."""

    def on_unsent(self, to: Endpoint, envelope: Envelope, why: str) -> None:
        """A frame of this node was dropped unsent. `why` is the error of its endpoint; empty if the outbox was full."""

    def on_closed(self, source: Endpoint) -> None:
        """A connection to the routing plane has ended."""

    def clean(self) -> None:
        """Collect garbage. Called periodically."""

    def usage(self) -> Sequence[Usage]:
        """Return the utilization of the feature's stores, for the health check `storage`."""
        return ()

    def problems(self) -> Sequence[Problem]:
        """Return the warnings of a plugin's feature. They do not affect the node's health."""
        return ()

    def gauges(self) -> Mapping[CounterKey, float]:
        """Return the current gauges of a plugin's feature, for the metrics: (name, sorted label pairs) -> value."""
        return {}
