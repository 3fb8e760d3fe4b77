"""`mpreg replay`: runs the latest minutes of a node again."""

import os
import sys
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from secrets import token_bytes
from shutil import get_terminal_size
from textwrap import wrap
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import typer

from mpreg_cli.program.exits import NO, USAGE, fail, say
from mpreg_cli.program.options import OutputOption, wants_json
from mpreg_cli.program.text import clean, facts, to_json

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from mpreg_recorder.event_search import EventSearch, Line
    from mpreg_recorder.picture import ReportView
    from mpreg_recorder.reachability import Reachability
    from mpreg_recorder.recording import Recording
    from mpreg_recorder.replay import Replay, Step

NAMED_MAX = 5


class Run(NamedTuple):
    """A replay that has stopped at an event or at the end, and its observers. `rest` are the remaining steps."""

    replay: Replay
    search: EventSearch
    reachability: Reachability
    picture: ReportView
    rest: Iterator[Step]


class Requested(NamedTuple):
    """The results that the user asked for. `until`, `route` and `detector` are empty if they are not wanted."""

    until: str
    route: str
    detector: str
    copy: bool
    report: bool
    test: bool


def command(
    files: Annotated[
        list[str],
        typer.Argument(
            metavar="FILE",
            help="Files from `mpreg record`. Several are merged into one timeline.",
            show_default=False,
        ),
    ],
    until: Annotated[
        str,
        typer.Option(
            metavar="TEXT", help="Stop at the first event that matches these words or this time, and show its causes."
        ),
    ] = "",
    route: Annotated[
        str,
        typer.Option(
            metavar="TARGET", help="Show the route that a request would take from the node at that point, and why."
        ),
    ] = "",
    plugins: Annotated[
        str, typer.Option(metavar="SPEC", help="membership=NAME: compare this failure detector with the recorded one.")
    ] = "",
    to_test: Annotated[
        str,
        typer.Option(metavar="test_NAME.py", help="Write a test that fails while the event of --until happens."),
    ] = "",
    report: Annotated[
        str, typer.Option(metavar="DIR", help="Write report.html to this directory: the dashboard with a time slider.")
    ] = "",
    redact: Annotated[
        str,
        typer.Option(
            metavar="DIR", help="Write redacted copies, without keys, tokens and payloads, to this directory."
        ),
    ] = "",
    trust: Annotated[
        list[str] | None,
        typer.Option(
            metavar="MODULE", help="Allow recordings to refer to this Python module, which is not part of a node."
        ),
    ] = None,
    output: OutputOption = None,
) -> None:
    """Replay a recording, and check that the node takes the same decisions. Exit code 1: the replay diverges.

    The replay starts no process, opens no connection and writes no file but those that you ask for.

    Example: mpreg replay incident.rec --until "us-east-2 failed"
    """
    for file in files:
        _refuse_another_kind(file)
    from mpreg_recorder.allowlist import trusted
    from mpreg_recorder.sandbox import run_sandboxed

    trusted.clear()
    trusted.update(trust or ())
    detector, test = _wanted(plugins, to_test, until)
    if len(files) > 1 and (route or detector or test or report):
        fail("several files need --until: name one file", USAGE)
    requested = Requested(until, route, detector, bool(redact), bool(report), test is not None)
    results = run_sandboxed(partial(_analyze, files, requested))
    for file, copy in results["copies"]:
        _write_copy(copy, file, redact)
    found = results["found"]
    moments = [found[number] for number in results["moments"]]
    if any(each["same"] is not None for each in found):
        if until and not moments:
            fail(f"{', '.join(files)}: no event with the words {until!r}")
        if report:
            _write_report(results["picture"], report)
        if test is not None:
            _write_test(results["test"], until, test)
    _write(found, moments, as_json=wants_json(output))
    if not all(each["same"] for each in found):
        raise SystemExit(NO)


def _refuse_another_kind(file: str) -> None:
    """End the program if a file does not begin as a recording, before the slow imports. `_read` finds all else."""
    if os.path.isfile(file):  # a pipe can be read only once
        with suppress(OSError), open(file, "rb") as opened:
            if b'"recording"' not in opened.readline(1024 * 1024):
                fail(f"{file}: expected a recording that `mpreg record` made, got another file")


def _analyze(files: list[str], requested: Requested) -> dict[str, Any]:
    """Return all that the command shows or writes, as plain data. Runs in the sandbox: a recording may be hostile."""
    results: dict[str, Any] = {"found": [], "moments": [], "copies": []}
    secret = token_bytes()  # equal values get the same pseudonym in all copies
    for file in files:
        recording = _read(file)
        if not recording.head.is_replayable:
            results["found"].append(_not_replayed(recording, file, requested))
            continue
        differs = _warn_of_other_code(recording)
        try:
            if requested.copy:
                results["copies"].append((file, _redact(recording, secret, file)))
            _replay_into(results, recording, file, requested, is_only_file=len(files) == 1)
        except Exception as error:
            if not differs:
                raise
            fail(f"{file}: the code of this machine cannot run it ({error!r}): {recording.head.install_hint}")
    return results


def _replay_into(
    results: dict[str, Any], recording: Recording, file: str, requested: Requested, *, is_only_file: bool
) -> None:
    """Replay one recording, and add the results to those of `_analyze`."""
    run = _run(recording, requested.until, collects=bool(requested.detector or requested.report))
    if run.search.is_found:
        results["moments"].append(len(results["found"]))
    found = _found(recording, run, requested.route, requested.detector)
    results["found"].append(found)
    if requested.report:
        results["picture"] = run.picture.as_json(run.reachability), found["begun"]
    if requested.test and run.search.is_found:
        results["test"] = _test_content(recording, file, requested.until, run.search)
    if is_only_file:  # only now, because the replay goes on
        found["later"] = _lines(recording, run.search.later(run.rest))


def _without_replay(recording: Recording) -> dict[str, Any]:
    """Return the result for one file as far as it is known before a replay. `same` is None until there was one."""
    head = recording.head
    return {
        "node": head.node,
        "release": head.release,
        "build": head.build,
        "replay_with": head.exact_release,
        "begun": _time(recording, recording.begun_ns),
        "ended": _time(recording, recording.ended_ns),
        "taken": _time(recording, recording.taken_ns),
        "same": None,
        "differs": None,
        "events": [],
        "why": [],
        "later": [],
        "route": None,
        "compared": [],
    }


def _not_replayed(recording: Recording, file: str, requested: Requested) -> dict[str, Any]:
    """Return the contents of a recording that this release cannot replay, and name the release that can."""
    from mpreg_recorder.contents import contents_of
    from mpreg_recorder.recording import BadRecordingError

    ran, hint = f"the node ran release {recording.head.exact_release}", recording.head.install_hint
    say(f"mpreg: {file}: {ran}; this release shows what it holds, but cannot run it: {hint}")
    flags = ("--until", "--route", "--plugins", "--redact", "--report", "--to-test")
    if ignored := [flag for flag, is_given in zip(flags, requested, strict=True) if is_given]:
        say(f"mpreg: {file}: without a replay, these options are ignored: {', '.join(ignored)}")
    try:
        return _without_replay(recording) | {"contents": contents_of(recording, partial(_time, recording))}
    except BadRecordingError as error:
        fail(f"{file}: {error.message}")


def _found(recording: Recording, run: Run, route: str, detector: str) -> dict[str, Any]:
    """Return the result of the replay of one file."""
    replay, search = run.replay, run.search
    return _without_replay(recording) | {
        "same": replay.differs_ns is None,
        "differs": None if replay.differs_ns is None else _time(recording, replay.differs_ns),
        "events": _lines(recording, search.lines),
        "why": _lines(recording, search.why()) if search.is_found else [],
        "route": _route(replay, route) if route else None,
        "compared": _compared(recording, run, detector) if detector else [],
    }


def _read(file: str) -> Recording:
    from mpreg_recorder.recording import BadRecordingError, lines_in, read

    try:
        return read(lines_in(file))
    except FileNotFoundError:
        fail(f"{file}: there is no such file")
    except OSError as error:
        fail(f"{file}: cannot read it: {error.strerror}")
    except BadRecordingError as error:
        fail(f"{file}: {error.message}")


def _warn_of_other_code(recording: Recording) -> bool:
    """Name the modules whose code differs from the node's. Return True if there are any."""
    if differing := recording.differing():
        release = recording.head.exact_release
        more = f" and {len(differing) - NAMED_MAX} more" if len(differing) > NAMED_MAX else ""
        modules = ", ".join(differing[:NAMED_MAX]) + more
        say(f"mpreg: the node ran release {release}, and this machine has other code for {modules}")
        say("mpreg: so the replay may diverge, or fail: install the release of the node")
    return bool(differing)


def _wanted(plugins: str, to_test: str, until: str) -> tuple[str, Path | None]:
    """Check the options. Return the name of the other detector, and the path of the test."""
    from mpreg_core import MpregError
    from mpreg_recorder.comparison import detector_of
    from mpreg_recorder.incident import check_path

    try:
        return detector_of(plugins) if plugins else "", check_path(to_test, until) if to_test else None
    except MpregError as error:
        fail(str(error), USAGE)


def _test_content(recording: Recording, file: str, until: str, search: EventSearch) -> dict[str, Any]:
    from mpreg_recorder.incident import content_of

    return content_of(file, recording.head.node, until, search, partial(_time, recording))


def _write_test(made: dict[str, Any], until: str, path: Path) -> None:
    from mpreg_recorder.incident import write_test

    try:
        write_test(path, until, made)
    except OSError as error:
        fail(f"{path}: cannot write the test: {error.strerror}")
    say(f"mpreg: run `pytest {path}`; {path.with_suffix('.rec')} beside it contains secrets of the node")


def _redact(recording: Recording, secret: bytes, file: str) -> dict[str, Any]:
    from mpreg_recorder.redaction import redact

    try:
        copy, steps, others = redact(recording, secret)
    except Exception as error:
        fail(f"{file}: there is no copy, because it cannot be run with the code of this machine: {error!r}")
    return {"lines": [*copy.lines()], "steps": steps, "others": others}


def _write_copy(copy: dict[str, Any], file: str, folder: str) -> None:
    from pathlib import Path

    from mpreg_core.durable_files import creating, make_folder

    path = Path(folder, Path(file).name)
    try:
        make_folder(path.parent)
        with creating(path) as out:
            out.writelines(f"{line}\n".encode() for line in copy["lines"])
    except OSError as error:
        fail(f"{path}: cannot write the copy: {error.strerror}")
    say(f"mpreg: {path} is the copy; its replay diverges in {copy['others']} of {copy['steps']} steps")


def _write_report(picture: tuple[dict[str, Any], str], folder: str) -> None:
    from html import escape
    from pathlib import Path

    from mpreg_cli.program import dashboard

    if not dashboard.is_installed():
        fail("the report is the dashboard of mpreg-admin-http, which is not installed; it comes with mpreg")
    path, (shown, begun) = Path(folder, "report.html"), picture
    try:
        text = f"{shown['node']} recorded this. It begins at {begun[:19].replace('T', ' ')} UTC."
        page = dashboard.in_one_file([shown], f"<p>{escape(text)}</p>")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(page, encoding="utf-8")
    except OSError as error:
        fail(f"{path}: cannot write the report: {error.strerror}")
    say(f"mpreg: the report is in {path}")


def _compared(recording: Recording, run: Run, name: str) -> list[dict[str, Any]]:
    from mpreg_recorder.comparison import as_json, compare

    return [as_json(each, partial(_time, recording)) for each in compare(run.replay.core, run.reachability, name)]


def _run(recording: Recording, until: str, *, collects: bool) -> Run:
    """Replay up to the event. `collects`: also gather what a comparison or a report needs."""
    from mpreg_recorder.allowlist import NotAllowedError
    from mpreg_recorder.incident import search_for, seek
    from mpreg_recorder.picture import ReportView
    from mpreg_recorder.reachability import Reachability
    from mpreg_recorder.replay import Replay

    try:
        replay = Replay(recording.frozen)
    except Exception as error:
        fail(f"the node in the recording cannot be restored with the code of this machine: {error}")
    search, reachability, picture = (
        search_for(recording, until, replay),
        Reachability(replay.core),
        ReportView(replay.core),
    )

    def observe(step: Step) -> None:
        if collects:
            reachability.observe(step)
            picture.observe(step)

    try:
        rest = seek(replay, recording.segments, search, observe)
    except NotAllowedError as error:
        fail(error.message)
    reachability.end()
    return Run(replay, search, reachability, picture, rest)


def _route(replay: Replay, target: str) -> dict[str, Any]:
    from msgspec import to_builtins

    from mpreg_core import MpregError
    from mpreg_node.api.views import NodeViews

    try:
        view: dict[str, Any] = to_builtins(NodeViews(replay.core, "").route(target))
    except MpregError as error:
        return {"to": target, "reason": error.message}
    return view


def _time(recording: Recording, at_ns: int) -> str:
    wall_s = (at_ns + recording.head.wall_offset_ns) / 1e9
    return datetime.fromtimestamp(wall_s, UTC).isoformat(timespec="milliseconds")


def _lines(recording: Recording, lines: list[Line]) -> list[dict[str, str]]:
    return [{"at": _time(recording, line.at_ns) if line.at_ns else "", "says": line.says} for line in lines]


def _write(found: list[dict[str, Any]], moments: list[dict[str, Any]], *, as_json: bool) -> None:
    from mpreg_recorder import contents, timeline

    answer = found[0] if len(found) == 1 else timeline.together(found, moments)
    if as_json:
        print(to_json(answer, indent=2))
        return
    for text in _lines_of(answer, is_moment=bool(moments)) if len(found) == 1 else timeline.lines_of(answer):
        _print(text)
    for each in found:
        same = "the replay matches the recording" if each["same"] else f"the replay diverges at {each['differs']}"
        if each["same"] is None:
            same = f"not replayed, which needs mpreg {each['replay_with']}"
            for text in contents.lines_of(each["node"], each["contents"]):
                _print(text)
        _print(f"{each['node']}, {each['begun'][:23]} to {each['ended'][11:23]} UTC: {same}")


def _print(text: str) -> None:
    """Print a line. On a terminal, it wraps with a hanging indent, clear of its timestamp."""
    text = clean(text)
    if sys.stdout.isatty():
        text = "\n".join(wrap(text, get_terminal_size().columns, subsequent_indent=" " * 16, break_on_hyphens=False))
    print(text)


def _lines_of(found: dict[str, Any], *, is_moment: bool) -> Iterator[str]:
    from mpreg_recorder.comparison import lines_of

    titles = {"events": "events", "why": "why", "later": "later events with the same words: add the time to --until"}
    if is_moment or found["compared"]:
        titles["events"] = ""
    if is_moment:
        moment = found["events"][-1]
        yield f"{moment['at'][11:23]}  {moment['says']}"
    for name, title in titles.items():
        if title and found[name]:
            yield f"{title}:"
            for line in found[name]:
                yield f"  {line['at'][11:23]:12}  {line['says']}"
    for compared in found["compared"]:
        yield from lines_of(compared)
    if found["route"]:
        yield from _route_lines(found["node"], found["route"])


def _route_lines(node: str, route: dict[str, Any]) -> list[str]:
    """Format a route as `mpreg routes` does."""
    hop, cost_ms = route.get("next_hop"), route.get("cost_ms")
    fields = {
        "to": route["to"],
        "path": f"{node} -> {hop}" if hop else node if "pool" in route else None,
        "pool": route.get("pool"),
        "cost": None if cost_ms is None else f"{cost_ms:.2f} ms",
        "alternatives": route.get("alternatives"),
        "why": route["reason"],
    }
    return facts(fields).splitlines()
