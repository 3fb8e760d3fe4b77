"""Resolves each pool's strategies and options. Precedence: `--plugins`, `tiers.<tier>`, the family's section, defaults.

Options are layered in the same order, and decoded strictly by the strategy's own Struct. One case is only a warning: an
option written for another strategy, which the strategy selected by a higher layer does not have.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from msgspec import Struct, structs

from mpreg_core.contracts.gateway_route import GatewayRouteSpec
from mpreg_core.errors import PluginError, did_you_mean
from mpreg_core.ids import Family, PoolTier
from mpreg_node.config.decode import FAILED, Decoder, field_types, unknown_key
from mpreg_node.config.load import POOL_TIERS
from mpreg_node.config.model import DEFAULT_STRATEGIES, SECTION_OF, Choice, NodeConfig
from mpreg_node.config.problems import ConfigProblems, Path, Problem, problem_at
from mpreg_node.config.redact import is_secret_key
from mpreg_node.features.spec import FeatureSpec
from mpreg_node.kernel.bindings import Chosen
from mpreg_node.plugins.registry import Plugins, Strategy

FLAG = "--plugins"
TIERS: dict[str, PoolTier] = {"global": "global", "regional": "regional", "local": "local"}
FAMILY_WORDS: dict[str, Family] = {**{family: family for family in SECTION_OF}, "membership": "failure_detector"}
"""Word -> family: each family's own name and its section's."""

type Selected = Mapping[tuple[PoolTier | None, Family], str]
"""Strategy names by (tier, family); tier None stands for every tier that is not named itself."""

HANDED_ON: tuple[tuple[str, str, Family, str], ...] = (
    ("network", "tcp_nodelay", "transport", "tcp_nodelay"),
    ("network", "tcp_keepalive", "transport", "tcp_keepalive"),
    ("network", "connection_pooling", "transport", "connection_pooling"),
    ("network", "max_connections_per_node", "transport", "max_connections_per_node"),
    ("network", "connection_timeout", "transport", "connection_timeout"),
    ("memory", "max_gossip_messages", "gossip", "max_gossip_messages"),
    ("memory", "max_graph_cache_size", "routing", "max_graph_cache_size"),
    ("memory", "max_consensus_proposals", "consensus", "max_proposals"),
)
"""(section, key, family, option): a key outside the family's section that is its strategy's option, if it has that."""


type PoolStrategies = Mapping[Family, Chosen]
"""The strategies of a pool, by family."""


@dataclass(frozen=True, slots=True)
class Resolved:
    """The strategies by tier, the options of every service by its name, and what was ignored on the way.

    `elsewhere` has the other tiers, as far as their strategies are installed here.
    """

    pools: Mapping[PoolTier, PoolStrategies]
    elsewhere: Mapping[PoolTier, PoolStrategies]
    services: Mapping[str, Struct]
    warnings: tuple[Problem, ...]


def resolve(
    config: NodeConfig,
    plugins: Plugins,
    specs: Sequence[str] = (),
    tiers: Sequence[PoolTier] = POOL_TIERS,
) -> Resolved:
    """The strategies of the pools of `tiers`; `specs` are `--plugins` flags. Raises `ConfigProblems` with them all.

    `tiers` are those of the node's own pools. All nodes may share one file, so mistakes are found in every tier; but a
    strategy for another tier need not be installed here.
    """
    selected, problems = parse_selection(specs, plugins)
    work = _Resolver(config, plugins, selected, problems)
    pools = {tier: work.pool(tier) for tier in tiers}
    elsewhere = {tier: work.pool_elsewhere(tier) for tier in POOL_TIERS if tier not in tiers}
    services = work.services()
    if problems:
        raise ConfigProblems(problems) from work.cause
    whole, others = ({tier: pool for tier, pool in some.items() if pool is not None} for some in (pools, elsewhere))
    failed = [
        Problem("", 0, "", f"{failure.error}; the configuration selects nothing from it")
        for failure in plugins.failures
    ]
    return Resolved(whole, others, services, tuple(dict.fromkeys((*work.warnings, *failed))))


def resolve_sockets(config: NodeConfig, plugins: Plugins) -> Chosen:
    """The transport over sockets, for a node whose pools have all chosen another one. Raises `ConfigProblems`."""
    problems: list[Problem] = []
    for section in (config.transport, Choice(path=("transport",))):
        plain = structs.replace(config, transport=section, tiers={})
        chosen = _Resolver(plain, plugins, {}, problems).choose("global", "transport")
        if chosen is not None and chosen.spec.proves_source:
            return chosen
    raise ConfigProblems(problems)


@dataclass(frozen=True, slots=True)
class _Option:
    """An option's value, the key path it was written at, and the strategy it was written for."""

    value: object
    path: Path
    written_for: str


class _Resolver:
    def __init__(self, config: NodeConfig, plugins: Plugins, selected: Selected, problems: list[Problem]) -> None:
        self.config = config
        self.plugins = plugins
        self.selected = selected
        self.problems = problems
        self.warnings: list[Problem] = []
        self.cause: PluginError | None = None

    def pool(self, tier: PoolTier, absent: Collection[Family] = ()) -> PoolStrategies | None:
        chosen = {family: self.choose(tier, family) for family in SECTION_OF if family not in absent}
        found = {family: each for family, each in chosen.items() if each is not None}
        return found if len(found) == len(SECTION_OF) else None

    def pool_elsewhere(self, tier: PoolTier) -> PoolStrategies | None:
        """The strategies of a tier that this node is not in; None if one is not installed here: no more than a warning.

        A name that resembles an installed one counts as misspelt. The nodes of that tier warn of ignored options.
        """
        absent = [family for family in SECTION_OF if self._is_absent(tier, family)]
        known = list(self.warnings)
        strategies = self.pool(tier, absent)
        self.warnings = known
        for family in absent:
            name, path = self._name(tier, family)
            if name != DEFAULT_STRATEGIES[family]:  # configured explicitly
                message = f"{name} is not installed here, so its options were not checked"
                self.warnings.append(self._at(path, f"{message}; nodes in {tier} pools need it"))
        return strategies

    def _is_absent(self, tier: PoolTier, family: Family) -> bool:
        name, _ = self._name(tier, family)
        is_misspelt = name != DEFAULT_STRATEGIES[family] and did_you_mean(name, self.plugins.names(family))
        return self.plugins.get(family, name) is None and not is_misspelt

    def _name(self, tier: PoolTier, family: Family) -> tuple[str, Path]:
        """The strategy's name, and the key that says it."""
        section = self.config.choice(family)
        override = self.config.tiers.get(tier, {}).get(family, Choice())
        named_in = override if override.strategy else section
        flag = self.selected.get((tier, family)) or self.selected.get((None, family))
        name = flag or named_in.strategy or DEFAULT_STRATEGIES[family]
        return name, (*named_in.path, "strategy")

    def services(self) -> dict[str, Struct]:
        """The options of every service, feature and gateway route, by its name."""
        given = self.config.plugins.options
        known = {it.name: it.options for it in self.plugins.of(GatewayRouteSpec) if it.options}
        known |= {it.name: it.options for it in self.plugins.of(FeatureSpec) if it.options}
        known |= {name: spec.options for name, spec in self.plugins.services.items()}
        for name in sorted(given.keys() - known.keys()):
            reason = self.plugins.failure_of(name)
            message = str(reason) if reason else unknown_key(name, list(known))
            self.problems.append(self._at(("plugins", "options", name), message))
        decoded: dict[str, Struct] = {}
        for name, options in known.items():
            decoder = Decoder(self.config.origins, suffix=f" (option of {name})")
            decoded[name] = decoder.struct(options, given.get(name), ("plugins", "options", name)) or options()
            self.problems += decoder.problems
        return decoded

    def choose(self, tier: PoolTier, family: Family) -> Chosen | None:
        """The strategy of one family in one tier with its options; None with a problem."""
        section = self.config.choice(family)
        override = self.config.tiers.get(tier, {}).get(family, Choice())
        base = section.strategy or DEFAULT_STRATEGIES[family]
        own = override.strategy or base
        name, named_at = self._name(tier, family)
        try:
            strategy = self.plugins.find(family, name)
        except PluginError as error:
            self.cause = self.cause or error
            self.problems.append(self._at(named_at, str(error)))
            return None
        options = self._handed_on(strategy)
        for choice, written_for, weaker in ((section, base, DEFAULT_STRATEGIES[family]), (override, own, base)):
            for key, value in choice.options.items():
                for_whom = (choice.written_for[key] or weaker) if key in choice.written_for else written_for
                options[key] = _Option(value, (*choice.path, key), for_whom)
        return self._decode(strategy, options, override.path if override.options else section.path)

    def _handed_on(self, strategy: Strategy) -> dict[str, _Option]:
        spec = strategy.spec
        options: dict[str, _Option] = {}
        for section, key, family, option in HANDED_ON:
            value = getattr(getattr(self.config, section), key)
            if value is None or family != spec.family:
                continue
            if option in field_types(spec.options):
                options[option] = _Option(value, (section, key), spec.name)
            else:
                message = f"ignored: {family} strategy {spec.name} has no such option"
                self.warnings.append(self._at((section, key), message))
        return options

    def _decode(self, strategy: Strategy, options: Mapping[str, _Option], path: Path) -> Chosen | None:
        spec, source = strategy.spec, strategy.found.source
        types_of = field_types(spec.options)
        decoder = Decoder(self.config.origins, suffix=f" (option of {spec.name}, {source})")
        values: dict[str, object] = {}
        for key, option in options.items():
            if key in types_of:
                values[key] = decoder.value(types_of[key], option.value, option.path, is_secret_key(key))
            else:
                self._unused(spec.family, spec.name, key, option)
        if FAILED not in values.values():
            built = decoder.build(spec.options, values, path)
            if built is not None and not decoder.problems:
                return Chosen(spec, built, source)
        self.problems += decoder.problems
        return None

    def _unused(self, family: Family, chosen: str, key: str, option: _Option) -> None:
        """Judge an option that the chosen strategy lacks.

        It was written for another strategy. It is a problem only if that one is installed and lacks it, too.
        """
        other = self.plugins.get(family, option.written_for)
        if other is not None and key not in field_types(other.spec.options):
            self.problems.append(self._at(option.path, unknown_key(key, list(field_types(other.spec.options)))))
        else:
            message = f"ignored: {family} strategy {chosen} has no such option; it was written for {option.written_for}"
            self.warnings.append(self._at(option.path, message))

    def _at(self, path: Path, message: str) -> Problem:
        return problem_at(path, message, self.config.origins)


def parse_selection(specs: Sequence[str], plugins: Plugins, flag: str = FLAG) -> tuple[Selected, list[Problem]]:
    """Read the values of `flag`. A name without family is looked up in all families and has to be in one only."""
    names: dict[tuple[PoolTier | None, Family], str] = {}
    problems: list[Problem] = []
    for item in (part.strip() for spec in specs for part in spec.split(",")):
        if not item:
            continue
        try:
            key, name = _parse(item, plugins)
            if names.setdefault(key, name) != name:
                raise ValueError(f"expected one {key[1]} strategy for a tier, got {names[key]} and {name}")
        except (ValueError, PluginError) as error:
            problems.append(Problem(f"{flag} {item}", 0, "", str(error)))
    return names, problems


def _parse(item: str, plugins: Plugins) -> tuple[tuple[PoolTier | None, Family], str]:
    tier_word, colon, rest = item.rpartition(":")
    if colon and tier_word not in TIERS:
        guess = did_you_mean(tier_word, list(TIERS))
        raise ValueError(f"expected one of {', '.join(TIERS)} before the colon, got {tier_word!r}{guess}")
    family_word, equals, name = rest.rpartition("=")
    if not name:
        raise ValueError("expected [TIER:][FAMILY=]NAME, got no name")
    tier = TIERS.get(tier_word)
    if not equals:
        return (tier, _family_of(name, plugins)), name
    if family_word not in FAMILY_WORDS:
        guess = did_you_mean(family_word, list(FAMILY_WORDS))
        raise ValueError(f"expected one of {', '.join(FAMILY_WORDS)} before =, got {family_word!r}{guess}")
    family = FAMILY_WORDS[family_word]
    plugins.find(family, name)
    return (tier, family), name


def _family_of(name: str, plugins: Plugins) -> Family:
    families = [family for family, its_name in plugins.strategies if its_name == name]
    if name == DEFAULT_STRATEGIES["balancer"]:  # it is always in use, so a plugin of another family is meant
        families = [family for family in families if family != "balancer"] or ["balancer"]
    if len(families) == 1:
        return families[0]
    if families:
        raise ValueError(f"{name} is a strategy of {' and '.join(families)}: write {families[0]}={name}")
    raise plugins.missing("plugin or", name, sorted({its_name for _, its_name in plugins.strategies}))
