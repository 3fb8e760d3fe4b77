"""The entry point of the built-in authentication methods. A node has them even if this plugin is blocked."""

from typing import Any

from msgspec import Struct

from mpreg_core import AuthenticationSpec, Authenticator, hookimpl


class NoOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The settings of the built-in methods are the keys of `security.authentication` itself."""


def _jwt(options: NoOptions, config: Any) -> Authenticator | None:
    from mpreg_node.security.tokens import tokens_of  # `mpreg --help` imports each plugin

    return tokens_of(config)


@hookimpl
def mpreg_authentication_methods() -> list[AuthenticationSpec[NoOptions]]:
    """The methods `jwt` and `none`."""
    return [
        AuthenticationSpec(name="jwt", summary="Requires a JSON Web Token.", options=NoOptions, create=_jwt),
        AuthenticationSpec(name="none", summary="Accepts everybody.", options=NoOptions, create=lambda *_: None),
    ]
