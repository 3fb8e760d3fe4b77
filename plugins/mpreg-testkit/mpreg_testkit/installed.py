"""The strategies and features that are installed, as a simulation runs them."""

from collections.abc import Callable, Sequence
from functools import cache

from mpreg_node import AnyFeatureSpec, FeatureSpec, NodeConfig, load_config
from mpreg_node.assembly import parts_of
from mpreg_node.features.node_core import NodeCore
from mpreg_node.kernel.bindings import NodeSettings, PartsOf
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.resolve import resolve


def installed_parts(*specs: str, config: str | None = None) -> PartsOf:
    """Return the strategies of each tier: as a configuration file says, or the defaults, with `[TIER:][FAMILY=]NAME` on
    top.

    Raises `ConfigError`, `PluginError`.
    """
    chosen = load_config(config) if config is not None else NodeConfig()
    return parts_of(resolve(chosen, load_plugins(), specs))


_plugins = cache(load_plugins)


@cache
def installed_features() -> Sequence[AnyFeatureSpec]:
    """The features that distributions bring to each node."""
    return load_plugins().of(FeatureSpec)


def core_with(
    features: Sequence[AnyFeatureSpec], make_core: Callable[[NodeSettings, PartsOf], NodeCore] = NodeCore
) -> Callable[[NodeSettings, PartsOf], NodeCore]:
    """For a `World`: nodes that have these features, too."""

    def make(settings: NodeSettings, parts_of: PartsOf) -> NodeCore:
        core = make_core(settings, parts_of)
        core.add_plugin_features(features, _plugins().find)
        return core

    return make
