"""The input log: all inputs of a node in order, and a checksum of its actions.

During a step, the log only holds references to the inputs. They are encoded in batches, which keeps the encoder in the
CPU's caches and takes a fraction of the time. An encoded batch is a segment, and has the checksum of the node's actions
meanwhile. So a replay can check, segment by segment, that it decides the same.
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

from mpreg_client.wire.opaque import MARK
from mpreg_node.kernel.actions import Transmit
from mpreg_recorder.chunks import FRAME_HEAD_BYTES, zero_chunks
from mpreg_recorder.serialization import freeze, is_of_driver

ENTRIES = 64
"""The most entries of a segment. Held objects cost time, too: the garbage collector visits them."""

LARGE = 4_096
"""An entry that may have more bytes is encoded at once, because a few of them could hold much memory."""

MANY = 64
"""If a segment has more actions, the checksum covers their number in each step, and only the first and last ones.

A node that diverges in the middle nearly always still does so at the end: its counters and tables differ by then.
"""

LONG = 32_768
"""If the encoded actions have more bytes, the checksum covers only their length, and the first and last bytes.

The rest is nearly always the payload of a large message, which the node only forwards.
"""

STEP, SET, RESULT = "step", "set", "told"
"""Entries that are no method of a node: the calls of programs within one step, an attribute that was set from outside,
and the result of an external function that the node called.
"""

HANDLES = "errands"
"""Path of the cancellable results of calls, by number. A node in a snapshot has them as this attribute."""

EXTERNAL, FROZEN = 1, 2
"""MessagePack extension codes: an external function, and a value that `freeze` has pickled."""

PLAIN = frozenset((str, bytes, int, float, bool, type(None)))
SIMPLE = PLAIN | {partial, FunctionType, MethodType}
"""Arguments of these types need no copy: nobody changes them, and the encoder takes them as they are."""

numbers = count(1)


class Segment(NamedTuple):
    """Entries that were encoded together. `begun_ns` is the time of the first, `checksum` that of all their actions.

    `repeats`: it ends with a large frame that is worth compressing. That is gossip, of which unauthenticated peers can
    send much, or a zeroed chunk of a recording.
    """

    begun_ns: int
    entries: bytes
    checksum: int
    repeats: bool = False


class InputLog:
    """Collects entries, and passes segments to `keep` between two steps of the node.

    It also logs each change of a mapping that the driver shares with the node. If the log or `keep` raises, `on_error`
    is called once, and nothing more is kept: the log would have a gap. The node keeps running.

    `calls` are those of the open step, None outside a step. `entries` wait to be encoded; `actions` has one item for
    each. `keep` sets `is_paused` while it has no room. It then gets empty segments, which only tell the time.
    """

    def __init__(self, keep: Callable[[Segment], None], on_error: Callable[[Exception], None]) -> None:
        self._keep = keep
        self._on_error = on_error
        self._has_ended = self.is_paused = False
        self.entries: list[tuple[Any, ...]] = []
        self.actions: list[Sequence[Any]] = []
        self.entries_max = ENTRIES
        self.has_zeros = False  # the next segment ends with the zeros of a chunk
        self.now_ns = 0
        self._result: tuple[Any, Any] = None, None  # the latest, and its logged form: most are the same options
        self._shared: dict[str, dict[Any, Any]] = {}  # by path, what the driver changes by itself
        self._shared_before: dict[str, dict[Any, Any]] = {}
        self.calls: list[tuple[Any, ...]] | None = None
        self.handles: WeakValueDictionary[int, Any] = WeakValueDictionary()

    def add(self, entry: tuple[Any, ...], actions: Sequence[Any]) -> None:
        """Append an entry between two steps: the input's name, the time, and its arguments. Hot paths inline this."""
        self.entries.append(entry)
        self.actions.append(actions)
        if len(self.entries) >= self.entries_max:
            self.flush()

    def insert(self, entry: tuple[Any, ...]) -> None:
        """Append an entry without actions. It never flushes, so it may be called during a step."""
        self.entries.append(entry)
        self.actions.append(())

    def flush(self, *, repeats: bool = False) -> None:
        """Encode the waiting entries as a segment."""
        entries, actions = self.entries, self.actions
        if entries and not self._has_ended:
            try:
                segment = self._segment(repeats=repeats or self.has_zeros)
                self.entries_max, self.has_zeros = ENTRIES, False
                self._keep(segment)
            except Exception as error:
                self.end(error)
        entries.clear()
        actions.clear()

    def _segment(self, *, repeats: bool) -> Segment:
        entries = self.entries
        begun_ns = next((it[1] for it in entries if it[0] not in (SET, RESULT)), entries[0][1])  # theirs may be old
        if not self.is_paused:
            return Segment(begun_ns, _packed(entries), checksum(self.actions), repeats)
        _packed([it for it in entries if it[0] == STEP])  # the next snapshot needs the ids that this gives to functions
        return Segment(begun_ns, b"", 0)

    def end(self, error: Exception) -> None:
        """Stop logging, and report the error once."""
        if not self._has_ended:
            self._has_ended = True
            self._on_error(error)

    def report(
        self, name: str, now_ns: int, given: Sequence[Any], named: Mapping[str, Any], actions: Sequence[Any]
    ) -> None:
        """Append a whole step as `close` does, with arguments of any type."""
        try:
            entry = name, now_ns, *self._retainable(given, named)
        except Exception as error:
            self.end(error)
        else:
            self.close(entry, actions)

    def _note_shared(self, now_ns: int) -> None:
        """Log the driver's changes to the mappings that it shares with the node."""
        try:
            for path, values in self._shared.items():
                if self._shared_before.get(path) != values:
                    self._shared_before[path] = values.copy()
                    self.insert((SET, now_ns, path, _plain(values)))
        except Exception as error:
            self.end(error)

    def call(self, path: str, given: Sequence[Any], named: Mapping[str, Any]) -> None:
        """Log a call in the open step, with the arguments as they are now."""
        assert self.calls is not None
        try:
            self.calls.append((path, *self._retainable(given, named)))
        except Exception as error:
            self.calls.append(())
            self.end(error)

    def _retainable(self, given: Sequence[Any], named: Mapping[str, Any]) -> tuple[Sequence[Any], Mapping[str, Any]]:
        """Return arguments that cannot change any more. If they are large, flush at the end of this step."""
        if are_simple(given, named):
            return given, named
        given = [each if type(each) in SIMPLE else noted(each) for each in given]
        named = {name: noted(value) for name, value in named.items()}
        if sum(map(_size, (*given, *named.values()))) > LARGE:
            self.entries_max = 1
        return given, named

    def add_handle(self, place: int, result: Any) -> int:
        """Register the cancellable result of the call at index `place`, and return its number."""
        assert self.calls is not None
        number = next(numbers)
        self.handles[number] = result
        self.calls[place] += (number,)
        return number

    def close(self, entry: tuple[Any, ...], actions: Sequence[Any]) -> None:
        """Append an entry as `add` does, for a step that may read the driver's shared mappings."""
        if self._shared != self._shared_before:
            self._note_shared(entry[1])
        self.entries.append(entry)
        self.actions.append(actions)
        if len(self.entries) >= self.entries_max:
            self.flush()

    def add_result(self, number: int, outcome: Any, *, is_error: bool) -> None:
        """Log the result of an external function, during a step."""
        try:
            if outcome is not self._result[0] or not (isinstance(outcome, Struct) and outcome.__struct_config__.frozen):
                self._result = outcome, noted(outcome)
            self.insert((RESULT, self.now_ns, number, self._result[1], is_error))
        except Exception as error:
            self.end(error)

    def set(self, path: str, value: Any) -> None:
        """Log that an attribute of the node was set from outside."""
        try:
            if type(value) is dict:
                self._shared[path] = value
            elif self.calls is None:
                self.add((SET, self.now_ns, path, _plain(value)), ())
            else:
                self.calls.append((path, _plain(value), None))
        except Exception as error:
            self.end(error)


class RecordedExternal:
    """Wraps a function or object outside the node, and logs its results: they are inputs, too."""

    def __init__(self, log: InputLog, target: Any) -> None:
        self._log, self._target = log, target
        self.external_id = next(numbers)

    def __call__(self, *given: Any) -> Any:
        """Call the target, and log the outcome."""
        return self._call(self._target, *given)

    def __getattr__(self, name: str) -> Any:
        return partial(self._call, getattr(self._target, name))

    def _call(self, function: Callable[..., Any], *given: Any) -> Any:
        try:
            outcome = function(*given)
        except Exception as error:
            self._log.add_result(self.external_id, error, is_error=True)
            raise
        self._log.add_result(self.external_id, outcome, is_error=False)
        return outcome


def record_results(log: InputLog, value: Any) -> Any:
    """Wrap a function, or the authenticator of a value, so that its results are logged. Other values pass."""
    if isinstance(value, FunctionType):
        return RecordedExternal(log, value)
    authenticator = getattr(value, "authenticator", None)
    return value if authenticator is None else replace(value, authenticator=RecordedExternal(log, authenticator))


def checksum(actions: Sequence[Sequence[Any]]) -> int:
    """Return the checksum of the actions of a segment's steps."""
    counts, wanted = [*map(len, actions)], [*chain.from_iterable(actions)]
    if len(wanted) > MANY:
        del wanted[MANY // 2 : -MANY // 2]
    wanted = [_abridged(it) if type(it) is Transmit and len(it.frame) > LONG else it for it in wanted]
    try:
        packed = _pack_actions((counts, wanted))
    except OverflowError:  # MessagePack has no numbers of more than 64 bits, and JSON has
        packed = repr((counts, wanted)).encode()
    packed = zero_chunks(packed)
    if len(packed) > LONG:
        packed = b"%d %b %b" % (len(packed), packed[: LONG // 2], packed[-LONG // 2 :])
    return crc32(packed)


def _abridged(action: Transmit) -> tuple[object, ...]:
    """Return a large frame's destination, length and beginning, without a chunk."""
    return action.to, action.plane, len(action.frame), action.frame[:FRAME_HEAD_BYTES].partition(MARK)[0]


def noted(value: Any) -> Any:
    """Return an argument in its logged form: plain, or a MessagePack extension.

    If a value is nested too deeply, the node has refused it. So the replay may get anything else in its place.
    """
    if type(value) in PLAIN:
        return _plain(value)
    if callable(value) and not isinstance(value, type | Struct):
        return _external(value)
    try:
        return _plain(value)
    except RecursionError:
        return msgpack.Ext(EXTERNAL, b"0")


def are_simple(given: Sequence[Any], named: Mapping[str, Any]) -> bool:
    """True if the log may hold these arguments as they are: they cannot change, and take little memory."""
    return (
        SIMPLE.issuperset(map(type, given))
        and (not named or SIMPLE.issuperset(map(type, named.values())))
        and sum(map(getsizeof, filter(None, given))) <= LARGE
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
    """Encode entries. The result is copied, because the encoder's buffer has up to 50 % of unused space."""
    try:
        packed = _pack(entries)
    except OverflowError:
        packed = _pack([_without_long(*entry) if entry[0] == STEP else entry for entry in entries])
    return memoryview(packed).tobytes()


def _without_long(name: str, now_ns: int, calls: Iterable[tuple[Any, ...]]) -> tuple[Any, ...]:
    """Return a step of calls in which integers too long for MessagePack are pickled."""
    kept = [each if each[2] is None else (each[0], *_frozen(*each[1:3]), *each[3:]) for each in calls]
    return name, now_ns, kept


def _external(function: Any) -> msgpack.Ext:
    if type(function) is partial and is_of_driver(function.func):
        return ANSWER
    return msgpack.Ext(EXTERNAL, b"%d" % _number(function))


def _number(function: Any) -> int:
    """Return the id by which a replay recognizes a function that is passed twice, or 0 if it can have none."""
    if not isinstance(function, partial | FunctionType | RecordedExternal):
        return 0
    known: int | None = function.__dict__.get("external_id")
    if known is None:
        known = function.__dict__["external_id"] = next(numbers)
    return known


_pack = msgpack.Encoder(enc_hook=_external).encode
_pack_actions = msgpack.Encoder(enc_hook=repr).encode
ANSWER = msgpack.Ext(EXTERNAL, b"0")  # a program's reply callback: the node gets it only once, so it needs no id
