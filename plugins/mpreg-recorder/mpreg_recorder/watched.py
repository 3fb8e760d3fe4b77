"""What a driver gets instead of its node: it looks the same, and notes on a tape all that goes in.

Two things go in. The driver reports what happens: `on_frames`, `on_deadline` and so on. Programs call the parts of the
node within a step: `with driver.step() as core: core.registry.serve("x")`. Such a call is noted by the path of its
function and its arguments. What programs only read is not noted.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import cache
from operator import attrgetter, is_not
from types import MethodType
from typing import Any

from msgspec import Struct

from mpreg_recorder.freezing import is_of_driver
from mpreg_recorder.parts import hollow
from mpreg_recorder.tape import ANSWER, ERRANDS, LARGE, PLAIN, SET, STEP, Tape, are_simple, asked, noted

INPUTS = (
    "start", "drain", "resume", "leave", "on_closed", "on_dropped", "on_evidence", "on_unsent",
    "on_persisted", "on_refused", "on_answer", "on_checked", "on_resolved", "on_address",
)  # fmt: skip
"""Methods of a node that are a whole step. The first argument is the time. The most frequent ones are not here: they
have functions of their own, which take less time.
"""

READS = frozenset(("registry/split_target", "leases/lease"))
"""Frequent calls that change nothing. Nobody needs to make them again."""


CLOCKS = {name: f"state/{name}" for name in ("lag_ns", "system_offset_ns")}
"""Paths of what the driver sets each second, between two steps. At rest, this is a fifth of all that goes in."""


class Part:
    """A part of a node, as programs see it. Reading an attribute gives what the node has; calls in a step are noted."""

    def __init__(self, tape: Tape, target: Any, path: str) -> None:
        self.__dict__.update(_tape=tape, _target=target, _path=path, _inner={})

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._target, name)
        kind: Any = type(value)
        if kind in PLAIN:
            return value
        if kind is MethodType:
            value = self.__dict__[name] = _noted(self._tape, value, f"{self._path}{name}")
        elif is_part(kind):
            inner: Part | None = self._inner.get(name)
            if inner is None or inner._target is not value:
                inner = self._inner[name] = Part(self._tape, value, f"{self._path}{name}/")
            return inner
        elif _has_parts(value):
            return Parts(self._tape, value, f"{self._path}{name}/")
        return value

    def __setattr__(self, name: str, value: Any) -> None:
        if type(value) not in PLAIN:
            value = asked(self._tape, value)
        setattr(self._target, name, value)
        self._tape.set(f"{self._path}{name}", value)

    def __len__(self) -> int:
        return len(self._target)

    def __bool__(self) -> bool:
        return bool(self._target)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._target)


class Parts(Mapping[str, Part]):
    """Parts by name, such as those of each pool."""

    def __init__(self, tape: Tape, targets: Mapping[str, Any], path: str) -> None:
        self._tape, self._targets, self._path = tape, targets, path

    def __getitem__(self, name: str) -> Part:
        return Part(self._tape, self._targets[name], f"{self._path}{name}/")

    def __iter__(self) -> Iterator[str]:
        return iter(self._targets)

    def __len__(self) -> int:
        return len(self._targets)


class State(Part):
    """The state of a node. There the driver says that the node has ended. If it had not left before, `on_end` hears."""

    def __init__(self, tape: Tape, target: Any, on_end: Callable[[], object]) -> None:
        super().__init__(tape, target, "state/")
        self.__dict__["_on_end"] = on_end

    life = property(attrgetter("_target.life"))  # each command of a program asks for it

    def __setattr__(self, name: str, value: Any) -> None:
        if name in CLOCKS:
            setattr(self._target, name, value)
            self._tape.insert((SET, self._tape.now_ns, CLOCKS[name], value))
            return
        is_end = name == "life" and self._target.life != value
        super().__setattr__(name, value)
        if is_end:
            self._on_end()


class WatchedNode:
    """The node itself. Its parts never change, so each is looked up at the start.

    It has no `__getattr__`: Python finds all attributes of a class with one more slowly.
    """

    state: Any

    def __init__(self, tape: Tape, core: Any, on_end: Callable[[], object] = lambda: None) -> None:
        self._tape, self._core = tape, core
        self.next_deadline, self.may_stop = core.next_deadline, core.may_stop
        for name, part in vars(core).items():
            kind: Any = type(part)
            if is_part(kind):
                setattr(self, name, Part(tape, part, f"{name}/"))
        self.itself, self.state = core, State(tape, core.state, on_end)
        self.state.__dict__["core_errors"] = core.state.core_errors  # whoever shows events looks there each time
        self.state.__dict__["emit"] = _emit(tape, core.state.emit)
        self.requests: Any = self.requests
        self.requests.__dict__["ask"] = _request(tape, core.requests.ask)
        self.on_frames, self.on_handled = _frames(tape, core.on_frames), _handled(tape, core.on_handled)
        self.on_deadline = _deadline(tape, core.on_deadline)
        self.step, self.finish = _begun(tape, core.step, self.state), _ended(tape, core.finish)
        self.__dict__.update({name: _input(tape, name, getattr(core, name)) for name in INPUTS})

    @property
    def was_refused(self) -> bool:
        """That of the node."""
        refused: bool = self._core.was_refused
        return refused

    @property
    def brought(self) -> Mapping[str, Any]:
        """The features that distributions brought."""
        return Parts(self._tape, self._core.brought, "brought/")


def real(part: Any) -> Any:
    """The part itself, for whoever has to do with no step of the node."""
    return part._target if isinstance(part, Part) else part


@cache
def is_part(kind: type) -> bool:
    """True for the objects of a node that change."""
    if not kind.__module__.startswith("mpreg_") or issubclass(kind, Struct | tuple | BaseException):
        return False
    parameters = getattr(kind, "__dataclass_params__", None)
    return parameters is None or not parameters.frozen


def _has_parts(value: object) -> bool:
    """True for parts by name."""
    name, part = next(iter(value.items()), (None, None)) if type(value) is dict else (None, None)
    kind: Any = type(part)
    return type(name) is str and is_part(kind)


def _input(tape: Tape, name: str, call: Callable[..., list[Any]]) -> Callable[..., list[Any]]:
    def reported(now_ns: int, *given: Any, **named: Any) -> list[Any]:
        actions = call(now_ns, *given, **named)
        tape.report(name, now_ns, given, named, actions)
        return actions

    return reported


def _deadline(tape: Tape, on_deadline: Callable[[int], list[Any]]) -> Callable[[int], list[Any]]:
    close = tape.close

    def reported(now_ns: int) -> list[Any]:
        actions = on_deadline(now_ns)
        close(("on_deadline", now_ns, (), {}), actions)
        return actions

    return reported


def _frames(tape: Tape, on_frames: Callable[..., list[Any]]) -> Callable[..., list[Any]]:
    entries, note, note_actions = tape.entries, tape.entries.append, tape.actions.append

    def reported(
        now_ns: int, plane: str, source: Any, frames: Any, lane: str = "stream", identity: Any = None
    ) -> list[Any]:
        actions = on_frames(now_ns, plane, source, frames, lane, identity)
        heard = len(frames[0]) if len(frames) == 1 else sum(map(len, frames))
        kept = frames if heard <= LARGE else [*map(hollow, frames)]
        note(("on_frames", now_ns, plane, source, kept, lane, identity))
        note_actions(actions)
        if heard > LARGE:
            tape.flush(repeats=plane == "gossip" or any(map(is_not, kept, frames)))
        elif len(entries) >= tape.entries_max:
            tape.flush()
        return actions

    return reported


def _handled(tape: Tape, on_handled: Callable[..., list[Any]]) -> Callable[..., list[Any]]:
    entries, note, note_actions = tape.entries, tape.entries.append, tape.actions.append

    def reported(
        now_ns: int, call: str, code: str, payload: bytes, message: str = "", *, delivered: bool = True
    ) -> list[Any]:
        actions = on_handled(now_ns, call, code, payload, message, delivered=delivered)
        kept = hollow(payload) if len(payload) > LARGE else payload
        note(("on_handled", now_ns, call, code, kept, message, delivered))
        note_actions(actions)
        if len(entries) >= tape.entries_max or len(payload) > LARGE:
            tape.flush(repeats=kept is not payload)
        return actions

    return reported


def _request(tape: Tape, ask: Callable[..., str]) -> Callable[..., str]:
    """By far the most frequent call of programs. None of its arguments can change.

    The tape does not hold `answer`: it leads to the outcome, and all that memory would be free only much later.
    """

    def asked(answer: Any, *given: Any, **named: Any) -> str:
        calls = tape.calls
        if calls is not None:
            who = ANSWER if is_of_driver(getattr(answer, "func", None)) else noted(answer)
            calls.append(("requests/ask", (who, *given), named))
            if len(given[1]) > LARGE:  # the payload
                tape.entries_max = 1
        return ask(answer, *given, **named)

    return asked


def _emit(tape: Tape, emit: Callable[[Any, Any], None]) -> Callable[[Any, Any], None]:
    """Every two seconds, a node hears how well it is. This is mostly the same, so it is frozen once."""
    latest: Any = None
    noted_then: tuple[Any, ...] = ()

    def emitted(stack: Any, event: Any) -> None:
        nonlocal latest, noted_then
        if tape.calls is not None:
            if latest == (stack, event):
                tape.calls.append(noted_then)
            else:
                tape.call("state/emit", (stack, event), {})
                latest, noted_then = (stack, event), tape.calls[-1]
        emit(stack, event)

    return emitted


def _begun(tape: Tape, step: Callable[[int], object], state: State) -> Callable[[int], State]:
    def begun(now_ns: int) -> State:
        tape.now_ns, tape.calls = now_ns, []
        step(now_ns)
        return state

    return begun


def _ended(tape: Tape, finish: Callable[[], list[Any]]) -> Callable[[], list[Any]]:
    close = tape.close

    def ended() -> list[Any]:
        actions = finish()
        calls, tape.calls = tape.calls, None
        close((STEP, tape.now_ns, calls), actions)
        return actions

    return ended


def _noted(tape: Tape, call: Callable[..., Any], path: str) -> Callable[..., Any]:
    """A method of a part. Outside a step, it only reads. A program may cancel later what it gets, so that is a part."""

    if path in READS:
        return call

    def called(*given: Any, **named: Any) -> Any:
        calls = tape.calls
        if calls is None:
            return call(*given, **named)
        place = len(calls)
        if are_simple(given, named):
            calls.append((path, given, named))
        else:
            tape.call(path, given, named)
        result = call(*given, **named)
        if type(result) in PLAIN or not hasattr(type(result), "cancel"):
            return result
        return Part(tape, result, f"{ERRANDS}/{tape.errand(place, result)}/")

    return called
