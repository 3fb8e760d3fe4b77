"""Builds the authenticator of bearer tokens from the configuration."""

from typing import TYPE_CHECKING, Protocol, runtime_checkable

from mpreg_core.api.node import Check
from mpreg_core.contracts.access import Authenticator
from mpreg_core.errors import ConfigError
from mpreg_node.config.model import NodeConfig
from mpreg_node.security.roles import aliases_of

if TYPE_CHECKING:
    from mpreg_node.security.jwt import Tokens
    from mpreg_node.security.revoked_callers import RevokedCallers


@runtime_checkable
class FileAuthenticator(Authenticator, Protocol):
    """An authenticator that reads files and fetches keys again while the node runs."""

    @property
    def revoked(self) -> "RevokedCallers":
        """The revocations in force."""

    @property
    def is_fetching(self) -> bool:
        """True while keys are being fetched: a token that `identify` cannot judge yet may be valid afterwards."""

    def problems(self, wall_ms: int) -> list[str]:
        """The errors in these files and fetches."""


def tokens_of(config: NodeConfig, *, loaded: "Tokens | None" = None) -> "Tokens | None":
    """Checks and issues tokens, as configured. None if callers need no token. Raises `ConfigError`.

    What `loaded` has read of the same `keys_file` and `revoked_file` is taken over.
    """
    settings, authorization = config.security.authentication, config.security.authorization
    if settings is None or settings.method != "jwt":
        return None
    if not (settings.secret_key or settings.keys_file or settings.provider_url):
        return None
    try:
        from mpreg_node.security.jwt import Tokens
    except ImportError:
        message = "tokens need the extra `jwt`: run pip install './plugins/mpreg-node[jwt]' in a clone of mpreg"
        raise ConfigError(message, where="security.authentication.method") from None
    provider = None
    if settings.provider_url is not None:
        from mpreg_node.security.issuer_keys import issuer_keys  # it loads urllib

        provider = issuer_keys(settings.issuer, settings.keys_url, settings.keys_refresh_interval)
    return Tokens(
        config.federation.name,
        aliases_of(authorization) if authorization is not None else {},
        issuer=settings.issuer,
        secret=settings.secret_key,
        keys_file=settings.keys_file,
        audience=settings.audience,
        revoked_file=settings.revoked_file,
        listed_roles_only=authorization is not None and authorization.listed_roles_only,
        roles_claim=authorization.roles_claim if authorization is not None else (),
        provider=provider,
        with_grants=authorization.roles if authorization is not None else (),
        previous_secrets=settings.previous_secret_keys,
        revoked=settings.revoked,
        loaded=loaded,
    )


def check_of_files(tokens: FileAuthenticator | None, wall_ms: int) -> Check:
    """The health check `tokens`: degraded if `keys_file` or `revoked_file` has an error, or a fetch has failed."""
    problems = tokens.problems(wall_ms) if tokens is not None else []
    return Check("degraded", {"reasons": [*problems]}) if problems else Check("healthy", {})
