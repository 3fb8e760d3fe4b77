"""Turns a recording into a regression test that fails until the bug is fixed."""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from mpreg_core import InvalidInputError, MemberChanged
from mpreg_core.durable_files import OWNER_ONLY, creating
from mpreg_recorder.event_search import EventSearch
from mpreg_recorder.input_log import Segment
from mpreg_recorder.recording import BadRecordingError, Recording, lines_in, read
from mpreg_recorder.replay import Replay, Step
from mpreg_recorder.sandbox import run_sandboxed

AFTER_NS = 10_000_000_000
"""Recorded time that is kept after the event: a bug is not fixed if the same happens a little later."""

CLOCK = re.compile(r"(?:[-\d]+T)?(\d\d:\d\d:\d\d(?:\.\d+)?)(?:\+00:00)?")
"""A time as a replay prints it."""

SECOND_NS = 1_000_000_000
DAY_NS = 24 * 60 * 60 * SECOND_NS
ROUNDED_NS = 1_000
"""Rounding error of a printed time."""

TEST = '''"""{begun}: {says}. This was wrong.

Causes:
{why}
"""

from pathlib import Path

from mpreg_recorder.incident import first_event

RECORDING = Path(__file__).with_suffix(".rec")
"""The inputs of {node}. It contains secrets of the node: do not publish it."""


def test_{name}():
    assert first_event(RECORDING, {text}) == ""
'''


def search_for(recording: Recording, text: str, replay: Replay) -> EventSearch:
    """Return a search for an event with these words. A time of day among them is the earliest time of the event."""
    words = text.split()
    clocks = [clock for word in words if (clock := CLOCK.fullmatch(word))]
    since_ns = max((_since(recording, clock[1]) for clock in clocks), default=0)
    return EventSearch(" ".join(word for word in words if not CLOCK.fullmatch(word)), since_ns, replay.core)


def _since(recording: Recording, clock: str) -> int:
    """Convert a time of day to the clock of the input log."""
    hours, minutes, seconds = clock.split(":")
    clock_ns = (int(hours) * 60 + int(minutes)) * 60 * SECOND_NS + round(float(seconds) * SECOND_NS)
    offset_ns = recording.head.wall_offset_ns
    begun_ns = (recording.begun_ns + offset_ns) // SECOND_NS * SECOND_NS
    return begun_ns + (clock_ns - begun_ns) % DAY_NS - offset_ns - ROUNDED_NS


def seek(
    replay: Replay, segments: Iterable[Segment], search: EventSearch, observe: Callable[[Step], object]
) -> Iterator[Step]:
    """Replay up to the event that the search waits for, or to the end. Return the remaining steps."""
    steps = replay.steps(segments)
    for step in steps:
        search.observe(step)
        observe(step)
        if search.is_found:
            break
    return steps


def first_event(file: Path, text: str) -> str:
    """Replay a recording with the current code. Return the first event with these words, or "" if there is none.

    Raises `BadRecordingError` if this code cannot replay it.
    """
    says, problem = run_sandboxed(partial(_first_event, file, text))
    if problem:
        raise BadRecordingError(problem)
    return f"{says}"


def _first_event(file: Path, text: str) -> tuple[str, str]:
    """Return the event, and what is wrong with the recording. At least one of them is empty."""
    try:
        recording = read(lines_in(file))
    except BadRecordingError as error:
        return "", error.message
    if not recording.head.is_replayable:
        return "", f"this release cannot replay {file}: {recording.head.install_hint}"
    try:
        replay = Replay(recording.frozen)
    except Exception as error:
        return "", f"the node in {file} cannot be restored with this code: {error!r}; {recording.head.install_hint}"
    search = search_for(recording, text, replay)
    seek(replay, recording.segments, search, lambda step: None)
    return search.lines[-1].says if search.is_found else "", ""


def check_path(test: str, text: str) -> Path:
    """Return the path of the test. Raises `InvalidInputError` if no test can be written there."""
    path = Path(test)
    if not text:
        raise InvalidInputError("expected --until, too: the words of the event that was wrong", where="--to-test")
    if path.suffix != ".py" or not path.name.startswith("test_"):
        raise InvalidInputError(f"expected test_NAME.py, got {test}: pytest finds no other files", where="--to-test")
    for taken in (path, path.with_suffix(".rec")):
        if taken.exists():
            raise InvalidInputError(f"{taken} exists: choose another name", where="--to-test")
    return path


def content_of(file: str, node: str, text: str, search: EventSearch, time: Callable[[int], str]) -> dict[str, Any]:
    """Return the texts of a test about the last event, and the recording up to `AFTER_NS` after it."""
    event = search.lines[-1]
    with open(file, encoding="utf-8") as lines:
        recording = [*_cut(lines, event.at_ns + AFTER_NS)]
    return {
        "recording": recording,
        "begun": time(event.at_ns),
        "says": event.says,
        "why": "\n".join(f"- {time(line.at_ns)[11:23] if line.at_ns else ''} {line.says}" for line in search.why()),
        "node": node,
        "name": _name(search, text),
    }


def write_test(path: Path, text: str, made: Mapping[str, Any]) -> None:
    """Write the test, and the recording beside it. Nothing in the recording becomes code. Raises `OSError`."""
    with creating(path.with_suffix(".rec"), OWNER_ONLY) as out:
        out.writelines(line.encode() for line in made["recording"])
    words = {name: _plain(f"{made[name]}") for name in ("begun", "says", "why", "node")}
    words["why"] = words["why"] or "- the recording shows no cause"
    name = re.sub(r"\W+", "_", f"{made['name']}".lower(), flags=re.ASCII).strip("_")
    with creating(path) as out:
        out.write(TEST.format(**words, name=name, text=json.dumps(text)).encode())


def _plain(text: str) -> str:
    """Make untrusted text safe for a docstring."""
    return "".join(each if each == "\n" or (each.isprintable() and each not in '"\\') else "'" for each in text)


def _cut(lines: Iterable[str], until_ns: int) -> Iterator[str]:
    """Yield the lines of a recording without the segments after `until_ns`."""
    count = 0
    for line in lines:
        found = json.loads(line)
        if "piece" in found:
            if found["piece"][0] > until_ns:
                continue
            count += 1
        yield line if "pieces" not in found else json.dumps({"pieces": count}) + "\n"


def _name(search: EventSearch, text: str) -> str:
    event = search.last.event if search.last is not None else None
    if isinstance(event, MemberChanged) and event.change == "failed":
        text = f"{event.member.id} is not declared failed"
    elif isinstance(event, MemberChanged) and event.change == "suspect":
        text = f"{event.member.id} is not suspected"
    else:
        text = f"no {text}"
    return text
