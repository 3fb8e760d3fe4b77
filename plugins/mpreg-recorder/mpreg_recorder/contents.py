"""Summary of a recording from its inputs alone. It is all that this release can show of another release's recording.

The snapshot is never unpickled here. Events are outputs of the node, so only a replay has them.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from mpreg_core import DECODE_ERRORS
from mpreg_recorder.input_log import STEP
from mpreg_recorder.recording import BadRecordingError, Recording

_envelopes = msgspec.msgpack.Decoder(tuple[int, int, str, msgspec.Raw])


def contents_of(recording: Recording, time: Callable[[int], str]) -> dict[str, Any]:
    """Count the inputs by kind, the calls of programs by path, and the frames by sender.

    `time` formats a time of the input log. Raises `BadRecordingError` if an input is malformed.
    """
    inputs, calls, frames = Counter[str](), Counter[str](), Counter[str]()
    first_ns: dict[str, int] = {}
    last_ns: dict[str, int] = {}
    try:
        for segment in recording.segments:
            for name, now_ns, *arguments in msgspec.msgpack.decode(segment.entries):
                inputs[str(name)] += 1
                if name == STEP:
                    calls.update(str(call[0]) for call in arguments[0])
                elif name == "on_frames":
                    for sender in filter(None, map(_sender, arguments[2])):
                        frames[sender] += 1
                        first_ns.setdefault(sender, now_ns)
                        last_ns[sender] = now_ns
        senders = [
            {"node": node, "frames": count, "first": time(first_ns[node]), "last": time(last_ns[node])}
            for node, count in sorted(frames.items())
        ]
    except (*DECODE_ERRORS, ValueError, TypeError, LookupError):
        raise BadRecordingError("the recording is corrupt: save it again") from None
    return {
        "snapshot_bytes": len(recording.frozen),
        "inputs": dict(inputs.most_common()),
        "calls": dict(calls.most_common()),
        "senders": senders,
    }


def _sender(frame: bytes) -> str:
    """Return the node id in a frame's envelope, or an empty string if the frame is malformed."""
    try:
        return _envelopes.decode(frame)[2]
    except (*DECODE_ERRORS, UnicodeError):
        return ""


def lines_of(node: str, contents: dict[str, Any]) -> Iterator[str]:
    """Format the result of `contents_of` as text."""
    yield f"the recording of {node} holds a snapshot of {contents['snapshot_bytes']:,} bytes, and:"
    for title, counts in (("inputs", contents["inputs"]), ("API calls", contents["calls"])):
        if counts:
            yield f"{title}:"
        yield from (f"  {count:>9,}  {name}" for name, count in counts.items())
    if contents["senders"]:
        yield "frames received:"
    for each in contents["senders"]:
        yield f"  {each['frames']:>9,}  from {each['node']}, {each['first'][11:23]} to {each['last'][11:23]}"
