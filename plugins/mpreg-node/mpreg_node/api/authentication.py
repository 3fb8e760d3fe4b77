"""Authentication of a service's callers, by token or by certificate. The HTTP API and all listeners share it."""

import time
from collections.abc import Mapping
from contextlib import suppress

import anyio

from mpreg_core.api.identity import Identity
from mpreg_core.contracts.access import ANYBODY
from mpreg_core.contracts.service import ServiceContext
from mpreg_core.errors import ForbiddenError, UnavailableError
from mpreg_core.units import NS_PER_MS
from mpreg_node.security.tokens import FileAuthenticator

KEYS_WAIT_S = 3.0
"""How long a request waits for a running fetch of the identity provider's keys."""

KEYS_POLL_S = 0.02


class Authentication:
    """The node's rules for credentials. If no authentication is configured, every caller is `ANYBODY`, an admin.

    A `certificate` is the result of `SSLSocket.getpeercert()`.
    """

    def __init__(self, context: ServiceContext) -> None:
        self._authenticator = context.authenticator
        self._tls = context.tls

    async def identify(self, token: str | None, certificate: Mapping[str, object] | None = None) -> Identity:
        """Return the caller by its token, or by its certificate if `token` is None.

        It waits for a running fetch of keys, so the first token after a key rotation is accepted.
        Raises `UnauthenticatedError`, `ForbiddenError`, and `UnavailableError` if the token's key is not known yet.
        """
        try:
            return self.identify_nowait(token, certificate)
        except UnavailableError:
            pass
        with anyio.move_on_after(KEYS_WAIT_S):
            await self._fetch_ended()
            with suppress(UnavailableError):
                return self.identify_nowait(token)
            await self._fetch_ended()  # the first one may have begun before the rotation
        return self.identify_nowait(token)

    def identify_nowait(self, token: str | None, certificate: Mapping[str, object] | None = None) -> Identity:
        """As `identify`, with the keys that the node has now."""
        if self._authenticator is None:
            return ANYBODY
        if certificate and token is None and self._tls is not None:
            shown = self._tls.identify(certificate)
            if shown is not None and not shown.is_node and not self.is_revoked(shown):  # a node is never a client
                return shown
        return self._authenticator.identify(token or "", _wall_ms())

    def is_revoked(self, identity: Identity, certificate: Mapping[str, object] | None = None) -> bool:
        """True if the token or the certificate of an authenticated caller has been revoked since."""
        if certificate and self._tls is not None:
            try:
                self._tls.identify(certificate)
            except ForbiddenError:
                return True
        return self._authenticator is not None and self._authenticator.is_revoked(identity, _wall_ms())

    async def _fetch_ended(self) -> None:
        while isinstance(self._authenticator, FileAuthenticator) and self._authenticator.is_fetching:
            await anyio.sleep(KEYS_POLL_S)


def _wall_ms() -> int:
    return time.time_ns() // NS_PER_MS
