"""The security record: all that `mpreg security` and `mpreg join` have changed. It is a state-based CRDT.

Every node has a replica, and lays it over its configuration. A merge needs no quorum, so a revocation also works in a
partition. The record has secrets, so it is never a key of the replicated store, and the kernel never sees it.
"""

from collections.abc import Callable, Mapping
from typing import Literal, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from mpreg_core.frames.numbers import Natural
from mpreg_node.security.keyring import Keyring, Secret

HubTier = Literal["global", "regional", "local"]
RingName = Literal["gossip_keys", "token_secrets"]


class Revocation(NamedTuple):
    """A last-writer-wins register. At the same time, a revocation wins."""

    at_ms: Natural = 0
    is_revoked: bool = False


class Roles(NamedTuple):
    """A last-writer-wins register with `security.authorization` as JSON. If that is empty, the files count."""

    at_ms: Natural = 0
    section: str = ""


class Issuer(NamedTuple):
    """The intermediate CA that renews certificates, as PEM. The newest wins. Only global hubs have its `key`."""

    created_ms: Natural = 0
    certificate: str = ""
    key: str = ""

    def __repr__(self) -> str:
        return f"Issuer(created_ms={self.created_ms})"


class Joined(NamedTuple):
    """A hub that has used a join token. It holds its id, even before it first starts."""

    at_ms: Natural
    tier: HubTier
    region: str
    host: str
    stands_by_for: str = ""


class SecurityRecord(Struct, frozen=True, omit_defaults=True):
    """One replica.

    - `revoked`: by `jti ID` or `sub NAME`.
    - `revoked_owners`: `node ID` or `client NAME` -> a time. All its certificates first issued until then are revoked.
    - `joined`: by node id.
    """

    gossip_keys: Keyring = {}
    token_secrets: Keyring = {}
    revoked: dict[str, Revocation] = {}
    revoked_owners: dict[str, Natural] = {}
    roles: Roles = Roles()
    issuer: Issuer = Issuer()
    joined: dict[str, Joined] = {}

    def merge(self, other: SecurityRecord) -> SecurityRecord:
        """Return the least record that includes both. A change is a small record that is merged."""
        return SecurityRecord(
            _union(self.gossip_keys, other.gossip_keys, Secret.merge),
            _union(self.token_secrets, other.token_secrets, Secret.merge),
            _union(self.revoked, other.revoked, max),
            _union(self.revoked_owners, other.revoked_owners, max),
            max(self.roles, other.roles),
            max(self.issuer, other.issuer),
            _union(self.joined, other.joined, max),
        )

    def without_issuer_key(self) -> SecurityRecord:
        return replace(self, issuer=self.issuer._replace(key=""))

    def node_revoked_ms(self, node: str) -> int:
        """Return when a node's certificates were last revoked, or 0."""
        return self.revoked_owners.get(f"node {node}", 0)

    def is_removed(self, node: str, started_ms: int) -> bool:
        """True if a node was revoked after it last started, and no host has joined under its id since."""
        joined = self.joined.get(node)
        return self.node_revoked_ms(node) > max(started_ms, joined.at_ms if joined else 0)


EMPTY = SecurityRecord()


class AccessRules(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The part of the record that a backup holds. It has no secret."""

    revoked: dict[str, Revocation] = {}
    revoked_owners: dict[str, Natural] = {}
    roles: Roles = Roles()

    @classmethod
    def of(cls, record: SecurityRecord) -> AccessRules:
        return cls(record.revoked, record.revoked_owners, record.roles)

    def as_record(self) -> SecurityRecord:
        """Return it as a change. Its entries keep their times, so later ones win."""
        return SecurityRecord(revoked=self.revoked, revoked_owners=self.revoked_owners, roles=self.roles)


def _union[T](one: Mapping[str, T], other: Mapping[str, T], merge: Callable[[T, T], T]) -> dict[str, T]:
    return {**one, **{name: merge(one[name], it) if name in one else it for name, it in other.items()}}
