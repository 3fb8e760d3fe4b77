"""Finds plugins by their entry points and loads them, each on its own, so that a broken one harms nothing else.

Order is by distribution and entry point, whatever the file system says. The block list acts before import. Pluggy
checks that a plugin's hooks are ones there are, with arguments they have; a manager per plugin keeps them apart.
"""

import inspect
import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from importlib import metadata
from types import ModuleType
from typing import Any

import pluggy

from mpreg_core import hookspecs
from mpreg_core.contracts.access import AuthenticationSpec
from mpreg_core.contracts.caller import CallerSpec
from mpreg_core.contracts.gateway_route import GatewayRouteSpec
from mpreg_core.contracts.merge import MergePolicySpec
from mpreg_core.contracts.service import ServiceSpec
from mpreg_core.contracts.strategy import (
    BalancerSpec,
    ConsensusSpec,
    FailureDetectorSpec,
    GossipSpec,
    RouterSpec,
    TransportSpec,
)
from mpreg_core.errors import (
    ConfigError,
    ContractViolationError,
    PluginError,
    PluginLoadError,
    did_you_mean,
    in_words,
    place_of,
)
from mpreg_core.hookspecs import ENTRY_POINT_GROUP, PROJECT
from mpreg_node.config.model import NodeConfig
from mpreg_node.config.requirements import Required, normalised, parse_requirement
from mpreg_node.features.spec import FeatureSpec
from mpreg_node.plugins import hookspecs as node_hookspecs
from mpreg_node.plugins.hashes import hash_of
from mpreg_node.plugins.registry import Failure, Found, Loaded, Plugins, Skipped
from mpreg_node.plugins.shape import Provided, check_shape

IN_PROCESS = "in this process"
"""The distribution that errors name for a plugin handed over by the program itself."""

_GROUP = re.compile(r"mpreg\.v\d+")
_PROVIDES: dict[str, type[Provided]] = {
    "mpreg_transports": TransportSpec,
    "mpreg_gossip_strategies": GossipSpec,
    "mpreg_failure_detectors": FailureDetectorSpec,
    "mpreg_consensus_engines": ConsensusSpec,
    "mpreg_routers": RouterSpec,
    "mpreg_balancers": BalancerSpec,
    "mpreg_services": ServiceSpec,
    "mpreg_merge_policies": MergePolicySpec,
    "mpreg_callers": CallerSpec,
    "mpreg_authentication_methods": AuthenticationSpec,
    "mpreg_gateway_routes": GatewayRouteSpec,
    "mpreg_features": FeatureSpec,
}
HOOKS = (*_PROVIDES, "mpreg_commands", "mpreg_on_event")
"""The names of all hooks."""


def load_plugins(
    *,
    block: Sequence[str] = (),
    require: Sequence[str] = (),
    env: Mapping[str, str] | None = None,
    entry_points: Iterable[metadata.EntryPoint] | None = None,
    extra: Sequence[tuple[str, object]] = (),
    missing: list[PluginError] | None = None,
) -> Plugins:
    """Load the installed plugins, and `extra` ones: (name, module or object with hooks) of the program itself.

    `block` names entry points or distributions, as does `MPREG_PLUGINS_BLOCK` (comma-separated); `MPREG_PLUGINS=none`
    blocks all installed ones. A plugin that fails is among the `failures` of the result. Raises
    `DuplicateStrategyError`. If one of `require` is not there in that version, has other files, or failed, it raises a
    `PluginError`, or adds it to `missing`. If a plugin has other files, it is not imported.
    """
    env = os.environ if env is None else env
    if env.get("MPREG_PLUGINS", "") not in ("", "none"):
        text = "environment variable MPREG_PLUGINS: expected none, got something else; choose strategies by --plugins"
        raise ConfigError(text)
    required = [parse_requirement(text) for text in require]
    loaded: list[Loaded] = []
    failures: list[Failure] = []
    skipped: list[Skipped] = []
    for found in find_plugins(entry_points):
        if reason := why_skipped(found, block, env):
            skipped.append(Skipped(found, reason))
        else:
            _load_into(found, loaded, failures, required)
    for name, plugin in extra:
        _load_into(Found(name, ENTRY_POINT_GROUP, IN_PROCESS, "", _loader_of(plugin)), loaded, failures)
    plugins = Plugins(loaded, failures, skipped)
    for each in required:
        try:
            _require(each, plugins)
        except PluginError as error:
            if missing is None:
                raise
            missing.append(error)
    return plugins


def plugins_for(config: NodeConfig) -> tuple[Plugins, list[PluginError]]:
    """The plugins that a node with this configuration loads, and what is wrong with those that it requires."""
    missing: list[PluginError] = []
    return load_plugins(block=config.plugins.block, require=config.plugins.require, missing=missing), missing


def find_plugins(entry_points: Iterable[metadata.EntryPoint] | None = None) -> list[Found]:
    """The plugins that the installed distributions name, of any contract version; nothing is imported."""
    if entry_points is None:
        installed = metadata.entry_points()
        groups = filter(_GROUP.fullmatch, installed.groups)
        entry_points = [entry for group in groups for entry in installed.select(group=group)]
    found = []
    for entry in entry_points:
        if _GROUP.fullmatch(entry.group):
            about = entry.dist.metadata if entry.dist else {"Name": "", "Version": ""}  # parsed at each access
            found.append(Found(entry.name, entry.group, about["Name"], about["Version"], entry.load, entry))
    return sorted(found, key=lambda plugin: (plugin.distribution, plugin.name, plugin.group))


def why_skipped(found: Found, block: Sequence[str] = (), env: Mapping[str, str] = os.environ) -> str | None:
    """Why a plugin is not imported; None if it is."""
    if found.group != ENTRY_POINT_GROUP:
        return f"built for {found.group}, this core supports {ENTRY_POINT_GROUP}"
    blocked = {normalised(name.strip()) for name in (*block, *env.get("MPREG_PLUGINS_BLOCK", "").split(","))}
    if env.get("MPREG_PLUGINS") == "none" or blocked & {normalised(found.name), normalised(found.distribution)}:
        return "blocked"
    return None


def _loader_of(plugin: object) -> Callable[[], object]:
    return lambda: plugin


def _load_into(found: Found, loaded: list[Loaded], failures: list[Failure], required: Sequence[Required] = ()) -> None:
    try:
        _check_files(found, required)
        loaded.append(_load(found))
    except KeyboardInterrupt:
        raise
    except PluginError as error:
        error.plugin, error.distribution = found.name, found.source
        error.where = str(found)
        failures.append(Failure(found, error))
    except BaseException as error:  # a module may do anything while it is imported, SystemExit included
        reason = f"{in_words(error)} ({place_of(error)})"
        failure = PluginLoadError(reason, plugin=found.name, distribution=found.source)
        failure.__cause__ = error
        failures.append(Failure(found, failure))


def _matches(required: Required, found: Found) -> bool:
    """True if a requirement is about this plugin."""
    return normalised(found.distribution) == required.name


def _check_files(found: Found, required: Sequence[Required]) -> None:
    """Raise `PluginError` if a plugin has other files than the hash in a requirement says."""
    for each in required:
        if each.files and _matches(each, found) and (got := hash_of(found.entry)) != each.files:
            if got is None:
                why = "none, because its RECORD does not list its code. Install it from a wheel, and not as editable"
            else:
                why = f"{got}. Install the files that you trust, or name this hash in plugins.require"
            raise PluginError(f"it was not imported: expected files with the hash {each.files}, got {why}")


def _load(found: Found) -> Loaded:
    module = found.load()
    manager = pluggy.PluginManager(PROJECT)
    try:
        manager.register(module, found.name)
        callers = manager.get_hookcallers(module) or []
        _add_hookspecs(manager, [caller.name for caller in callers if caller.name in HOOKS])
    except pluggy.PluginValidationError as error:
        raise ContractViolationError(" ".join(str(error).split())) from error
    if not callers:
        raise ContractViolationError("it has no function marked with @hookimpl, so it provides nothing")
    used: set[str] = set()
    for caller in callers:
        name, hook = caller.name, caller.get_hookimpls()[0]
        if not caller.has_spec():
            raise ContractViolationError(
                f"unknown hook {name!r}{did_you_mean(name, HOOKS)} (known: {', '.join(HOOKS)})"
            )
        if hook.wrapper or hook.hookwrapper or inspect.iscoroutinefunction(hook.function):
            raise ContractViolationError(f"{name}: expected a plain function, got a wrapper or an async one")
        used.add(name)
    specs = tuple(spec for name, kind in _PROVIDES.items() if name in used for spec in _provided(manager, name, kind))
    for spec in specs:
        check_shape(spec)
    hooks = manager.hook
    return Loaded(
        found,
        specs,
        commands=(lambda: hooks.mpreg_commands()[0]) if "mpreg_commands" in used else None,
        observe=(lambda occurrence: hooks.mpreg_on_event(event=occurrence)) if "mpreg_on_event" in used else None,
    )


def _add_hookspecs(manager: pluggy.PluginManager, names: Sequence[str]) -> None:
    """Check a plugin against the specs of the hooks that it implements. Adding all specs for each plugin is slow."""
    specs = ModuleType(hookspecs.__name__)
    vars(specs).update({name: getattr(hookspecs, name, None) or getattr(node_hookspecs, name) for name in names})
    if names:
        manager.add_hookspecs(specs)


def _provided(manager: pluggy.PluginManager, name: str, kind: type) -> Sequence[Any]:
    """Call a providing hook and validate its result. Pluggy omits None, which provides nothing."""
    results: list[object] = getattr(manager.hook, name)()
    specs = results[0] if results else ()
    if not isinstance(specs, list | tuple):
        raise ContractViolationError(f"{name}: expected a list or tuple of {kind.__name__}, got {specs!r}")
    for spec in specs:
        if not isinstance(spec, kind):
            raise ContractViolationError(f"{name}: expected a {kind.__name__}, got {spec!r}")
    return specs


def _require(required: Required, plugins: Plugins) -> None:
    text = required.text
    everything: tuple[Loaded | Failure | Skipped, ...] = (*plugins.loaded, *plugins.failures, *plugins.skipped)
    named = [plugin for plugin in everything if _matches(required, plugin.found)]
    if not named:
        raise PluginError(f"plugins.require: expected {text} to be installed, found no such plugin")
    for plugin in named:
        if isinstance(plugin, Failure):
            raise plugin.error
        if isinstance(plugin, Skipped):
            raise PluginError(f"plugins.require: {text} is not loaded: {plugin.reason}")
        if not required.specifier.contains(plugin.found.version, prereleases=True):
            raise PluginError(f"plugins.require: expected {text}, got version {plugin.found.version}")
