"""A node's configuration in the words of the deployment guide."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Literal

from mpreg_core import Tier
from mpreg_node import NodeConfig, load_config

KEYS = {
    "node_id": "node.id",
    "region": "node.region",
    "hub_tier": "node.hub_tier",
    "parent_hub": "node.parent_hub",
    "max_regional_hubs": "hubs.max_regional_hubs",
    "max_child_hubs": "hubs.max_child_hubs",
    "max_clusters": "hubs.max_clusters",
    "gossip_interval": "gossip.interval",
    "consensus_threshold": "consensus.threshold",
}
"""Argument -> key of the configuration."""


@dataclass(frozen=True, kw_only=True)
class ProductionConfig:
    """Node settings, on top of the file (`config_path` or `MPREG_CONFIG_PATH`), the environment and the defaults.

    `settings` are further keys, as `{"network.listen_host": "10.0.0.7"}`. Raises `ConfigProblems` for a wrong value.
    """

    node_id: str | None = None
    region: str | None = None
    hub_tier: Tier | Literal["leaf"] | None = None
    parent_hub: str | None = None
    max_regional_hubs: int | None = None
    max_child_hubs: int | None = None
    max_clusters: int | None = None
    gossip_interval: float | None = None
    consensus_threshold: float | None = None
    config_path: str | None = None
    settings: Mapping[str, object] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.load()

    def load(self) -> NodeConfig:
        """The configuration as `mpreg_node.Node` takes it."""
        named = {key: getattr(self, name) for name, key in KEYS.items()}
        return load_config(self.config_path, overrides={**named, **self.settings})

    def having(self, settings: Mapping[str, object]) -> ProductionConfig:
        """Return a copy with other values for some keys. None leaves a key as it is."""
        given = {key: value for key, value in settings.items() if value is not None}
        return replace(self, settings={**self.settings, **given})
