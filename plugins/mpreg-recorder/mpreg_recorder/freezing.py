"""A node in bytes: its whole state, also the functions in its tables.

`pickle` names a function by its module and name. The tables of a node are full of functions without such a name:
lambdas, and functions that were made in others. Each is a piece of code of a module, together with the values around
it. So a frozen node names the code by where it is written, such as `Raft.__init__.<locals>.<lambda>`, and has the
values. The same release can thaw it, and often one in which a bug was mended.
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

from mpreg_core.inside import Feature, Plugins, Sealer, load_plugins
from mpreg_recorder.allowed import NotOfNodeError, find, maker, may_make, part_module

DEPTH = 100_000
"""How deep the objects of a node may be nested: lists of waiting work are long chains."""

DRIVER = "mpreg_core.runtime.driver"

NEVER = (pickle.INST, pickle.OBJ, pickle.EXT1, pickle.EXT2, pickle.EXT4, pickle.PERSID, pickle.BINPERSID)
"""`freeze` writes none of these. They make objects in other ways."""

Unpickler: Any = pickle._Unpickler
"""The one that is written in Python."""

SHARED = (type, FunctionType, ModuleType, logging.Logger)

RECORDERS = (("mpreg_recorder.feature", "Recorder"), (__name__, "Idle"))


def freeze(node: Any) -> bytes:
    """All that an object is made of."""
    buffer = io.BytesIO()
    Freezer(buffer).dump(node)
    return buffer.getvalue()


def thaw(frozen: bytes | memoryview, known: "dict[int, Stranger] | None" = None) -> Any:
    """The object again. It shares nothing with the frozen one. Raises `NotOfNodeError` if the bytes have other code."""
    return Thawer(io.BytesIO(frozen), {} if known is None else known).load()


class Freezer(pickle.Pickler):
    """Also writes functions that have no name, and the few other things that `pickle` refuses."""

    def __init__(self, file: Any) -> None:
        super().__init__(file, protocol=5)

    def reducer_override(self, value: Any) -> Any:
        """How to make the value again, or `NotImplemented` if `pickle` knows it."""
        kind = type(value)
        if "tape_number" in getattr(value, "__dict__", ()):
            return Stranger, (value.tape_number,)
        if kind is partial and is_of_driver(value.func):
            return Stranger, (0,)
        if kind is FunctionType:
            return NotImplemented if _is_named(value) else _function(value)
        if kind is _Remembering:
            return NotImplemented if _is_named(value) else _remembering(value)
        if kind is CellType:
            return _cell(value)
        if isinstance(value, Enum):  # early releases of Python 3.11 write a member as a call of `getattr`
            return kind, (value.value,)
        if kind in _OTHERS:
            return _OTHERS[kind](value)
        return NotImplemented


class Stranger:
    """A function or an object of the world outside, which a node calls. A replay knows what it told: `outcomes`.

    Nobody waits for what the node tells it.
    """

    def __init__(self, number: int) -> None:
        self.tape_number = number
        self.outcomes: deque[tuple[Any, bool]] = deque()  # and whether it is an error

    def __call__(self, *given: Any, **named: Any) -> Any:
        """What it told then."""
        outcome, is_error = self.outcomes.popleft() if self.outcomes else (None, False)
        if isinstance(outcome, Exception) and is_error:
            raise outcome
        return outcome

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return self


class Idle(Feature):
    """What a thawed node has in the place of its recorder."""

    def on_member(self, stack: object, event: object) -> None:
        """Nothing."""

    on_strategy = on_member


class Thawer(Unpickler):  # type: ignore[misc]
    """Gives the strangers that `known` has, by number.

    The bytes may be hostile, so it looks at each call before it makes the call. The quicker unpickler cannot do that.
    """

    dispatch: ClassVar = {code: load for code, load in Unpickler.dispatch.items() if bytes((code,)) not in NEVER}

    def __init__(self, file: Any, known: dict[int, Stranger]) -> None:
        super().__init__(file)
        self._known = known

    def find_class(self, module: str, name: str) -> Any:
        """What a name in the bytes stands for."""
        if (module, name) == (__name__, Stranger.__name__):
            return self.stranger
        return Idle if (module, name) in RECORDERS else find(module, name)

    def load_reduce(self) -> None:
        """The bytes want to call something."""
        called = self.stack[-2]
        if called != self.stranger and not may_make(called):
            raise NotOfNodeError(f"the recording calls {called!r:.200}, which makes no part of a node")
        super().load_reduce()

    def load_newobj(self) -> None:
        """The bytes want an object of a class."""
        _require_class(self.stack[-2])
        super().load_newobj()

    def load_newobj_ex(self) -> None:
        """The same, with names for the arguments."""
        _require_class(self.stack[-3])
        super().load_newobj_ex()

    def load_build(self) -> None:
        """The bytes give an object its attributes. What this process shares with the node stays as it is."""
        if isinstance(self.stack[-2], SHARED):
            raise NotOfNodeError(f"the recording changes {self.stack[-2]!r:.200}")
        super().load_build()

    dispatch |= {
        pickle.REDUCE[0]: load_reduce,
        pickle.NEWOBJ[0]: load_newobj,
        pickle.NEWOBJ_EX[0]: load_newobj_ex,
        pickle.BUILD[0]: load_build,
    }

    def stranger(self, number: int) -> Stranger:
        """The one with this number. Those with the number 0 have nothing in common."""
        return self._known.setdefault(number, Stranger(number)) if number else Stranger(0)


def _require_class(found: Any) -> None:
    if not isinstance(found, type):
        raise NotOfNodeError(f"the recording has {found!r:.200} in the place of a class")


@lru_cache(100)
def is_of_driver(function: Any) -> bool:
    """True for a function that belongs to no node, but to the driver: it tells a program the outcome of a command."""
    return getattr(function, "__module__", None) == DRIVER


_Remembering = type(cache(len))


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
    """The function that is the code with this name in a module."""
    names = vars(part_module(module, name[0]))  # it refuses modules that are not of a node
    return FunctionType(codes(module)[name], names, None, None, closure)


@maker
def fill(function: FunctionType, parts: tuple[Any, Any, Any, str]) -> None:
    """Give a function its defaults, which may lead back to it."""
    if _is_named(function):
        raise NotOfNodeError(f"the recording changes {function!r}")
    function.__defaults__, function.__kwdefaults__, attributes, function.__qualname__ = parts
    function.__dict__.update(attributes or {})


def _remembering(function: Any) -> Any:
    """What it remembers is left out: it finds that again."""
    return make_remembering, (function.__wrapped__, function.cache_parameters()["maxsize"])


@maker
def make_remembering(function: Callable[..., Any], most: int | None) -> Any:
    """A function that remembers its latest results."""
    return lru_cache(most)(function)


def _cell(cell: CellType) -> Any:
    try:
        return make_cell, (), (cell.cell_contents,), None, None, fill_cell
    except ValueError:  # it is empty
        return make_cell, ()


@maker
def make_cell() -> CellType:
    """A cell that is still empty."""
    return CellType()


@maker
def make_proxy(values: dict[Any, Any]) -> MappingProxyType[Any, Any]:
    """A mapping that cannot be changed."""
    return MappingProxyType(values)


@maker
def fill_cell(cell: CellType, content: tuple[Any]) -> None:
    """Give a cell its value, which may lead back to it."""
    cell.cell_contents = content[0]


@cache
def codes(module: str) -> dict[tuple[str, int], CodeType]:
    """All pieces of code in a module, by name. A number tells those with the same name apart."""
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
    """The plugins of the machine where the replay runs."""
    return load_plugins()


@maker
def make_sealer(channel: bytes, source: bytes, keys: Sequence[bytes]) -> Sealer:
    """Its hashes are made from the keys again."""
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
    count: lambda numbers: (count, tuple(map(int, re.findall(r"-?\d+", repr(numbers))))),  # from Python 3.14 on
    msgspec.msgpack.Decoder: lambda decoder: (msgspec.msgpack.Decoder, (decoder.type,)),
    msgspec.msgpack.Encoder: lambda encoder: (msgspec.msgpack.Encoder, ()),
    msgspec.json.Decoder: lambda decoder: (msgspec.json.Decoder, (decoder.type,)),
    msgspec.json.Encoder: lambda encoder: (msgspec.json.Encoder, ()),
}
