"""Pickles the whole state of a node (`freeze`), with the closures in its tables, and restores it (`thaw`).

`pickle` names a function by its module and name. A node holds many functions without such a name: lambdas and nested
functions. Each is a code object of a module, together with its closure. So a frozen node names the code by its
qualified name, such as `Raft.__init__.<locals>.<lambda>`, and stores the closure. The same release can thaw it, and
often one in which a bug was fixed.
"""

import gc
import importlib
import io
import logging
import pickle
import re
import sys
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from enum import Enum
from functools import cache, lru_cache, partial
from itertools import count
from types import CellType, CodeType, FunctionType, MappingProxyType, ModuleType
from typing import Any, ClassVar

import msgspec

from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.registry import Plugins
from mpreg_node.wire.seal import Sealer
from mpreg_recorder.allowlist import NotAllowedError, find, maker, may_make, part_module, struct
from mpreg_recorder.gaps import GapReport

DRIVER = "mpreg_node.runtime.driver"

NEVER = (pickle.INST, pickle.OBJ, pickle.EXT1, pickle.EXT2, pickle.EXT4, pickle.PERSID, pickle.BINPERSID)
"""Opcodes that `freeze` never writes. They would make objects without the checks of `Thawer`."""

Unpickler: Any = pickle._Unpickler
"""The pure-Python unpickler, whose opcodes can be overridden."""

SHARED = (type, FunctionType, ModuleType, logging.Logger)

RECORDERS = (("mpreg_recorder.feature", "Recorder"), (__name__, "NullRecorder"))


def freeze(node: Any) -> bytes:
    """Pickle an object and all that it refers to."""
    buffer = io.BytesIO()
    Freezer(buffer).dump(node)
    return buffer.getvalue()


def thaw(frozen: bytes | memoryview, known: dict[int, ExternalStub] | None = None) -> Any:
    """Unpickle the result of `freeze`. Raises `NotAllowedError` if it names code that is no part of a node."""
    return Thawer(io.BytesIO(frozen), {} if known is None else known).load()


class Freezer(pickle.Pickler):
    """Pickler that also writes closures, and the few other things that `pickle` refuses."""

    def __init__(self, file: Any) -> None:
        super().__init__(file, protocol=5)

    def reducer_override(self, value: Any) -> Any:
        """Return how to rebuild the value, or `NotImplemented` if `pickle` can do that itself."""
        if isinstance(value, msgspec.Struct):  # by far the most frequent
            return _without_defaults(value) if value.__struct_config__.omit_defaults else NotImplemented
        if isinstance(value, type):
            return NotImplemented
        kind = type(value)
        if "external_id" in getattr(value, "__dict__", ()):
            return ExternalStub, (value.external_id,)
        if kind is partial and is_of_driver(value.func):
            return ExternalStub, (0,)
        if kind is FunctionType:
            return NotImplemented if _is_named(value) else _function(value)
        if kind is _Cached:
            return NotImplemented if _is_named(value) else _cached(value)
        if kind is CellType:
            return _cell(value)
        if isinstance(value, Enum):  # early releases of Python 3.11 write a member as a call of `getattr`
            return kind, (value.value,)
        if kind in _OTHERS:
            return _OTHERS[kind](value)
        return NotImplemented


class ExternalStub:
    """Stands in a replay for a function or object outside the node. It returns the recorded `outcomes`, in order.

    Its arguments are ignored.
    """

    def __init__(self, number: int) -> None:
        self.external_id = number
        self.outcomes: deque[tuple[Any, bool]] = deque()  # and whether it is an error

    def __call__(self, *given: Any, **named: Any) -> Any:
        """Return or raise the next recorded outcome."""
        outcome, is_error = self.outcomes.popleft() if self.outcomes else (None, False)
        if isinstance(outcome, Exception) and is_error:
            raise outcome
        return outcome

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return self


class NullRecorder(GapReport):
    """Stands in a thawed node for its recorder."""

    def on_member(self, stack: object, event: object) -> None:
        """Ignore the event."""

    on_strategy = on_member


class Thawer(Unpickler):  # type: ignore[misc]
    """Restricted unpickler. It takes the stubs from `known`, by id.

    The bytes may be hostile, so it checks each call before it makes it. The C unpickler cannot do that.
    """

    dispatch: ClassVar = {code: load for code, load in Unpickler.dispatch.items() if bytes((code,)) not in NEVER}

    def __init__(self, file: Any, known: dict[int, ExternalStub]) -> None:
        super().__init__(file)
        self._known = known

    def find_class(self, module: str, name: str) -> Any:
        """Resolve a name by the allowlist."""
        if (module, name) == (__name__, ExternalStub.__name__):
            return self.stub
        return NullRecorder if (module, name) in RECORDERS else find(module, name)

    def load_reduce(self) -> None:
        """Opcode REDUCE: call only what `may_make` allows."""
        called = self.stack[-2]
        if called != self.stub and not may_make(called):
            raise NotAllowedError(f"the recording calls {called!r:.200}, which makes no part of a node")
        super().load_reduce()

    def load_newobj(self) -> None:
        """Opcode NEWOBJ: require a class."""
        _require_class(self.stack[-2])
        super().load_newobj()

    def load_newobj_ex(self) -> None:
        """Opcode NEWOBJ_EX: require a class."""
        _require_class(self.stack[-3])
        super().load_newobj_ex()

    def load_build(self) -> None:
        """Opcode BUILD: refuse to change the classes, functions, modules and loggers of this process."""
        if isinstance(self.stack[-2], SHARED):
            raise NotAllowedError(f"the recording changes {self.stack[-2]!r:.200}")
        super().load_build()

    dispatch |= {
        pickle.REDUCE[0]: load_reduce,
        pickle.NEWOBJ[0]: load_newobj,
        pickle.NEWOBJ_EX[0]: load_newobj_ex,
        pickle.BUILD[0]: load_build,
    }

    def stub(self, number: int) -> ExternalStub:
        """Return the stub with this id. Id 0 gives a new one each time."""
        return self._known.setdefault(number, ExternalStub(number)) if number else ExternalStub(0)


def _require_class(found: Any) -> None:
    if not isinstance(found, type):
        raise NotAllowedError(f"the recording has {found!r:.200} in the place of a class")


def is_of_driver(function: Any) -> bool:
    """True for a callback of the driver, which reports the outcome of a command to a program."""
    return getattr(function, "__module__", None) == DRIVER


_Cached = type(cache(len))


def _is_named(function: Any) -> bool:
    found: Any = sys.modules.get(function.__module__)
    for name in function.__qualname__.split("."):
        found = getattr(found, name, None)
    return found is function


def _function(function: FunctionType) -> Any:
    module = function.__globals__["__name__"]
    parts = (function.__defaults__, function.__kwdefaults__, function.__dict__ or None, function.__qualname__)
    return make_function, (module, _name(module, function.__code__), function.__closure__), parts, None, None, fill


@maker
def make_function(module: str, name: tuple[str, int], closure: tuple[CellType, ...] | None) -> FunctionType:
    """Rebuild a function from the named code of a module, and its closure."""
    names = vars(part_module(module, name[0]))  # it refuses modules that are not of a node
    return FunctionType(codes(module)[name], names, None, None, closure)


@maker
def fill(function: FunctionType, parts: tuple[Any, Any, Any, str]) -> None:
    """Set the defaults and attributes of a function. This is a second step, because they may refer to it."""
    if _is_named(function):
        raise NotAllowedError(f"the recording changes {function!r}")
    function.__defaults__, function.__kwdefaults__, attributes, function.__qualname__ = parts
    function.__dict__.update(attributes or {})


def _without_defaults(value: msgspec.Struct) -> Any:
    """Reduce a struct so that it is encoded as before. `omit_defaults` omits a default itself, but not a copy of it."""
    fields = msgspec.structs.asdict(value)
    for name, default in zip(reversed(value.__struct_fields__), reversed(value.__struct_defaults__), strict=False):
        if fields[name] is default:
            del fields[name]
    return make_struct, (type(value), fields)


@maker
def make_struct(kind: type[msgspec.Struct], fields: dict[str, Any]) -> Any:
    """Rebuild a struct from the fields that do not have their defaults."""
    return struct(kind, fields)


def _cached(function: Any) -> Any:
    """Reduce an `lru_cache` function. Its cached results are left out."""
    return make_cached, (function.__wrapped__, function.cache_parameters()["maxsize"])


@maker
def make_cached(function: Callable[..., Any], most: int | None) -> Any:
    """Rebuild an `lru_cache` function."""
    return lru_cache(most)(function)


def _cell(cell: CellType) -> Any:
    try:
        return make_cell, (), (cell.cell_contents,), None, None, fill_cell
    except ValueError:  # it is empty
        return make_cell, ()


@maker
def make_cell() -> CellType:
    """Return an empty closure cell."""
    return CellType()


@maker
def make_proxy(values: dict[Any, Any]) -> MappingProxyType[Any, Any]:
    """Rebuild a read-only mapping."""
    return MappingProxyType(values)


@maker
def fill_cell(cell: CellType, content: tuple[Any]) -> None:
    """Set the value of a cell. This is a second step, because the value may refer to the cell."""
    cell.cell_contents = content[0]


@cache
def codes(module: str) -> dict[tuple[str, int], CodeType]:
    """Return all code objects of a module, by qualified name and a number that tells equal names apart."""
    loader: Any = importlib.import_module(module).__loader__
    found, known = {}, Counter[str]()
    for code in _inside(loader.get_code(module)):
        found[code.co_qualname, known[code.co_qualname]] = code
        known[code.co_qualname] += 1
    return found


@cache
def _names(module: str) -> dict[tuple[str, int, bytes], tuple[str, int]]:
    return {_key(code): name for name, code in codes(module).items()}


def _name(module: str, code: CodeType) -> tuple[str, int]:
    try:
        return _names(module)[_key(code)]
    except KeyError:
        raise pickle.PicklingError(f"{module} has no code for {code.co_qualname}") from None


def _key(code: CodeType) -> tuple[str, int, bytes]:
    return code.co_qualname, code.co_firstlineno, code.co_linetable  # two functions may begin in one line


def _inside(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _inside(constant)


@maker
@cache
def installed() -> Plugins:
    """Return the plugins of the machine where the replay runs."""
    return load_plugins()


@maker
def make_sealer(channel: bytes, source: bytes, keys: Sequence[bytes]) -> Sealer:
    """Rebuild a sealer from its keys, because hash objects cannot be pickled."""
    sealer = Sealer.__new__(Sealer)
    sealer._channel, sealer._source = channel, source
    sealer.use(keys)
    return sealer


_OTHERS: dict[type, Callable[[Any], Any]] = {
    MappingProxyType: lambda proxy: (make_proxy, (dict(proxy),)),
    type({}.keys()): lambda view: (dict.keys, tuple(gc.get_referents(view))),
    type({}.values()): lambda view: (dict.values, tuple(gc.get_referents(view))),
    Plugins: lambda plugins: (installed, ()),
    Sealer: lambda sealer: (make_sealer, (sealer._channel, sealer._source, sealer.keys)),
    count: lambda numbers: (count, tuple(map(int, re.findall(r"-?\d+", repr(numbers))))),  # `pickle` refuses it
    msgspec.msgpack.Decoder: lambda decoder: (msgspec.msgpack.Decoder, (decoder.type,)),
    msgspec.msgpack.Encoder: lambda encoder: (msgspec.msgpack.Encoder, ()),
    msgspec.json.Decoder: lambda decoder: (msgspec.json.Decoder, (decoder.type,)),
    msgspec.json.Encoder: lambda encoder: (msgspec.json.Encoder, ()),
}
