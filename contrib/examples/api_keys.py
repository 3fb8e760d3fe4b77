"""An authentication method: API keys, which the configuration lists by their SHA-256."""

from hashlib import sha256

from msgspec import Struct

from mpreg_core import AuthenticationSpec, Identity, UnauthenticatedError, hookimpl


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    """- `owners`: the name and the role of each key's owner, by the key's SHA-256."""

    owners: dict[str, tuple[str, str]] = {}


class ApiKeys:
    def __init__(self, options: Options, config: object) -> None:
        self.owners = options.owners
        self.valid = {(digest[:16], *owner) for digest, owner in self.owners.items()}

    def identify(self, token: str, wall_ms: int) -> Identity:
        digest = sha256(token.encode()).hexdigest()
        owner = self.owners.get(digest)
        if owner is None:
            raise UnauthenticatedError("expected a known API key")
        name, role = owner
        return Identity(name, "none", claimed=(role,), token_id=digest[:16])

    def is_revoked(self, identity: Identity, wall_ms: int) -> bool:
        """End the open streams of a key that a reload has removed or changed."""
        return (identity.token_id, identity.subject, *identity.claimed) not in self.valid


@hookimpl
def mpreg_authentication_methods() -> list[AuthenticationSpec[Options]]:
    return [AuthenticationSpec(name="api-keys", summary="Static API keys.", options=Options, create=ApiKeys)]
