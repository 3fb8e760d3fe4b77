"""Authentication of a service's callers, by token or by certificate. The HTTP API and all listeners share it."""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

import anyio

from mpreg_core.api.identity import Identity
from mpreg_core.contracts.access import ANYBODY
from mpreg_core.contracts.service import ServiceContext
from mpreg_core.errors import ForbiddenError, UnauthenticatedError, UnavailableError
from mpreg_core.units import NS_PER_MS
from mpreg_node.access.authorization import BUILT_IN
from mpreg_node.access.enforcement import Access
from mpreg_node.access.pending import VerificationPendingError
from mpreg_node.api.running_node import RunningNode
from mpreg_node.features.clients.access import unknown_revocations
from mpreg_node.security.pem_certificates import RevokedError
from mpreg_node.security.plugin_authenticator import PluginAuthenticator
from mpreg_node.security.tokens import FileAuthenticator

if TYPE_CHECKING:
    from mpreg_node.security.revoked_callers import RevokedCallers

KEYS_WAIT_S = 3.0
"""How long a request waits for a running fetch of the identity provider's keys, or of the revocations."""

KEYS_POLL_S = 0.02
PLUGIN_POLL_S = 0.005


class Authentication:
    """The node's rules for credentials. If no authentication is configured, every caller is `ANYBODY`, an admin.

    A `certificate` is the result of `SSLSocket.getpeercert()`.
    """

    def __init__(self, context: ServiceContext) -> None:
        self._authenticator = context.authenticator
        self._tls = context.tls
        self._node = context.node

    def access(self, identity: Identity, door: str, source: str = "") -> Access:
        """Return what a caller may do. Refusals are reported with the listener's name `door` and its `source`."""
        if type(self._node) is RunningNode:
            return self._node.access(identity, door, source)
        return Access(identity, door, source, lambda: BUILT_IN, lambda _: None)  # another `NodeApi` has no grants

    async def identify(self, token: str | None, certificate: Mapping[str, object] | None = None) -> Identity:
        """Return the caller by its token, or by its certificate if `token` is None.

        It waits for a plugin's method, and for a running fetch of keys, so the first token of a new key is accepted.
        Raises `UnauthenticatedError`, `ForbiddenError`, and `UnavailableError` if the token's key is not known yet.
        """
        with suppress(UnavailableError):
            return await self._verified(token, certificate)
        with anyio.move_on_after(KEYS_WAIT_S):
            await self._fetch_ended()
            with suppress(UnavailableError):
                return await self._verified(token, certificate)
            await self._fetch_ended()  # the first one may have begun before the rotation
        return await self._verified(token, certificate)

    async def verify(self, token: str) -> Identity:
        """As `identify`, but it waits only for a plugin's method, and not for keys."""
        return await self._verified(token, None)

    async def _verified(self, token: str | None, certificate: Mapping[str, object] | None) -> Identity:
        while True:  # the method has a timeout
            try:
                return self.identify_nowait(token, certificate)
            except VerificationPendingError:
                await anyio.sleep(PLUGIN_POLL_S)

    def identify_nowait(self, token: str | None, certificate: Mapping[str, object] | None = None) -> Identity:
        """As `identify`, with the keys and the results of a plugin's method that the node has now."""
        if self._authenticator is None:
            return ANYBODY
        if (token or certificate) and self._lacks_revocations():
            raise unknown_revocations(self._node.status().node.id)
        if certificate and token is None and self._tls is not None:
            shown = self._tls.identify(certificate)
            if shown is not None and not shown.is_node:  # a node is never a client
                if self.is_revoked(shown):
                    raise UnauthenticatedError(f"{shown.subject[:100]!r} was revoked; ask the operator of this node")
                self.access(shown, "").require_any_role()
                return shown
        return self._authenticator.identify(token or "", _wall_ms())

    def is_revoked(self, identity: Identity, certificate: Mapping[str, object] | None = None) -> bool:
        """True if the token or the certificate of an authenticated caller has been revoked since."""
        if certificate and self._tls is not None:
            try:
                self._tls.identify(certificate)
            except ForbiddenError as error:  # a caller with a token may show a certificate of other software
                if isinstance(error, RevokedError) or not identity.is_token:
                    return True
        return self._authenticator is not None and self._authenticator.is_revoked(identity, _wall_ms())

    def raise_if_unverified(self, identity: Identity) -> None:
        """Raise `UnavailableError` if `is_revoked` is true because a plugin's method has failed."""
        current = self._node.plan.authenticator if type(self._node) is RunningNode else None
        if isinstance(current, PluginAuthenticator):
            current.method.raise_if_failed(identity)

    async def _fetch_ended(self) -> None:
        while self._lacks_revocations() or getattr(self._authenticator, "is_fetching", False):
            await anyio.sleep(KEYS_POLL_S)

    def _lacks_revocations(self) -> bool:
        return type(self._node) is RunningNode and self._node.features["security"].lacks_revocations


class CurrentAuthenticator:
    """Follows the node's authenticator, which a reload of the roles replaces without a restart of the services."""

    def __init__(self, node: RunningNode, first: FileAuthenticator) -> None:
        self._current: Callable[[], FileAuthenticator] = lambda: node.plan.authenticator or first

    def identify(self, token: str, wall_ms: int) -> Identity:
        return self._current().identify(token, wall_ms)

    def is_revoked(self, identity: Identity, wall_ms: int) -> bool:
        return self._current().is_revoked(identity, wall_ms)

    def problems(self, wall_ms: int) -> list[str]:
        return self._current().problems(wall_ms)

    @property
    def revoked(self) -> RevokedCallers:
        return self._current().revoked

    @property
    def is_fetching(self) -> bool:
        return self._current().is_fetching


def _wall_ms() -> int:
    return time.time_ns() // NS_PER_MS
