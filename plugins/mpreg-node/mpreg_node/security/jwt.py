"""Bearer tokens: JWT (JSON Web Tokens, RFC 7519), checked as RFC 8725 asks.

Each key has one algorithm, whatever a token says of itself: the secret has HS256, and a public key that of its type. No
keys or addresses of keys are taken out of a token. Times have a little leeway.
"""

import logging
import secrets
import warnings
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Any

from joserfc import jwt
from joserfc.errors import BadSignatureError, ExpiredTokenError, JoseError, SecurityWarning
from joserfc.jwk import GuestProtocol, Key, OctKey

from mpreg_client.files import version_of
from mpreg_core.api.identity import ROLES, Identity, Role
from mpreg_core.errors import ConfigError, ForbiddenError, UnauthenticatedError
from mpreg_node.security.token_files import public_keys, read_revocations, revocations

logger = logging.getLogger("mpreg.tokens")

MS_PER_S = 1_000

WITH_SECRET = "HS256"
WITH_PUBLIC_KEY = ("RS256", "ES256", "EdDSA", "Ed25519")
TYPES = ("jwt", "at+jwt", "application/at+jwt")
"""Accepted `typ` headers (RFC 8725, 3.11). Other types are issued for other uses."""

TOKEN_BYTES_MAX = 8 * 1024
LEEWAY_S = 30
"""Allowed clock skew between the issuer and this host."""

REMEMBERED_MAX = 1_024
"""Size of the cache of verified tokens. It is cleared when full."""


class Tokens:
    """Issues and checks tokens. `roles` says as which role a name in a token counts, beside the roles' own names.

    With None every token is an administrator's. With `listed_roles_only`, the roles' own names do not count.

    A token has the claims `iss`, `sub` and `exp`, and `role` (a name) or `roles` (several: the strongest counts). Its
    `aud` must name the federation, or what the configuration says. Without such a setting, tokens that were signed with
    the secret need no `aud`. Raises `ConfigError` if a file is no good.
    """

    def __init__(
        self,
        federation: str,
        roles: Mapping[str, Role] | None = MappingProxyType({}),
        *,
        issuer: str = "mpreg-federation",
        secret: str | None = None,
        keys_file: str | None = None,
        audience: str | None = None,
        revoked_file: str | None = None,
        listed_roles_only: bool = False,
    ) -> None:
        self._issuer = issuer
        self._secret = OctKey.import_key(secret.encode()) if secret else None
        self._algorithms = [WITH_SECRET] * bool(secret) + [*WITH_PUBLIC_KEY] * bool(keys_file)
        self._audience = audience or federation
        self._needs_audience = audience is not None
        own: dict[str, Role] = {} if listed_roles_only else {role: role for role in ROLES}
        self._roles = None if roles is None else own | dict(roles)
        self._known: dict[str, Identity] = {}
        self._files = keys_file, revoked_file
        self._looked_ms = 0
        self._version = version_of(*self._files)
        self._public, self._revoked = public_keys(keys_file), revocations(revoked_file)
        self._errors = read_revocations(revoked_file)[1]
        for each in self._errors:
            logger.warning("a revocation may have no effect: %s", each, extra={"event": "TokenFileRefused"})

    def _read_again(self, wall_ms: int) -> None:
        """If a file has changed, use it. Looks once a second.

        An error in one file does not keep the other from being used. An error never lifts a revocation.
        """
        if abs(wall_ms - self._looked_ms) < MS_PER_S:
            return
        self._looked_ms = wall_ms
        version = version_of(*self._files)
        if version == self._version:
            return
        self._version = version
        keys_file, revoked_file = self._files
        revoked, self._errors = read_revocations(revoked_file)
        self._revoked = revoked | self._revoked if self._errors else revoked
        try:
            self._public = public_keys(keys_file)
        except ConfigError as error:
            self._errors.append(error)
        for each in self._errors:
            logger.error("a file has changed and was not fully loaded: %s", each, extra={"event": "TokenFileRefused"})
        self._known.clear()

    def problems(self, wall_ms: int) -> list[str]:
        """The errors in the two files as they are now."""
        self._read_again(wall_ms)
        return [str(error) for error in self._errors]

    @property
    def names(self) -> Sequence[str]:
        """The role names that a token may have."""
        return sorted(self._roles if self._roles is not None else ROLES)

    def issue(self, subject: str, role: str, now_s: int, expires_in_s: int) -> str:
        """A token for `subject`, good from now on for so long. Raises `ConfigError` without a secret."""
        if self._secret is None:
            raise ConfigError("expected the secret that signs tokens", where="security.authentication.secret_key")
        claims = {"iss": self._issuer, "sub": subject, "role": role, "iat": now_s, "exp": now_s + expires_in_s}
        claims |= {"jti": secrets.token_hex(8)} | ({"aud": self._audience} if self._needs_audience else {})
        return jwt.encode({"alg": WITH_SECRET, "typ": "at+jwt"}, claims, self._secret, algorithms=[WITH_SECRET])

    def identify(self, token: str, wall_ms: int) -> Identity:
        """Return the identity of a token at the wall-clock time `wall_ms`.

        Raises `UnauthenticatedError` if it is invalid, and `ForbiddenError` if it gives no role.
        """
        self._read_again(wall_ms)
        identity = self._known.get(token)
        if identity is None:
            claims = self._claims(token, wall_ms // MS_PER_S)
            subject, expires_s = str(claims["sub"]), int(claims["exp"]) + LEEWAY_S
            identity = Identity(
                subject, self._role(subject, claims), expires_s * MS_PER_S, token_id=str(claims.get("jti", ""))
            )
            if len(self._known) >= REMEMBERED_MAX:
                self._known.clear()
            self._known[token] = identity
        if wall_ms >= identity.expires_ms:
            raise UnauthenticatedError("the token has expired; get another one")
        if self.is_revoked(identity, wall_ms):
            raise UnauthenticatedError("the token was revoked; ask the operator of this node")
        return identity

    def is_revoked(self, identity: Identity, wall_ms: int) -> bool:
        """True if the token of a known caller was revoked in the meantime, or all that the caller has."""
        self._read_again(wall_ms)
        return not self._revoked.isdisjoint((("sub", identity.subject), ("jti", identity.token_id)))

    def _role(self, subject: str, claims: Mapping[str, Any]) -> Role:
        if self._roles is None:
            return "admin"
        named = claims.get("roles", claims.get("role"))
        names = named if isinstance(named, list) else [named]
        roles = {self._roles[name] for name in names if isinstance(name, str) and name in self._roles}
        if not roles:
            known = ", ".join(sorted(self._roles))
            raise ForbiddenError(f"the token of {subject[:100]!r} has none of the roles {known}")
        return max(roles, key=ROLES.index)

    def _claims(self, token: str, now_s: int) -> dict[str, Any]:
        """Verify a token's signature and registered claims, and return its claims."""
        if not token:
            raise UnauthenticatedError("expected a bearer token, got none; `mpreg token issue` makes one")
        if len(token) > TOKEN_BYTES_MAX or not token.isascii() or token.count(".") != 2:
            raise UnauthenticatedError(
                f"expected a JSON Web Token of up to {TOKEN_BYTES_MAX} bytes, got {len(token)} characters"
            )
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore", SecurityWarning)  # RFC 9864 has a new name for EdDSA; few use it yet
                found = jwt.decode(token, self._key_of, algorithms=self._algorithms)
            if str(found.header.get("typ", "jwt")).lower() not in TYPES:
                raise ValueError(f"expected an access token, got {found.header['typ']!r:.40}")
            needs_audience = found.header["alg"] != WITH_SECRET or self._needs_audience
            jwt.JWTClaimsRegistry(
                now=now_s,
                leeway=LEEWAY_S,
                iss={"essential": True, "value": self._issuer},
                sub={"essential": True},
                exp={"essential": True},
                aud={"essential": needs_audience, "value": self._audience},
            ).validate(found.claims)
        except ExpiredTokenError:
            raise UnauthenticatedError("the token has expired; get another one") from None
        except (JoseError, ValueError, TypeError, RecursionError, OverflowError) as error:
            # Untrusted input: any failure to parse it means only that the token is invalid.
            raise UnauthenticatedError(f"expected a token that {self._issuer} signed: {_reason(error)}") from None
        return found.claims

    def _key_of(self, token: GuestProtocol) -> Key:
        """The key that may have signed a token. The secret never checks what a public key should, nor the reverse."""
        head = token.headers()
        if head["alg"] == WITH_SECRET:
            assert self._secret is not None, "else the algorithm is not allowed"
            return self._secret
        return self._public.get_by_kid(head.get("kid"))


def _reason(error: Exception) -> str:
    if isinstance(error, BadSignatureError):  # the library has no words for it
        return "bad_signature: another key signed it, or it was changed; get a token of this federation"
    return (str(error) or type(error).__name__)[:200]
