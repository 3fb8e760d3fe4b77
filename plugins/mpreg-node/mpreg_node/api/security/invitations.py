"""Join tokens. A token works only at the hub that made it, so that single use needs no quorum.

The hub stores a hash of each token. It keeps used and expired ones for a while, to say what is wrong with them.
"""

import secrets
from datetime import UTC, datetime
from hashlib import sha256

import anyio
from msgspec import Struct
from msgspec.structs import replace

from mpreg_core.errors import OverloadedError, UnauthenticatedError
from mpreg_core.units import MS_PER_S
from mpreg_node.config.model import NodeSection
from mpreg_node.security import secret_files
from mpreg_node.security.record import HubTier, SecurityRecord

VALID_MS = 3600 * MS_PER_S
KEPT_MS = 24 * VALID_MS
TOKEN_BYTES = 20

WINDOW_MS = 60 * MS_PER_S
FAILURES_MAX = 5
"""Refused tokens of one source in a window. Its further attempts are refused unread."""

SOURCES_MAX = 1_000
"""Sources that are counted singly in a window. Further ones share one count."""


class Invitation(Struct, frozen=True):
    """What a token allows. `replaces` is the id of a hub that is gone. `used_by` is the id that the token gave.

    `attempt` is the hash of the secret with which that host may ask again, and `used_ms` the time of its certificate.
    """

    region: str
    tier: HubTier
    expires_ms: int
    replaces: str = ""
    used_by: str = ""
    attempt: str = ""
    used_ms: int = 0


class Invitations:
    """The tokens of one hub. Its caller runs one method at a time. They raise `StorageError`."""

    def __init__(self, node: NodeSection) -> None:
        self._node = node
        self._by_hash = secret_files.load(node, secret_files.INVITATIONS, dict[str, Invitation])
        self._failures: dict[str, int] = {}
        self._window_ms = 0

    async def create(self, invitation: Invitation, now_ms: int) -> str:
        """Return a new token."""
        token = secrets.token_hex(TOKEN_BYTES)
        kept = {name: it for name, it in self._by_hash.items() if now_ms < it.expires_ms + KEPT_MS}
        await self._store(kept | {_hash(token): invitation})
        return token

    def find(self, token: str, attempt: str, source: str, record: SecurityRecord, now_ms: int) -> Invitation:
        """Return what a token allows. Raises `UnauthenticatedError`, and `OverloadedError` after too many of those.

        A used token works for a repetition of its `attempt`, unless the hub that it made was revoked or replaced since.
        """
        if abs(now_ms - self._window_ms) >= WINDOW_MS:
            self._failures, self._window_ms = {}, now_ms
        if source not in self._failures and len(self._failures) >= SOURCES_MAX:
            source = ""
        if self._failures.get(source, 0) >= FAILURES_MAX:
            error = OverloadedError(f"this host has sent {FAILURES_MAX} invalid join tokens: wait for a minute")
            error.retry_after_s, error.definite = (self._window_ms + WINDOW_MS - now_ms) / MS_PER_S, True
            raise error
        found = self._by_hash.get(_hash(token))
        if found is None:
            why = f"{self._node.id} did not make this join token: copy the whole line, or print another"
        elif found.used_by and (
            found.attempt != _hash(attempt) or record.node_revoked_ms(found.used_by) >= found.used_ms
        ):
            why = f"this join token was used already, by {found.used_by}: print another"
        elif now_ms >= found.expires_ms:
            at = datetime.fromtimestamp(found.expires_ms / MS_PER_S, UTC)
            why = f"this join token expired at {at:%Y-%m-%d %H:%M} UTC: print another"
        else:
            return found
        self._failures[source] = self._failures.get(source, 0) + 1
        raise UnauthenticatedError(f"{why} with `mpreg invite`")

    async def spend(self, token: str, attempt: str, node: str, at_ms: int) -> None:
        """Mark a token as used. An empty `attempt` cannot be repeated."""
        used = replace(self._by_hash[_hash(token)], used_by=node, attempt=attempt and _hash(attempt), used_ms=at_ms)
        await self._store(self._by_hash | {_hash(token): used})

    async def _store(self, by_hash: dict[str, Invitation]) -> None:
        await anyio.to_thread.run_sync(secret_files.store, self._node, secret_files.INVITATIONS, by_hash)
        self._by_hash = by_hash


def _hash(token: str) -> str:
    return sha256(token.encode()).hexdigest()
