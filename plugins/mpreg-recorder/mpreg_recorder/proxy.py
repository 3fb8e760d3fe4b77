"""Recording proxy of a node: it has the node's interface, and appends every input to the input log.

There are two kinds of input. The driver reports what happens: `on_frames`, `on_deadline` and so on. Programs call the
parts of the node within a step: `with driver.step() as core: core.registry.serve("x")`. Such a call is logged by the
path of its method and its arguments. Reads are not logged.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import cache
from operator import attrgetter, is_not
from types import MethodType
from typing import Any

from msgspec import Struct

from mpreg_recorder.chunks import FRAME_HEAD_BYTES, zero_chunks
from mpreg_recorder.input_log import (
    ANSWER,
    HANDLES,
    LARGE,
    PLAIN,
    SET,
    STEP,
    InputLog,
    are_simple,
    noted,
    record_results,
)
from mpreg_recorder.serialization import is_of_driver

INPUTS = (
    "start", "drain", "resume", "leave", "on_closed", "on_dropped", "on_evidence", "on_unsent",
    "on_refused", "on_answer", "on_checked", "on_resolved", "on_address",
)  # fmt: skip
"""Methods of a node that are a whole step. The first argument is the time.

The most frequent ones are not listed: they have faster wrappers of their own.
"""

PLAIN_INPUTS = ("on_deadline", "on_persisted")
"""Frequent ones whose arguments are numbers and short strings, which need no check and no copy."""

READS = frozenset(("registry/split_target", "leases/lease"))
"""Frequent calls that change nothing, and so are not logged."""


CLOCKS = {name: f"state/{name}" for name in ("lag_ns", "system_offset_ns", "interrupted_call")}
"""Paths of the attributes that the driver sets by its clock: a fifth of an idle node's inputs.

`interrupted_call` is set during a step. It is logged before that step, so a replay knows it in time.
"""


class PartProxy:
    """Proxy of a part of a node. Reads pass through; assignments, and calls within a step, are logged."""

    def __init__(self, log: InputLog, target: Any, path: str) -> None:
        self.__dict__.update(_input_log=log, _target=target, _path=path, _inner={})

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._target, name)
        kind: Any = type(value)
        if kind in PLAIN:
            return value
        if kind is MethodType:
            value = self.__dict__[name] = _recorded_method(self._input_log, value, f"{self._path}{name}")
        elif is_part(kind):
            inner: PartProxy | None = self._inner.get(name)
            if inner is None or inner._target is not value:
                inner = self._inner[name] = PartProxy(self._input_log, value, f"{self._path}{name}/")
            return inner
        elif _has_parts(value):
            return PartsProxy(self._input_log, value, f"{self._path}{name}/")
        return value

    def __setattr__(self, name: str, value: Any) -> None:
        if type(value) not in PLAIN:
            value = record_results(self._input_log, value)
        setattr(self._target, name, value)
        self._input_log.set(f"{self._path}{name}", value)

    def __len__(self) -> int:
        return len(self._target)

    def __bool__(self) -> bool:
        return bool(self._target)

    def __iter__(self) -> Iterator[Any]:
        items: Iterator[Any] = iter(self._target)
        return items


class PartsProxy(Mapping[str, PartProxy]):
    """Proxy of a mapping of parts, such as those of each pool."""

    def __init__(self, log: InputLog, targets: Mapping[str, Any], path: str) -> None:
        self._input_log, self._targets, self._path = log, targets, path

    def __getitem__(self, name: str) -> PartProxy:
        return PartProxy(self._input_log, self._targets[name], f"{self._path}{name}/")

    def __iter__(self) -> Iterator[str]:
        return iter(self._targets)

    def __len__(self) -> int:
        return len(self._targets)


class StateProxy(PartProxy):
    """Proxy of the node's state. It calls `on_end` if the driver marks the node as ended before it has left."""

    def __init__(self, log: InputLog, target: Any, on_end: Callable[[], object]) -> None:
        super().__init__(log, target, "state/")
        self.__dict__["_on_end"] = on_end

    phase = property(attrgetter("_target.phase"))  # read for each command of a program

    def __setattr__(self, name: str, value: Any) -> None:
        if name in CLOCKS:
            setattr(self._target, name, value)
            self._input_log.insert((SET, self._input_log.now_ns, CLOCKS[name], value))
            return
        is_end = name == "phase" and self._target.phase != value
        super().__setattr__(name, value)
        if is_end:
            self._on_end()


class NodeProxy:
    """Proxy of the node itself. Its parts never change, so each is looked up once.

    It has no `__getattr__`, which would slow down every attribute lookup of the class.
    """

    state: Any

    def __init__(self, log: InputLog, core: Any, on_end: Callable[[], object] = lambda: None) -> None:
        self._input_log, self._core = log, core
        self.next_deadline, self.may_stop = core.next_deadline, core.may_stop
        for name, part in vars(core).items():
            kind: Any = type(part)
            if is_part(kind):
                setattr(self, name, PartProxy(log, part, f"{name}/"))
        self.itself, self.state = core, StateProxy(log, core.state, on_end)
        self.state.__dict__["core_errors"] = core.state.core_errors  # event consumers read it on every poll
        self.state.__dict__["emit"] = _emit(log, core.state.emit)
        self.requests: Any = self.requests
        self.requests.__dict__["ask"] = _request(log, core.requests.ask)
        self.on_frames, self.on_handled = _frames(log, core.on_frames), _handled(log, core.on_handled)
        self.step, self.finish = _step(log, core.step, self.state), _finish(log, core.finish)
        self.__dict__.update({name: _input(log, name, getattr(core, name)) for name in INPUTS})
        self.__dict__.update({name: _plain_input(log, name, getattr(core, name)) for name in PLAIN_INPUTS})

    @property
    def was_refused(self) -> bool:
        """The node's `was_refused`."""
        refused: bool = self._core.was_refused
        return refused

    @property
    def plugin_features(self) -> Mapping[str, Any]:
        """The features of plugins, by name."""
        return PartsProxy(self._input_log, self._core.plugin_features, "plugin_features/")


def unwrap(part: Any) -> Any:
    """Return the part behind a proxy, for use outside the steps of the node."""
    return part._target if isinstance(part, PartProxy) else part


@cache
def is_part(kind: type) -> bool:
    """True for the classes of a node's mutable objects."""
    if not kind.__module__.startswith("mpreg_") or issubclass(kind, Struct | tuple | BaseException):
        return False
    parameters = getattr(kind, "__dataclass_params__", None)
    return parameters is None or not parameters.frozen


def _has_parts(value: object) -> bool:
    """True for a mapping of names to parts."""
    name, part = next(iter(value.items()), (None, None)) if type(value) is dict else (None, None)
    kind: Any = type(part)
    return type(name) is str and is_part(kind)


def _input(log: InputLog, name: str, call: Callable[..., list[Any]]) -> Callable[..., list[Any]]:
    def reported(now_ns: int, *given: Any, **named: Any) -> list[Any]:
        actions = call(now_ns, *given, **named)
        log.report(name, now_ns, given, named, actions)
        return actions

    return reported


def _plain_input(log: InputLog, name: str, call: Callable[..., list[Any]]) -> Callable[..., list[Any]]:
    close = log.close

    def reported(now_ns: int, *given: Any) -> list[Any]:
        actions = call(now_ns, *given)
        close((name, now_ns, given, {}), actions)
        return actions

    return reported


def _frames(log: InputLog, on_frames: Callable[..., list[Any]]) -> Callable[..., list[Any]]:
    entries, note, note_actions = log.entries, log.entries.append, log.actions.append

    def reported(
        now_ns: int, plane: str, source: Any, frames: Any, lane: str = "stream", identity: Any = None
    ) -> list[Any]:
        actions = on_frames(now_ns, plane, source, frames, lane, identity)
        note_actions(actions)
        size = sum(map(len, frames))
        if size > LARGE and (plane != "routing" or size > 4 * LARGE or max(map(len, frames)) > LARGE):
            kept = [zero_chunks(frame, FRAME_HEAD_BYTES) for frame in frames]
            note(("on_frames", now_ns, plane, source, kept, lane, identity))
            log.flush(repeats=plane == "gossip" or any(map(is_not, kept, frames, strict=True)))
        else:
            note(("on_frames", now_ns, plane, source, frames, lane, identity))
            if len(entries) >= log.entries_max:
                log.flush()
        return actions

    return reported


def _handled(log: InputLog, on_handled: Callable[..., list[Any]]) -> Callable[..., list[Any]]:
    entries, note, note_actions = log.entries, log.entries.append, log.actions.append

    def reported(
        now_ns: int,
        call: str,
        code: str,
        payload: bytes,
        message: str = "",
        *,
        delivered: bool = True,
        headers: bytes = b"",
    ) -> list[Any]:
        actions = on_handled(now_ns, call, code, payload, message, delivered=delivered, headers=headers)
        kept = zero_chunks(payload, FRAME_HEAD_BYTES) if len(payload) > LARGE else payload
        note(("on_handled", now_ns, call, code, kept, message, delivered, headers))
        note_actions(actions)
        if len(entries) >= log.entries_max or len(payload) > LARGE:
            log.flush(repeats=kept is not payload)
        return actions

    return reported


def _request(log: InputLog, ask: Callable[..., str]) -> Callable[..., str]:
    """Wrap the sending of a request, by far the most frequent call of programs. None of its arguments can change.

    The log does not hold `answer`: it refers to the outcome, whose memory would be freed only much later.
    """

    def recorded(answer: Any, *given: Any, **named: Any) -> str:
        calls = log.calls
        if calls is not None:
            who = ANSWER if is_of_driver(getattr(answer, "func", None)) else noted(answer)
            kept = given
            if len(given[1]) > LARGE:  # the payload
                kept = (given[0], zero_chunks(given[1], FRAME_HEAD_BYTES), *given[2:])
                log.entries_max, log.has_zeros = 1, kept[1] is not given[1]
            calls.append(("requests/ask", (who, *kept), named))
        return ask(answer, *given, **named)

    return recorded


def _emit(log: InputLog, emit: Callable[[Any, Any], None]) -> Callable[[Any, Any], None]:
    """Wrap `emit`. A health event comes every two seconds, and is mostly equal to the last, so it is pickled once."""
    latest: Any = None
    noted_then: tuple[Any, ...] = ()

    def emitted(stack: Any, event: Any) -> None:
        nonlocal latest, noted_then
        if log.calls is not None:
            if latest == (stack, event):
                log.calls.append(noted_then)
            else:
                log.call("state/emit", (stack, event), {})
                latest, noted_then = (stack, event), log.calls[-1]
        emit(stack, event)

    return emitted


def _step(log: InputLog, step: Callable[[int], object], state: StateProxy) -> Callable[[int], StateProxy]:
    def begun(now_ns: int) -> StateProxy:
        log.now_ns, log.calls = now_ns, []
        step(now_ns)
        return state

    return begun


def _finish(log: InputLog, finish: Callable[[], list[Any]]) -> Callable[[], list[Any]]:
    close = log.close

    def ended() -> list[Any]:
        actions = finish()
        calls, log.calls = log.calls, None
        close((STEP, log.now_ns, calls), actions)
        return actions

    return ended


def _recorded_method(log: InputLog, call: Callable[..., Any], path: str) -> Callable[..., Any]:
    """Wrap a method of a part. Outside a step it only reads. A cancellable result is proxied, too."""

    if path in READS:
        return call

    def called(*given: Any, **named: Any) -> Any:
        calls = log.calls
        if calls is None:
            return call(*given, **named)
        place = len(calls)
        if are_simple(given, named):
            calls.append((path, given, named))
        else:
            log.call(path, given, named)
        result = call(*given, **named)
        if type(result) in PLAIN or not hasattr(type(result), "cancel"):
            return result
        return PartProxy(log, result, f"{HANDLES}/{log.add_handle(place, result)}/")

    return called
