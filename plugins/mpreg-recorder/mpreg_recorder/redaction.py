"""Redaction: a copy of a recording without its secrets, which can still be replayed.

The real node and one that receives the pseudonyms run side by side. So the copy has the checksums of the second node's
actions, and the steps in which the two differ are known.
"""

from collections.abc import Sequence
from functools import cache
from inspect import signature
from typing import Any, NamedTuple

from msgspec import msgpack, structs

from mpreg_client.wire import services
from mpreg_core import DECODE_ERRORS, Occurrence
from mpreg_node.wire.seal import Sealer
from mpreg_recorder.input_log import FROZEN, PLAIN, RESULT, SET, STEP, Segment, checksum, noted
from mpreg_recorder.pseudonymizer import MARK, Pseudonymizer
from mpreg_recorder.recording import Recording
from mpreg_recorder.replay import Replay
from mpreg_recorder.serialization import thaw

OF_NODES = "mpreg."
"""Prefix of the built-in services of every node."""

MARKED = bytes((MARK,))

_encoder = msgpack.Encoder(enc_hook=repr)


class Redacted(NamedTuple):
    """A redacted recording. In `others` of its `steps`, the node acts otherwise than the real one."""

    recording: Recording
    steps: int
    others: int


def redact(recording: Recording, secret: bytes) -> Redacted:
    """Return a copy without keys, tokens and payloads. The pseudonyms derive from `secret`: discard it afterwards."""
    real, pseudonymizer = Replay(recording.frozen), Pseudonymizer(secret)
    _learn(pseudonymizer, real.core)
    frozen = pseudonymizer.frozen(recording.frozen)
    run = _Run(pseudonymizer, real, Replay(frozen))
    segments = [run.redact_segment(segment) for segment in recording.segments]
    return Redacted(structs.replace(recording, frozen=frozen, segments=segments), run.steps, run.others)


def _learn(pseudonymizer: Pseudonymizer, core: Any) -> None:
    """Collect the keys of the pools, and the hashes over all items that they hold."""
    for stack in core.state.lowest_first():
        pseudonymizer.secrets.update(stack.keys)
        for hosted in stack.hosted:
            pseudonymizer.kept.add(hosted.sealer._channel)
        items = type(stack.items)(lambda item: True)
        for item in stack.items._items.values():
            items.put(type(item)(*pseudonymizer.item(structs.astuple(item))))
        for stamp in stack.items._seen | stack.items._seen_before:
            pseudonymizer.hash(stamp)  # of messages that are gone
        _pair(pseudonymizer, stack.items, items)
        pseudonymizer.numbers.update((leaf, items._leaves[place]) for place, leaf in stack.items._leaves.items())


def _pair(pseudonymizer: Pseudonymizer, real: Any, other: Any) -> None:
    pseudonymizer.numbers.update(zip((real.root(), *real.branches()), (other.root(), *other.branches()), strict=True))
    pseudonymizer.numbers.pop(0, None)


class _Run:
    """The real and the redacted node, replayed in lockstep."""

    def __init__(self, pseudonymizer: Pseudonymizer, real: Replay, other: Replay) -> None:
        self._pseudonymizer = pseudonymizer
        self._real, self._other = real, other
        self._roots: dict[str, int] = {}
        self._own: set[str] = set()  # the requests of this node to services that every node has
        self._parameters = cache(lambda path: [*signature(real.function(path)).parameters])
        self.steps = self.others = 0

    def redact_segment(self, segment: Segment) -> Segment:
        """Return the same segment with pseudonyms."""
        entries, actions = [], []
        for entry, step in zip(msgpack.decode(segment.entries), self._real.steps([segment]), strict=True):
            self._pseudonymizer.secrets.update(
                key for stack in self._real.core.state.lowest_first() for key in stack.keys
            )
            entries.append(self._entry(*entry))
            packed = _encoder.encode(entries[-1:])
            (other,) = self._other.steps([Segment(step.now_ns, packed, 0)])
            actions.append(other.actions)
            self.steps += 1
            self.others += _outline(step.actions) != _outline(other.actions)
            self._compare(step.actions, other.actions)
        return Segment(segment.begun_ns, _encoder.encode(entries), checksum(actions))

    def _compare(self, done: Sequence[Any], other_done: Sequence[Any]) -> None:
        """Pair the hashes of the two nodes: those in their messages, and those over all items of a pool."""
        for one, two in zip(done, other_done, strict=False):
            if getattr(one, "plane", "") == getattr(two, "plane", "") == "gossip":
                self._pseudonymizer.pair(msgpack.decode(one.frame)[3], msgpack.decode(two.frame)[3])
            elif getattr(one, "plane", "") == "routing":
                _, channel, _, body = msgpack.decode(one.frame)
                if self._is_of_nodes(channel, body):
                    self._own.add(body[1])
        for stack in self._real.core.state.lowest_first():
            other, root = self._other.core.state.stacks.get(stack.pool), stack.items.root()
            if other is not None and self._roots.get(stack.pool) != root:
                self._roots[stack.pool] = root
                _pair(self._pseudonymizer, stack.items, other.items)

    def _entry(self, name: str, now_ns: int, *given: Any) -> list[Any]:
        pseudonymizer = self._pseudonymizer
        if name == "on_frames":
            plane, source, frames, *rest = given
            redacted: list[Any] = [plane, source, [self._frame(plane, frame) for frame in frames], *rest]
        elif name == "on_handled":
            call, code, payload, message, delivered, *headers = given
            redacted = [call, code, pseudonymizer.content(payload), pseudonymizer.word(message), delivered]
            redacted += map(pseudonymizer.content, headers)
        elif name == STEP:
            redacted = [[self._call(*call) for call in given[0]]]
        elif name == RESULT:
            redacted = [given[0], self._argument(given[1], is_value=True), given[2]]
        elif name == SET:
            redacted = [given[0], self._argument(given[1])]
        else:
            redacted = [
                [*map(self._argument, given[0])],
                {each: self._argument(found) for each, found in given[1].items()},
            ]
        return [name, now_ns, *redacted]

    def _frame(self, plane: str, frame: bytes) -> bytes:
        pseudonymizer = self._pseudonymizer
        try:
            version, channel, source, body, *position = msgpack.decode(frame)
        except (*DECODE_ERRORS, ValueError, TypeError):
            return pseudonymizer.noise(frame)
        original, body = body, pseudonymizer.body(channel, body)
        if self._is_of_nodes(channel, original):  # the bytes are no program's: nodes must be able to read them
            body = [
                MARKED + pseudonymizer.content(each[1:]) if type(each) is bytes and each[:1] == MARKED else other
                for each, other in zip(original, body, strict=True)
            ]
        match channel, original:
            case 2, [2, int(), services.PUT, bytes(call), *_]:
                body[3] = pseudonymizer.put(call)
        if plane == "gossip":
            body = pseudonymizer.hashes(body)
        sealer = self._sealer(plane, frame, source)
        if sealer is not None:
            return sealer.frame(msgpack.encode(body))
        return msgpack.encode([version, channel, source, body, *(each for each in position[:1] if type(each) is int)])

    def _is_of_nodes(self, channel: int, body: Any) -> bool:
        match channel, body:
            case 1, [1, str(), str(service), *_]:
                return service.startswith(OF_NODES)
            case 1, [2, str(request), *_]:
                return request in self._own
        return False

    def _sealer(self, plane: str, frame: bytes, source: str) -> Sealer | None:
        """Return a sealer for the redacted node, if the real one accepted the seal of this datagram."""
        for stack in self._real.core.state.lowest_first():
            for place, hosted in enumerate(stack.by_plane[plane]):
                if hosted.sealer.knows(frame):
                    other = self._other.core.state.stacks[stack.pool].by_plane[plane][place]
                    return Sealer(int.from_bytes(hosted.sealer._channel), source, other.sealer.keys)
        return None

    def _call(self, path: str, given: Any, named: Any, *number: int) -> list[Any]:
        if named is None:
            return [path, self._argument(given), None]
        names = self._parameters(path)
        return [
            path,
            [self._argument(each, is_value=name == "value") for name, each in zip(names, given, strict=False)],
            {name: self._argument(each, is_value=name == "value") for name, each in named.items()},
            *number,
        ]

    def _argument(self, found: Any, *, is_value: bool = False) -> Any:
        """Redact one argument. `is_value`: it is a program's JSON value."""
        if type(found) is bytes:
            return self._pseudonymizer.content(found)
        if isinstance(found, msgpack.Ext) and found.code == FROZEN:
            value = thaw(bytes(found.data)) if is_value else None
            if type(value) not in (dict, list, int):
                return msgpack.Ext(FROZEN, self._pseudonymizer.frozen(bytes(found.data)))
            return noted(self._pseudonymizer.value(value))
        if is_value and type(found) in PLAIN:
            return self._pseudonymizer.value(found)
        return self._pseudonymizer.addresses(found) if type(found) is str else found


def _outline(actions: Sequence[Any]) -> list[Any]:
    """Return the kinds and destinations of actions, without their contents."""
    return [
        (type(each), type(each.event) if isinstance(each, Occurrence) else getattr(each, "to", None))
        for each in actions
    ]
