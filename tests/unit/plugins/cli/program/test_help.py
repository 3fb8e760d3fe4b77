"""Help is complete, fits 80 columns and imports no verb; words that the command line repeats are the contracts'."""

import json
import re
import shlex
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Literal, get_args, get_type_hints

import pytest
from command_line import reference

from mpreg_cli.common import options
from mpreg_cli.common.watch_option import with_interval
from mpreg_cli.inspect import events
from mpreg_core.api import clusters
from mpreg_core.api import state as keys
from mpreg_core.contracts import members, router

PAGE = Path(__file__).resolve().parents[5] / "docs" / "reference" / "cli.md"
HEAVY = ("rich", "httpx2", "msgspec", "anyio", "yaml", "mpreg_node.config", "mpreg_node.plugins.")
BRINGERS = ("mpreg_cli.", "mpreg_testkit.", "mpreg.demo.")
PROGRAM = ("exits", "groups", "known", "lazy_command", "main", "options", "plugin_commands", "streams")
LIGHT = {"mpreg_core.hookspecs", *(f"{package}plugin" for package in BRINGERS)}  # these bring the commands
LIGHT |= {"mpreg_cli.program", *(f"mpreg_cli.program.{name}" for name in PROGRAM)}
NAMES = reference.names()


def leaves(*path):
    """Name and command of each command at a path, such as `state`, as the command line finds them."""
    context = reference.main_context()
    for name in path:
        context = reference.below(context, name)
    return [(leaf.command_path, leaf.command) for leaf in reference.leaves(context)]


@pytest.mark.slow
def test_help_lists_every_verb_in_one_line_of_80_columns(cli):
    lines = cli("--help").stdout.splitlines()
    root = reference.main_context()
    for name in NAMES:
        summary = root.command.get_command(root, name).help
        assert [line for line in lines if re.match(rf"  {name} +{re.escape(summary)}$", line)], name
    assert max(map(len, lines)) <= 80


@pytest.mark.slow
def test_help_imports_no_verb_and_nothing_heavy():
    code = (
        "import sys, json, mpreg_cli.program.main as main\n"
        "try: main.app(['--help'])\n"
        "except SystemExit: print(json.dumps(sorted(sys.modules)), file=sys.stderr)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    modules = json.loads(done.stderr)
    assert "mpreg_cli.program.main" in modules
    assert [name for name in modules if name.startswith((*HEAVY, *BRINGERS)) and name not in LIGHT] == []


@pytest.mark.slow
def test_a_verb_imports_no_other_verb():
    code = (
        "import sys, mpreg_cli.program.main as main\n"
        "try: main.app(['drain', '--help'])\n"
        "finally: print(*sys.modules, file=sys.stderr)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    loaded = {name.rpartition(".")[2] for name in done.stderr.split() if name.startswith("mpreg_cli.")}
    assert loaded & set(NAMES) == {"drain"}


@pytest.mark.slow_except_first
@pytest.mark.parametrize("name", NAMES)
def test_each_verb_tells_of_itself_and_of_each_option(name):
    for path, command in leaves(name):
        assert command.help, path
        for param in command.params:
            assert param.name == "help" or getattr(param, "help", None), f"{path}: {param.name} has no help"


@pytest.mark.slow_except_first
@pytest.mark.parametrize("name", NAMES)
def test_the_help_of_each_verb_ends_with_an_example(name, cli):
    for path, _ in leaves(name):
        *_, heading, example = cli(*path.split()[1:], "--help").stdout.splitlines()
        assert (heading, example[:2]) == ("Example:", "  "), f"{path}: end its docstring with `Example: ...`"
        assert example.startswith(f"  {path}")
        assert len(example) <= 80


@pytest.mark.slow_except_first
@pytest.mark.parametrize("name", NAMES)
def test_help_shows_no_python_types(name, cli):
    for path, _ in leaves(name):
        assert not re.findall(r"<(?:str|int|float|list|path)\b.*?>", cli(*path.split()[1:], "--help").stdout), path


@pytest.mark.slow_except_first
@pytest.mark.parametrize("name", NAMES)
def test_the_reference_tells_of_each_verb_as_it_is(name):
    text = PAGE.read_text(encoding="utf-8")
    assert reference.sheet(name) in text, "run: python contrib/tools/cli_reference.py > docs/reference/cli.md"


def test_the_reference_tells_of_no_other_verb():
    text = PAGE.read_text(encoding="utf-8")
    assert text.startswith(reference.INTRO)
    assert {heading.split()[0] for heading in re.findall(r"^### mpreg (.+)$", text, re.MULTILINE)} <= set(NAMES)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("name", NAMES)
def test_the_example_of_each_verb_is_valid(name):
    for path, command in leaves(name):
        program, *args = shlex.split(command.example)
        place = path.split()[1:]
        assert (program, args[: len(place)]) == ("mpreg", place)
        command.make_context(path, args[len(place) :])


def groups(context):
    """The contexts of a group, and of all groups in it."""
    if isinstance(context.command, reference.Group):
        yield context
        for name in NAMES if context.parent is None else context.command.list_commands(context):
            yield from groups(reference.below(context, name))


@pytest.mark.slow
def test_the_help_of_mpreg_and_of_each_group_has_a_valid_example(cli):
    for group in groups(reference.main_context()):
        lines = cli(*group.command_path.split()[1:], "--help").stdout.splitlines()
        assert "Example:" in lines, group.command_path
        example = lines[lines.index("Example:") + 1]
        assert example.startswith(f"  {group.command_path} ")
        assert len(example) <= 80
        context, args = group, shlex.split(example.removeprefix(f"  {group.command_path}"))
        while isinstance(context.command, reference.Group):
            context = reference.below(context, args.pop(0))
        context.command.make_context(context.command_path, args)


def test_the_version_is_printed(cli):
    from mpreg_core import __version__

    assert cli("--version").stdout == f"mpreg {__version__}\n"


@pytest.mark.slow
def test_no_arguments_show_help(cli):
    result = cli()
    assert result.exit_code == 2
    assert "Usage: mpreg [OPTIONS] COMMAND" in result.stdout + result.stderr


@pytest.mark.parametrize(
    ("repeated", "original"),
    [
        (options.Scope, keys.Scope),
        (options.Consistency, keys.Consistency),
        (options.RoutePolicy, router.Policy),
        (options.MemberStatus, Literal[members.Status, "draining", "unknown"]),
        (options.ClusterStatus, get_type_hints(clusters.Cluster)["status"]),
    ],
)
def test_the_words_of_the_options_are_those_of_the_contracts(repeated, original):
    assert get_args(repeated) == get_args(original)


@pytest.mark.skipif(find_spec("mpreg_admin_http") is None, reason="the HTTP API is not installed")
def test_the_bounds_of_the_options_are_those_of_the_api():
    from mpreg_admin_http import messages
    from mpreg_node.api.events import ring

    assert events.KEPT_MAX == ring.KEPT_MAX
    assert messages.Timeout.__metadata__[0].le == options.TIMEOUT_S_MAX


@pytest.mark.parametrize(
    ("args", "full"),
    [
        (["--watch"], ["--watch", "2.0"]),
        (["--watch", "5"], ["--watch", "5"]),
        (["-w", "--pool", "p"], ["-w", "2.0", "--pool", "p"]),
        (["--watch=5"], ["--watch=5"]),
        (["--", "--watch"], ["--", "--watch"]),
    ],
)
def test_watch_may_come_without_its_number(args, full):
    assert with_interval(args) == full
