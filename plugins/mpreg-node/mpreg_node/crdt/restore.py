"""How a domain goes back to an older copy, so that no replica brings newer state back.

Each version has an epoch, and the higher epoch wins whole. A restore puts what is in the copy into a new epoch, above
all others of the domain. At last it writes the key `RESTORED` with this epoch. A store that has this key takes no
version of an earlier epoch any more, and drops those that it holds. So a replica that was away for long, and has keys
of which nobody else knows, loses them as soon as it is back.
"""

from collections.abc import Iterable

from mpreg_core.api.messages import Json
from mpreg_core.api.state import Scope
from mpreg_core.errors import InvalidInputError
from mpreg_node.crdt.clock import COUNTER_BITS, Stamp
from mpreg_node.crdt.keys import FullKey, full_key
from mpreg_node.crdt.registers import Decision, Last, Register
from mpreg_node.crdt.value import encode_value
from mpreg_node.crdt.version import Version, decode, decode_checked, encode

RESTORED = "mpreg.restored"
"""The key that every restored domain has. Its value says from which copy."""

PRESENT = {"mpreg.lead": "a hub that stands by", "mpreg.strategies": "`mpreg strategy swap`"}
"""Keys that say how a pool is at present -> who writes them. No copy has them, and a restore changes none."""

_WRITERS = {RESTORED: "`mpreg restore`", **PRESENT}
"""Users can neither write nor remove these keys."""

AHEAD_MS = 3600 * 1000


class Epochs:
    """Since which epoch the versions of each domain count: that of its last restore, 0 if there was none.

    `are_used`: some key had a version of an epoch above 0.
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
        """A key was written in an epoch above 0. True if it says that its domain was restored."""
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
    return highest + 1


def moved(payload: bytes, epoch: Stamp) -> bytes:
    """A version of a copy in another epoch. Raises `ProtocolError`."""
    return encode(Version(epoch, decode_checked(payload).state))


def mark(scope: Scope, domain: str, epoch: Stamp, value: Json) -> tuple[FullKey, bytes]:
    """The key that ends a restore, and its version."""
    return full_key(scope, domain, RESTORED), encode(Version(epoch, Last(Register(epoch, "", encode_value(value)))))
