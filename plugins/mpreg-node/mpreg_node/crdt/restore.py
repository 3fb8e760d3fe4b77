"""Restore epochs: they keep a stale replica from undoing the restore of a backup.

Each version has an epoch, and the higher epoch wins entirely. A restore writes the backup's keys in a new epoch, above
all others of the domain, and finally writes the key `RESTORED` in that epoch. A store with this key drops and refuses
versions of earlier epochs. So a replica that was offline loses its keys as soon as it returns, even those that no other
replica knows.
"""

from collections.abc import Iterable

from mpreg_core.api.messages import Json
from mpreg_core.api.state import Scope
from mpreg_core.errors import InvalidInputError
from mpreg_node.crdt.clock import COUNTER_BITS, Stamp, stamp_ms
from mpreg_node.crdt.keys import FullKey, full_key
from mpreg_node.crdt.registers import Decision, LWWRegister, Register
from mpreg_node.crdt.restamp import is_too_far_ahead, restamped
from mpreg_node.crdt.value import encode_value
from mpreg_node.crdt.version import Version, decode, decode_checked, encode

RESTORED = "mpreg.restored"
"""Marker key of a restored domain. Its value describes the backup."""

PRESENT = {"mpreg.lead": "a standby hub", "mpreg.strategies": "`mpreg strategy swap`"}
"""Keys that describe a pool's current operation, with their writers. Backups and restores skip them."""

_WRITERS = {RESTORED: "`mpreg restore`", **PRESENT}
"""Users can neither write nor remove these keys."""

AHEAD_MS = 3600 * 1000

_LAST_COUNT = (1 << COUNTER_BITS) - 1
"""A restore's epoch is the last stamp of its millisecond. That tells it from the epoch of a key that was recreated."""


class Epochs:
    """The lowest valid epoch of each domain: that of its last restore, else 0.

    `are_used` is true once any key has had an epoch above 0.
    """

    def __init__(self) -> None:
        self._since: dict[tuple[Scope, str], Stamp] = {}
        self.are_used = False

    def since(self, full: FullKey) -> Stamp:
        """The epoch from which on versions of a key count."""
        if not self._since or full.key in PRESENT:
            return 0
        return self._since.get((full.scope, full.domain), 0)

    def begin(self, full: FullKey, epoch: Stamp) -> bool:
        """Record a write in an epoch above 0. Return True if it is the marker of a new restore."""
        self.are_used = True
        if not full.path.endswith(RESTORED) or full.key != RESTORED or epoch <= self.since(full):
            return False
        self._since[full.scope, full.domain] = epoch
        return True


def check_free(full: FullKey) -> None:
    """Raise `InvalidInputError` if users may not change a key."""
    if full.key in _WRITERS:
        raise InvalidInputError(f"only {_WRITERS[full.key]} writes {full.key}", where=full.key)


def epoch_above(payloads: Iterable[bytes], now: Stamp) -> Stamp:
    """An epoch above all others of a domain, and not before `now`.

    Its time is also above the index of each decision, so that conditional decisions go on. An index far ahead of
    the clock is false. It does not count, because other members would refuse such an epoch.
    """
    highest, limit = now, now + (AHEAD_MS << COUNTER_BITS)
    for payload in payloads:
        version = decode(payload)
        decided = version.state.newest << COUNTER_BITS if isinstance(version.state, Decision) else 0
        highest = max(highest, version.epoch, decided if decided <= limit else 0)
    return (highest + 1) | _LAST_COUNT


def is_restored_after(payload: bytes, epoch: Stamp) -> bool:
    """Return True if a version is from a restore with a higher epoch."""
    own = decode(payload).epoch
    return own > epoch and own & _LAST_COUNT == _LAST_COUNT


def moved(payload: bytes, epoch: Stamp) -> bytes:
    """Return a backed-up version in another epoch, with stamps that replicas take. Raises `ProtocolError`."""
    version = Version(epoch, decode_checked(payload).state)
    if is_too_far_ahead(version.stamp(), stamp_ms(epoch)):
        version = restamped(version, stamp_ms(epoch), (), epoch)
    return encode(version)


def mark(scope: Scope, domain: str, epoch: Stamp, value: Json, node: str) -> tuple[FullKey, bytes]:
    """The key with which a node ends a restore, and its version."""
    return full_key(scope, domain, RESTORED), encode(
        Version(epoch, LWWRegister(Register(epoch, node, encode_value(value))))
    )
