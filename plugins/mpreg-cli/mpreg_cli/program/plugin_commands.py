"""The commands that plugins bring by the hook `mpreg_commands`.

For help, a plugin is imported only if its module, or a file beside it, speaks of the hook. All plugins are imported if
a command is called that is not among those. If a plugin is blocked or broken, or gives a `typer.Typer`, help lists the
plugin itself; calling it says what is wrong.
"""

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from importlib.metadata import EntryPoint, entry_points
from importlib.util import find_spec
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING

import typer

from mpreg_cli.program.exits import USAGE, fail
from mpreg_cli.program.known import BUILT_IN, ELSEWHERE, KNOWN
from mpreg_cli.program.lazy_command import LazyCommand, load_command
from mpreg_core import CommandSpec
from mpreg_core.errors import in_words, place_of

if TYPE_CHECKING:
    from typer._click import Command

    from mpreg_node.plugins.registry import Loaded

PLUGIN_GROUP = "mpreg.v1"
HOOK = b"mpreg_commands"
TEXTS_MAX = 50
"""Most files of a plugin that are searched for its hook."""


def plugin_commands(env: Mapping[str, str] = os.environ, *, imports_all: bool = False) -> dict[str, LazyCommand]:
    """Path, such as `plugins check` -> command, sorted. If two plugins bring the same command, calling it fails.

    Without `imports_all`, plugins are left out if their text does not speak of the hook.
    """
    if env.get("MPREG_PLUGINS") == "none":
        return {}
    found: dict[str, LazyCommand] = {}
    bringers: dict[str, list[EntryPoint]] = {}
    for entry in sorted(entry_points(group=PLUGIN_GROUP)):
        is_asked = imports_all or speaks_of_commands(entry.module)
        for path, pending in _commands_of(entry, env).items() if is_asked else ():
            bringers.setdefault(path, []).append(entry)
            if len(bringers[path]) == 1:
                found[path] = pending
                continue
            both = f"{' and '.join(sorted(map(_source, bringers[path])))} both provide"
            text = f"{both} `mpreg {path}`; uninstall one of them, or name it in MPREG_PLUGINS_BLOCK"
            found[path] = LazyCommand(path, f"{both} it.", pending.section, partial(fail, text))
    return dict(sorted(found.items()))


def explain_missing(path: str) -> None:
    """End the program with the reason why there is no command at `path`, if that is known."""
    if path in ELSEWHERE:
        raise typer.BadParameter(f"there is no `mpreg {path}`; see `mpreg {ELSEWHERE[path]} --help`")
    for entry in entry_points(group=PLUGIN_GROUP):
        if path in KNOWN and entry.dist and entry.dist.name == KNOWN[path]:
            _hook_of(entry)  # ends the program if the plugin is blocked or broken
        elif entry.name == path:
            raise typer.BadParameter(f"plugin {path} ({_source(entry)}) has no commands")
    if path in KNOWN:
        fail(f"`mpreg {path}` comes with {KNOWN[path]}; install mpreg again, from its clone or its git URL", USAGE)


def _commands_of(entry: EntryPoint, env: Mapping[str, str]) -> dict[str, LazyCommand]:
    """The commands of one plugin, by path."""
    try:
        if not _is_blocked(entry, env):
            hook = getattr(entry.load(), HOOK.decode(), None)
            specs = hook() if hook is not None else ()
            if isinstance(specs, Sequence) and all(isinstance(spec, CommandSpec) for spec in specs):
                return {spec.name: LazyCommand.of(spec, partial(_load, entry, spec)) for spec in specs}
    except KeyboardInterrupt:
        raise
    except BaseException:  # a module may do anything while it is imported; `_load_app` will tell
        pass
    name = entry.dist.name if entry.dist else entry.value
    whole = CommandSpec(entry.name, f"Commands of {name}.", entry.value)
    return {entry.name: LazyCommand.of(whole, partial(_load_app, entry))}


def _is_blocked(entry: EntryPoint, env: Mapping[str, str]) -> bool:
    if not env.get("MPREG_PLUGINS_BLOCK"):
        return False
    from mpreg_node.plugins.discovery import load_plugins

    return bool(load_plugins(entry_points=[entry], env=env).skipped)


def _load(entry: EntryPoint, spec: CommandSpec) -> Command:
    """Import a command, or end the program and say why that is not possible."""
    try:
        return load_command(spec)
    except Exception as error:
        fail(f"plugin {entry.name} ({_source(entry)}): {in_words(error)} ({place_of(error)})")


def _load_app(entry: EntryPoint) -> Command:
    """The commands of a plugin that gives a `typer.Typer`, or end the program and say why there are none."""
    try:
        made = _hook_of(entry)()
        if not isinstance(made, typer.Typer):
            raise TypeError(f"mpreg_commands: expected a list of CommandSpec or a typer.Typer, got {made!r}")
        return typer.main.get_command(made)
    except Exception as error:
        fail(f"plugin {entry.name} ({_source(entry)}): {in_words(error)}")


def _hook_of(entry: EntryPoint) -> Callable[[], object]:
    """The plugin's hook, or end the program and say why the plugin is not loaded."""
    from mpreg_node.plugins.discovery import load_plugins

    plugins = load_plugins(entry_points=[entry])
    for failure in plugins.failures:
        fail(str(failure.error))
    for skipped in plugins.skipped:
        fail(str(skipped))
    (loaded,) = plugins.loaded
    assert loaded.commands is not None
    return loaded.commands


def _source(entry: EntryPoint) -> str:
    """Distribution and version."""
    return f"{entry.dist.name} {entry.dist.version}" if entry.dist else entry.value


def hidden_commands(plugins: Sequence[Loaded]) -> Iterator[str]:
    """Yield a warning for each command of a plugin that a built-in command of the same name shadows."""
    for plugin in plugins:
        for path in _paths_of(plugin):
            taken = [name for name in BUILT_IN if path == name or (name != "plugins" and path.startswith(f"{name} "))]
            if taken:  # below `plugins` there is room for more
                text = f"cannot add `mpreg {path}`: `mpreg {taken[0]}` is built in; choose another name"
                yield f"{plugin.found} {text}"


def _paths_of(plugin: Loaded) -> list[str]:
    """The commands that a plugin brings. One that gives a `typer.Typer`, or breaks, has its own name there."""
    try:
        specs = plugin.commands() if plugin.commands is not None else ()
    except Exception:  # calling the command will tell
        specs = None
    return [spec.name for spec in specs] if isinstance(specs, Sequence) else [plugin.found.name]


def speaks_of_commands(module: str) -> bool:
    """True if the text of a module, or of a file beside it, has the hook's name in it. The module is not imported."""
    try:
        spec = find_spec(module)
        return spec is not None and any(HOOK in file.read_bytes() for file in _texts(Path(str(spec.origin))))
    except Exception, SystemExit:  # a package may raise anything; help goes on, and calling the plugin will tell
        return False


def _texts(origin: Path) -> Iterator[Path]:
    """A module's file, then the first of those beside it. A module outside a package has no such neighbours."""
    yield origin
    if (origin.parent / "__init__.py").exists():
        yield from islice(origin.parent.glob("*.py"), TEXTS_MAX)
