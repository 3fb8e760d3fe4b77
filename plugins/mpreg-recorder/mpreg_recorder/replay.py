"""Deterministic replay of a node from its snapshot and its input log."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import reduce
from typing import Any, NamedTuple

from msgspec import convert, msgpack

from mpreg_core import Endpoint, Identity
from mpreg_recorder.allowlist import NotAllowedError
from mpreg_recorder.input_log import EXTERNAL, FROZEN, HANDLES, RESULT, SET, STEP, Segment, checksum
from mpreg_recorder.proxy import INPUTS, PLAIN_INPUTS, is_part
from mpreg_recorder.serialization import ExternalStub, thaw

METHODS = frozenset((*INPUTS, *PLAIN_INPUTS))
"""The methods of a node that a log entry may name, beside those that `Replay` handles itself."""

Observer = Callable[["Step"], object]


class Step(NamedTuple):
    """One entry of the input log, and the actions that the node returned for it."""

    now_ns: int
    name: str
    arguments: Sequence[Any]
    actions: Sequence[Any]


class Replay:
    """A thawed node, `core`. `differs_ns` is the start of the first segment whose checksum differed, or None."""

    def __init__(self, frozen: bytes) -> None:
        self._stubs: dict[int, ExternalStub] = {}
        self._fed: list[ExternalStub] = []
        self.core = thaw(frozen, self._stubs)
        self._handles: dict[int, Any] = vars(self.core).pop(HANDLES, {})
        self.differs_ns: int | None = None
        self._decoder = msgpack.Decoder(ext_hook=self._extension)

    def run(self, segments: Iterable[Segment], observer: Observer = lambda step: None) -> None:
        """Apply all segments. `observer` is called after each step."""
        for step in self.steps(segments):
            observer(step)

    def steps(self, segments: Iterable[Segment]) -> Iterator[Step]:
        """Apply one entry after the other, and yield each step after it was taken."""
        for segment in segments:
            actions = []
            for name, now_ns, *arguments in self._decoder.decode(segment.entries):
                wanted = self._apply(name, now_ns, arguments)
                actions.append(wanted)
                yield Step(now_ns, name, arguments, wanted)
            if self.differs_ns is None and checksum(actions) != segment.checksum:
                self.differs_ns = segment.begun_ns

    def _apply(self, name: str, now_ns: int, arguments: Sequence[Any]) -> Sequence[Any]:
        core = self.core
        if name == "on_frames":
            plane, source, frames, lane, identity = arguments
            known = None if identity is None else convert(identity, Identity)
            actions: Sequence[Any] = core.on_frames(now_ns, plane, Endpoint(*source), frames, lane, known)
        elif name == "on_handled":
            actions = core.on_handled(now_ns, *arguments[:4], delivered=arguments[4], headers=b"".join(arguments[5:]))
        elif name == RESULT:
            number, outcome, is_error = arguments
            stub = self._stubs.setdefault(number, ExternalStub(number))
            stub.outcomes.append((outcome, is_error))
            self._fed.append(stub)
            return ()
        elif name == SET:
            self._set(*arguments)
            return ()
        elif name == STEP:
            core.step(now_ns)
            for call in arguments[0]:
                self._call(*call)
            actions = core.finish()
        elif name not in METHODS:
            raise NotAllowedError(f"the recording has a step {name!r:.100}, which no node has")
        else:
            given, named = arguments
            actions = getattr(core, name)(now_ns, *given, **named)
        while self._fed:  # what is left was read between two steps, and is out of date for a later one
            self._fed.pop().outcomes.clear()
        return actions

    def _call(self, path: str, given: Any, named: Mapping[str, Any] | None, number: int = 0) -> None:
        if named is None:
            return self._set(path, given)
        function = self.function(path)
        try:
            result = function(*given, **named)
        except Exception:  # the recorded call raised, too
            return
        if number:
            self._handles[number] = result

    def _set(self, path: str, value: Any) -> None:
        *steps, name = path.split("/")
        setattr(_part(self._find(steps), path), _public(name), value)

    def function(self, path: str) -> Callable[..., Any]:
        """Return the method of the node at the path of a call."""
        *steps, name = path.split("/")
        found: Callable[..., Any] = getattr(_part(self._find(steps), path), _public(name))
        return found

    def _find(self, steps: Sequence[str]) -> Any:
        if steps[0] == HANDLES:
            return reduce(_inside, steps[2:], self._handles[int(steps[1])])
        return reduce(_inside, steps, self.core)

    def _extension(self, code: int, data: memoryview) -> Any:
        if code == FROZEN:
            return thaw(data, self._stubs)
        assert code == EXTERNAL
        number = int(bytes(data))
        return self._stubs.setdefault(number, ExternalStub(number)) if number else ExternalStub(0)


def _inside(part: Any, name: str) -> Any:
    return part[name] if type(part) is dict else getattr(part, _public(name))


def _part(found: Any, path: str) -> Any:
    kind: Any = type(found)
    if not is_part(kind):
        raise NotAllowedError(f"the recording calls {path!r:.100}, which is no part of a node")
    return found


def _public(name: str) -> str:
    if name.startswith("_"):
        raise NotAllowedError(f"the recording names {name!r:.100}, which no program does")
    return name
