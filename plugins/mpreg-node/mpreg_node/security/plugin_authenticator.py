"""Applies the node's revocations and roles to the identities of a plugin's authentication method."""

from msgspec import structs

from mpreg_core.api.identity import Identity
from mpreg_core.errors import ForbiddenError, UnauthenticatedError
from mpreg_core.units import MS_PER_S
from mpreg_node.access.authorization import Authorization, built_in_role
from mpreg_node.security.isolated_method import IsolatedMethod
from mpreg_node.security.revoked_callers import RevokedCallers


class PluginAuthenticator:
    """A `FileAuthenticator` that never blocks. It raises `VerificationPendingError` until the plugin has a result."""

    is_fetching = False

    def __init__(self, method: IsolatedMethod, revoked: RevokedCallers, authorization: Authorization) -> None:
        self.method = method
        self.revoked = revoked
        self._authorization = authorization
        self._looked_ms = 0

    def identify(self, token: str, wall_ms: int) -> Identity:
        if not token:
            raise UnauthenticatedError("expected a bearer token, got none")
        return self.identify_pending(self.method.verify(token, wall_ms), wall_ms)

    def identify_pending(self, ticket: str, wall_ms: int) -> Identity:
        """As `identify`, by the ticket of a `VerificationPendingError`."""
        identity = self.method.identity(ticket)
        if identity.expires_ms and wall_ms >= identity.expires_ms:
            raise UnauthenticatedError("the token has expired; get another one")
        if identity in self._revoked_at(wall_ms):
            raise UnauthenticatedError("the token was revoked; ask the operator of this node")
        if not self._authorization.roles_of(identity):
            has = f"the token of {identity.subject[:100]!r} has the role {', '.join(identity.claimed)[:200]!r}"
            raise ForbiddenError(f"{has}, which this node does not know; add it to security.authorization.roles")
        return structs.replace(identity, role=built_in_role(identity.claimed, self._authorization.aliases))

    def is_revoked(self, identity: Identity, wall_ms: int) -> bool:
        if identity in self._revoked_at(wall_ms):
            return True
        return identity.is_token and self.method.is_revoked(identity, wall_ms)

    def revocations_digest(self, wall_ms: int) -> None:
        """There is none: the plugin may revoke a caller at any time."""

    def problems(self, wall_ms: int) -> list[str]:
        return [*map(str, self._revoked_at(wall_ms).errors), *self.method.problems()]

    def _revoked_at(self, wall_ms: int) -> RevokedCallers:
        if abs(wall_ms - self._looked_ms) >= MS_PER_S:
            self._looked_ms = wall_ms
            self.revoked.read_again()
        return self.revoked
