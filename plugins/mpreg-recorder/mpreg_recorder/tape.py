"""What goes into a node, in order, and a checksum of what comes out.

While the node takes a step, the tape only holds what it heard. The entries are packed together, many at a time: then
all that the packing needs is in the caches of the processor, which takes a fraction of the time. A packed piece has the
checksum of all that the node wanted done meanwhile. So a replay knows, piece by piece, that it decides the same.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain, count
from sys import getsizeof
from types import FunctionType, MethodType
from typing import Any, NamedTuple
from weakref import WeakValueDictionary
from zlib import crc32

from msgspec import Struct, msgpack

from mpreg_recorder.freezing import freeze, is_of_driver
from mpreg_recorder.parts import hollow

ENTRIES = 64
"""So many are packed together at most. Held objects cost time, too: the garbage collector looks at them."""

LARGE = 4_096
"""An entry that may have more bytes than this is packed at once: otherwise a few of them could take much memory."""

MANY = 64
"""If a piece has more actions, the checksum has how many each step wanted, and only the first and the last of them. A
node that decides otherwise in the middle nearly always still does so at the end: its numbers and tables differ by then.
"""

LONG = 32_768
"""If these actions have more bytes, the checksum has only their number, the first and the last of them. The rest is
nearly always the load of a large message, which the node only hands on.
"""

STEP, SET, TOLD = "step", "set", "told"
"""An entry that is no method of a node: calls of programs within one step, a value that somebody outside has set, or
what a function of the world outside told the node, which had called it.
"""

ERRANDS = "errands"
"""The path of what calls gave that may be cancelled later, by number. A node in a snapshot has them as an attribute."""

STRANGER, FROZEN = 1, 2
"""What an extension of MessagePack stands for: a function of the world outside, or a value in the bytes of `freeze`."""

PLAIN = frozenset((str, bytes, int, float, bool, type(None)))
SIMPLE = PLAIN | {partial, FunctionType, MethodType}
"""Arguments of these types need no look: nobody changes them, and the encoder takes them as they are."""

numbers = count(1)


class Piece(NamedTuple):
    """Entries that were packed together. `begun_ns` is when the first one came, `checksum` that of all actions.

    `repeats`: it ends with a large frame that is worth compressing. This is gossip, of which strangers can send much,
    or a part of a recording, which has only zeros here.
    """

    begun_ns: int
    entries: bytes
    checksum: int
    repeats: bool = False


class Tape:
    """Gives pieces to `keep`, between two steps of the node. It notes a mapping of the driver whenever it has changed.

    If this or `keep` raises, `on_error` hears of it once, and the tape keeps nothing from then on: it would have a gap.
    The node goes on.

    `calls` are those of the step that is open, None outside a step. `entries` wait to be packed, each with `actions`.
    """

    def __init__(self, keep: Callable[[Piece], None], on_error: Callable[[Exception], None]) -> None:
        self._keep = keep
        self._on_error = on_error
        self._has_ended = False
        self.entries: list[tuple[Any, ...]] = []
        self.actions: list[Sequence[Any]] = []
        self.entries_max = ENTRIES
        self.now_ns = 0
        self._shared: dict[str, dict[Any, Any]] = {}  # by path, what the driver changes by itself
        self._shared_before: dict[str, dict[Any, Any]] = {}
        self.calls: list[tuple[Any, ...]] | None = None
        self.errands: WeakValueDictionary[int, Any] = WeakValueDictionary()

    def add(self, entry: tuple[Any, ...], actions: Sequence[Any]) -> None:
        """Between two steps: the name of an input, the time, and the rest. Frequent inputs do this by themselves."""
        self.entries.append(entry)
        self.actions.append(actions)
        if len(self.entries) >= self.entries_max:
            self.flush()

    def insert(self, entry: tuple[Any, ...]) -> None:
        """As `add`, in the middle of a step."""
        self.entries.append(entry)
        self.actions.append(())

    def flush(self, *, repeats: bool = False) -> None:
        """Pack what there is."""
        entries, actions = self.entries, self.actions
        if entries and not self._has_ended:
            try:
                piece = Piece(entries[0][1], _packed(entries), checksum(actions), repeats)
                self.entries_max = ENTRIES
                self._keep(piece)
            except Exception as error:
                self.end(error)
        entries.clear()
        actions.clear()

    def end(self, error: Exception) -> None:
        """Keep nothing more."""
        if not self._has_ended:
            self._has_ended = True
            self._on_error(error)

    def report(
        self, name: str, now_ns: int, given: Sequence[Any], named: Mapping[str, Any], actions: Sequence[Any]
    ) -> None:
        """As `close`, for arguments of any kind."""
        try:
            entry = name, now_ns, *self._held(given, named)
        except Exception as error:
            self.end(error)
        else:
            self.close(entry, actions)

    def _note_shared(self, now_ns: int) -> None:
        """Note what the driver has changed in a mapping that the node reads."""
        try:
            for path, values in self._shared.items():
                if self._shared_before.get(path) != values:
                    self._shared_before[path] = values.copy()
                    self.insert((SET, now_ns, path, _plain(values)))
        except Exception as error:
            self.end(error)

    def call(self, path: str, given: Sequence[Any], named: Mapping[str, Any]) -> None:
        """A call in the open step. The arguments are noted as they are now."""
        assert self.calls is not None
        try:
            self.calls.append((path, *self._held(given, named)))
        except Exception as error:
            self.calls.append(())
            self.end(error)

    def _held(self, given: Sequence[Any], named: Mapping[str, Any]) -> tuple[Sequence[Any], Mapping[str, Any]]:
        """Arguments as the tape may hold them. If they are large, they are packed at the end of this step."""
        if are_simple(given, named):
            return given, named
        given = [each if type(each) in SIMPLE else noted(each) for each in given]
        named = {name: noted(value) for name, value in named.items()}
        if sum(map(_size, (*given, *named.values()))) > LARGE:
            self.entries_max = 1
        return given, named

    def errand(self, place: int, result: Any) -> int:
        """The call at this place gave something that may be cancelled later, by this number."""
        assert self.calls is not None
        number = next(numbers)
        self.errands[number] = result
        self.calls[place] += (number,)
        return number

    def close(self, entry: tuple[Any, ...], actions: Sequence[Any]) -> None:
        """As `add`, for a step that may read what the driver shares."""
        if self._shared != self._shared_before:
            self._note_shared(entry[1])
        self.entries.append(entry)
        self.actions.append(actions)
        if len(self.entries) >= self.entries_max:
            self.flush()

    def told(self, number: int, outcome: Any, *, is_error: bool) -> None:
        """A function of the world outside has ended. The node is in the middle of a step."""
        try:
            self.insert((TOLD, self.now_ns, number, noted(outcome), is_error))
        except Exception as error:
            self.end(error)

    def set(self, path: str, value: Any) -> None:
        """Somebody outside gives an attribute of the node a value."""
        try:
            if type(value) is dict:
                self._shared[path] = value
            elif self.calls is None:
                self.add((SET, self.now_ns, path, _plain(value)), ())
            else:
                self.calls.append((path, _plain(value), None))
        except Exception as error:
            self.end(error)


class Asked:
    """A function or an object of the world outside that the node asks. What it tells is an input, too."""

    def __init__(self, tape: Tape, target: Any) -> None:
        self._tape, self._target = tape, target
        self.tape_number = next(numbers)

    def __call__(self, *given: Any) -> Any:
        """Ask, and note the outcome."""
        return self._ask(self._target, *given)

    def __getattr__(self, name: str) -> Any:
        return partial(self._ask, getattr(self._target, name))

    def _ask(self, function: Callable[..., Any], *given: Any) -> Any:
        try:
            outcome = function(*given)
        except Exception as error:
            self._tape.told(self.tape_number, error, is_error=True)
            raise
        self._tape.told(self.tape_number, outcome, is_error=False)
        return outcome


def asked(tape: Tape, value: Any) -> Any:
    """A value that somebody outside gives to a node: if the node can ask it for something, the answers are noted."""
    if isinstance(value, FunctionType):
        return Asked(tape, value)
    authenticator = getattr(value, "authenticator", None)
    return value if authenticator is None else replace(value, authenticator=Asked(tape, authenticator))


def checksum(actions: Sequence[Sequence[Any]]) -> int:
    """That of the actions of many steps."""
    counts, wanted = [*map(len, actions)], [*chain.from_iterable(actions)]
    if len(wanted) > MANY:
        del wanted[MANY // 2 : -MANY // 2]
    try:
        packed = _pack_actions((counts, wanted))
    except OverflowError:  # MessagePack has no numbers of more than 64 bits, and JSON has
        packed = repr((counts, wanted)).encode()
    packed = hollow(packed)
    if len(packed) > LONG:
        packed = b"%d %b %b" % (len(packed), packed[: LONG // 2], packed[-LONG // 2 :])
    return crc32(packed)


def noted(value: Any) -> Any:
    """An argument as the tape has it: plain, or an extension.

    If a value is nested too deeply, the node has refused it. So the replay may get anything else in its place.
    """
    if type(value) in PLAIN:
        return _plain(value)
    if callable(value) and not isinstance(value, type | Struct):
        return _stranger(value)
    try:
        return _plain(value)
    except RecursionError:
        return msgpack.Ext(STRANGER, b"0")


def are_simple(given: Sequence[Any], named: Mapping[str, Any]) -> bool:
    """True if the tape may hold these arguments as they are: they cannot change, and take little memory."""
    return (
        SIMPLE.issuperset(map(type, given))
        and SIMPLE.issuperset(map(type, named.values()))
        and sum(map(getsizeof, given)) <= LARGE
    )


def _frozen(given: Iterable[Any], named: Mapping[str, Any]) -> tuple[Sequence[Any], Mapping[str, Any]]:
    return [*map(noted, given)], {name: noted(value) for name, value in named.items()}


def _plain(value: Any) -> Any:
    if type(value) is msgpack.Ext or (type(value) in PLAIN and not _is_long(value)):
        return value
    return msgpack.Ext(FROZEN, freeze(value))


def _size(value: Any) -> int:
    return memoryview(value.data).nbytes if type(value) is msgpack.Ext else getsizeof(value)


def _is_long(value: Any) -> bool:
    """True for a number that MessagePack does not have."""
    return type(value) is int and value.bit_length() > 63


def _packed(entries: list[tuple[Any, ...]]) -> bytes:
    """A copy of what the encoder gives, because that has up to half as much again of unused room at its end."""
    try:
        packed = _pack(entries)
    except OverflowError:
        packed = _pack([_without_long(*entry) if entry[0] == STEP else entry for entry in entries])
    return memoryview(packed).tobytes()


def _without_long(name: str, now_ns: int, calls: Iterable[tuple[Any, ...]]) -> tuple[Any, ...]:
    """A step of programs whose calls may have numbers that MessagePack does not have."""
    kept = [each if each[2] is None else (each[0], *_frozen(*each[1:3]), *each[3:]) for each in calls]
    return name, now_ns, kept


def _stranger(function: Any) -> msgpack.Ext:
    if type(function) is partial and is_of_driver(function.func):
        return ANSWER
    return msgpack.Ext(STRANGER, b"%d" % _number(function))


def _number(function: Any) -> int:
    """By this number a replay knows a function again, if it is given twice. 0: there is none."""
    if not isinstance(function, partial | FunctionType | Asked):
        return 0
    known: int | None = function.__dict__.get("tape_number")
    if known is None:
        known = function.__dict__["tape_number"] = next(numbers)
    return known


_pack = msgpack.Encoder(enc_hook=_stranger).encode
_pack_actions = msgpack.Encoder(enc_hook=repr).encode
ANSWER = msgpack.Ext(STRANGER, b"0")  # for whom a program waits: the node gets this function only once
