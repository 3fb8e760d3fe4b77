"""The grants that keys need, over HTTP and on the client port. A counter is a key with grants of its own."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import deque
from hashlib import sha256

from msgspec import DecodeError, Struct, msgpack, structs

from mpreg_core.api.identity import Identity
from mpreg_core.api.state import Scope, StateApi, StateEntry
from mpreg_core.errors import MpregError
from mpreg_core.names import INTERNAL
from mpreg_node.access.authorization import Authorization, at_least
from mpreg_node.access.enforcement import Access
from mpreg_node.access.reserved import overlap

VIEW_CHARACTERS_MAX = 4_096
"""Size of an encoded `PrefixView`. A longer one omits its parts."""

FORMER_ROLES_MAX = 16
"""A node remembers its roles from before so many changes."""

NO_GRANTS = "none"


class PrefixView(Struct, frozen=True, array_like=True):
    """The keys below a prefix that a caller may read. A watch whose view changes lists them again, or ends.

    `parts` are the readable prefixes, or None if they are unknown. `digest` stands for the caller's grants for mpreg's
    own keys below the prefix, and is empty if none of those can be hidden. No other grant or role changes a view.
    """

    parts: tuple[str, ...] | None = None
    digest: str = ""

    @classmethod
    def of(cls, access: Access, prefix: str) -> PrefixView:
        """Return the caller's view now."""
        return cls.under(access.authorization, access.identity, prefix)

    @classmethod
    def under(cls, authorization: Authorization, identity: Identity, prefix: str) -> PrefixView:
        """Return the view that these roles give a caller."""
        roles = authorization.roles_of(identity)
        if at_least(roles, "viewer") or not authorization.is_enforced(roles):
            return cls((prefix,))
        parts = authorization.prefixes(roles, prefix)
        if not overlap(prefix, INTERNAL):
            return cls(parts)
        reserved = authorization.reserved_grants(roles, prefix)
        return cls(parts, _digest(reserved) if any(reserved) else NO_GRANTS)

    def require(self, access: Access, keys: StateApi, prefix: str, scope: Scope, *, is_proven: bool = True) -> None:
        """Raise `ForbiddenError` if the caller has lost all of this view, or a part that has keys.

        Unless the view `is_proven`, a loss counts as that of the whole prefix. Else a caller could claim any part, and
        learn the names of hidden keys.
        """
        now = PrefixView.of(access, prefix)
        lost = [it for it in ((prefix,) if self.parts is None else self.parts) if not it.startswith(now.parts or ())]
        has_nothing = not now.parts and now.digest in ("", NO_GRANTS)
        for part in lost if is_proven or not lost else (prefix,):
            found = (it.key for it in keys.iterate(part, scope=scope)[0] if not it.key.startswith(INTERNAL))
            if has_nothing or not all(may_list(access, key) for key in found):
                access.require("read", part)

    def encode(self) -> str:
        """Return a text without a slash."""
        text = urlsafe_b64encode(msgpack.encode(self)).decode()
        return text if len(text) <= VIEW_CHARACTERS_MAX else PrefixView(None, _digest(self)).encode()

    @classmethod
    def decode(cls, text: str) -> PrefixView:
        """Return the view that a caller claims to have had. An invalid one is unknown."""
        try:
            return msgpack.decode(urlsafe_b64decode(text[:VIEW_CHARACTERS_MAX]), type=cls)
        except ValueError, RecursionError, DecodeError:
            return cls()


def _digest(value: object) -> str:
    return sha256(msgpack.encode(value)).hexdigest()[:16]


class RoleHistory:
    """How reloads have changed a node's roles, for the watches that began before them."""

    def __init__(self) -> None:
        self._former: deque[Authorization] = deque(maxlen=FORMER_ROLES_MAX)  # the latest first
        self._changed_at: dict[str, int] = {}  # role -> the revision of the keys at its last change

    def note(self, before: Authorization, after: Authorization, revision: int) -> None:
        """Record a reload."""
        if changed := after.changed_roles(before):
            self._former.appendleft(before)
            self._changed_at.update(dict.fromkeys(changed, revision))

    def has_changed(self, identity: Identity, since: int) -> bool:
        """True if one of a caller's roles has changed at this revision or later. A reload takes no revision itself."""
        return any(since <= self._changed_at[role] for role in identity.claimed if role in self._changed_at)

    def view(self, identity: Identity, prefix: str, encoded: str) -> PrefixView | None:
        """Return the view with this encoding, if the caller has had it here."""
        views = (PrefixView.under(each, identity, prefix) for each in self._former)
        return next((view for view in views if view.encode() == encoded), None)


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
        return (await keys.get(key, scope=scope, consistency="eventual")).policy
    except MpregError:  # the operation reports it
        return None
