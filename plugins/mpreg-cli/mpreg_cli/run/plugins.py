"""`mpreg plugins`: what is installed on this machine, selected where, and why it failed. No node is asked."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import typer

from mpreg_cli.program.exits import NO, fail, say
from mpreg_cli.program.groups import group
from mpreg_cli.program.options import Output, OutputOption, VerbCommand, wants_json
from mpreg_cli.program.plugin_commands import hidden_commands
from mpreg_cli.program.text import facts, table, to_json
from mpreg_cli.run.validate import SetsOption, SpecsOption

if TYPE_CHECKING:
    from msgspec import Struct

    from mpreg_node.plugins.registry import Found, Loaded, Plugins

app = group("Show the installed plugins. Check and create your own. No node is needed.", "mpreg plugins show swim")

ConfigOption = Annotated[
    str | None,
    typer.Option("--config", metavar="FILE", help="Also show what this file selects.", show_default=False),
]

Places = Mapping[tuple[str, str], Sequence[str]]
"""(family, strategy) -> the tiers whose pools run it."""


class Installed(NamedTuple):
    """The plugins of this machine, where a configuration selects them (None = there is none), and what is wrong."""

    plugins: Plugins
    places: Places | None
    problems: Sequence[str]


@app.command("list", cls=VerbCommand)
def list_plugins(
    config: ConfigOption = None,
    specs: SpecsOption = None,
    sets: SetsOption = None,
    output: OutputOption = None,
    imports: Annotated[
        bool, typer.Option("--import/--no-import", help="Import the plugins, or only show what would be imported.")
    ] = True,
) -> None:
    """List the plugins: what they provide, or why they failed. Exit code 1: the configuration needs a plugin that is
    not loaded.

    Example: mpreg plugins list --config hub.yaml
    """
    if not imports:
        return _list_unimported(config, tuple(sets or ()), output)
    installed = look(config, tuple(specs or ()), tuple(sets or ()))
    listed: Any = installed.plugins.as_json()
    if installed.places is not None:
        for strategy in (strategy for row in listed for strategy in row.get("strategies", ())):
            strategy["selected"] = list(installed.places.get((strategy["family"], strategy["name"]), ()))
    print(to_json(listed, indent=2) if wants_json(output) else draw_list(listed))
    for hidden in hidden_commands(installed.plugins.loaded):
        say(hidden)
    _end(installed)


@app.command("show", cls=VerbCommand)
def show_plugin(
    name: Annotated[str, typer.Argument(metavar="NAME", help="A strategy, service or plugin.", show_default=False)],
    config: ConfigOption = None,
    specs: SpecsOption = None,
    sets: SetsOption = None,
    output: OutputOption = None,
) -> None:
    """Show a strategy or service and its options. With --output json, the options are a JSON Schema.

    Example: mpreg plugins show swim --output json
    """
    installed = look(config, tuple(specs or ()), tuple(sets or ()))
    found = _find(installed.plugins, name)
    sheets = [_sheet(spec, plugin.found, installed.places) for plugin, spec in found]
    if wants_json(output):
        print(to_json(sheets[0] if len(sheets) == 1 else sheets, indent=2))
    else:
        print("\n\n".join(draw_sheet(sheet, spec.options) for sheet, (_, spec) in zip(sheets, found, strict=True)))
    _end(installed)


def _list_unimported(file: str | None, sets: tuple[str, ...], output: Output | None) -> None:
    """Show which module of each plugin a node would import, and the hash that `plugins.require` may name."""
    from mpreg_core import ConfigError
    from mpreg_node import load_config
    from mpreg_node.plugins.discovery import find_plugins, why_skipped
    from mpreg_node.plugins.hashes import hash_of

    try:
        block = load_config(file, sets=sets).plugins.block if file or sets else ()
    except ConfigError as error:
        fail(str(error))
    listed: list[dict[str, str]] = []
    for found in find_plugins():
        about = {"name": found.name, "distribution": found.distribution, "version": found.version}
        why = why_skipped(found, block)
        about |= {"status": "skipped", "error": why} if why else {"status": "installed"}
        listed.append(about | {"module": found.entry.module if found.entry else "", "hash": hash_of(found.entry) or ""})
    if wants_json(output):
        print(to_json(listed, indent=2))
        return
    rows = (
        (
            row["name"],
            f"{row['distribution']} {row['version']}",
            row.get("error") or row["module"],
            row["hash"] or "none: not in RECORD",
        )
        for row in listed
    )
    print(table(("PLUGIN", "FROM", "IMPORTS", "HASH"), rows, fold=("FROM", "IMPORTS")))


def look(file: str | None, specs: tuple[str, ...], sets: tuple[str, ...]) -> Installed:
    """Load the plugins, as a node with this configuration would. Ends the program where two provide the same."""
    from mpreg_core import ConfigError, PluginError
    from mpreg_node import ConfigProblems
    from mpreg_node.config.load import read_config
    from mpreg_node.plan import tiers_of
    from mpreg_node.plugins.discovery import load_plugins, plugins_for
    from mpreg_node.plugins.resolve import resolve

    plugins: Plugins | None = None
    places: dict[tuple[str, str], list[str]] = defaultdict(list)
    problems: list[object] = []
    try:
        if file is None and not specs and not sets:
            return Installed(load_plugins(), None, ())
        config, found = read_config(file, sets=sets)
        plugins, missing = plugins_for(config)
        problems += [*found, *missing]
        for tier, pool in resolve(config, plugins, specs, tiers_of(config.node.hub_tier)).pools.items():
            for family, chosen in pool.items():
                places[family, chosen.spec.name].append(tier)
    except ConfigProblems as error:
        return Installed(plugins or load_plugins(), None, list(dict.fromkeys(map(str, [*problems, *error.problems]))))
    except (ConfigError, PluginError) as error:
        fail(str(error))
    return Installed(plugins, places, list(dict.fromkeys(map(str, problems))))


def _find(plugins: Plugins, name: str) -> list[tuple[Loaded, Any]]:
    """Return the specs with this name, or else all that a plugin or distribution of this name provides.

    Routes come last, so that a name finds what it found before there were any.
    """
    from mpreg_core import AuthenticationSpec, GatewayRouteSpec, ServiceSpec, did_you_mean
    from mpreg_node import FeatureSpec

    provided: list[tuple[Loaded, Any]] = [
        (plugin, spec)
        for plugin in plugins.loaded
        for spec in (*plugin.strategies, *plugin.of(ServiceSpec), *plugin.of(AuthenticationSpec))
    ]
    provided += [(each, spec) for each in plugins.loaded for spec in each.of(FeatureSpec) if spec.options]
    by_name = [(plugin, spec) for plugin, spec in provided if spec.name == name]
    if by_name:
        return by_name
    for failure in plugins.failures:
        if name in _names(failure.found):
            fail(str(failure.error))
    for skipped in plugins.skipped:
        if name in _names(skipped.found):
            fail(str(skipped))
    named = [plugin for plugin in plugins.loaded if name in _names(plugin.found)]
    routes = [(plugin, spec) for plugin in plugins.loaded for spec in plugin.of(GatewayRouteSpec)]
    for specs in (provided, routes):
        if found := [(plugin, spec) for plugin, spec in specs if plugin in named or spec.name == name]:
            return found
    if named:
        fail(f"{named[0].found} provides no strategy or service to show")
    known = sorted({spec.name for _, spec in provided + routes} | {plugin.found.name for plugin in plugins.loaded})
    fail(f"no strategy, service or plugin is called {name!r}{did_you_mean(name, known)} (known: {', '.join(known)})")


def _names(found: Found) -> tuple[str, str]:
    """Return the names that select a plugin."""
    return found.name, found.distribution


def _sheet(spec: Any, found: Found, places: Places | None) -> dict[str, Any]:
    """Return the JSON Schema of the options, with extra keys that identify their owner."""
    from mpreg_cli.run.option_docs import schema
    from mpreg_core import AuthenticationSpec, GatewayRouteSpec, ServiceSpec

    kinds = {ServiceSpec: "service", AuthenticationSpec: "authentication", GatewayRouteSpec: "gateway_route"}
    family = getattr(spec, "family", kinds.get(type(spec), "feature"))
    about: dict[str, Any] = {
        "name": spec.name,
        "family": family,
        "summary": spec.summary,
        "plugin": found.name,
        "distribution": found.distribution,
        "version": found.version,
    }
    if places is not None:
        about["selected"] = list(places.get((family, spec.name), ()))
    return about if spec.options is None else about | schema(spec.options)


def draw_list(listed: Any) -> str:
    """A row per plugin."""
    selects = any("selected" in strategy for row in listed for strategy in row.get("strategies", ()))
    return table(
        ("PLUGIN", "FROM", "STATUS", "PROVIDES", *(["SELECTED"] if selects else [])),
        (
            (
                row["name"],
                f"{row['distribution']} {row['version']}",
                row["status"],
                row.get("error") or _provided(row),
                *([_selected(row)] if selects else []),
            )
            for row in listed
        ),
        fold=("FROM", "PROVIDES", "SELECTED"),
    )


def draw_sheet(sheet: Mapping[str, Any], options: type[Struct] | None) -> str:
    """A strategy or service: its facts, then a row per option."""
    from mpreg_cli.run.option_docs import rows

    about = {name: sheet[name] for name in ("name", "family", "summary", "plugin")}
    about["from"] = f"{sheet['distribution']} {sheet['version']}"
    if "selected" in sheet:
        about["selected"] = sheet["selected"]
    if options is None:
        return facts(about)
    columns = ("OPTION", "TYPE", "DEFAULT", "MEANING")
    return f"{facts(about)}\n\n{table(columns, rows(options), fold=('TYPE', 'MEANING'))}"


def _provided(row: Any) -> str:
    """`gossip: hybrid, random; service: admin-http`."""
    families: dict[str, list[str]] = defaultdict(list)
    for spec in row["strategies"]:
        families[spec["family"]].append(spec["name"])
    families |= {"service": row["services"]} if row["services"] else {}
    families |= {"policy": row["policies"]} if row.get("policies") else {}
    families |= {"caller": row["callers"]} if row.get("callers") else {}
    families |= {"authentication": row["authentication"]} if row.get("authentication") else {}
    families |= {"gateway_route": row["gateway_routes"]} if row.get("gateway_routes") else {}
    families |= {"feature": row["features"]} if row.get("features") else {}
    provided = [f"{family}: {', '.join(names)}" for family, names in families.items()]
    return "; ".join([*provided, *(["commands"] if row.get("commands") else [])])


def _selected(row: Any) -> str:
    """The tiers whose pools run the plugin's strategy, named where it has several: `hybrid: local, regional`."""
    strategies = row.get("strategies", ())
    places = [(spec["name"], ", ".join(spec["selected"])) for spec in strategies if spec["selected"]]
    return "; ".join(tiers if len(strategies) == 1 else f"{name}: {tiers}" for name, tiers in places)


def _end(installed: Installed) -> None:
    """Say what is wrong with the configuration, after the data."""
    for problem in installed.problems:
        say(problem)
    if installed.problems:
        raise SystemExit(NO)
