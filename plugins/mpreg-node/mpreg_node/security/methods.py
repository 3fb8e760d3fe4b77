"""Selects a node's authentication method, and builds its authenticator."""

from typing import TYPE_CHECKING, cast
from weakref import WeakValueDictionary

from mpreg_core.contracts.access import AuthenticationSpec
from mpreg_core.errors import ConfigError, did_you_mean
from mpreg_node.config.decode import Decoder
from mpreg_node.config.model import NodeConfig
from mpreg_node.config.problems import ConfigProblems
from mpreg_node.plugins.registry import Plugins
from mpreg_node.security.isolated_method import IsolatedMethod
from mpreg_node.security.plugin import mpreg_authentication_methods
from mpreg_node.security.plugin_authenticator import PluginAuthenticator
from mpreg_node.security.revoked_callers import RevokedCallers
from mpreg_node.security.roles import authorization_of
from mpreg_node.security.tokens import FileAuthenticator, tokens_of

if TYPE_CHECKING:
    from mpreg_node.security.jwt import Tokens

BUILT_IN = {spec.name: spec for spec in mpreg_authentication_methods()}
"""These never block, so the node calls them directly."""

_running: WeakValueDictionary[tuple[Plugins, str, str], IsolatedMethod] = WeakValueDictionary()
"""The method of each node. A reload with the same options keeps it, with its threads and its cache."""


def authenticator_of(
    config: NodeConfig, plugins: Plugins, loaded: FileAuthenticator | None = None
) -> FileAuthenticator | None:
    """Return the configured authenticator, or None if callers need no token. Raises `ConfigError`.

    `loaded` is one of the same method and files, which are then not read again.
    """
    settings = config.security.authentication
    if settings is None:
        return None
    name, known = settings.method, {spec.name: spec for spec in plugins.of(AuthenticationSpec)} | BUILT_IN
    if name not in known:
        got = f"expected one of {', '.join(sorted(known))}, got {name!r:.70}"
        advice = did_you_mean(name, list(known)) or "; install its plugin, and do not block it"
        failed = "".join(f"; {failure.error}" for failure in plugins.failures)
        raise ConfigError(got + advice + failed, where="security.authentication.method")
    spec, decoder = known[name], Decoder(config.origins, suffix=f" (option of {name})")
    options = decoder.struct(spec.options, settings.options, ("security", "authentication", "options"))
    if decoder.problems or options is None:
        raise ConfigProblems(decoder.problems)
    if name == "jwt" and loaded is not None:
        return tokens_of(config, loaded=cast("Tokens", loaded))
    if name in BUILT_IN:
        return cast("FileAuthenticator | None", spec.create(options, config))
    method = _running.get(key := (plugins, config.node.id, name))
    if method is None or method.options != options:
        method = _running[key] = IsolatedMethod(spec, options, config)
    revoked = RevokedCallers(settings.revoked_file, settings.revoked, loaded.revoked if loaded else None)
    return PluginAuthenticator(method, revoked, authorization_of(config))
