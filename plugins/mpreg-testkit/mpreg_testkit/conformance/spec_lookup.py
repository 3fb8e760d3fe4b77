"""From what an author names, `module:SPEC` or a distribution, to the specs behind it."""

import shlex
from collections.abc import Sequence
from importlib import import_module
from importlib.metadata import EntryPoint, PackageNotFoundError, distribution, entry_points

import msgspec
from msgspec import Struct

from mpreg_core import (
    AnyGatewayRouteSpec,
    AnySpec,
    GatewayRouteSpec,
    InvalidInputError,
    MergePolicySpec,
    StrategySpec,
    did_you_mean,
)
from mpreg_core.errors import in_words, place_of
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.registry import Loaded
from mpreg_testkit.conformance.report import Kind

GROUP = "mpreg.v1"

type Checked = AnySpec | MergePolicySpec | AnyGatewayRouteSpec
"""A spec that the kit has checks for."""

CHECKED = (StrategySpec, MergePolicySpec, GatewayRouteSpec)


def family_of(spec: Checked) -> Kind:
    """Return the family of a strategy, or what stands in its place."""
    if isinstance(spec, GatewayRouteSpec):
        return "gateway_route"
    return "merge_policy" if isinstance(spec, MergePolicySpec) else spec.family


def specs_of(target: str) -> Sequence[tuple[str, Checked]]:
    """The specs that a target names, each with a name that `spec_named` takes. Raises `InvalidInputError`.

    A target is `module:SPEC`, a distribution, or the name of an installed strategy, merge policy or plugin.
    """
    if ":" in target:
        return [(target, spec_named(target))]
    try:
        entries = [entry for entry in distribution(target).entry_points if entry.group == GROUP]
    except PackageNotFoundError:
        entries = []
    if not entries:  # other distributions may have the name of a strategy
        return _named(target)
    return _all_of(target, entries)


def _all_of(target: str, entries: Sequence[EntryPoint]) -> Sequence[tuple[str, Checked]]:
    """Return the specs of a target's plugins. Raises `InvalidInputError` if one is broken, or there is nothing."""
    plugins = load_plugins(entry_points=entries)
    for failure in plugins.failures:
        raise InvalidInputError(f"{target} does not load: {failure.error}", where="TARGET")
    found = [named for plugin in plugins.loaded for named in _provided(plugin)]
    if not found:
        raise InvalidInputError(
            f"{target} provides no strategy or merge policy: services and commands have no kit", where="TARGET"
        )
    return found


def _named(target: str) -> Sequence[tuple[str, Checked]]:
    """The strategies and merge policies of a name, else the plugin's, else routes. Raises `InvalidInputError`."""
    plugins = load_plugins()
    installed = [named for plugin in plugins.loaded for named in _provided(plugin)]
    by_name = [(name, spec) for name, spec in installed if spec.name == target]
    if others := [(name, spec) for name, spec in by_name if not isinstance(spec, GatewayRouteSpec)]:
        return others
    if entries := [entry for entry in entry_points(group=GROUP) if entry.name == target]:
        return _all_of(target, entries)
    if by_name:
        return by_name
    names = {plugin.found.name for plugin in plugins.loaded if _provided(plugin)}
    known = sorted({spec.name for _, spec in installed} | {name.partition("=")[0] for name, _ in installed} | names)
    raise InvalidInputError(
        f"expected module:SPEC, or an installed plugin or strategy, got {target!r}{did_you_mean(target, known)}",
        where="TARGET",
    )


def _provided(plugin: Loaded) -> list[tuple[str, Checked]]:
    """The strategies, merge policies and gateway routes of a plugin, as `distribution=family=name`."""
    specs: list[Checked] = [*plugin.strategies, *plugin.of(MergePolicySpec), *plugin.of(GatewayRouteSpec)]
    return [(f"{plugin.found.distribution}={family_of(spec)}={spec.name}", spec) for spec in specs]


def spec_named(name: str) -> Checked:
    """The spec of `module:ATTRIBUTE`, or of `distribution=family=strategy`. Raises `InvalidInputError`."""
    if "=" in name:
        return next(spec for known, spec in specs_of(name.partition("=")[0]) if known == name)
    module, _, attribute = name.partition(":")
    try:
        home = import_module(module)
    except Exception as error:  # the author's own code runs here
        is_missing = isinstance(error, ModuleNotFoundError) and module.startswith(str(error.name))
        if is_missing or not module:
            raise InvalidInputError(f"expected module:SPEC, got {name!r}: {error}", where="TARGET") from error
        text = f"{module} does not load: {in_words(error)} ({place_of(error)})"
        raise InvalidInputError(text, where="TARGET") from error
    spec = getattr(home, attribute, None)
    if spec is None:
        specs = [known for known, value in vars(home).items() if isinstance(value, CHECKED)]
        known = f"; its specs are {', '.join(specs)}" if specs else ""
        raise InvalidInputError(f"{module} has no {attribute or 'name after the colon'}{known}", where="TARGET")
    if not isinstance(spec, CHECKED):
        raise InvalidInputError(
            f"expected {name} to be the spec of a strategy or merge policy, got {type(spec).__name__}", where="TARGET"
        )
    return spec  # type: ignore[return-value]


def name_of(spec: Checked) -> str:
    """A name under which `spec_named` finds a spec again in another process; empty if it has none."""
    module: str = (spec.merge if isinstance(spec, MergePolicySpec) else spec.create).__module__
    package = module.rpartition(".")[0]
    for home in (module, f"{package}.plugin" if package else ""):
        try:
            held = vars(import_module(home)) if home else {}
        except ImportError:
            continue
        for attribute, value in held.items():
            if value is spec:
                return f"{home}:{attribute}"
    installed = (named for plugin in load_plugins().loaded for named in _provided(plugin))
    return next((name for name, known in installed if known is spec), "")


def command_for(name: str, options: Struct | None = None, *, deep: bool = False) -> str:
    """The command that plays the kit again on a spec that `spec_named` finds; empty if there is no such name."""
    if not name:
        return ""
    words = ["mpreg", "plugins", "check", name.rpartition("=")[2]]
    if options is not None:
        chosen, usual = msgspec.to_builtins(options), {}
        try:
            usual = msgspec.to_builtins(type(options)())
        except TypeError:  # an option without a default
            pass
        for option, value in chosen.items():
            if option not in usual or usual[option] != value:
                words += ["--set", f"{option}={msgspec.json.encode(value).decode()}"]
    return shlex.join([*words, *(["--deep"] if deep else [])])
