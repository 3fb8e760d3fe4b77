"""Source of each effective configuration value, for display. Secrets are redacted."""

from collections.abc import Iterator, Mapping

from msgspec import structs

from mpreg_core import Family, PoolTier, Setting
from mpreg_node import NodeConfig
from mpreg_node.config.model import DEFAULT_STRATEGIES, SECTION_OF, SECTIONS, Choice
from mpreg_node.config.problems import Layer, Origin, Path, dotted
from mpreg_node.config.redact import redact
from mpreg_node.config.values import leaves
from mpreg_node.kernel.bindings import Chosen
from mpreg_node.plan import Plan
from mpreg_node.plugins.resolve import FLAG, HANDED_ON, PoolStrategies


def settings(plan: Plan, waits: Mapping[str, str]) -> list[Setting]:
    """Return the effective settings, marking the keys that need a restart."""
    known = _known(plan.config, plan.resolved.pools)
    new = [Setting(key, None, DEFAULT) for key in waits if all(key != each.key for each in known)]
    return [structs.replace(each, waits=waits.get(each.key, "")) for each in (*known, *new)]


def _known(config: NodeConfig, pools: Mapping[PoolTier, PoolStrategies]) -> list[Setting]:
    """All keys that are set, and the options of the strategies that run in `pools`, in the order of the file.

    If a strategy's option is the same in all pools, its key is that of the family: `gossip.fanout`.
    """
    plain = config.redacted()
    found: list[Setting] = []
    for section in SECTIONS:
        family = next((family for family, name in SECTION_OF.items() if name == section), None)
        if family is not None:
            found += _strategies(config, family, pools)
        elif section != "tiers":
            made = ((path, value, _source(config, path)) for path, value in leaves(plain[section], (section,)))
            found += [Setting(dotted(path), value, source) for path, value, source in made]  # type: ignore[arg-type]
    return found


def _strategies(config: NodeConfig, family: Family, pools: Mapping[PoolTier, PoolStrategies]) -> Iterator[Setting]:
    section = SECTION_OF[family]
    by_tier = {tier: _options(pool[family]) for tier, pool in pools.items()}
    first = next(iter(by_tier.values()))
    for key in dict.fromkeys(key for options in by_tier.values() for key in options):
        is_same = all(options.get(key) == first.get(key) for options in by_tier.values())
        for tier, options in list(by_tier.items())[: 1 if is_same else None]:
            if key in options:
                path: Path = (section, key) if is_same else ("tiers", tier, section, key)
                source = _strategy_source(config, family, tier, key, options)
                yield Setting(dotted(path), options[key], source)  # type: ignore[arg-type]


def _options(chosen: Chosen) -> dict[str, object]:
    options = redact(chosen.options)
    assert isinstance(options, dict), "options are a Struct"
    return {"strategy": chosen.spec.name, **options}


def _strategy_source(
    config: NodeConfig, family: Family, tier: PoolTier, key: str, options: Mapping[str, object]
) -> str:
    """The strongest layer that names the key. A flag may choose the strategy."""
    section = SECTION_OF[family]
    own, all_tiers = config.tiers.get(tier, {}).get(family, Choice()), config.choice(family)
    if key == "strategy" and options[key] != (own.strategy or all_tiers.strategy or DEFAULT_STRATEGIES[family]):
        return FLAG
    handed_on = [(place, name) for place, name, its, option in HANDED_ON if (its, option) == (family, key)]
    for path in (("tiers", tier, section, key), (section, key), *handed_on):
        if (source := _source(config, path)) != DEFAULT:
            return source
    return DEFAULT


DEFAULT = "default"


def _source(config: NodeConfig, path: Path) -> str:
    """Return the origin of the value at a path. A flag or variable may have set an enclosing mapping."""
    origin = config.origins.get(path)
    for end in range(len(path) - 1, 1, -1):
        around = config.origins.get(path[:end])
        if origin is None and around is not None and around.layer > Layer.FILE:
            origin = around
    return DEFAULT if origin is None else _describe(origin)


def _describe(origin: Origin) -> str:
    return f"{origin.file}:{origin.line}" if origin.line else origin.file or "program"
