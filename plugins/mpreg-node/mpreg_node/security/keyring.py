"""A keyring: the shared secrets of one kind, each at a stage of its life. It is a state-based CRDT.

A rotation has the three steps of Consul's keyring. All nodes take one step before any takes the next:

1. `add`: a new secret is accepted.
2. `use`: it encrypts or signs.
3. `retire`: all older secrets get an end.

A secret only moves forward through these stages, so a merge takes the later stage. A retired secret keeps its
fingerprint for ever, because configuration files may still have it.
"""

from collections.abc import Sequence
from hashlib import blake2b

from msgspec import Struct
from msgspec.structs import replace

from mpreg_core.frames.numbers import Natural


class Secret(Struct, frozen=True, omit_defaults=True):
    """`value` is empty once it is erased. `added_ms` orders the secrets. `ends_ms` is 0 until it is retired."""

    value: str
    added_ms: Natural
    is_used: bool = False
    ends_ms: Natural = 0

    def __repr__(self) -> str:
        return f"Secret(added_ms={self.added_ms}, is_used={self.is_used}, ends_ms={self.ends_ms})"

    def is_valid(self, now_ms: int) -> bool:
        return bool(self.value) and not 0 < self.ends_ms <= now_ms

    def merge(self, other: Secret) -> Secret:
        return Secret(
            min(self.value, other.value),
            min(self.added_ms, other.added_ms),
            self.is_used or other.is_used,
            min(filter(None, (self.ends_ms, other.ends_ms)), default=0),
        )


type Keyring = dict[str, Secret]
"""Fingerprint -> secret."""


def fingerprint(value: str) -> str:
    """Return the name of a secret, which does not reveal it."""
    return blake2b(value.encode(), digest_size=8, person=b"mpreg keyring").hexdigest()


def in_force(ring: Keyring, written: Sequence[str], now_ms: int) -> tuple[str, ...]:
    """Return a node's secrets, the one in use first. `written` are those of its configuration, in the same order.

    If the ring does not know the first written secret, the operator has rotated by files since, and the files count.
    """
    unknown = [value for value in written if fingerprint(value) not in ring]
    if not written or written[0] in unknown:
        return tuple(value for value in written if value in unknown or ring[fingerprint(value)].is_valid(now_ms))
    names = sorted(ring, key=lambda name: (ring[name].is_used, *_age(ring, name)), reverse=True)
    return (*(ring[name].value for name in names if ring[name].is_valid(now_ms)), *unknown) or tuple(written)


def add(ring: Keyring, current: Sequence[str], value: str, now_ms: int) -> Keyring:
    """Accept a new secret beside the `current` ones, which are those in force. All others are erased."""
    at_ms = max([now_ms, *(secret.added_ms + 1 for secret in ring.values())])
    from_files = {fingerprint(it): Secret(it, at_ms, is_used=it == current[0]) for it in current}
    known = {name: it if name in from_files else replace(it, value="") for name, it in ring.items()}
    return from_files | known | {fingerprint(value): Secret(value, at_ms + 1)}


def use(ring: Keyring, name: str) -> Keyring:
    """Encrypt or sign with a secret, unless a newer one is in use."""
    return ring | {name: replace(ring[name], is_used=True)}


def retire(ring: Keyring, name: str, now_ms: int, overlap_ms: int) -> Keyring:
    """End all secrets that are older than `name`. Without an overlap they are erased, whatever a node's clock says."""
    return ring | {
        older: it.merge(replace(it, value=it.value if overlap_ms else "", ends_ms=now_ms + overlap_ms))
        for older, it in ring.items()
        if _age(ring, older) < _age(ring, name)
    }


def unfinished(ring: Keyring) -> Secret | None:
    """Return the newest secret if an older one is not retired yet."""
    names = [name for name, secret in ring.items() if secret.value and not secret.ends_ms]
    return ring[max(names, key=lambda name: _age(ring, name))] if len(names) > 1 else None


def _age(ring: Keyring, name: str) -> tuple[int, str]:
    return ring[name].added_ms, name
