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

    def identify(self, token: str, wall_ms: int) -> Identity:
        owner = self.owners.get(sha256(token.encode()).hexdigest())
        if owner is None:
            raise UnauthenticatedError("expected a known API key")
        name, role = owner
        return Identity(name, "none", claimed=(role,))

    def is_revoked(self, identity: Identity, wall_ms: int) -> bool:
        return False


@hookimpl
def mpreg_authentication_methods() -> list[AuthenticationSpec[Options]]:
    return [AuthenticationSpec(name="api-keys", summary="Static API keys.", options=Options, create=ApiKeys)]
