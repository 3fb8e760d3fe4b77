"""Renders the Python API of the client and the embedded node from docstrings. `reference.py` writes the page.

A docstring has prose, then the Sphinx fields `:param:`, `:ivar:`, `:returns:` and `:raises:`, then `Example::`. A
method without a docstring inherits one. `:meta private:` hides a method. `tests/unit/client/test_api_reference.py`
checks that the page is complete, and runs its examples.
"""

import ast
import inspect
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from textwrap import dedent
from typing import Any

from msgspec import Struct

import mpreg_client
import mpreg_core
from mpreg_client import sync
from mpreg_client.keys.hub_keys import HubKeys
from mpreg_core.api.node import OperationsApi
from mpreg_core.api.state import KeysApi
from mpreg_node import ConfigProblems, Node

INTRO = """\
`mpreg_client` is the async client, `mpreg_client.sync` the blocking one, and `mpreg_node.Node` embeds a node in a \
program. Times are seconds.

In the examples, `client` is a connected `Client`, `node` is a running `Node`, and the service `billing.total` returns \
the sum of `items`. Import other names from `mpreg_client`; `Node` and `load_config` from `mpreg_node`; `Check` and \
events from `mpreg_core`.

Beside the errors that it lists, each call can raise `InvalidInputError` for an invalid argument, `UnavailableError` \
or `RequestTimeoutError` if no hub serves it, and `ForbiddenError` if the token's role does not allow it.
"""

SECTIONS = {
    "The client": "Client Client.hub Client.members Client.fetch_members Client.events Federation tls_context "
    "until_stopped MemberSeen Happening",
    "Requests and messages": "Client.request Client.serve Client.stop_serving Client.report_load "
    "Client.publish Client.subscribe Request "
    "Principal Reply Response Message affinity_of Affinity",
    "Streams and middleware": "Client.stream Stream.* Client.add_middleware Operation",
    "Typed services": "Client.serve_all Client.stop_serving_all Client.stub with_options current_request "
    "fake_request SharedLimit ServiceError register_type "
    "ChangedValueWarning",
    "Large bodies": "request_body reply_body serving_body ReplyBody.*",
    "Service discovery": "Client.services Client.watch_services Client.catalog Client.discover Client.register "
    "Client.heartbeat Client.maintenance Client.deregister Cluster HealthCheck ProxyOptions Coordinates "
    "Service Instance Traffic Concurrency Overload "
    "Catalog Candidate",
    "Keys": "Client.state state.* Client.propose Watch StateEntry StateChange Decision",
    "Locks, elections, barriers and counters": "Client.lock Client.lead Client.semaphore Lease.* Client.barrier "
    "Barrier.* Client.counter Counter.*",
    "Queues": "Client.queue Queue.* Job.* JobFailure",
    "Embedded node": "Node.* NodeApi.* OperationsApi.* StateApi.*",
    "Blocking client": "sync.Client.* sync.Keys.* sync.Watch.* sync.Lease.* sync.Barrier.* sync.Counter.* "
    "sync.Queue.* sync.Job.* sync.until_stopped",
    "Errors": "MpregError",
}
"""Heading -> its entries. `Name.*` is a class and its methods."""

CONSTRUCTED = (mpreg_client.Client, Node)
"""The classes with methods that programs instantiate themselves."""

ASYNC_NAMES = {"Keys": "state"}
"""The classes of `sync` whose async twins have another name."""

_FIELD = re.compile(r"^:(param|ivar|raises|returns|meta) ?(\w*):(.*(?:\n +.*)*)\n?", re.MULTILINE)
_AWAITED_OPERAND = re.compile(r"\(await ((?:[^()]|\((?:[^()]|\([^()]*\))*\))*)\)(?=\.)")


@dataclass(frozen=True)
class Doc:
    """A parsed docstring. `fields` maps `param`, `ivar`, `raises`, `returns` or `meta` to name -> text."""

    prose: str
    fields: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    example: str = ""


@dataclass(frozen=True)
class Entry:
    """A class, method, property or function on the page. `twin` is the async entry that has its parameters."""

    name: str
    target: Any
    doc: Doc
    twin: str = ""

    @property
    def function(self) -> Any:
        """The function that has the entry's signature; None for a class that only mpreg instantiates."""
        if isinstance(self.target, type):
            return self.target.__init__ if self.target in CONSTRUCTED else None
        return inspect.unwrap(self.target.fget if isinstance(self.target, property) else self.target)


def parse(docstring: str | None) -> Doc:
    """Split a docstring into prose, fields and example."""
    text, _, example = inspect.cleandoc(docstring or "").partition("\nExample::\n")
    fields: dict[str, dict[str, str]] = {}
    for kind, name, description in _FIELD.findall(text):
        fields.setdefault(kind, {})[name] = " ".join(description.split())
    return Doc(_FIELD.sub("", text).strip(), fields, dedent(example).strip())


def sections() -> dict[str, list[Entry]]:
    """The entries of the page, by heading."""
    known: dict[str, Entry] = {}
    found: dict[str, list[Entry]] = {}
    for heading, names in SECTIONS.items():
        entries = [entry for name in names.split() for entry in _entries(name)]
        found[heading] = [_with_twin(entry, known) for entry in entries]
        known |= {entry.name: entry for entry in entries}
    return found


def members(kind: type) -> dict[str, Doc]:
    """The public methods and properties of a class, inherited ones included, in the order of the source."""
    found: dict[str, Doc] = {}
    for base in kind.__mro__:
        for name, member in vars(base).items():
            if not name.startswith("_") and (inspect.isfunction(member) or isinstance(member, property)):
                docstrings = (
                    getattr(vars(each).get(name), "__doc__", None) for each in kind.__mro__ if name in vars(each)
                )
                found.setdefault(name, parse(next(filter(None, docstrings), None)))
    return {name: doc for name, doc in found.items() if "meta" not in doc.fields and "Deprecated" not in doc.prose}


def _resolve(name: str) -> Any:
    own = {"state": HubKeys, "Node": Node, "OperationsApi": OperationsApi}
    if name.startswith("sync."):
        return getattr(sync, name.removeprefix("sync."))
    return own.get(name) or getattr(mpreg_client if name in mpreg_client._HOME else mpreg_core, name)


def _entries(name: str) -> Iterator[Entry]:
    owner, _, member = name.rpartition(".")
    owner = "" if owner == "sync" else owner  # a function of that module
    kind = _resolve(owner or name)
    if member == "*" or not owner:
        yield Entry(owner or name, kind, parse((KeysApi if kind is HubKeys else kind).__doc__))
    if owner:
        for each, doc in members(kind).items():
            if each == member or (member == "*" and not _is_elsewhere(kind, each, doc)):
                yield Entry(f"{owner}.{each}", inspect.getattr_static(kind, each), doc)


def _is_elsewhere(kind: type, name: str, doc: Doc) -> bool:
    """True for a method of a node's API that the page has under another class."""
    if kind not in (mpreg_core.NodeApi, mpreg_core.StateApi):
        return False
    return name not in vars(kind) or (hasattr(mpreg_client.Federation, name) and not doc.example)


def _with_twin(entry: Entry, known: Mapping[str, Entry]) -> Entry:
    """Link an entry of the blocking client to the async one, and derive its example from that one's."""
    module, _, name = entry.name.partition(".")
    owner, dot, member = name.partition(".")
    twin = known.get(ASYNC_NAMES.get(owner, owner) + dot + member) if module == "sync" else None
    if twin is None:
        return entry
    example = re.sub(
        r"\b(async |await |Async(?=Iterator)|a(?=next))", "", _AWAITED_OPERAND.sub(r"\1", twin.doc.example)
    )
    if entry.doc == twin.doc or not entry.doc.prose:
        return replace(entry, doc=Doc(twin.doc.prose.partition("\n\n")[0], {}, example), twin=twin.name)
    return replace(entry, doc=replace(entry.doc, example=entry.doc.example or example), twin=twin.name)


def errors() -> dict[str, type[mpreg_core.MpregError]]:
    """The errors that the page names: all of the client, and those that only a node raises."""
    raised = {name for each in sections().values() for entry in each for name in entry.doc.fields.get("raises", ())}
    names = raised | {name for name in mpreg_client._HOME if name.endswith("Error")}
    return {name: ConfigProblems if name == "ConfigProblems" else _resolve(name) for name in sorted(names)}


def page() -> str:
    """The API, as sections of a Markdown page."""
    found = sections()
    anchors = dict.fromkeys(errors(), "errors")
    anchors |= {entry.name: _anchor(entry.name) for entries in found.values() for entry in entries}
    for alias, name in (("Federation.", "Client."), ("KeysApi", "state")):
        anchors |= {alias + each.removeprefix(name): to for each, to in anchors.items() if each.startswith(name)}
    contents = ", ".join(f"[{heading}](#{_anchor(heading)})" for heading in (*found, "Public names"))
    text = f"{INTRO}\n{contents}\n\n"
    for heading, entries in found.items():
        text += f"## {heading}\n\n" + "".join(_render(entry, anchors) for entry in entries)
    text += "| exception | base | code | retryable | definite | meaning |\n|---|---|---|---|---|---|\n"
    for name, error in errors().items():
        flags = " | ".join("yes" if flag else "no" for flag in (error.retryable, error.definite))
        meaning = " ".join(parse(error.__doc__).prose.split())
        text += f"| `{name}` | `{error.__bases__[0].__name__}` | `{error.code}` | {flags} | {meaning} |\n"
    return text + "\nA single error can differ in `retryable` and `definite`. [Errors](errors.md) says what to do.\n\n"


def _anchor(heading: str) -> str:
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def _render(entry: Entry, anchors: Mapping[str, str]) -> str:
    def link(text: str) -> str:
        def one(code: re.Match[str]) -> str:
            is_known = code[1] in anchors and code[1] != entry.name and (code[1][0].isupper() or "_" in code[1])
            return f"[{code[0]}](#{anchors[code[1]]})" if is_known else code[0]

        return re.sub(r"`([^`]+)`", one, text)

    doc, head = entry.doc, _head(entry)
    parts = [f"### `{entry.name}`", f"```python\n{head}\n```" if head else "", link(doc.prose)]
    if entry.twin:
        is_method = inspect.isfunction(entry.target)
        lead = "Parameters, result and errors are those of" if is_method else "See"
        parts.append(f"{lead} [`{entry.twin}`](#{anchors[entry.twin]}).")
    for kind, label in (("param", "Parameters"), ("ivar", "Attributes"), ("returns", "Returns"), ("raises", "Raises")):
        items = doc.fields.get(kind, {})
        if "" in items:
            parts.append(f"**{label}** {link(items[''])}")
        elif items:
            lines = (
                f"- {link(f'`{name}`') if kind == 'raises' else f'`{name}`'}: {link(items[name])}" for name in items
            )
            parts.append(f"**{label}**\n\n" + "\n".join(lines))
    if doc.example:
        example = re.sub(r"\n\n(?=\S)", "\n\n\n", doc.example)  # `ruff format` wants two blank lines after a function
        parts.append(f"**Example**\n\n```python\n{example}\n```")
    return "\n\n".join(filter(None, parts)) + "\n\n"


def _head(entry: Entry) -> str:
    """The signature as the source has it, or the fields of a Struct."""
    if isinstance(entry.target, type) and issubclass(entry.target, Struct):
        tree = ast.parse(inspect.getsource(entry.target)).body[0]
        lines = [ast.unparse(node).replace("'", '"') for node in tree.body if isinstance(node, ast.AnnAssign)]
        lines += [f"{name}  # property: {doc.prose}" for name, doc in members(entry.target).items()]
        return f"class {entry.name}:\n" + "\n".join(f"    {line}" for line in lines)
    if entry.function is None:
        return ""
    source = dedent(inspect.getsource(entry.function))
    node = ast.parse(source).body[0]
    result = re.sub(r"^'(.*)'$", r"\1", ast.unparse(node.returns))
    if isinstance(entry.target, property):
        return f"{node.name}: {result}"
    start = f"{'async ' * (isinstance(node, ast.AsyncFunctionDef) and not entry.twin)}def {node.name}"
    if "@asynccontextmanager" in source:
        start, result = f"def {node.name}", result.replace("AsyncIterator", "AbstractAsyncContextManager", 1)
    end = f" -> {result}"
    if isinstance(entry.target, type):
        start, end = f"class {entry.name}", ""
    parameters = list(_parameters(node.args))
    line = f"{start}({', '.join(parameters)}){end}"
    return line if len(line) <= 88 else f"{start}(\n" + "".join(f"    {each},\n" for each in parameters) + f"){end}"


def _parameters(args: ast.arguments) -> Iterator[str]:
    """Each parameter as it is declared, without `self`, and without the `**unknown` that refuses other options."""

    def declared(arg: ast.arg, default: ast.expr | None = None) -> str:
        text = ast.unparse(arg).replace("'", "")
        return text if default is None else f"{text} = {ast.unparse(default)}".replace("'", '"')

    defaults = [None] * (len(args.args) - len(args.defaults)) + args.defaults
    yield from (declared(arg, default) for arg, default in zip(args.args, defaults, strict=True) if arg.arg != "self")
    if args.vararg or args.kwonlyargs:
        yield "*" + (declared(args.vararg) if args.vararg else "")
    yield from map(declared, args.kwonlyargs, args.kw_defaults, strict=True)
