"""The grants that keys need, over HTTP and on the client port. A counter is a key with grants of its own."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from hashlib import sha256

from msgspec import DecodeError, Struct, msgpack, structs

from mpreg_core.api.state import Scope, StateApi, StateEntry
from mpreg_core.errors import MpregError
from mpreg_core.names import INTERNAL
from mpreg_node.access.enforcement import Access

VIEW_CHARACTERS_MAX = 4_096
"""Size of an encoded `PrefixView`. A longer one omits its parts."""


class PrefixView(Struct, frozen=True, array_like=True):
    """The keys below a prefix that a caller may read. A watch must not go on with another view than it began with.

    `parts` are the granted prefixes. `digest` stands for all grants of the caller, unless it reads the whole prefix.
    """

    parts: tuple[str, ...] = ()
    digest: str = ""

    @classmethod
    def of(cls, access: Access, prefix: str) -> "PrefixView":
        """Return the caller's view now."""
        parts, has_own_keys = access.prefixes(prefix), INTERNAL.startswith(prefix[: len(INTERNAL)])
        if access.has_role("viewer") or (parts == (prefix,) and not has_own_keys):  # other grants cover mpreg's keys
            return cls(parts)
        return cls(parts, sha256(repr(access.view).encode()).hexdigest()[:16])

    def require(self, access: Access) -> None:
        """Raise `ForbiddenError` if the caller has lost a part of this view."""
        for part in self.parts:
            access.require("read", part)

    def encode(self) -> str:
        """Return a text without a slash."""
        text = urlsafe_b64encode(msgpack.encode(self)).decode()
        return text if len(text) <= VIEW_CHARACTERS_MAX else PrefixView((), self.digest).encode()

    @classmethod
    def decode(cls, text: str) -> "PrefixView":
        """Return the view that a caller claims to have had. An invalid one has no parts."""
        try:
            return msgpack.decode(urlsafe_b64decode(text[:VIEW_CHARACTERS_MAX]), type=cls)
        except (ValueError, RecursionError, DecodeError):
            return cls()


async def require_read(access: Access, keys: StateApi, key: str, scope: Scope) -> None:
    """Raise `ForbiddenError` unless the caller may get a key. `count` suffices for a counter, also an absent one."""
    if access.decide("read", key).is_allowed:
        return
    if not access.decide("count", key).is_allowed or await _policy(keys, key, scope) not in ("counter", None):
        access.require("read", key)


def require_shown(access: Access, entry: StateEntry) -> None:
    """Check the result of a get again: a linearizable read may find a key that this node does not have."""
    if entry.policy != "counter" and not access.may("read", entry.key):
        access.require("read", entry.key)


def as_written(access: Access, entry: StateEntry, value: object) -> StateEntry:
    """Return the result of a put. A caller that may not read the key gets its own value back, not the merged one."""
    if (entry.value == value and not entry.conflicts) or entry.policy == "counter" or access.may("read", entry.key):
        return entry
    return structs.replace(entry, value=value, conflicts=())


async def require_write(access: Access, keys: StateApi, key: str, scope: Scope, policy: str | None = None) -> None:
    """Raise `ForbiddenError` unless the caller may put a key with this policy, or delete it."""
    if access.has_role("operator"):
        return
    if any(access.decide(action, key).is_allowed for action in ("write", "count")):  # else it must not learn the kind
        existing = await _policy(keys, key, scope)
        policy = policy or existing
        if existing is not None and (existing == "counter") != (policy == "counter"):
            access.require("count" if existing == "counter" else "write", key)
    access.require("count" if policy == "counter" else "write", key)


def may_list(access: Access, key: str) -> bool:
    """True if lists and watches show a key to the caller."""
    return access.has_role("viewer") or access.may("read", key)


async def _policy(keys: StateApi, key: str, scope: Scope) -> str | None:
    try:
        return (await keys.get(key, scope=scope)).policy
    except MpregError:  # the operation reports it
        return None
