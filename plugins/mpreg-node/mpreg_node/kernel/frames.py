"""Messages of the kernel itself: joining a pool, leaving it, and the pool's keys.

All ride on `CONTROL_CHANNEL` of the membership plane, by stream. Fields are only ever appended, with defaults. Tags 4,
6 and 7 of this channel are in `features/messages/records.py`.
"""

from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core.api.state import Scope
from mpreg_core.contracts.members import Member
from mpreg_core.frames.codec import FrameEncoder, FrameError, MessageDecoder, decode_frame
from mpreg_core.ids import PoolId, PoolTier
from mpreg_core.limits import POOL_KEYS_MAX
from mpreg_node.wire.channels import CONTROL_CHANNEL
from mpreg_node.wire.hub_summary import HubSummary
from mpreg_node.wire.seal import KEY_BYTES

Key = Annotated[bytes, Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]
Keys = Annotated[tuple[Key, ...], Meta(max_length=POOL_KEYS_MAX)]


class Hello(Struct, frozen=True, array_like=True, tag=1):
    """A node asks to become a member of the receiver's pool of a tier. `wire` is the envelope version it speaks.

    `has_hub`: another hub serves the node, and the node asks its home hub whether it may come back. A home hub that is
    not settled itself does not answer. The answer repeats `token`, so the node knows that it has asked.
    """

    federation: str
    member: Member
    wants: PoolTier
    wire: int
    has_hub: bool = False
    token: int = 0


class Welcome(Struct, frozen=True, array_like=True, tag=2):
    """Yes: the pool's id, its members (a bounded page; anti-entropy brings the rest) and what is known of hubs.

    It repeats the `token` of the node's `Hello`. Without the right token, the node ignores it.

    `keys` seal the pool's datagrams (`wire/seal.py`). If `joins` is false, a member is only told what the pool knows
    of it. `gone_s` says for each of the members how long ago it failed or left, so that all forget it at the same time.
    `default_scope` is the sender's, if its configuration, its journal or its own hub names one.
    """

    pool: PoolId
    members: tuple[Member, ...]
    hubs: tuple[HubSummary, ...] = ()
    keys: Keys = ()
    joins: bool = True
    token: int = 0
    gone_s: tuple[Annotated[int, Meta(ge=0, le=1 << 31)], ...] = ()
    default_scope: Scope | None = None


class Refused(Struct, frozen=True, array_like=True, tag=3):
    """No. `hubs` are others to ask.

    `code`: `certificate`, `federation`, `wire`, `tier`, `region`, `full`, `id_in_use`, `draining`, `bootstrap`.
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


class WhoIsThere(Struct, frozen=True, array_like=True, tag=8):
    """Which node listens here? The answer repeats `token`, so only a process that got the question can answer."""

    token: int


class NodeHere(Struct, frozen=True, array_like=True, tag=9):
    """The answer to `WhoIsThere`, on the same connection: the record of the node that listens, its pools, and the name
    of its federation."""

    token: int
    member: Member
    pools: tuple[PoolId, ...] = ()
    federation: str = ""


INTRODUCTIONS = (Hello, WhoIsThere, NodeHere)
"""If these need a sender, it is in the message. Whoever takes them compares that one with the certificate."""


class PoolKeys(Struct, frozen=True, array_like=True, tag=10):
    """The keys that the sender has for a pool's datagrams. A receiver that has others answers with the same message."""

    pool: PoolId
    keys: Keys


_answers = MessageDecoder((NodeHere,))


def question_frame(token: int) -> bytes:
    """The frame that asks which node listens on a gossip or membership port. For tools: it needs no membership."""
    return FrameEncoder(CONTROL_CHANNEL, "").encode(WhoIsThere(token))


def member_in(frame: bytes, token: int) -> Member:
    """The node that answered the question with this token. Raises `ProtocolError`, also for another wire version."""
    answer = _answers.decode(decode_frame(frame).body)
    assert isinstance(answer, NodeHere)
    if answer.token != token:
        raise FrameError("unexpected", "the answer to another question")
    return answer.member
