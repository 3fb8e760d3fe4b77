"""Version of a key: a CRDT state with its epoch, as it is stored and replicated."""

from hashlib import blake2b
from typing import get_args

import msgspec
from msgspec import Struct, structs

from mpreg_core import limits
from mpreg_core.api.state import PolicyName, StatePolicy
from mpreg_core.errors import ProtocolError
from mpreg_node.crdt.causal import CustomMergeRegister, MVRegister, ORSet
from mpreg_node.crdt.clock import Stamp, stamp_ms
from mpreg_node.crdt.counter import PNCounter
from mpreg_node.crdt.maps import LWWMap
from mpreg_node.crdt.registers import Decision, FWWRegister, LWWRegister
from mpreg_node.crdt.sequences import RGA
from mpreg_node.crdt.value import Write

AnyState = LWWRegister | FWWRegister | MVRegister | PNCounter | ORSet | LWWMap | RGA | CustomMergeRegister | Decision

STATES: dict[StatePolicy, type[AnyState]] = {state.policy: state for state in get_args(AnyState)}

PREFIX = "custom:"

AHEAD_MS_MAX = 24 * 3600 * 1000
"""A version stamped further ahead of this node's wall clock is refused: its writer's clock is broken, not just off."""

DECIDED_AHEAD_MS_MAX = 100 * 365 * 24 * 3600 * 1000
"""Bound on the lead of a decision's index, which is close to its time in ms. Engines accept the same lead."""


def policy_of(state: AnyState) -> PolicyName:
    """The policy as users name it."""
    return PREFIX + state.name if type(state) is CustomMergeRegister else state.policy


_RANK = {state: rank for rank, state in enumerate(STATES.values())}


class Version(Struct, frozen=True, array_like=True):
    """A key's state and its epoch: the stamp at which the key was last recreated, or 0.

    Versions merge lexicographically, which preserves the CRDT laws. A decision wins over all other states, so no
    eventual write can remove a lock. Then the higher epoch wins; decisions get a new one only by a restore
    (`restore.py`). Within an epoch, of two concurrently chosen policies the later one in `AnyState` wins. Within one
    policy the states merge.
    """

    epoch: Stamp
    state: AnyState

    def merge(self, other: Version) -> Version:
        """Return the least upper bound of both versions."""
        ours, theirs = self._order(), other._order()
        if ours != theirs:
            return self if ours > theirs else other
        # Equal ranks: both are of one class, which a union does not show to the type checker.
        return Version(max(self.epoch, other.epoch), self.state.merge(other.state))  # type: ignore[arg-type]

    def _order(self) -> tuple[bool, Stamp, int]:
        return isinstance(self.state, Decision), self.epoch, _RANK[type(self.state)]

    def erase(self, by: Write) -> Version:
        """Return the tombstone of this version."""
        state = self.state.erase(by)
        return Version(self.epoch if state.stamp() else by.stamp, state)

    def stamp(self) -> int:
        """The newest stamp inside."""
        return max(self.epoch, self.state.stamp())


_FIELDS_BEFORE_COMPACTION: dict[type, int] = {PNCounter: 1, MVRegister: 2, ORSet: 2, CustomMergeRegister: 3}
"""The later fields are left out while they are empty. A stored value then keeps its bytes, and so its version."""

_EMPTY = [structs.astuple(kind())[count:] for kind, count in _FIELDS_BEFORE_COMPACTION.items()]

_encoder = msgspec.msgpack.Encoder(order="deterministic")
_decoder = msgspec.msgpack.Decoder(Version)


def encode(version: Version) -> bytes:
    """Encode a version. Equal versions give equal bytes."""
    state = version.state
    count = _FIELDS_BEFORE_COMPACTION.get(type(state))
    written: object = version
    if count is not None:
        fields = structs.astuple(state)
        if fields[count:] in _EMPTY:
            written = version.epoch, (state.__struct_config__.tag, *fields[:count])
    return memoryview(_encoder.encode(written)).tobytes()  # the encoder leaves up to half as much again of unused room


def decode(payload: bytes) -> Version:
    """A version from bytes that this node made or checked."""
    return _decoder.decode(payload)


def decode_checked(payload: bytes) -> Version:
    """A version from bytes that came from outside. Raises `ProtocolError`."""
    try:
        version = _decoder.decode(payload)
        version.state.check()
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        raise ProtocolError(f"expected a version of a key, got {len(payload)} invalid bytes: {error}") from None
    return version


def arrived(payload: bytes, wall_ms: int) -> Version:
    """Decode and validate a version from another replica. Raises `ProtocolError`."""
    if len(payload) > limits.ITEM_BYTES_MAX:
        raise ProtocolError(f"expected at most {limits.ITEM_BYTES_MAX} bytes in a version, got {len(payload)}")
    version = decode_checked(payload)
    state = version.state
    if isinstance(state, Decision):  # none could follow one at the end of the range
        ahead_ms, most = state.newest - wall_ms, DECIDED_AHEAD_MS_MAX
    else:
        ahead_ms, most = stamp_ms(version.stamp()) - wall_ms, AHEAD_MS_MAX
    if ahead_ms > most:
        raise ProtocolError(f"expected stamps at most {most} ms ahead of this node's clock, got {ahead_ms}")
    return version


def version_of(payload: bytes, version: Version | None = None) -> str:
    """The opaque version of an entry: the same wherever the key holds the same. A lease renewal does not change it.

    `version` is the payload decoded, if the caller has it.
    """
    version = version or decode(payload)
    if type(version.state) is Decision and version.state.renewed:
        payload = encode(structs.replace(version, state=structs.replace(version.state, renewed=0)))
    return blake2b(payload, digest_size=10).hexdigest()
