"""Bearer tokens: JWT (JSON Web Tokens, RFC 7519), checked as RFC 8725 asks.

Each key has one algorithm, whatever a token says of itself: the secret has HS256, and a public key the one that it
names, else that of its type. No keys or addresses of keys are taken out of a token.
Times have a little leeway.
"""

import logging
import secrets
import warnings
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

from joserfc import jwt
from joserfc.errors import BadSignatureError, ExpiredTokenError, InvalidKeyIdError, JoseError, SecurityWarning
from joserfc.jwk import GuestProtocol, Key, KeySet, OctKey
from joserfc.jws import JWSRegistry

from mpreg_client.connection.files import Version, version_of
from mpreg_core.api.identity import ROLES, Identity, Role, overdue_ms
from mpreg_core.errors import ConfigError, ForbiddenError, UnauthenticatedError, UnavailableError
from mpreg_node.access.authorization import built_in_role
from mpreg_node.security.claims import role_names
from mpreg_node.security.key_sets import ALGORITHMS, allows, named_by_certificate
from mpreg_node.security.revoked_callers import RevokedCallers
from mpreg_node.security.secret_ids import secret_id
from mpreg_node.security.token_files import public_keys

if TYPE_CHECKING:
    from mpreg_node.security.issuer_keys import IssuerKeys

logger = logging.getLogger("mpreg.tokens")

MS_PER_S = 1_000

WITH_SECRET = "HS256"
TYPES = ("jwt", "at+jwt", "jose")
"""Accepted `typ` headers (RFC 8725, 3.11), also after `application/`. Other types are issued for other uses."""

TOKEN_BYTES_MAX = 15 * 1024
"""Room for a chain of certificates, within the 16 KiB of an HTTP head. A longer token is refused."""

LEEWAY_S = 30
"""Allowed clock skew between the issuer and this host."""

REMEMBERED_MAX = 1_024
"""Size of the cache of verified tokens. It is cleared when full."""


class Tokens:
    """Issues and checks tokens. `roles` says as which role a name in a token counts, beside the roles' own names.

    With None every token is an administrator's. The roles' own names count only in tokens that the secret has signed,
    and with `listed_roles_only` in none.

    A token has the claims `iss`, `sub` and `exp`, and `role` (a name) or `roles` (several: the strongest counts). Its
    `aud` must name the federation, or the `audience`. Raises `ConfigError` if a file is no good.

    `roles_claim` names other claims with roles. `provider` has public keys beside those in `keys_file`.
    `with_grants` are the names of the other roles that the node knows. `previous_secrets` verify tokens, and sign
    none. `revoked` has entries beside those in `revoked_file`. What `loaded` has read of the same files is taken over.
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
        roles_claim: Sequence[str] = (),
        provider: IssuerKeys | None = None,
        with_grants: Collection[str] = (),
        previous_secrets: Sequence[str] = (),
        revoked: Collection[str] = (),
        loaded: Tokens | None = None,
    ) -> None:
        self._with_grants = frozenset(with_grants)
        self._issuer = issuer
        self._secret = OctKey.import_key(secret.encode()) if secret else None
        accepted = [each for each in (secret, *previous_secrets) if each]
        self._secrets = [(secret_id(each), OctKey.import_key(each.encode())) for each in accepted]
        self._secret_ids = frozenset(("", *map(secret_id, accepted)))
        algorithms = [WITH_SECRET] * bool(accepted) + [*ALGORITHMS] * bool(keys_file or provider)
        self._registry = JWSRegistry(algorithms=algorithms, strict_check_header=False)  # RFC 7515, 4: but for `crit`
        self._registry.max_header_length = self._registry.max_signature_length = TOKEN_BYTES_MAX
        self._roles_claim = roles_claim
        self._provider = provider
        self._fetched = KeySet([])  # the provider's keys with which the tokens in `_known` were verified
        self._audience = audience or federation
        own: dict[str, Role] = {} if listed_roles_only else {role: role for role in ROLES}
        self._roles = None if roles is None else own | dict(roles)
        self._unlisted = frozenset(own.keys() - roles.keys() if roles is not None else ())
        self._known: dict[str, Identity] = {}
        self._keys_file = keys_file
        self._looked_ms = 0
        self._version: Version = loaded._version if loaded is not None else version_of(keys_file)
        self._public: KeySet = loaded._public if loaded is not None else public_keys(keys_file)
        self._keys_error: str = loaded._keys_error if loaded is not None else ""
        self.revoked: RevokedCallers = RevokedCallers(revoked_file, revoked, loaded.revoked if loaded else None)

    def _read_again(self, wall_ms: int) -> None:
        """If a file has changed, use it. Looks once a second.

        An error in one file does not keep the other from being used. An error never lifts a revocation.
        """
        if self._provider is not None and self._provider.keys is not self._fetched:
            self._fetched = self._provider.keys
            self._known.clear()
        if abs(wall_ms - self._looked_ms) < MS_PER_S:
            return
        self._looked_ms = wall_ms
        if self._provider is not None:
            self._provider.refresh_if_due()
        self.revoked.read_again()
        version = version_of(self._keys_file)
        if version == self._version:
            return
        self._version = version
        try:
            self._public, self._keys_error = public_keys(self._keys_file), ""
        except ConfigError as error:
            self._keys_error = str(error)
            logger.error("a file has changed and was not fully loaded: %s", error, extra={"event": "TokenFileRefused"})
        self._known.clear()

    def problems(self, wall_ms: int) -> list[str]:
        """The errors in the two files as they are now, and the problem with the provider's keys."""
        self._read_again(wall_ms)
        of_provider = self._provider.problem() if self._provider is not None else ""
        return [str(error) for error in (*self.revoked.errors, self._keys_error, of_provider) if error]

    @property
    def is_fetching(self) -> bool:
        """True while the provider's keys are being fetched."""
        return self._provider is not None and self._provider.is_fetching

    @property
    def names(self) -> Sequence[str]:
        """The role names that a token may have."""
        return sorted(self._with_grants.union(self._roles if self._roles is not None else ROLES))

    def issue(self, subject: str, role: str, now_s: int, expires_in_s: int) -> str:
        """Return a token for `subject` whose lifetime begins now. Raises `ConfigError` without a secret."""
        if self._secret is None:
            raise ConfigError("expected the secret that signs tokens", where="security.authentication.secret_key")
        claims = {"iss": self._issuer, "sub": subject, "role": role, "iat": now_s, "exp": now_s + expires_in_s}
        claims |= {"jti": secrets.token_hex(8), "aud": self._audience}
        return jwt.encode({"alg": WITH_SECRET, "typ": "at+jwt"}, claims, self._secret, algorithms=[WITH_SECRET])

    def identify(self, token: str, wall_ms: int) -> Identity:
        """Return the identity of a token at the wall-clock time `wall_ms`.

        Raises `UnauthenticatedError` if it is invalid, and `ForbiddenError` if it gives no role. Raises
        `UnavailableError` if its key is unknown, and the provider's keys are being fetched or cannot be.
        """
        self._read_again(wall_ms)
        identity = self._known.get(token)
        if identity is None:
            claims, signer = self._claims(token, wall_ms // MS_PER_S)
            subject = str(claims["sub"]).encode(errors="backslashreplace").decode()  # JSON allows lone surrogates
            expires_s = int(claims["exp"]) + LEEWAY_S
            names = self._names(subject, claims, is_own=bool(signer))
            token_id = str(claims.get("jti", claims.get("uti", "")))
            role = built_in_role(names, self._roles)
            issued_s = claims.get("iat")
            late_ms = overdue_ms(issued_s, expires_s) if isinstance(issued_s, int) and issued_s > 0 else 0
            identity = Identity(
                subject,
                role,
                expires_s * MS_PER_S,
                token_id=token_id,
                claimed=names,
                is_token=True,
                secret_id=signer,
                overdue_ms=late_ms,
            )
            if len(self._known) >= REMEMBERED_MAX:
                self._known.clear()
            self._known[token] = identity
        if wall_ms >= identity.expires_ms:
            raise UnauthenticatedError("the token has expired; get another one")
        if identity in self.revoked:
            raise UnauthenticatedError("the token was revoked; ask the operator of this node")
        return identity

    def is_revoked(self, identity: Identity, wall_ms: int) -> bool:
        """True if the token of a known caller has been revoked since, or all that it has, or its secret is gone."""
        self._read_again(wall_ms)
        return identity in self.revoked or identity.secret_id not in self._secret_ids

    def revocations_digest(self, wall_ms: int) -> str:
        """Return a hash of the revocations. Only they, and a reload of the secrets, change `is_revoked`."""
        self._read_again(wall_ms)
        return self.revoked.digest

    def _names(self, subject: str, claims: Mapping[str, Any], *, is_own: bool) -> tuple[str, ...]:
        """Return the role names in a token. Raises `ForbiddenError` if the node knows none of them."""
        names = role_names(claims, self._roles_claim)
        if is_own and self._roles_claim:  # `issue` writes `role`
            names += role_names(claims, ())
        counted = names if is_own else [name for name in names if name not in self._unlisted]
        if built_in_role(counted, self._roles) == "none" and self._with_grants.isdisjoint(counted):
            if counted != names:
                has = f"the token of {subject[:100]!r} has the provider's role {min({*names} - {*counted})}"
                raise ForbiddenError(f"{has}, which counts only if security.authorization lists it")
            if names and self._with_grants:  # the known roles would name other teams
                has = f"the token of {subject[:100]!r} has the role {', '.join(names)[:200]!r}"
                raise ForbiddenError(f"{has}, which this node does not know; add it to security.authorization.roles")
            known = ", ".join(sorted({*(self._roles or ())} - (set() if is_own else self._unlisted))) or "of this node"
            paths = " or ".join(self._roles_claim or ("roles", "role"))
            hint = "" if names else f": it has no claim {paths}; set security.authorization.roles_claim"
            raise ForbiddenError(f"the token of {subject[:100]!r} has none of the roles {known}{hint}")
        return tuple(dict.fromkeys(counted))

    def _claims(self, token: str, now_s: int) -> tuple[dict[str, Any], str]:
        """Verify a token's signature and registered claims. Return its claims, and the id of its secret, if any."""
        if not token:
            raise UnauthenticatedError("expected a bearer token, got none; `mpreg token issue` makes one")
        if len(token) > TOKEN_BYTES_MAX or not token.isascii() or token.count(".") != 2:
            raise UnauthenticatedError(
                f"expected a JSON Web Token of up to {TOKEN_BYTES_MAX} bytes, got {len(token)} characters"
            )
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore", SecurityWarning)  # RFC 9864 has a new name for EdDSA; few use it yet
                found, signer = self._decode(token)
            if str(found.header.get("typ", "jwt")).lower().removeprefix("application/") not in TYPES:
                raise ValueError(f"expected an access token, got {found.header['typ']!r:.40}")
            jwt.JWTClaimsRegistry(
                now=now_s,
                leeway=LEEWAY_S,
                iss={"essential": True, "value": self._issuer},
                sub={"essential": True},
                exp={"essential": True},
            ).validate(found.claims)
            audience = found.claims.get("aud")
            if self._audience not in (audience if isinstance(audience, list) else [audience]):
                got = "none" if audience is None else f"{audience!r:.80}"
                raise UnauthenticatedError(f"expected a token with the aud {self._audience!r}, got {got}; get another")
        except ExpiredTokenError:
            raise UnauthenticatedError("the token has expired; get another one") from None
        except (JoseError, ValueError, TypeError, RecursionError, OverflowError) as error:
            # Untrusted input: any failure to parse it means only that the token is invalid.
            raise UnauthenticatedError(f"expected a token that {self._issuer} signed: {_reason(error)}") from None
        return found.claims, signer

    def _decode(self, token: str) -> tuple[jwt.Token, str]:
        try:
            found = jwt.decode(token, self._key_of, registry=self._registry)
        except BadSignatureError:
            for signer, key in self._secrets[1:]:
                with suppress(JoseError):  # also if the token names the algorithm of a public key
                    return jwt.decode(token, key, registry=self._registry), signer
            raise
        return found, self._secrets[0][0] if found.header["alg"] == WITH_SECRET else ""

    def _key_of(self, token: GuestProtocol) -> Key:
        """The key that may have signed a token. The secret never checks what a public key should, nor the reverse."""
        head = token.headers()
        if head["alg"] == WITH_SECRET:
            return self._secrets[0][1]  # without one, the algorithm is not allowed
        kid = head.get("kid")
        keys: list[Key] = [*self._public, *self._fetched]
        named = [key for key in keys if key.kid == kid or (kid is None and len(keys) == 1)]
        if kid is None and not named:
            named = named_by_certificate(keys, head)
        if not named:
            self._await_key(kid)
            raise InvalidKeyIdError(f"No key for kid: {kid!r:.80}")
        for key in named:
            if allows(key, head["alg"]):
                return key
        raise ValueError(f"the algorithm {head['alg']!r} is not allowed for the key {kid!r:.80}")

    def _await_key(self, kid: object) -> None:
        """Have the provider's keys fetched. Raises `UnavailableError` if it is not known whether they have this one."""
        provider = self._provider
        if provider is None:
            return
        provider.on_unknown_key()
        if provider.is_fetching or provider.error or provider.keys is not self._fetched:
            why = "cannot be fetched; see the health check `tokens`" if provider.error else "are being fetched; retry"
            raise UnavailableError(f"the key {kid!r:.80} of the token is unknown, and the keys of {self._issuer} {why}")


def _reason(error: Exception) -> str:
    if isinstance(error, BadSignatureError):  # the library has no words for it
        return "bad_signature: another key signed it, or it was changed; get a token of this federation"
    return (str(error) or type(error).__name__)[:200]
