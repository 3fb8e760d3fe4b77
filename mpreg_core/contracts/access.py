"""Authentication and role-based authorization. HTTP and the routing plane use the same rules."""

from typing import Protocol

from mpreg_core.api.identity import Identity

ANYBODY = Identity("anybody", "admin")
"""The identity of every caller if authentication is off."""


class Authenticator(Protocol):
    """Verifies a token, and returns its identity."""

    def identify(self, token: str, wall_ms: int) -> Identity:
        """Return the identity in a token at the wall-clock time `wall_ms`.

        Raises `UnauthenticatedError` if the token is missing, forged, expired, revoked or from another issuer, and
        `ForbiddenError` if it gives no role.
        """

    def is_revoked(self, identity: Identity, wall_ms: int) -> bool:
        """True if the operator has since revoked this caller's token, or all of its credentials."""
