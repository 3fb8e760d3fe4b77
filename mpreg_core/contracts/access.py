"""Authentication and role-based authorization. HTTP and the routing plane use the same rules."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from msgspec import Struct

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


@dataclass(frozen=True, slots=True, kw_only=True)
class AuthenticationSpec[OptionsT: Struct]:
    """An authentication method, which `security.authentication.method` selects by its `name`.

    - `summary`: one line for `mpreg plugins list`.
    - `options`: as those of a strategy. The configuration has them under `security.authentication.options`.
    - `create`: gets the options and the node's configuration, and returns the authenticator. It runs at the start, in
      `mpreg validate`, and at a reload that changes the options. It may raise `ConfigError`. Only a built-in method may
      return None, which admits everybody.

    The node calls a plugin's authenticator in several threads, so it may block. The `role` and `claimed` of its
    identities count as the role names in a token do.
    """

    name: str
    summary: str
    options: type[OptionsT]
    create: Callable[[OptionsT, Any], Authenticator | None]
