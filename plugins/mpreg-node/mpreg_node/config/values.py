"""Flattens a configuration to key paths, and compares two configurations."""

from collections.abc import Iterable, Iterator, Mapping

from msgspec.structs import fields, replace

from mpreg_node.config.model import SECTION_OF, SECTIONS, Choice, NodeConfig, Section
from mpreg_node.config.problems import Origin, Path


def values(config: NodeConfig) -> dict[Path, object]:
    """Key -> value, secrets included. What is empty, or not set, is left out."""
    found: dict[Path, object] = {}
    for section in SECTIONS:
        found.update(leaves(getattr(config, section), (section,)))
    return found


def leaves(value: object, path: Path) -> Iterator[tuple[Path, object]]:
    """The values within a value, each with its path."""
    if isinstance(value, Choice):
        value = {"strategy": value.strategy, **value.options}
    elif isinstance(value, Section):
        value = {field.name: getattr(value, field.name) for field in fields(value)}
    if isinstance(value, Mapping):
        for key, item in value.items():
            name = SECTION_OF.get(key, key) if path[0] == "tiers" else key
            yield from leaves(item, (*path, str(name)))
    elif value not in (None, ()):
        yield path, value


def differing(before: NodeConfig, after: NodeConfig) -> list[Path]:
    """The keys that have another value, in the order of the file."""
    old, new = values(before), values(after)
    return [path for path in old | new if old.get(path) != new.get(path)]


def keeping(before: NodeConfig, after: NodeConfig, paths: Iterable[Path]) -> NodeConfig:
    """`after`, with the values that `before` has at these keys. A strategy and its options stay together."""
    origins = dict(after.origins)
    for path in paths:
        section, *rest = path
        old, new = getattr(before, str(section)), getattr(after, str(section))
        if section == "tiers":
            whole = path[:3]
            family = next(family for family, name in SECTION_OF.items() if name == rest[1])
            held = {tier: dict(choices) for tier, choices in new.items()}
            held.setdefault(rest[0], {})[family] = old.get(rest[0], {}).get(family, Choice(path=whole))
            after = replace(after, tiers=held)
        elif isinstance(old, Choice):
            whole = path[:1]
            after = replace(after, **{str(section): old})
        else:
            whole = path[:2]
            after = replace(after, **{str(section): replace(new, **{str(rest[0]): getattr(old, str(rest[0]))})})
        origins = {at: origin for at, origin in origins.items() if at[: len(whole)] != whole} | _within(before, whole)
    return replace(after, origins=origins)


def _within(config: NodeConfig, whole: Path) -> dict[Path, Origin]:
    return {at: origin for at, origin in config.origins.items() if at[: len(whole)] == whole}
