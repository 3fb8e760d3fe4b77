"""What a feature of a node looks like to the kernel: tables of what it hears, and a few calls.

The kernel knows no feature by name. `features/core.py` makes each feature of the core with what it needs, and adds it.
Other features come from distributions (`features/brought.py`).
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, TypeAlias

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

OnFrame: TypeAlias = Callable[[NodeId, Endpoint, Any], None]
"""Arguments: the sender's id as the message says it, the connection on which it came, and the message."""


class Channel(NamedTuple):
    """One of core's own channels: its number, the planes on which it is heard, and whether clients may use it."""

    number: int
    planes: tuple[Plane, ...]
    for_clients: bool = False


CONTROL = Channel(CONTROL_CHANNEL, ("membership", "gossip"))
"""The channel that the kernel shares with features."""

OnEvent: TypeAlias = Callable[[Any, Any], object]
"""Arguments: the pool in which something happened (None: the whole node), and the event."""


class Usage(Struct, frozen=True):
    """How much of a store's bound is used. It is full if an entry of the `largest` size has no room."""

    store: str
    used: int
    limit: int
    unit: str
    advice: str
    largest: int = 1


class Feature:
    """Base of all features. Each one has its own tables, and overrides the calls that it needs.

    `frames` says who takes a message that comes to the node, by channel and type. `datagrams` are those that may come
    by datagram, because a forged one does no harm. `items` says who takes a gossip item, by the prefix of its key.
    `timed` are the parts that have a deadline. `at_end` is called at the end of each step, so it must be quick.
    """

    frames: Mapping[Channel, Mapping[type[Struct], OnFrame]] = {}
    datagrams: Sequence[type[Struct]] = ()
    items: Mapping[str, Topic] = {}
    events: Mapping[type[Event], OnEvent] = {}
    timed: Sequence[Timed] = ()
    at_end: Callable[[], object] | None = None

    def start(self) -> None:
        """The node starts: take in what an earlier life left on the disk. Raises `StorageError`."""

    def on_pool(self, stack: PoolStack) -> None:
        """The node entered a pool."""

    def on_hub(self, stack: PoolStack) -> None:
        """Another hub serves the node. It leads this pool."""

    def on_unreachable(self, endpoint: Endpoint) -> None:
        """The transport could not reach a port."""

    def on_unsent(self, to: Endpoint, envelope: Envelope, why: str) -> None:
        """A frame of this node was dropped before it left: `why` its endpoint cannot be reached. Empty: it is full."""

    def on_closed(self, source: Endpoint) -> None:
        """A connection to the routing plane has ended."""

    def clean(self) -> None:
        """Now and then: forget what is long gone."""

    def usage(self) -> Sequence[Usage]:
        """How full the feature's stores are, for the health check `storage`."""
        return ()

    def gauges(self) -> Mapping[CounterKey, float]:
        """The figures of a brought feature as of now, for the metrics: (name, sorted label pairs) -> value."""
        return {}
