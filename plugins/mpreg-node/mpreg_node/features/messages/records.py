"""Wire messages of publish/subscribe, sent by gossip or directly on `CONTROL_CHANNEL`.

Fields are only ever appended, with defaults. `kernel/frames.py` has the other tags of the channel.
"""

from typing import Annotated

from msgspec import Meta, Struct, msgpack, structs

from mpreg_client.wire.payload import is_payload
from mpreg_core.api.headers import HeaderBlock
from mpreg_core.api.identity import Principal
from mpreg_core.contracts.gossip import BULK, Item
from mpreg_core.frames.numbers import Natural
from mpreg_core.limits import INTEREST_GROUPS_MAX, INTEREST_PATTERNS_MAX
from mpreg_core.names import Name
from mpreg_node.features.shared.notices import Notice
from mpreg_node.features.shared.tables import Key
from mpreg_node.kernel.item_store import make_item

MESSAGE, INTEREST = "e", "i"
"""The gossip topics of messages and of interest records."""

INTEREST_TABLE = "interests"

TOPIC_CHARACTERS_MAX = 255


class MessageRecord(Struct, frozen=True, array_like=True):
    """A published message: the payload is as `wire.payload` makes it. At most once, without `at_least_once`."""

    id: Name
    topic: Name
    payload: bytes
    origin: Name
    at_least_once: bool = False
    identity: Principal | None = None
    headers: HeaderBlock = b""

    @property
    def size(self) -> int:
        """The bytes that count against the bounds of buffers."""
        return (
            len(self.payload) + len(self.headers) + (0 if self.identity is None else len(msgpack.encode(self.identity)))
        )


Pattern = Annotated[str, Meta(max_length=TOPIC_CHARACTERS_MAX)]
Queue = Annotated[str, Meta(min_length=1, max_length=TOPIC_CHARACTERS_MAX)]
"""A queue group. One without a name would be all subscribers that are in none."""


class InterestRecord(Notice, frozen=True, array_like=True):
    """The subscriptions at a member and behind it.

    `groups` are pattern and name of queue groups; `bits` a filter (`interests.Filter`) in place of too many patterns.
    """

    patterns: Annotated[tuple[Pattern, ...], Meta(max_length=INTEREST_PATTERNS_MAX)] = ()
    groups: Annotated[tuple[tuple[Pattern, Queue], ...], Meta(max_length=INTEREST_GROUPS_MAX)] = ()
    bits: bytes = b""


class Deliver(Struct, frozen=True, array_like=True, tag=6):
    """A published message, sent directly to an interested member in the form of the pool's gossip item.

    `served` are the queue groups that have it, or will have it by another route. A message that is to arrive at least
    once comes for the plain subscribers, or for one `group`.

    `relay`: a leaf sends it by its default route, or a draining hub hands it over, so the hub also routes it within the
    pool. `unconfirmed`: the leaf took it from its publisher without knowing a receiver. `hops` counts the transfers of
    a group's message. It tells a retransmission from a message that has gone round, and is the only copy.
    """

    pool: Name
    key: Name
    payload: bytes
    born_ms: int
    served: tuple[Name, ...] = ()
    group: Name = ""
    relay: bool = False
    unconfirmed: bool = False
    hops: Natural = 0


class TookCustody(Struct, frozen=True, array_like=True, tag=7):
    """Acknowledges an at-least-once message, for plain subscribers or a `group`. Retransmission may stop."""

    pool: Name
    id: Name
    group: Name = ""


class ReceiversQuery(Struct, frozen=True, array_like=True, tag=16):
    """A leaf's query to its hub for the subscribers of a topic."""

    topic: Name


class Receivers(Struct, frozen=True, array_like=True, tag=17):
    """Response to `ReceiversQuery`. `nodes` other nodes have plain subscribers. The hub updates it for `lease_ms`."""

    topic: Name
    nodes: Natural
    groups: tuple[Queue, ...]
    lease_ms: Natural = 0


class InterestsQuery(Struct, frozen=True, array_like=True, tag=18):
    """A hub's query to another hub for its replica of the table of the failed `node`."""

    pool: Name
    node: Name


class InterestsCopy(Struct, frozen=True, array_like=True, tag=19):
    """A page of the response to `InterestsQuery`. `started_ms` identifies the process run that wrote the table."""

    pool: Name
    node: Name
    started_ms: Natural
    rows: dict[Key, bytes]
    is_first: bool
    is_last: bool


_messages = msgpack.Decoder(MessageRecord)


def read_message(payload: bytes) -> MessageRecord:
    """The message in an item of others. Raises one of `topics.UNREADABLE`."""
    record = _messages.decode(payload)
    if not is_payload(record.payload):
        raise ValueError("a message that is neither JSON nor marked bytes")
    return record


def message_item(record: MessageRecord, born_ms: int) -> Item:
    """A published message as an item: delivered once, not kept.

    Without an identity and headers, those fields are left out. The bytes make the stamp, on which all nodes must agree.
    """
    is_short = record.identity is None and not record.headers
    payload = msgpack.encode(structs.astuple(record)[:-2] if is_short else record)
    return make_item(f"{MESSAGE}/{record.id}", payload, record.origin, born_ms, BULK, kept=False)
