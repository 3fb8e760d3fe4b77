"""`mpreg plugins` and the commands that plugins bring, with distributions made for the test."""

import json
import re
import sys
from importlib import invalidate_caches
from importlib.metadata import entry_points

import pytest
from msgspec import Struct

from mpreg_cli.program import plugin_commands as brought
from mpreg_cli.program.known import BUILT_IN, CLI, KNOWN
from mpreg_cli.program.main import COMMANDS
from mpreg_cli.program.plugin_commands import speaks_of_commands
from mpreg_cli.run.option_docs import kind, schema

GOOD = """
import pathlib, typer
from mpreg_core import hookimpl
pathlib.Path(__file__).with_suffix(".imported").touch()
app = typer.Typer()

@app.command()
def hello(name: str, loud: bool = typer.Option(False, "--loud", "-w")):
    "Say hello."
    print(f"hello {name}" + "!" * loud)

@app.command()
def bye():
    "Say bye."

@hookimpl
def mpreg_commands():
    return app
"""
PLACED = """
from mpreg_core import CommandSpec, hookimpl

def greet(name: str):
    "Greet somebody."
    print(f"hello {name}")

@hookimpl
def mpreg_commands():
    target = "placed_plugin.plugin:greet"
    return [CommandSpec(name, "Greet somebody.", target, "Run") for name in ("greet", "plugins greet")]
"""
BROKEN = "raise RuntimeError('boom')  # has mpreg_commands\n"
BOOM = "plugin bad (dist-bad 1.0): RuntimeError: boom (bad_plugin/plugin.py:1)"
WRONG = "from mpreg_core import hookimpl\n@hookimpl\ndef mpreg_commands():\n    return 5\n"
PATTERN = """
from typing import Annotated
from msgspec import Meta, Struct
from mpreg_core import RouterSpec, hookimpl

class Options(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    "- `zone`: where it routes to."
    zone: Annotated[str, Meta(pattern="^[a-z]+$", min_length=2)] = "any"

@hookimpl
def mpreg_routers():
    return [RouterSpec(name="zoned", summary="routes", options=Options, messages=(), create=print)]
"""
SILENT = """
import pathlib
from mpreg_core import hookimpl
pathlib.Path(__file__).with_suffix(".imported").touch()

@hookimpl
def mpreg_services():
    return []
"""


@pytest.fixture
def install(tmp_path, monkeypatch):
    """`install("good", GOOD)` puts a distribution `dist-good 1.0` with the plugin `good` on the path."""
    monkeypatch.syspath_prepend(tmp_path)

    def put(name, text):
        package = tmp_path / f"{name}_plugin"
        package.mkdir()
        (package / "__init__.py").write_text("raise AssertionError('imported')\n" if text is None else "")
        (package / "plugin.py").write_text(text or "")
        about = tmp_path / f"dist_{name}-1.0.dist-info"
        about.mkdir()
        (about / "METADATA").write_text(f"Metadata-Version: 2.1\nName: dist-{name}\nVersion: 1.0\n")
        (about / "entry_points.txt").write_text(f"[mpreg.v1]\n{name} = {name}_plugin.plugin\n")
        invalidate_caches()
        return package / "plugin.imported"

    yield put
    for module in [module for module in sys.modules if module.split(".")[0].endswith("_plugin")]:
        del sys.modules[module]


@pytest.mark.slow
def test_a_plugins_commands_are_under_its_name(cli, install):
    install("good", GOOD)
    assert cli("good", "hello", "you").stdout == "hello you\n"
    assert "Say bye." in cli("good", "--help").stdout


def test_a_plugins_own_options_are_left_alone(cli, install):
    install("good", GOOD)
    assert cli("good", "hello", "you", "-w").stdout == "hello you!\n"


@pytest.mark.slow
def test_a_command_that_is_a_function_has_its_own_flag_w(cli, install):
    loud = 'def greet(name: str, loud: Annotated[bool, typer.Option("-w")] = False):'
    text = PLACED.replace("def greet(name: str):", loud).replace('f"hello {name}"', 'f"hello {name}" + "!" * loud')
    install("placed", f"from typing import Annotated\nimport typer\n{text}")
    assert cli("greet", "you", "-w").stdout == "hello you!\n"


@pytest.mark.slow
def test_help_lists_a_plugins_commands_and_imports_no_other_plugin(cli, install):
    install("good", GOOD)
    imported = install("silent", SILENT)
    text = cli("--help").stdout
    assert "From plugins:\n  good  Commands of dist-good.\n" in text
    assert "silent" not in text
    assert not imported.exists()


def test_a_command_of_the_core_imports_no_plugin_for_its_commands(cli, install):
    imported = install("good", GOOD)
    assert cli("validate", "--help").exit_code == 0
    assert not imported.exists()


@pytest.mark.slow
def test_a_plugin_puts_its_commands_beside_those_of_the_core(cli, install):
    install("placed", PLACED)
    text = cli("--help").stdout
    assert re.search(r"^Run:\n(  .*\n)*  greet +Greet somebody\.\n", text, re.MULTILINE)
    assert re.search(r"^  greet +Greet somebody\.\n$", cli("plugins", "--help").stdout, re.MULTILINE)
    assert cli("greet", "you").stdout == "hello you\n"
    assert cli("plugins", "greet", "you").stdout == "hello you\n"
    assert "Did you mean 'greet'?" in cli("plugins", "gret").stderr


@pytest.mark.slow
def test_a_group_that_nobody_brings_is_made_for_the_commands_below_it(cli, install):
    install("placed", PLACED.replace('"plugins greet"', '"near here greet"'))
    assert re.search(r"^  near +Commands from plugins\.\n", cli("--help").stdout, re.MULTILINE)
    assert re.search(r"^  greet +Greet somebody\.\n$", cli("near", "here", "--help").stdout, re.MULTILINE)
    assert cli("near", "here", "greet", "you").stdout == "hello you\n"


@pytest.mark.slow
@pytest.mark.parametrize("name", ["run", "validate near", "plugins list"])
def test_the_list_says_which_commands_the_core_hides(cli, install, name):
    install("placed", PLACED.replace('"plugins greet"', f'"{name}"'))
    taken = name.removesuffix(" near")
    said = f"plugin placed (dist-placed 1.0) cannot add `mpreg {name}`: `mpreg {taken}` is built in"
    assert cli("plugins", "list").stderr == f"{said}; choose another name\n"


IMPORTED = "from {} import mpreg_commands\n"


def test_a_hook_from_a_file_beside_the_module_is_in_help(cli, install):
    marker = install("good", IMPORTED.format("good_plugin.hooks").replace("mpreg_commands", "*"))
    marker.with_name("hooks.py").write_text(GOOD)
    assert "  good  Commands of dist-good.\n" in cli("--help").stdout


@pytest.mark.slow
def test_a_hook_from_elsewhere_is_found_when_its_command_is_called(cli, install):
    install("far", GOOD)
    install("good", "import far_plugin.plugin as far\nvars().update(vars(far))\n")
    assert cli("good", "hello", "you").stdout == "hello you\n"


@pytest.mark.slow
def test_a_group_with_one_command_is_a_group(cli, install):
    text = GOOD.replace("typer.Typer()", 'group("Greetings.")').partition("@app.command()\ndef bye")
    install(
        "good", f"from mpreg_cli.program.groups import group\n{text[0]}\n@hookimpl{text[2].partition('@hookimpl')[2]}"
    )
    assert "Greetings." in cli("good", "--help").stdout
    assert cli("good", "hello", "you").stdout == "hello you\n"


@pytest.mark.slow
def test_if_two_plugins_bring_the_same_command_it_names_both(cli, install):
    install("placed", PLACED)
    install("twin", PLACED)
    both = "dist-placed 1.0 and dist-twin 1.0 both provide"
    assert f"{both} it." in " ".join(cli("--help").stdout.split())
    result = cli("plugins", "greet", "you")
    assert (result.exit_code, result.stdout) == (1, "")
    assert f"{both} `mpreg plugins greet`; uninstall one of them" in result.stderr
    assert cli("plugins", "list").exit_code == 0


def test_a_command_whose_module_does_not_import_says_whose_it_is(cli, install):
    install("placed", PLACED.replace("placed_plugin", "missing_plugin"))
    install("good", GOOD)
    result = cli("greet", "you")
    assert (result.exit_code, result.stdout) == (1, "")
    assert (
        "mpreg: plugin placed (dist-placed 1.0): ModuleNotFoundError: No module named 'missing_plugin'" in result.stderr
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "said"),
    [
        (BROKEN, f"mpreg: {BOOM}\n"),
        (
            WRONG,
            "mpreg: plugin bad (dist-bad 1.0): TypeError: mpreg_commands: "
            "expected a list of CommandSpec or a typer.Typer, got 5\n",
        ),
    ],
)
def test_a_broken_plugins_commands_break_no_others(cli, install, text, said):
    install("bad", text)
    install("good", GOOD)
    assert "bad   Commands of dist-bad." in cli("--help").stdout
    result = cli("bad", "do")
    assert (result.exit_code, result.stdout, result.stderr) == (1, "", said)
    assert cli("good", "hello", "you").exit_code == 0
    assert cli("plugins", "list").exit_code == 0


@pytest.mark.slow
def test_a_plugin_without_commands_is_wrong_usage(cli, install):
    install("silent", SILENT)
    result = cli("silent", "do")
    assert result.exit_code == 2
    assert "plugin silent (dist-silent 1.0) has no commands" in result.stderr


@pytest.mark.slow
def test_a_first_guess_points_to_the_command(cli):
    result = cli("swap")
    assert result.exit_code == 2
    assert "see `mpreg strategy swap --help`" in result.stderr


def test_a_blocked_plugins_commands_are_not_imported(cli, install, monkeypatch):
    imported = install("good", GOOD)
    monkeypatch.setenv("MPREG_PLUGINS_BLOCK", "good")
    result = cli("good", "bye")
    assert (result.exit_code, result.stderr) == (1, "mpreg: plugin good (dist-good 1.0) is not loaded: blocked\n")
    monkeypatch.setenv("MPREG_PLUGINS", "none")
    assert "good" not in cli("--help").stdout
    assert not imported.exists()


@pytest.mark.slow
def test_a_command_of_the_core_wins_over_a_plugin_of_its_name(cli, install):
    imported = install("validate", GOOD)
    cli("validate", "--help")
    assert not imported.exists()
    help_lines = cli("--help").stdout.splitlines()
    assert len([line for line in help_lines if line.startswith("  validate ")]) == 1


@pytest.mark.slow
def test_each_command_is_brought_by_the_distribution_that_the_table_names():
    found = {spec.name: CLI for spec in COMMANDS} | {f"plugins {name}": CLI for name in ("list", "show")}
    assert found.keys() == set(BUILT_IN)
    for entry in entry_points(group="mpreg.v1"):
        if speaks_of_commands(entry.module):
            found |= {spec.name: entry.dist.name for spec in entry.load().mpreg_commands()}
    assert found == KNOWN


@pytest.mark.parametrize("path", ["members", "plugins check"])
def test_a_command_whose_distribution_is_not_installed_says_what_to_install(cli, monkeypatch, path):
    monkeypatch.setattr(brought, "entry_points", lambda group: [])
    result = cli(*path.split(), "x")
    assert (result.exit_code, result.stdout) == (2, "")
    assert (
        result.stderr
        == f"mpreg: `mpreg {path}` comes with {KNOWN[path]}; install mpreg again, from its clone or its git URL\n"
    )


@pytest.mark.slow
def test_a_command_of_a_blocked_distribution_says_so(cli, monkeypatch):
    monkeypatch.setenv("MPREG_PLUGINS_BLOCK", "mpreg-cli")
    result = cli("members")
    assert (result.exit_code, result.stdout) == (1, "")
    assert re.fullmatch(r"mpreg: plugin cli \(mpreg-cli .*\) is not loaded: blocked\n", result.stderr)


@pytest.mark.parametrize("module", ["no.such.module", "sys", "mpreg_core.nothing"])
def test_a_module_without_text_speaks_of_nothing(module):
    assert not speaks_of_commands(module)


# --- list and show ---


def listed(result):
    return {row["name"]: row for row in json.loads(result.stdout)}


def test_the_list_tells_distribution_version_and_why_one_failed(cli, install):
    install("bad", BROKEN)
    rows = listed(cli("plugins", "list"))
    assert rows["bad"] == {
        "name": "bad", "distribution": "dist-bad", "version": "1.0", "status": "failed",
        "error": BOOM,
    }  # fmt: skip
    assert rows["swim"]["distribution"] == "mpreg-detector-swim"
    assert [strategy["name"] for strategy in rows["swim"]["strategies"]] == ["swim"]
    assert [name for name, row in rows.items() if row.get("commands")] == ["demo", "cli", "recorder", "testkit"]
    table = cli("plugins", "list", "--output", "table").stdout
    assert "dist-bad 1.0" in table
    assert "RuntimeError: boom" in table


def test_the_list_says_what_would_be_imported_and_imports_nothing(cli, install, tmp_path):
    imported = install("silent", SILENT)
    install("bad", BROKEN)
    file = tmp_path / "hub.yaml"
    file.write_text("plugins: {block: [bad]}\n")
    rows = listed(cli("plugins", "list", "--no-import", "--config", str(file)))
    assert rows["silent"] == {
        "name": "silent", "distribution": "dist-silent", "version": "1.0", "status": "installed",
        "module": "silent_plugin.plugin", "hash": "",
    }  # fmt: skip
    assert rows["bad"]["error"] == "blocked"
    table = cli("plugins", "list", "--no-import", "--output", "table").stdout
    assert re.search(r"^silent +dist-silent 1\.0 +silent_plugin\.plugin +none: not in RECORD$", table, re.MULTILINE)
    assert not imported.exists()


@pytest.mark.slow
def test_with_a_configuration_the_list_tells_what_is_selected_where(cli, tmp_path):
    file = tmp_path / "hub.yaml"
    file.write_text("node: {id: a, region: eu, hub_tier: local}\ntiers: {local: {membership: {strategy: phi}}}\n")
    rows = listed(cli("plugins", "list", "--config", str(file)))
    assert rows["phi"]["strategies"][0]["selected"] == ["local"]
    assert rows["swim"]["strategies"][0]["selected"] == ["regional"]
    assert "hybrid: local, regional" in cli("plugins", "list", "--config", str(file), "-o", "table").stdout
    forced = listed(cli("plugins", "list", "--config", str(file), "--plugins", "regional:phi"))
    assert forced["swim"]["strategies"][0]["selected"] == []


def test_a_configuration_that_selects_what_failed_is_1_and_still_listed(cli, install, tmp_path):
    install("bad", BROKEN)
    file = tmp_path / "hub.yaml"
    file.write_text("node: {id: a, region: eu, hub_tier: local}\nmembership: {strategy: bad}\n")
    result = cli("plugins", "list", "--config", str(file))
    assert result.exit_code == 1
    assert listed(result)["bad"]["status"] == "failed"
    assert "RuntimeError: boom" in result.stderr


def test_a_required_plugin_that_is_not_there_is_1_and_the_others_are_listed(cli, tmp_path):
    file = tmp_path / "hub.yaml"
    file.write_text("node: {id: a, region: eu, hub_tier: local}\nplugins: {require: [mpreg-nosuch]}\n")
    result = cli("plugins", "list", "--config", str(file))
    assert result.exit_code == 1
    assert "swim" in listed(result)
    assert "expected mpreg-nosuch to be installed" in result.stderr


@pytest.mark.slow
def test_options_are_shown_as_a_table_and_as_json_schema(cli):
    schema = json.loads(cli("plugins", "show", "swim", "--output", "json").stdout)
    assert (schema["name"], schema["family"], schema["distribution"]) == (
        "swim", "failure_detector", "mpreg-detector-swim",
    )  # fmt: skip
    interval = schema["properties"]["probe_interval"]
    assert (interval["type"], interval["minimum"], interval["default"]) == ("number", 0.05, 1.0)
    assert interval["x-unit"] == "seconds"
    assert interval["description"].startswith("how often this node probes a member.")
    assert schema["additionalProperties"] is False
    table = cli("plugins", "show", "swim", "--output", "table").stdout
    assert "probe_interval seconds, 0.05 to 60 1.0 how often this node probes a member." in " ".join(table.split())


def test_an_option_with_a_pattern_is_shown(cli, install):
    install("zoned", PATTERN)
    shown = cli("plugins", "show", "zoned", "--output", "table")
    assert shown.exit_code == 0, shown.stderr
    assert "zone    text, at least 2 characters, like ^[a-z]+$  any      where it routes to." in shown.stdout


@pytest.mark.parametrize(
    ("schema", "text"),
    [
        ({"type": "string", "pattern": "[a-z]"}, "text, like [a-z]"),
        ({"type": "number", "maximum": 1e300}, "number, up to 1e+300"),
        ({"type": "number", "maximum": float("inf")}, "number, up to inf"),
        ({"enum": [None, "a"]}, "a"),
        ({"type": "array", "items": {"type": "string", "pattern": "x"}}, "list of text, like x"),
    ],
)
def test_every_kind_of_option_has_words(schema, text):
    assert kind(schema, {}) == text


def test_a_bound_reads_alike_as_an_integer_and_as_a_float():
    bounded = [{"type": "number", "exclusiveMinimum": low, "maximum": high} for low, high in ((0, 60), (0.0, 60.0))]
    assert [kind(each, {}) for each in bounded] == ["number, above 0, up to 60"] * 2
    assert kind({"type": "number", "minimum": 0.05}, {}) == "number, at least 0.05"


@pytest.mark.slow
def test_every_option_of_every_strategy_has_a_meaning(cli):
    rows = [row for row in listed(cli("plugins", "list")).values() if row["strategies"] or row["services"]]
    for row in rows:
        found = json.loads(cli("plugins", "show", row["name"]).stdout)
        for sheet in found if isinstance(found, list) else [found]:
            for name, option in sheet["properties"].items():
                assert option.get("description"), f"{sheet['name']}: {name}"


@pytest.mark.slow
def test_a_plugins_name_shows_all_that_it_provides(cli):
    sheets = json.loads(cli("plugins", "show", "mpreg-gossip-epidemic").stdout)
    assert {"random", "proximity", "topology_aware", "hybrid"} == {sheet["name"] for sheet in sheets}


@pytest.mark.slow
def test_what_is_not_there_is_1_with_what_is_near(cli, install):
    install("bad", BROKEN)
    unknown = cli("plugins", "show", "swmi")
    assert (unknown.exit_code, unknown.stdout) == (1, "")
    assert "no strategy, service or plugin is called 'swmi', did you mean 'swim'?" in unknown.stderr
    failed = cli("plugins", "show", "bad")
    assert (failed.exit_code, failed.stderr) == (1, f"mpreg: {BOOM}\n")


def test_options_without_a_docstring_are_not_told_by_that_of_their_base():
    class Plain(Struct):
        size: int = 1

    assert schema(Plain)["description"] == ""


@pytest.mark.slow
def test_the_options_of_a_feature_are_shown(cli):
    assert "max_jobs" in cli("plugins", "show", "queues", "--output", "table").stdout
