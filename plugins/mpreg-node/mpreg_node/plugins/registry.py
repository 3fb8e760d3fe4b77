"""Registry of what the installed plugins provide, by family and name, and of those that failed or were skipped."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from mpreg_balancer_nearest import __version__ as nearest_version
from mpreg_balancer_nearest import plugin as nearest
from mpreg_core.api.messages import Json
from mpreg_core.contracts.access import AuthenticationSpec
from mpreg_core.contracts.caller import CallerSpec
from mpreg_core.contracts.events import Occurrence
from mpreg_core.contracts.gateway_route import GatewayRouteSpec
from mpreg_core.contracts.merge import MergePolicySpec
from mpreg_core.contracts.service import ServiceSpec
from mpreg_core.contracts.strategy import AnySpec, StrategySpec
from mpreg_core.errors import DuplicateStrategyError, PluginError, UnknownStrategyError
from mpreg_core.hookspecs import ENTRY_POINT_GROUP
from mpreg_core.ids import Family
from mpreg_node.config.model import DEFAULT_STRATEGIES
from mpreg_node.features.spec import FeatureSpec
from mpreg_node.plugins.shape import Provided, title_of

if TYPE_CHECKING:
    from importlib.metadata import EntryPoint

    from typer import Typer

    from mpreg_core.contracts.command import CommandSpec


@dataclass(frozen=True, slots=True)
class Found:
    """A discovered plugin: entry point `name` in `group`, from a distribution. `load` imports it.

    `entry` is None if the program itself handed the plugin over.
    """

    name: str
    group: str
    distribution: str
    version: str
    load: Callable[[], object] = field(compare=False, repr=False)
    entry: EntryPoint | None = field(default=None, compare=False, repr=False)

    @property
    def source(self) -> str:
        """Distribution and version, as errors name them."""
        return f"{self.distribution} {self.version}".strip()

    def __str__(self) -> str:
        return f"plugin {self.name} ({self.source})"


@dataclass(frozen=True, slots=True)
class Loaded:
    """An imported and validated plugin. `commands` is its CLI hook, and `observe` gets every event."""

    found: Found
    specs: tuple[Provided, ...] = ()
    commands: Callable[[], Sequence[CommandSpec] | Typer] | None = None
    observe: Callable[[Occurrence], None] | None = None

    @property
    def strategies(self) -> list[AnySpec]:
        return [spec for spec in self.specs if isinstance(spec, StrategySpec)]

    def of[SpecT: Provided](self, kind: type[SpecT]) -> list[SpecT]:
        """Return its specs of one kind, such as `ServiceSpec`."""
        return [spec for spec in self.specs if isinstance(spec, kind)]


@dataclass(frozen=True, slots=True)
class Failure:
    """A plugin that provides nothing because of `error`."""

    found: Found
    error: PluginError


@dataclass(frozen=True, slots=True)
class Skipped:
    """A plugin that was not imported: blocked, or built for another contract."""

    found: Found
    reason: str

    def __str__(self) -> str:
        return f"{self.found} is not loaded: {self.reason}"


@dataclass(frozen=True, slots=True)
class Strategy:
    """A strategy and the plugin it comes from."""

    spec: AnySpec
    found: Found


DEFAULT_BALANCER = Strategy(
    nearest.SPEC, Found("nearest", ENTRY_POINT_GROUP, "mpreg-balancer-nearest", nearest_version, lambda: nearest)
)
"""It replaces a balancer that fails, so a node has it even if its plugin is blocked."""


class Plugins:
    """The plugins of this process, each list by distribution and entry point.

    Raises `DuplicateStrategyError` if two provide the same: a strategy, service, policy, caller or feature of one name.
    """

    def __init__(
        self, loaded: Sequence[Loaded] = (), failures: Sequence[Failure] = (), skipped: Sequence[Skipped] = ()
    ) -> None:
        self.loaded = tuple(loaded)
        self.failures = tuple(failures)
        self.skipped = tuple(skipped)
        _check_unique(self.loaded)
        strategies = [Strategy(spec, plugin.found) for plugin in self.loaded for spec in plugin.strategies]
        self.strategies = {(each.spec.family, each.spec.name): each for each in strategies}
        self.services = {spec.name: spec for spec in self.of(ServiceSpec)}

    def of[SpecT: Provided](self, kind: type[SpecT]) -> list[SpecT]:
        """Return all plugins' specs of one kind, such as `ServiceSpec`, sorted by name."""
        return sorted((spec for plugin in self.loaded for spec in plugin.of(kind)), key=lambda spec: spec.name)

    def names(self, family: Family) -> list[str]:
        """The names of a family's strategies, sorted."""
        return sorted(name for its_family, name in self.strategies if its_family == family)

    def get(self, family: Family, name: str) -> Strategy | None:
        """A strategy, or None if it is not installed."""
        is_default_balancer = (family, name) == ("balancer", nearest.SPEC.name)
        return self.strategies.get((family, name), DEFAULT_BALANCER if is_default_balancer else None)

    def find(self, family: Family, name: str) -> Strategy:
        """A strategy. Raises the error of the plugin called so if that failed, else `UnknownStrategyError`."""
        strategy = self.get(family, name)
        if strategy is not None:
            return strategy
        raise self.missing(family, name, self.names(family))

    def failure_of(self, name: str) -> PluginError | None:
        """Why the plugin whose entry point is called so failed, if it did."""
        return next((failure.error for failure in self.failures if failure.found.name == name), None)

    def missing(self, what: str, name: str, known: Sequence[str]) -> PluginError:
        """Return the error for a missing strategy: the failure of the plugin of that name, or the installed names."""
        if failed := self.failure_of(name):
            return failed
        error = UnknownStrategyError(what, name, known)
        if not known or name in DEFAULT_STRATEGIES.values():
            error.message += "; the default plugins come with the distribution mpreg"
        if self.failures:  # one of them might have provided it
            names = (f"{failure.found.name} ({failure.found.source})" for failure in self.failures)
            error.message += f"; plugins that failed to load: {', '.join(names)}"
        for skipped in self.skipped:
            if skipped.found.name == name:
                error.message += f"; {skipped}"
        return error

    def as_json(self) -> Json:
        """Every plugin, with what it provides or why it does not, as `mpreg plugins list --output json` prints it."""
        rows: list[tuple[Found, dict[str, Json]]] = []
        for plugin in self.loaded:
            provided: list[Json] = [
                {"family": spec.family, "name": spec.name, "summary": spec.summary} for spec in plugin.strategies
            ]
            about: dict[str, Json] = {
                "strategies": provided,
                "services": [spec.name for spec in plugin.of(ServiceSpec)],
                "policies": [f"custom:{spec.name}" for spec in plugin.of(MergePolicySpec)],
                "callers": [spec.name for spec in plugin.of(CallerSpec)],
                "features": [spec.name for spec in plugin.of(FeatureSpec)],
                "commands": plugin.commands is not None,
            }
            if methods := plugin.of(AuthenticationSpec):
                about["authentication"] = [spec.name for spec in methods]
            if routes := plugin.of(GatewayRouteSpec):
                about["gateway_routes"] = [spec.name for spec in routes]
            rows.append((plugin.found, {"status": "loaded", **about}))
        rows += [(failure.found, {"status": "failed", "error": str(failure.error)}) for failure in self.failures]
        rows += [(skipped.found, {"status": "skipped", "error": skipped.reason}) for skipped in self.skipped]
        rows.sort(key=lambda row: (row[0].distribution, row[0].name, row[0].group))
        return [
            {"name": found.name, "distribution": found.distribution, "version": found.version, **row}
            for found, row in rows
        ]


def _check_unique(loaded: Iterable[Loaded]) -> None:
    provided: dict[str, Found] = {}
    for plugin in loaded:
        schemes = [f"a caller for {scheme}:" for spec in plugin.of(CallerSpec) for scheme in spec.schemes]
        sections = [f"service {it.name!r}" for it in plugin.of(GatewayRouteSpec) if it.options]  # of plugins.options
        for what in (*map(title_of, plugin.specs), *schemes, *sections):
            if what in provided:
                first, second = provided[what], plugin.found
                raise DuplicateStrategyError(
                    f"{what} is provided by {first.source} (plugin {first.name}) and {second.source} (plugin "
                    f"{second.name}); uninstall one of them, or name it in plugins.block",
                    plugin=second.name,
                    distribution=second.source,
                )
            provided[what] = plugin.found
