"""Loads a node's configuration: file, environment and flags laid over the defaults, then decoded and checked.

Precedence: flags and `--set`, then `MPREG_*` variables, then the file, then defaults.
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path as FilePath
from typing import Any, cast

import msgspec

from mpreg_core.ids import Family, PoolTier
from mpreg_node.config.checks import advise, check
from mpreg_node.config.decode import Decoder, Text, field_types, kind_of, unknown_key
from mpreg_node.config.environment import CONFIG_DIR, CONFIG_PATH, settings
from mpreg_node.config.model import SECTION_OF, SECTIONS, Choice, NodeConfig
from mpreg_node.config.node_defaults import with_node_defaults
from mpreg_node.config.problems import NOWHERE, ConfigProblems, Layer, Origin, Path, Problem, dotted
from mpreg_node.config.references import substitute
from mpreg_node.config.role_checks import empty_grants
from mpreg_node.config.shell_forms import ShellForms, is_verbatim
from mpreg_node.config.yaml import read_file, read_text

POOL_TIERS: tuple[PoolTier, ...] = ("local", "regional", "global")
_FAMILY_OF: dict[str, Family] = {section: family for family, section in SECTION_OF.items()}


def load_config(
    path: str | os.PathLike[str] | None = None,
    *,
    sets: Sequence[str] = (),
    overrides: Mapping[str, object] | None = None,
    env: Mapping[str, str] | None = None,
) -> NodeConfig:
    """Load a node's configuration from a file, the environment and flags.

    `path`: by default `MPREG_CONFIG_PATH`; without that, the defaults alone. `sets` are `section.key=value`.
    `overrides` are flags, key path -> value (None: not given); they override `sets`. `env` is the process's
    environment by default. Raises `ConfigProblems` with every problem found.
    """
    config, problems = read_config(path, sets=sets, overrides=overrides, env=env)
    if problems:
        raise ConfigProblems(problems)
    return config


def read_config(
    path: str | os.PathLike[str] | None = None,
    *,
    data: Mapping[str, object] | None = None,
    sets: Sequence[str] = (),
    overrides: Mapping[str, object] | None = None,
    env: Mapping[str, str] | None = None,
) -> tuple[NodeConfig, list[Problem]]:
    """As `load_config`, but gives the problems, in order, beside what can be used: a wrong key has its default.

    `data` stands for a file's contents, for programs that make configurations. Raises `ConfigProblems` only for a file
    that cannot be read as YAML.
    """
    env = os.environ if env is None else env
    layers = _Layers()
    path = path or (env.get(CONFIG_PATH, "").rstrip("\r") if data is None else None)
    found, warnings = settings(env)
    if path:
        file = FilePath(os.path.expanduser(path))
        data, layers.origins = _read_mapping(file)
        layers.file = str(file.absolute())
        env = {CONFIG_DIR: str(file.absolute().parent), **env}
    else:
        layers.origins = dict.fromkeys(_paths(data or {}), NOWHERE)
    layers.tree = cast("dict[str, object]", substitute(data or {}, env, layers.origins, layers.problems, warnings))
    for key, text, origin in found:
        layers.put(key, text, origin)
    for setting in sets:
        layers.put_setting(setting)
    for key_path, value in (overrides or {}).items():
        if value is not None:
            text_or_value = Text(value) if isinstance(value, str) else value
            layers.put(tuple(key_path.split(".")), text_or_value, Origin(Layer.FLAG, "arguments"))
    forms = ShellForms(env, layers.origins)
    layers.tree = cast("dict[str, object]", forms.resolve(layers.tree))
    layers.problems += forms.problems
    return _decode(layers, env, (*warnings, *forms.warnings))


def _paths(data: Mapping[str, object], above: Path = ()) -> Iterator[Path]:
    """Yield the key paths of a nested mapping."""
    for key, value in data.items():
        yield (*above, key)
        if isinstance(value, Mapping):
            yield from _paths(value, (*above, key))


def _read_mapping(path: FilePath) -> tuple[dict[str, object], dict[Path, Origin]]:
    data, origins = read_file(path, is_verbatim)
    if data is not None and not isinstance(data, dict):
        message = f"expected a mapping of sections ({', '.join(SECTIONS)}), got {kind_of(data)}"
        raise ConfigProblems([Problem(str(path), 1, "", message)])
    return data or {}, origins


class _Layers:
    """The merged values, their origins, and the strategies that a higher layer has overridden."""

    def __init__(self) -> None:
        self.file = ""
        self.tree: dict[str, object] = {}
        self.origins: dict[Path, Origin] = {}
        self.problems: list[Problem] = []
        self.shadowed: dict[Path, str | None] = {}

    def put(self, path: Path, value: object, origin: Origin) -> None:
        """Set a key, overriding lower layers."""
        at: dict[str, object] = self.tree
        for depth, key in enumerate(path[:-1], start=1):
            below = at.get(str(key))
            if below is None:  # not there, or left empty
                below = at[str(key)] = {}
            if not isinstance(below, dict):
                message = f"expected a mapping at {dotted(path[:depth])} to set a key in, got {kind_of(below)}"
                self.problems.append(Problem(origin.file, 0, dotted(path), message))
                return
            at = below
        last = str(path[-1])
        if last == "strategy":
            before = at.get(last)
            self.shadowed.setdefault(path[:-1], before if isinstance(before, str) else None)
        at[last] = value
        for known in [known for known in self.origins if known[: len(path)] == path]:
            del self.origins[known]
        self.origins[path] = origin

    def put_setting(self, setting: str) -> None:
        """`section.key=value`; a value in [] or {} is read as YAML, any other is a text that stands for its type."""
        key, equals, text = setting.partition("=")
        path: Path = tuple(key.strip().split("."))
        origin = Origin(Layer.FLAG, "--set")
        if not equals or len(path) < 2 or not all(path):
            # The text after the first dot may be a secret without its key.
            message = f"expected section.key=value, got something that begins {str(path[0])[:30]!r}"
            self.problems.append(Problem("--set", 0, "", message))
            return
        value: object = Text(text)
        inner: dict[Path, Origin] = {}
        if text.lstrip()[:1] in ("[", "{"):
            try:
                value, inner = read_text(text, origin.file, Layer.FLAG)
            except ConfigProblems as error:
                self.problems += [problem._replace(line=0) for problem in error.problems]
                return
        self.put(path, value, origin)
        self.origins |= {(*path, *at): found._replace(line=0) for at, found in inner.items()}


def _decode(layers: _Layers, env: Mapping[str, str], warnings: tuple[Problem, ...]) -> tuple[NodeConfig, list[Problem]]:
    decoder = Decoder(layers.origins)
    values: dict[str, Any] = {}
    for key, data in layers.tree.items():
        if key == "tiers":
            values[key] = _tiers(data, decoder, layers)
        elif key in _FAMILY_OF:
            values[key] = _choice(data, (key,), decoder, layers)
        elif key in SECTIONS:
            section = decoder.struct(field_types(NodeConfig)[key], data, (key,))
            if section is not None:
                values[key] = section
        else:
            decoder.problem((key,), unknown_key(key, list(SECTIONS)))
    config = with_node_defaults(NodeConfig(**values, origins=layers.origins, file=layers.file), env)
    config = msgspec.structs.replace(
        config, warnings=(*warnings, *advise(config), *empty_grants(layers.tree, layers.origins))
    )
    # Each key is reported once: a variable that is not set, then a wrong type, then a rule between keys.
    problems = layers.problems
    for found in (decoder.problems, check(config)):
        reported = {problem.path for problem in problems if problem.path}
        problems = problems + [problem for problem in found if problem.path not in reported]
    if any(problem.path.startswith("plugins.require[") for problem in problems):
        # A caller that goes on to find more problems would stop at these.
        config = msgspec.structs.replace(config, plugins=msgspec.structs.replace(config.plugins, require=()))
    if any(problem.path.startswith("security.gossip_keys") for problem in problems):
        open_to_all = msgspec.structs.replace(config.security, gossip_keys=(), strangers_are_nodes=True)
        config = msgspec.structs.replace(config, security=open_to_all)  # that there are no keys is no other problem
    return config, sorted(set(problems))


def _tiers(data: object, decoder: Decoder, layers: _Layers) -> dict[PoolTier, dict[Family, Choice]]:
    tiers: dict[PoolTier, dict[Family, Choice]] = {}
    for tier, sections in decoder.mapping(data, ("tiers",)).items():
        if tier not in POOL_TIERS:
            decoder.problem(("tiers", tier), unknown_key(tier, list(POOL_TIERS)))
            continue
        own = tiers[tier] = {}
        for section, choice in decoder.mapping(sections, ("tiers", tier)).items():
            if section in _FAMILY_OF:
                own[_FAMILY_OF[section]] = _choice(choice, ("tiers", tier, section), decoder, layers)
            else:
                decoder.problem(("tiers", tier, section), unknown_key(section, list(_FAMILY_OF)))
    return tiers


def _choice(data: object, path: Path, decoder: Decoder, layers: _Layers) -> Choice:
    options = dict(decoder.mapping(data, path))
    strategy = decoder.value(str | None, options.pop("strategy", None), (*path, "strategy"))
    if not isinstance(strategy, str):
        return Choice(options=options, path=path)
    # Values given as data, not as a file, have no origin: they count as the file's.
    named = layers.origins.get((*path, "strategy"), NOWHERE).layer
    weaker = [key for key in options if layers.origins.get((*path, key), NOWHERE).layer < named]
    written_for = {key: layers.shadowed.get(path) for key in weaker}
    return Choice(strategy=strategy, options=options, path=path, written_for=written_for)
