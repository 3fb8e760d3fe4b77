"""Writes the reference pages that follow from code: `python contrib/tools/reference.py`.

The pages are contracts, hooks, effects, events, options and the Python API. The options are those of the
strategies that are installed, so run it where all of mpreg's own plugins are.
"""

import ast
import inspect
import re
from collections.abc import Iterable, Iterator, Mapping
from importlib import import_module
from itertools import groupby, pairwise, zip_longest
from operator import attrgetter
from pathlib import Path
from runpy import run_path
from types import ModuleType
from typing import get_args, get_type_hints

from msgspec import Struct

import mpreg_admin_http
import mpreg_cli
import mpreg_client
import mpreg_core
import mpreg_core.toolbox
import mpreg_node
from mpreg_cli.run.option_docs import descriptions, rows
from mpreg_core import hookspecs
from mpreg_core.contracts import effects, events, failure_detector, gateway_route, machine, router, service
from mpreg_core.contracts.access import AuthenticationSpec, Authenticator
from mpreg_core.contracts.balancer import Balancer, BalancerCandidate, BalancerContext, BalancerRequest
from mpreg_core.contracts.caller import Call, Caller, CallerSpec
from mpreg_core.contracts.command import CommandSpec
from mpreg_core.contracts.consensus import ConsensusEngine, Proposal, Voters
from mpreg_core.contracts.failure_detector import FailureDetector
from mpreg_core.contracts.gossip import GossipStrategy, Item, Replica
from mpreg_core.contracts.members import Member, Speaks
from mpreg_core.contracts.outside import AskingEngine, CompanionContext, Outside
from mpreg_core.contracts.router import Forward, Local, Refuse, Router, Target, View
from mpreg_core.contracts.service import ServiceContext, ServicePlan, ServiceSpec
from mpreg_core.contracts.strategy import BalancerSpec, ConsensusContext, GossipContext, StrategyContext, StrategySpec
from mpreg_core.contracts.transport import Flow, FlowSink, Transport
from mpreg_core.names import TIERS, tier_name
from mpreg_core.toolbox import (
    compression,
    founder,
    item_fetcher,
    item_offers,
    outliers,
    pause_guard,
    routing,
    send_window,
    timers,
)
from mpreg_node.config.model import SECTION_OF, NodeConfig, Section
from mpreg_node.features.spec import FeatureAccess, FeatureContext, FeatureSpec
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.timers import Timed
from mpreg_node.plugins import hookspecs as node_hookspecs
from mpreg_node.plugins.discovery import load_plugins
from mpreg_testkit.conformance.kit import CHECKS, OF_ROUTES
from mpreg_testkit.sim.faults import KINDS

ROOT = Path(__file__).resolve().parents[2]
FOLDER = ROOT / "docs" / "reference"
NOTE = "<!-- Written by `python contrib/tools/reference.py`; do not edit. -->\n"
CONTRACTS = (
    machine.Machine,
    StrategySpec,
    StrategyContext,
    Member,
    Speaks,
    FailureDetector,
    GossipStrategy,
    GossipContext,
    Item,
    Replica,
    ConsensusEngine,
    ConsensusContext,
    Proposal,
    Voters,
    AskingEngine,
    CompanionContext,
    Outside,
    Router,
    View,
    Target,
    Forward,
    Refuse,
    Local,
    Transport,
    FlowSink,
    Flow,
    Balancer,
    BalancerSpec,
    BalancerContext,
    BalancerRequest,
    BalancerCandidate,
)
"""What every author needs first, then family by family."""

WORDS = ((failure_detector, "Evidence"), (failure_detector, "Trouble"), (router, "Policy"))
"""Types of words that methods of the contracts get, and their modules."""

TOOLS = (
    timers.Timers,
    pause_guard.PauseGuard,
    send_window.SendWindow,
    item_offers.ItemOffers,
    item_fetcher.ItemFetcher,
    routing.Destinations,
    routing.Ways,
    routing.Announcements,
)

HOOK_EXAMPLES = {
    "mpreg_transports": "plugins/mpreg-transport-tcp/mpreg_transport_tcp/plugin.py",
    "mpreg_gossip_strategies": "plugins/mpreg-gossip-plumtree/mpreg_gossip_plumtree/plugin.py",
    "mpreg_failure_detectors": "plugins/mpreg-detector-swim/mpreg_detector_swim/plugin.py",
    "mpreg_consensus_engines": "plugins/mpreg-consensus-raft/mpreg_consensus_raft/plugin.py",
    "mpreg_routers": "plugins/mpreg-routing-hub/mpreg_routing_hub/plugin.py",
    "mpreg_balancers": "plugins/mpreg-balancer-nearest/mpreg_balancer_nearest/plugin.py",
    "mpreg_services": "plugins/mpreg-admin-http/mpreg_admin_http/plugin.py",
    "mpreg_merge_policies": "contrib/examples/span.py",
    "mpreg_callers": "plugins/mpreg-applications/mpreg_applications/plugin.py",
    "mpreg_authentication_methods": "contrib/examples/api_keys.py",
    "mpreg_gateway_routes": "plugins/mpreg-route-openai/mpreg_route_openai/plugin.py",
    "mpreg_features": "contrib/examples/arrivals.py",
    "mpreg_commands": "contrib/mpreg/demo/plugin.py",
    "mpreg_on_event": "contrib/examples/failures.py",
}
"""Hook -> a plugin that works and has it. A hook without an example is a `KeyError` here."""

BROUGHT = (
    AuthenticationSpec,
    Authenticator,
    CommandSpec,
    CallerSpec,
    Caller,
    Call,
    FeatureSpec,
    FeatureContext,
    FeatureAccess,
    Feature,
    Timed,
    gateway_route.GatewayRouteSpec,
    gateway_route.GatewayContext,
    gateway_route.GatewayRoute,
    gateway_route.CatalogObserver,
    gateway_route.ErrorRenderer,
    gateway_route.GatewayRequest,
    gateway_route.Destination,
    gateway_route.ReadBody,
    gateway_route.GatewayResponse,
    gateway_route.GatewayFailure,
)
"""What the hooks name."""

SYNTAX = """## Syntax

The file is YAML or JSON, in UTF-8 with or without a byte order mark. Any other encoding is refused, also in a
comment. Anchors and merge keys (`<<`) work, and top-level keys that begin with `x-` are ignored. A list or a section
may be left empty. Files of faults, rolling updates and strategy options are read in the same way, but have no
variables.

| value | forms |
|---|---|
| number | `500000`, `500_000`, `"500000"`. A comma or a leading zero is refused. |
| duration | `30`, `500ms`, `1m30s`, `2h`, `7d`. A plain number has the unit in the column `type`. |
| size | `65536`, `64KiB`, `256MiB`, `256Mi`, `1GB` (10^9 bytes). `256M` is refused as ambiguous. |
| text | A number keeps its spelling: `rack: 12`, `version: 1.10`. Quote `yes`, `no`, `on` and `off`, except in tags. |
| path | `~` and `$NAME` are expanded in `*_file` and `*_dir`. If the literal path exists, the node does not start. |
| variable | `${NAME}`, `${NAME:-default}`, `${A:-${B}}`, `${NAME:?message}`. An unset one needs a default. |
| file beside the configuration | `${MPREG_CONFIG_DIR}/node.pem`. A relative path begins at the working directory. |

These are used as they are written, with a warning:

- An unset `$NAME` inside a path. At the start of a path, it is refused.
- An unset `${name}` in lower case inside a default, as in `${GREETING:-hello ${user}}`.
- Spaces around a quoted path.
- A no-break space (U+00A0) beside a secret, `issuer`, `audience`, a role, a path, a tag or a plugin's text option.
  Anywhere else, it counts as a space.

A plugin's option accepts units if its name says which: `probe_interval`, `timeout_ms`, `max_age`, `max_bytes`,
`max_message_size`. Any other one declares it: `Annotated[float, Meta(extra={"unit": "seconds"})]`. In the JSON Schema
of `mpreg plugins show NAME --output json`, such an option is a number, and `x-unit` names its unit.

"""

SERVICES = (ServiceSpec, ServicePlan, ServiceContext)

FOR_LISTENERS = (
    "listening", "Listener", "CounterKey", "Authentication",
    "CatalogCache", "CachedService", "KnownNode", "NodeLocation", "addresses_of", "distance_key", "is_live",
    "ProxiedRequest", "Ticket", "LoadBalancer", "Attempt", "Pick", "Result", "RouteState", "RouteWaiter",
)  # fmt: skip
"""The public names of the node that make up the contract for listeners."""

NOT_CONSTRUCTED = (
    mpreg_node.Attempt,
    mpreg_node.Ticket,
    mpreg_node.CatalogCache,
    mpreg_admin_http.Audit,
    mpreg_admin_http.HttpContext,
)
"""Plugins receive instances of these classes, so the constructors are not documented."""


def pages() -> dict[str, str]:
    """Every generated page, by its file name."""
    return {
        "checks.md": checks(),
        "configuration.md": configuration(),
        "contracts.md": contracts(),
        "faults.md": faults(),
        "hooks.md": hooks(),
        "effects.md": effects_page(),
        "events.md": events_page(),
        "listeners.md": listeners(),
        "options.md": options(),
        "python.md": python(),
        "services.md": services(),
        "toolbox.md": toolbox(),
    }


def checks() -> str:
    """The checks of the conformance kit, by the families that get them."""
    text = f"# Conformance checks\n\n{NOTE}\n[The kit](conformance.md) runs these checks.\n"
    for families, of_them in groupby((*CHECKS, *OF_ROUTES), attrgetter("families")):
        text += f"\n## {', '.join(families) or 'gateway_route'}\n\n| check | requirement |\n|---|---|\n"
        text += "".join(f"| {check.name} | {check.says} |\n" for check in of_them)
    return text


def faults() -> str:
    """The faults of the simulator."""
    text = f"# Faults\n\n{NOTE}\n[`mpreg simulate --faults`](../simulation.md#faults) takes these kinds.\n\n"
    text += "| kind | target | effect | default amount |\n|---|---|---|---|\n"
    for name, it in KINDS.items():
        target, amount = it.wants.replace("pair", "node>node"), f"{it.amount:g}" if it.amount else ""
        text += f"| `{name}` | {target or '-'} | {it.says} | {amount or '-'} |\n"
    return text


def hooks() -> str:
    """What a plugin module may provide."""
    text = f"# Hooks\n\n{NOTE}\n{_prose(hookspecs.__doc__)}\n\n"
    text += f"Entry point group: `{hookspecs.ENTRY_POINT_GROUP}`. `from mpreg_core import hookimpl`.\n\n"
    for node in ast.parse(inspect.getsource(hookspecs) + inspect.getsource(node_hookspecs)).body:
        if isinstance(node, ast.FunctionDef):
            text += f"## `{node.name}`\n\n{_function(node)}{_example(HOOK_EXAMPLES[node.name])}"
    return (text + _contracts(BROUGHT)).rstrip() + "\n"


def _example(path: str) -> str:
    """The source of a small plugin, without the docstring of its module."""
    source = (ROOT / path).read_text(encoding="utf-8").split('"""', 2)[2].strip()
    return f"For example, `{path}`:\n\n```python\n{source}\n```\n\n"


def contracts() -> str:
    """What a strategy of each family has to be."""
    text = f"# Contracts\n\n{NOTE}\n{_prose(machine.__doc__)}\n\n"
    return (text + _contracts(CONTRACTS) + "".join(_word(*each) for each in WORDS)).rstrip() + "\n"


def toolbox() -> str:
    """The tools that strategies share, with their methods."""
    text = f"# The toolbox\n\n{NOTE}\nTools for strategies: `from mpreg_core.toolbox import NAME`.\n"
    text += "Each tool is pure: the time comes in as an argument.\n\n"
    text += _contracts(TOOLS) + "## Functions\n\n"
    for node in ast.parse(inspect.getsource(routing)).body:
        if isinstance(node, ast.FunctionDef) and node.name in mpreg_core.toolbox.__all__:
            text += _function(node)
    return text.rstrip() + "\n"


def _word(module: ModuleType, name: str) -> str:
    """A type alias or a constant, with its docstring."""
    source = inspect.getsource(module)
    for node, after in pairwise(ast.parse(source).body):
        if isinstance(node, ast.Assign | ast.AnnAssign) and re.match(rf"{name}\b", ast.unparse(node)):
            assert isinstance(after, ast.Expr)
            head = ast.get_source_segment(source, node)
            return f"## `{name}`\n\n```python\n{head}\n```\n\n{_prose(ast.literal_eval(after.value))}\n\n"
    raise AssertionError(f"{module.__name__}: expected {name} at its top level")


def services() -> str:
    """What a plugin can run beside the node, and what the node offers it."""
    text = f"# Services\n\n{NOTE}\n{_prose(service.__doc__)}\n\n"
    text += (
        "A plugin provides services by the hook `mpreg_services`. A program that enters `mpreg_node.Node` gets the "
        "same [`NodeApi`](python.md#nodeapi).\n\n"
    )
    return (text + _contracts(SERVICES)).rstrip() + "\n"


def listeners() -> str:
    """The names that the node and the HTTP server offer a listener."""
    text = f"# Listeners\n\n{NOTE}\n[Write a listener](../listeners.md) shows how these fit together.\n\n"
    for package, names in ((mpreg_node, FOR_LISTENERS), (mpreg_admin_http, mpreg_admin_http._HOME)):
        text += f"## From `{package.__name__}`\n\n"
        text += "".join(f"#{_definition(import_module(package._HOME[name]), name)}" for name in names)
    text += f"## From `mpreg_core`\n\n#{_definition(import_module('mpreg_core.api.identity'), 'Identity')}"
    return text.rstrip() + "\n"


def _definition(module: ModuleType, name: str) -> str:
    """The section of a class, a function, a type alias or a constant."""
    value = getattr(module, name)
    if inspect.isclass(value) and value.__name__ == name:
        return _contracts([value])
    if not inspect.isfunction(value):
        return _word(module, name)
    (tree,) = ast.parse(inspect.getsource(value)).body
    assert isinstance(tree, ast.FunctionDef | ast.AsyncFunctionDef)
    return f"## `{name}`\n\n{_function(tree)}"


def _contracts(kinds: Iterable[type]) -> str:
    """Each with its fields, and its methods as they stand in the source."""
    text = ""
    for kind in kinds:
        source = inspect.getsource(kind)
        (tree,) = ast.parse(source).body
        assert isinstance(tree, ast.ClassDef)
        text += f"## `{kind.__name__}`\n\n{_prose(kind.__doc__)}\n\n"
        fields = [
            node for node in tree.body if isinstance(node, ast.AnnAssign) and not ast.unparse(node).startswith("_")
        ]
        lines = [line.strip() for node in fields for line in source.splitlines()[node.lineno - 1 : node.end_lineno]]
        text += "```python\n{}\n```\n\n".format("\n".join(lines)) if lines else ""
        for node in tree.body:
            if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                continue
            if node.name == "__init__" and node.args.args[1:] and kind not in NOT_CONSTRUCTED:
                text += f"```python\n{kind.__name__}({ast.unparse(node.args).removeprefix('self, ')})\n```\n\n"
            if not node.name.startswith("_") and ":meta private:" not in (ast.get_docstring(node) or ""):
                text += _function(node)
    return text


def python() -> str:
    """The API of the client and the node. Then the public names, each with the first sentence of its docstring."""
    api = run_path(str(Path(__file__).with_name("python_api.py")))["page"]()
    text = f"# Python API\n\n{NOTE}\n{api}## Public names\n\n"
    text += (
        "These names are public: `from mpreg_core import NAME`. The list is `mpreg_core/__init__.pyi`. Every other "
        "name may move at any time. If your plugin needs one that is missing here, ask for it in an issue.\n\n"
    )
    text += _names(mpreg_core._HOME)
    text += "\n## Public modules\n\nThese modules are public, too, with the names that they export.\n\n"
    text += "| module | is |\n|---|---|\n"
    public = mpreg_core.PUBLIC_MODULES | mpreg_cli.PUBLIC_MODULES
    text += "".join(f"| `{module}` | {use} |\n" for module, use in public.items())
    text += "\n## The client library\n\nPrograms that run no node write `from mpreg_client import NAME`.\n\n"
    text += _names(mpreg_client._HOME)
    text += (
        "\n## The toolbox\n\nTools that strategies share. Plugins write `from mpreg_core.toolbox import NAME`. [The "
    )
    text += "toolbox](toolbox.md) has their methods.\n\n"
    tools = mpreg_core.toolbox.__all__
    modules = compression, founder, item_fetcher, item_offers, outliers, pause_guard, routing, send_window, timers
    return text + _names({name: module.__name__ for module in modules for name in tools if name in vars(module)})


def _names(home: Mapping[str, str]) -> str:
    text = "| name | what it is |\n|---|---|\n"
    for name in sorted(home, key=str.lower):
        said = _said(Path(str(import_module(home[name]).__file__)), name).replace("|", "\\|")
        text += f"| `{name}` | {said} |\n"
    return text


def _said(path: Path, name: str) -> str:
    """What a module says of one of its names: a docstring, the comment on its line, or else its value."""
    source = path.read_text(encoding="utf-8")
    tree = ast.parse(source)
    blocks = [tree.body, *(node.body for node in tree.body if isinstance(node, ast.If))]
    for node, after in ((node, after) for block in blocks for node, after in zip_longest(block, block[1:])):
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef) and node.name == name:
            return _first_sentence(ast.get_docstring(node))
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            if ast.unparse(target) != name:
                continue
            comment = source.splitlines()[node.lineno - 1].partition("  # ")[2]
            value = f"`{ast.unparse(node.value)}`" + (f": {comment}" if comment else "")
            if not (isinstance(after, ast.Expr) and isinstance(after.value, ast.Constant)):
                return value
            sentence = _first_sentence(str(after.value.value))  # that of a limit says only what happens beyond it
            return f"{value}. {sentence}" if path.name == "limits.py" else sentence
    raise AssertionError(f"{path}: expected {name} at its top level")


def _first_sentence(text: str | None) -> str:
    paragraph = _prose(text).partition("\n\n")[0]
    return re.split(r"(?<=\.)\s", " ".join(paragraph.split()), maxsplit=1)[0]


def effects_page() -> str:
    """What a machine may return."""
    text = f"# Effects\n\n{NOTE}\n{_prose(effects.__doc__)}\n\n"
    for kind in (effects.Send, effects.Persist, effects.Emit):
        text += _struct(kind)
    return text.rstrip() + "\n"


def events_page() -> str:
    """The facts, under the headings of their module."""
    text = f"# Events\n\n{NOTE}\n{_prose(events.__doc__)}\n\n{_struct(events.Occurrence)}"
    for heading, names in _sections():
        text += f"## {heading[0].upper()}{heading[1:]}\n\n"
        text += "".join(_struct(getattr(events, name), level=3) for name in names)
    return text.rstrip() + "\n"


def configuration() -> str:
    """Every key of a node's configuration file, section by section."""
    text = f"# Configuration file\n\n{NOTE}\n"
    text += (
        "A YAML file for `mpreg run --config FILE`. Every key has a default. `mpreg validate FILE` finds mistakes. "
        "[A variable](environment.md) such as `MPREG_NETWORK__LISTEN_PORT` overrides the file, and the flag "
        "`--set network.listen_port=8180` overrides both.\n\n"
    )
    families = ", ".join(f"`{section}`" for section in SECTION_OF.values())
    text += (
        f"The sections {families} choose a strategy each, by the key `strategy`. The keys beside it are [the "
        "strategy's options](options.md). Below `tiers.global`, `tiers.regional` or `tiers.local`, the same sections "
        "hold for the pools of that tier only.\n\n"
    )
    return (text + SYNTAX + "".join(_sections_of(NodeConfig, ""))).rstrip() + "\n"


def _sections_of(kind: type[Struct], path: str) -> Iterator[str]:
    """The sections within a section: each with its keys, then those within it."""
    for name, hint in get_type_hints(kind).items():
        for inner in (hint, *get_args(hint), *(each for one in get_args(hint) for each in get_args(one))):
            if not (isinstance(inner, type) and issubclass(inner, Section)):
                continue
            place = f"{path}{name}" + {"Peer": ".ID", "RoleSection": ".NAME"}.get(inner.__name__, "")
            table = [_row(each) for each in rows(inner)]
            head = "| key | type | default | what it does |\n|---|---|---|---|\n"
            yield f"{'##' if not path else '###'} `{place}`\n\n{descriptions(inner)[0]}\n\n{head}{''.join(table)}\n"
            yield from _sections_of(inner, f"{place}.")


def options() -> str:
    """The options of every strategy, service and feature that mpreg ships."""
    text = f"# Options of strategies, services and features\n\n{NOTE}\n"
    text += (
        "The options of a strategy stand beside `strategy` in its section of [the configuration](configuration.md). "
        "Those of a service or a feature stand in `plugins.options.<name>`. Durations and sizes "
        "[may have units](configuration.md#syntax). `mpreg plugins show NAME` "
        "prints the same for every installed plugin.\n\n"
    )
    found = load_plugins()
    specs = [(family, name, each.spec) for (family, name), each in sorted(found.strategies.items())]
    specs += [("service", name, spec) for name, spec in sorted(found.services.items())]
    specs += [("feature", spec.name, spec) for spec in found.of(FeatureSpec) if spec.options]
    told: dict[type[Struct], str] = {}
    for family, name, spec in specs:
        heading = f"## {family.replace('_', ' ')}: {name}\n\n{spec.summary}\n\n"
        if spec.options in told:
            text += f"{heading}The same options as `{told[spec.options]}`.\n\n"
            continue
        told[spec.options] = name
        table = [_row(each) for each in rows(spec.options)]
        intro = descriptions(spec.options)[0]
        head = "| option | type | default | what it does |\n|---|---|---|---|\n"
        text += heading + (f"{intro}\n\n{head}{''.join(table)}\n" if table else "It has no options.\n\n")
    return text.rstrip() + "\n"


def _row(cells: tuple[str, str, str, str]) -> str:
    name, kind, default, what = (each.replace("|", "\\|") for each in cells)
    if name == "hub_tier":
        kind, default = " or ".join(map(tier_name, TIERS)), tier_name(default)
    kind = re.sub(r"(?<=like )\S+", r"`\g<0>`", kind)  # a pattern
    kind = kind.replace("seconds, above 0, up to 31536000", "seconds, above 0")  # `config.model.Seconds`
    return f"| `{name}` | {kind} | {default} | {what} |\n"


def _struct(kind: type[Struct], level: int = 2) -> str:
    fields = "".join(f"    {line}\n" for line in _fields(kind))
    code = f"```python\n{kind.__name__}(\n{fields})\n```\n\n" if fields else ""
    return f"{'#' * level} `{kind.__name__}`\n\n{code}{_prose(kind.__doc__)}\n\n"


def _fields(kind: type[Struct]) -> Iterator[str]:
    """The fields as they stand in the source, with defaults."""
    (tree,) = ast.parse(inspect.getsource(kind)).body
    assert isinstance(tree, ast.ClassDef)
    for node in tree.body:
        if isinstance(node, ast.AnnAssign):
            yield f"{ast.unparse(node)},"


def _sections() -> Iterator[tuple[str, list[str]]]:
    """The comments that part the module of events, with the classes below each."""
    heading, names = "", list[str]()
    for line in inspect.getsource(events).splitlines():
        if line.startswith("# "):
            if names:
                yield heading, names
            heading, names = line[2:], []
        elif heading and (found := re.match(r"class (\w+)\(Event", line)):
            names.append(found[1])
    yield heading, names


def _function(node: ast.FunctionDef | ast.AsyncFunctionDef) -> str:
    """Its head as it stands in the source, and what it says."""
    kind = "async def" if isinstance(node, ast.AsyncFunctionDef) else "def"
    gives = f" -> {ast.unparse(node.returns)}" if node.returns is not None else ""
    head = re.sub(r"(: |-> )'([^']*)'", r"\1\2", f"{kind} {node.name}({ast.unparse(node.args)}){gives}")
    for decorator in map(ast.unparse, node.decorator_list):
        if decorator in ("property", "asynccontextmanager"):
            head = f"@{decorator}\n{head}"
    return f"```python\n{head}\n```\n\n{_prose(ast.get_docstring(node))}\n\n"


def _prose(text: str | None) -> str:
    return inspect.cleandoc(text or "")


if __name__ == "__main__":
    for name, page in pages().items():
        (FOLDER / name).write_text(page)
