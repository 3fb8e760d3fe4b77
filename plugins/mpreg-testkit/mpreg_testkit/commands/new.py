"""`mpreg plugins new`: a plugin project that conforms from its first day, made from a family's simplest strategy."""

import ast
import inspect
import json
import re
import shlex
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from importlib.metadata import distribution
from importlib.util import find_spec
from pathlib import Path
from shutil import which
from typing import Annotated, Any

import typer

from mpreg_cli.program.exits import NO, USAGE, fail

NAME = re.compile(r"[a-z][a-z0-9_]{0,30}")
SHIPPED = {"consensus": "plugins/mpreg-consensus-quorum", "transport": "plugins/mpreg-transport-tcp"}
"""The families without a template, and what to begin from instead."""


@dataclass(frozen=True, slots=True)
class Template:
    """A family's part of the project: names in the kit's `stand_ins`, its one option, and what to import."""

    machine: str
    message: str
    hook: str
    contract: str
    spec: str
    option: str
    edits: Mapping[str, str]
    needs: str
    context: str = "StrategyContext"
    has_protocol: bool = True  # it has messages and a snapshot


UNKNOWN_SOURCE = "file:///PATH-OF-MPREG"

TEMPLATES = {
    "failure_detector": Template(
        machine="Heartbeats",
        message="Beat",
        hook="mpreg_failure_detectors",
        contract="FailureDetector",
        spec="FailureDetectorSpec",
        option='    - `silence_s`: a member that is silent for this long is declared failed.\n    """\n\n    '
        "silence_s: Annotated[float, Meta(gt=0, le=3600)] = 8.0\n",
        edits={
            "    silence_ns = 8 * NS_PER_S\n\n": "",
            "        self.me = context.me.id\n": "        self.me = context.me.id\n"
            "        self.silence_ns = ns(options.silence_s)\n",
        },
        needs="NOTHING, NS_PER_S, Effect, Effects, Emit, Evidence, Member, NodeId, RoundTrip, Send, "
        "StrategyContext, Verdict, ns",
    ),
    "gossip": Template(
        machine="Rumours",
        message="Told",
        hook="mpreg_gossip_strategies",
        contract="GossipStrategy",
        spec="GossipSpec",
        option='    - `fanout`: how many members an update is pushed to.\n    """\n\n    fanout: Annotated[int, '
        "Meta(ge=1, le=100)] = 4\n",
        edits={
            "    fanout = 4\n\n": "",
            "        self.context = context\n": "        self.context = context\n"
            "        self.fanout = options.fanout\n",
        },
        needs="DIGEST_FANOUT, FRAME_BYTES_MAX, NOTHING, NS_PER_S, Delivered, Effects, Emit, GossipContext, Item, "
        "Member, NodeId, Send",
        context="GossipContext",
    ),
    "routing": Template(
        machine="Straight",
        message="",
        hook="mpreg_routers",
        contract="Router",
        spec="RouterSpec",
        option='    - `hop_cost_ms`: the cost of each hop.\n    """\n\n    hop_cost_ms: Annotated[float, Meta(gt=0, '
        "le=60_000)] = 1.0\n",
        edits={
            "        self.view: View | None = None\n": "        self.view: View | None = None\n"
            "        self.cost_ns = ns(options.hop_cost_ms / 1000)\n",
            "Forward(way, NS_PER_MS, ": "Forward(way, self.cost_ns, ",
        },
        needs="NOTHING, Effects, Forward, Local, NodeId, Policy, Refuse, Route, StrategyContext, Target, View, ns",
    ),
    "balancer": Template(
        machine="LeastBusy",
        message="",
        hook="mpreg_balancers",
        contract="Balancer",
        spec="BalancerSpec",
        option='    - `calls_per_level`: how many calls each level of distance counts as.\n    """\n\n    '
        "calls_per_level: Annotated[float, Meta(ge=0, le=1_000_000)] = 4.0\n",
        edits={
            "    calls_per_level = 4.0\n\n": "",
            "        self.rng = context.rng\n": "        self.rng = context.rng\n"
            "        self.calls_per_level = options.calls_per_level\n",
        },
        needs="BalancerCandidate, BalancerContext, BalancerRequest",
        context="BalancerContext",
        has_protocol=False,
    ),
    "gateway_route": Template(
        machine="ByHeader",
        message="",
        hook="mpreg_gateway_routes",
        contract="GatewayRoute",
        spec="GatewayRouteSpec",
        option='    - `header`: the header that names the service.\n    """\n\n    '
        'header: Annotated[str, Meta(pattern="^[a-z0-9-]+$")] = "x-service"\n',
        edits={'self.header = "x-service"': "self.header = options.header"},
        needs="Destination, GatewayContext, GatewayRequest, GatewayResponse, RouteResult",
        context="GatewayContext",
        has_protocol=False,
    ),
}


def command(
    folder: Annotated[Path, typer.Argument(metavar="DIR", help="A new or empty directory.")],
    family: Annotated[str, typer.Option(metavar="FAMILY", help=f"{', '.join(TEMPLATES)}.")] = "failure_detector",
    name: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="The strategy's name. Default: the directory's name.", show_default=False),
    ] = None,
) -> None:
    """Create a plugin project for a failure detector, gossip strategy, router, balancer or gateway route. It has tests.

    Example: mpreg plugins new mpreg-mine --family gossip
    """
    from mpreg_core import did_you_mean

    if family in SHIPPED:
        fail(
            f"--family: there is no template for {family}: no small strategy keeps that contract. "
            f"Copy {SHIPPED[family]} of mpreg's repository, then run `mpreg plugins check` on the copy",
            USAGE,
        )
    if family not in TEMPLATES:
        fail(
            f"--family: expected one of {', '.join(TEMPLATES)}{did_you_mean(family, list(TEMPLATES))}, got {family!r}",
            USAGE,
        )
    chosen = name if name is not None else folder.resolve().name.removeprefix("mpreg-").replace("-", "_")
    if problem := _unusable(chosen, family):
        fail(f"--name: {problem}", USAGE)
    if folder.exists() and (not folder.is_dir() or any(folder.iterdir())):
        fail(f"{folder} already exists: use a new or empty directory", NO)
    source = installed_from()
    try:
        for path, text in project(chosen, family, source).items():
            where = folder / path
            where.parent.mkdir(parents=True, exist_ok=True)
            where.write_text(text)
    except OSError as error:
        fail(f"{folder} cannot be written: {error.strerror}", NO)
    print(f"{folder}: a {family} strategy {chosen!r}. Next:\n")
    for step in next_steps(folder, chosen, family):
        print(f"  {step}")
    if source == UNKNOWN_SOURCE:
        print(f"\nBefore you run tox, replace {UNKNOWN_SOURCE} in tox.ini by the git URL or the directory of mpreg.")


def _unusable(name: str, family: str) -> str:
    """Why a strategy cannot have this name; empty if it can."""
    from mpreg_node.plugins.discovery import load_plugins
    from mpreg_testkit.conformance.spec_lookup import CHECKED, family_of

    if not NAME.fullmatch(name):
        return f"expected lower-case letters, digits and _, beginning with a letter, got {name!r}"
    if _class_name(name) in _taken_names(name, family):
        return (
            f"its class would be called {_class_name(name)}, which clashes with a name that it imports: choose "
            "another name"
        )
    for plugin in load_plugins().loaded:
        if any(isinstance(it, CHECKED) and (family_of(it), it.name) == (family, name) for it in plugin.specs):
            return f"{plugin.found.distribution} has a {family} strategy {name}: choose another name"
    return ""


def _taken_names(name: str, family: str) -> set[str]:
    """Return the names that a generated project imports from other packages, and the names of its messages."""
    trees = [ast.parse(text) for path, text in project(name, family).items() if path.endswith(".py")]
    imports = [node for tree in trees for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)]
    others = [node for node in imports if not (node.module or "").startswith(f"mpreg_{name}.")]
    return {alias.name for node in others for alias in node.names} | {"Snapshot", TEMPLATES[family].message}


def next_steps(folder: Path, name: str, family: str) -> list[str]:
    """Commands that work in this shell: with the folder of this Python's programs if the PATH has others."""
    programs = Path(sys.executable).parent
    on_path = which("python") == str(programs / "python")

    def run(program: str) -> str:
        return program if on_path else shlex.quote(str(programs / program))

    uv = f"uv pip install --python {run('python')}"  # it would look for mpreg on an index even if that is installed
    install = (
        f"{run('python')} -m pip install -e '.[test]'" if find_spec("pip") else f"{uv} --no-deps -e . && {uv} pytest"
    )
    return [
        f"cd {shlex.quote(str(folder))}",
        install,
        run("pytest"),
        f"{run('mpreg')} plugins check mpreg-{name.replace('_', '-')}",
        f"{run('mpreg')} {(_RUN_ROUTE if family == 'gateway_route' else 'demo --plugins {name}').format(name=name)}",
    ]


def _class_name(name: str) -> str:
    return "".join(part.capitalize() for part in name.split("_"))


def installed_from() -> str:
    """Return the git URL or the folder that this mpreg was installed from (PEP 610), or a placeholder for wheels."""
    origin = json.loads(distribution("mpreg-core").read_text("direct_url.json") or "{}")
    if "vcs_info" in origin:
        return f"git+{origin['url']}@{origin['vcs_info']['commit_id']}"
    return str(origin["url"]).rstrip("/").removesuffix("/mpreg_core") if "dir_info" in origin else UNKNOWN_SOURCE


def project(name: str, family: str, source: str = UNKNOWN_SOURCE) -> dict[str, str]:
    """Return the files of a project, by their path in it. Its tox installs mpreg from `source`."""
    template, package = TEMPLATES[family], f"mpreg_{name}"
    kind = _class_name(name)
    values = {
        "name": name,
        "source": source,
        "dist": f"mpreg-{name.replace('_', '-')}",
        "package": package,
        "kind": kind,
        "family": family,
        "hook": template.hook,
        "imports": ", ".join(sorted((template.contract, template.spec, template.context))),
        "context": template.context,
        "contract": template.contract,
        "spec": template.spec,
        "message": template.message,
        "messages": f"({template.message},)" if template.message else "()",
    }
    files = {
        "pyproject.toml": PYPROJECT,
        "README.md": README,
        "tox.ini": TOX,
        f"{package}/__init__.py": '"""The strategy {name} for mpreg."""\n\n__version__ = "0.1.0"\n',
        f"{package}/py.typed": "",
        f"{package}/options.py": OPTIONS.replace("<option>", template.option),
        f"{package}/plugin.py": PLUGIN if template.message else PLUGIN.replace(_MESSAGE_IMPORT, ""),
        "tests/test_conformance.py": TESTS,
    }
    if not template.has_protocol:
        for old, new in (*_WITHOUT_PROTOCOL.items(), *(_AS_ROUTE.items() if family == "gateway_route" else ())):
            files = {path: text.replace(old, new) for path, text in files.items()}
    made = {path: _filled(text, values) for path, text in files.items()}
    made[f"{package}/machine.py"] = _machine(template, kind, package)
    if template.has_protocol:
        made[f"{package}/messages.py"] = _messages(template)
    return made


def _filled(text: str, values: Mapping[str, str]) -> str:
    for name, value in values.items():
        text = text.replace(f"{{{name}}}", value)
    return text


def _machine(template: Template, kind: str, package: str) -> str:
    """The stand-in's source, under its new name and with an option of its own."""
    from mpreg_testkit.conformance import stand_ins

    source = inspect.getsource(getattr(stand_ins, template.machine))
    edits = {
        **template.edits,
        f"class {template.machine}:": f"class {kind}:",
        "options: NoOptions": f"options: {kind}Options",
    }
    for old, new in edits.items():
        assert old in source, old
        source = source.replace(old, new)
    source = source.replace("Watching(", "Snapshot(")
    top = ["import re"] if "re.fullmatch" in source else []
    top += ["from collections import deque"] if "deque" in source else []
    top += ["from collections.abc import Sequence"] if "Sequence[" in source else []
    top += ["from typing import Any"] if "Any)" in source else []
    output = "effects" if template.has_protocol else "choices"
    own = ", ".join(sorted(filter(None, ("Snapshot", template.message))))
    messages = (
        f"from msgspec import Struct\n\nfrom {package}.messages import {own}\n" if template.has_protocol else "\n"
    )
    return (
        f'"""The strategy: a pure machine. Time and randomness come in, {output} go out; see mpreg\'s '
        'contracts."""\n\n'
        + "\n".join(top)
        + "\n\nfrom mpreg_core import (\n"
        + "".join(f"    {each},\n" for each in template.needs.split(", "))
        + f")\n{messages}"
        + f"from {package}.options import {kind}Options\n\n\n{source}"
    )


def _messages(template: Template) -> str:
    from mpreg_testkit.conformance import stand_ins

    head = '"""Wire messages. Fields are only ever appended, with defaults."""\n\n'
    imports = "from msgspec import Struct\n"
    if template.message:
        made: Any = getattr(stand_ins, template.message)
        source = inspect.getsource(made)
        imports = "from mpreg_core import Item\nfrom msgspec import Struct\n" if "Item" in source else imports
        imports += f"\n\n{source}"
    return head + imports + SNAPSHOT


_MESSAGE_IMPORT = "from {package}.messages import {message}\n"

_WITHOUT_PROTOCOL = {
    "from typing import Any\n": "",
    "{contract}[Any]": "{contract}",
    "for one pool": "for one service",
    "    messages={messages},\n": "",
    "| `messages.py` | its wire messages |\n": "",
}
"""The edits of the texts below for a balancer or a gateway route."""

_RUN_ROUTE = (
    "run --set node.hub_tier=global --set node.storage=memory "
    "--set network.listen_host=127.0.0.1 --set plugins.options.gateway.port=8090"
    " --set 'plugins.options.gateway.routes=[{name}]'"
)

_AS_ROUTE = {
    "for one service": "for one gateway",
    "{imports}, hookimpl": "GatewayContext, GatewayRequest, GatewayRoute, GatewayRouteSpec, hookimpl",
    "    create=create,\n": "    create=create,\n"
    '    samples=(GatewayRequest("GET", "/", header={"x-service": "shop"}.get),),\n',
    "`mpreg demo --plugins {name}` | runs a federation with it, over real sockets": f"`mpreg {_RUN_ROUTE}` | runs a "
    "hub whose gateway uses it; `mpreg serve shop --port 8000 -- python -m http.server` gives it a service",
    "| `mpreg simulate --plugins {name}` | runs a federation with it in the simulator, under faults |\n": "",
}
"""The further edits for a gateway route."""

SNAPSHOT = '''

class Snapshot(Struct, frozen=True):
    """The state shown to `mpreg status` and to checkers."""

    known: int
'''

PYPROJECT = """[build-system]
requires = ["flit_core>=3.12"]
build-backend = "flit_core.buildapi"

[project]
name = "{dist}"
version = "0.1.0"
description = "mpreg plugin: the {family} strategy {name}."
readme = "README.md"
requires-python = ">=3.14"
dependencies = ["mpreg-core"]

[project.optional-dependencies]
test = ["mpreg-testkit", "pytest"]

[project.entry-points."mpreg.v1"]
{name} = "{package}.plugin"

[tool.flit.module]
name = "{package}"
"""

README = """# {dist}

The {family} strategy `{name}` for mpreg.

| command | what it does |
|---|---|
| `pip install -e '.[test]'` | installs the plugin where mpreg is installed; changes take effect immediately |
| `pytest` | runs the conformance kit, and your own tests |
| `tox` | does so with each Python, in environments of its own |
| `mpreg plugins check {dist}` | runs the kit and prints a report card |
| `mpreg demo --plugins {name}` | runs a federation with it, over real sockets |
| `mpreg simulate --plugins {name}` | runs a federation with it in the simulator, under faults |

| file in `{package}/` | what it holds |
|---|---|
| `machine.py` | the strategy |
| `options.py` | its options |
| `messages.py` | its wire messages |
| `plugin.py` | the entry point |
"""

TOX = """# `tox` tests with each Python that is installed; `tox -e py` with one.
[tox]
requires = tox-uv
env_list = py314, py315
skip_missing_interpreters = true

[testenv]
# mpreg is on no package index, so this line names its git URL or its directory. The plugin's requirements come with it.
deps =
    mpreg @ {source}
    pytest
commands = pytest {posargs}
"""

OPTIONS = '''"""The options of `{name}`."""

from typing import Annotated

from msgspec import Meta, Struct


class {kind}Options(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Options of the strategy. Times are seconds.

<option>'''

PLUGIN = '''"""The entry point: the spec of `{name}`."""

from collections.abc import Sequence
from typing import Any

from mpreg_core import {imports}, hookimpl

from {package}.messages import {message}
from {package}.options import {kind}Options


def create(context: {context}, options: {kind}Options) -> {contract}[Any]:
    """Build the machine for one pool. Only nodes that run the strategy import it."""
    from {package}.machine import {kind}

    return {kind}(context, options)


SPEC = {spec}(
    name="{name}",
    summary="Say in a line what it does.",
    options={kind}Options,
    messages={messages},
    create=create,
)


@hookimpl
def {hook}() -> Sequence[object]:
    """Provide `{name}`."""
    return (SPEC,)
'''

TESTS = '''"""The strategy keeps mpreg's contract. Add what is special about yours."""

from {package}.plugin import SPEC


def test_it_conforms(mpreg_conformance):
    print(mpreg_conformance(SPEC))
'''
