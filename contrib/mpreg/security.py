"""Access control for the HTTP API and the clients' port of a node."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from mpreg.production.node import configure
from mpreg_core import InvalidInputError, Role

PERMISSIONS: dict[str, Role] = {"admin": "admin", "write": "operator", "read": "viewer"}
"""Permission -> the role that it takes, the strongest first."""


@dataclass(frozen=True, kw_only=True)
class JWTAuth:
    """Callers show a JSON Web Token that is signed with `secret_key`, of 32 bytes or more.

    `token_expiry`: how many seconds the tokens of `mpreg token issue` last.
    """

    secret_key: str
    token_expiry: float = 3600
    issuer: str = "mpreg-federation"

    def __repr__(self) -> str:
        return f"JWTAuth(issuer={self.issuer!r})"  # no secret in a log


@dataclass(frozen=True)
class RBACAuth:
    """Permissions of the roles in tokens: role -> `read`, `write` and `admin`."""

    roles: Mapping[str, Iterable[str]]

    def names(self, role: Role) -> list[str]:
        """The roles in tokens that count as this role of a node. Raises `InvalidInputError`."""
        for name, permissions in self.roles.items():
            for unknown in set(permissions) - PERMISSIONS.keys():
                raise InvalidInputError(f"{name}: expected the permissions {', '.join(PERMISSIONS)}, got {unknown!r}")
        return [name for name, permissions in self.roles.items() if _strongest(permissions) == role]


class SecurityManager:
    """Has the node that runs in this program, or the node with this id, ask for tokens from now on.

    The HTTP API starts anew. It then listens where `network.listen_host` says, and no longer on loopback only. If
    the node does not run yet, it asks for tokens from its start.
    """

    def __init__(
        self, *, authentication: JWTAuth, authorization: RBACAuth | None = None, node_id: str | None = None
    ) -> None:
        settings: dict[str, object] = {
            "security.authentication.method": "jwt",
            "security.authentication.secret_key": authentication.secret_key,
            "security.authentication.token_expiry": authentication.token_expiry,
            "security.authentication.issuer": authentication.issuer,
        }
        if authorization is not None:
            settings["security.authorization.rbac_enabled"] = True
            for role in PERMISSIONS.values():
                settings[f"security.authorization.{role}_roles"] = authorization.names(role)
        configure(self, node_id, settings)


def _strongest(permissions: Iterable[str]) -> Role | None:
    held = set(permissions)
    return next((role for permission, role in PERMISSIONS.items() if permission in held), None)
