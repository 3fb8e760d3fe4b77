"""Messages of the kernel itself: joining a pool, leaving it, and the pool's keys.

All use `CONTROL_CHANNEL` of the membership plane, by stream. Fields are only ever appended, with defaults. Tags 4,
6 and 7 of this channel are in `features/messages/records.py`.
"""

from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core.api.state import Scope
from mpreg_core.contracts.gossip import Item
from mpreg_core.contracts.members import Member
from mpreg_core.frames.codec import FrameEncoder, FrameError, MessageDecoder, decode_frame
from mpreg_core.frames.numbers import Natural
from mpreg_core.ids import Plane, PoolId, PoolTier
from mpreg_core.limits import POOL_KEYS_MAX
from mpreg_node.wire.channels import CONTROL_CHANNEL
from mpreg_node.wire.hub_summary import HubSummary
from mpreg_node.wire.seal import KEY_BYTES

Key = Annotated[bytes, Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]
Keys = Annotated[tuple[Key, ...], Meta(max_length=POOL_KEYS_MAX)]


class Hello(Struct, frozen=True, array_like=True, tag=1):
    """Join request for the receiver's pool of the tier `wants`. `wire` is the sender's envelope version.

    `has_hub`: another hub serves the sender, which wants to fail back to its home hub. A home hub that is not settled
    itself does not respond. The response repeats `token`, which ties it to this request.
    """

    federation: str
    member: Member
    wants: PoolTier
    wire: int
    has_hub: bool = False
    token: int = 0


class Welcome(Struct, frozen=True, array_like=True, tag=2):
    """Join response: the pool's id, a bounded page of its members, and known hubs. Anti-entropy supplies the rest.

    - `keys`: authenticate the pool's datagrams (`wire/seal.py`).
    - `joins`: if false, this is no response. It only shows a member the pool's record of it.
    - `token`: that of the `Hello`. A node enters a pool only on the right token.
    - `gone_s`: for each member, how long ago it failed or left, so that all nodes reap it at the same time.
    - `default_scope`: the sender's, if its configuration, its journal or its own hub names one.
    - `items`: kept items that a member needs before it acts, and so cannot wait for anti-entropy.
    """

    pool: PoolId
    members: tuple[Member, ...]
    hubs: tuple[HubSummary, ...] = ()
    keys: Keys = ()
    joins: bool = True
    token: int = 0
    gone_s: tuple[Annotated[int, Meta(ge=0, le=1 << 31)], ...] = ()
    default_scope: Scope | None = None
    items: tuple[Item, ...] = ()


class Refused(Struct, frozen=True, array_like=True, tag=3):
    """Negative join response. `hubs` are others to try.

    `code`: `certificate`, `federation`, `wire`, `tier`, `region`, `full`, `id_in_use`, `draining`.
    """

    wants: PoolTier
    code: str
    reason: str
    hint: str = ""
    hubs: tuple[HubSummary, ...] = ()
    token: int = 0


class Goodbye(Struct, frozen=True, array_like=True, tag=5):
    """The sender leaves a pool: its last record there, of status left."""

    pool: PoolId
    member: Member


class Mark(Struct, frozen=True, array_like=True, tag=24):
    """Follows a chunk of paced messages on the connection of `plane`. See `pacer.py`."""

    plane: Plane
    number: Natural


class MarkEcho(Struct, frozen=True, array_like=True, tag=25):
    """Response to a `Mark`."""

    plane: Plane
    number: Natural


class WhoIsThere(Struct, frozen=True, array_like=True, tag=8):
    """Identity query. The response repeats `token`, so only a process that received the query can respond."""

    token: int


class NodeHere(Struct, frozen=True, array_like=True, tag=9):
    """Response to `WhoIsThere`, on the same connection: the node's record, its pools and its federation."""

    token: int
    member: Member
    pools: tuple[PoolId, ...] = ()
    federation: str = ""


INTRODUCTIONS = (Hello, WhoIsThere, NodeHere)
"""Messages that name their sender in the body, if at all. Their handlers check it against the certificate."""


class PoolKeys(Struct, frozen=True, array_like=True, tag=10):
    """The sender's keys for a pool's datagrams. A receiver that has other keys replies with the same message."""

    pool: PoolId
    keys: Keys


_answers = MessageDecoder((NodeHere,))


def question_frame(token: int) -> bytes:
    """Encode an identity query for a gossip or membership port. It needs no membership, so tools can send it."""
    return FrameEncoder(CONTROL_CHANNEL, "").encode(WhoIsThere(token))


def member_in(frame: bytes, token: int) -> Member:
    """Decode the response to the query with this token. Raises `ProtocolError`, also for another wire version."""
    answer = _answers.decode(decode_frame(frame).body)
    assert isinstance(answer, NodeHere)
    if answer.token != token:
        raise FrameError("unexpected", "a response to another request")
    return answer.member
