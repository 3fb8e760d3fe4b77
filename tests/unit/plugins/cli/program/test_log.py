"""Log lines: what a machine reads and what a person sees."""

import io
import json
import logging
import sys

import pytest

from mpreg_cli.program.log import SAME_MAX, SAME_S, ConsoleFormatter, JsonFormatter, Repeated, configure


def record(message="node started", level=logging.INFO, *, error=None, **extra):
    made = logging.LogRecord("mpreg.node", level, "", 0, message, None, None)
    made.created = 0.5
    made.exc_info = (type(error), error, error.__traceback__) if error else None
    made.__dict__.update(extra)
    return made


def raised(text):
    try:
        raise ValueError(text)
    except ValueError as error:
        return error


def as_json(*args, **fields):
    line = JsonFormatter().format(record(*args, **fields))
    assert "\n" not in line
    return json.loads(line)


def test_a_json_line_has_the_time_in_utc_and_the_extra_fields():
    assert as_json(node_id="a", hub_tier="global") == {
        "ts": "1970-01-01T00:00:00.500Z",
        "level": "INFO",
        "logger": "mpreg.node",
        "message": "node started",
        "node_id": "a",
        "hub_tier": "global",
    }


def test_an_extra_field_cannot_take_the_place_of_ours():
    assert as_json(level="DEBUG", ts="never")["ts"] == "1970-01-01T00:00:00.500Z"


@pytest.mark.parametrize("value", [{1, 2}, object(), {(1, 2): 3}, 1 << 70, float("nan"), "\ud800"])
def test_a_field_that_json_lacks_still_gives_a_line(value):
    assert as_json(field=value)["message"] == "node started"


def test_an_exception_is_in_the_line():
    assert "ValueError: bad port" in as_json(error=raised("bad port"))["exception"]


def console(*args, colour=False, **fields):
    return ConsoleFormatter(colour=colour).format(record(*args, **fields))


def test_a_console_line_is_short_and_info_goes_without_saying():
    line = console(node="a", pool="global")
    assert line.endswith("  mpreg.node  node started  node=a pool=global")
    assert len(line) < 80
    assert "WARNING" in console(level=logging.WARNING)


def test_fields_that_the_sentence_of_a_node_says_are_for_machines():
    said = record("c1 in global: failed (probe)", event="MemberChanged", node="a", pool="global", trace_id="7")
    assert ConsoleFormatter(colour=False).format(said).endswith("failed (probe)  trace_id=7")


def test_each_json_line_has_the_node_and_the_trace_of_the_code_that_logs():
    trace = pytest.importorskip("opentelemetry.trace")
    with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(0xABC, 1, is_remote=False))):
        line = json.loads(JsonFormatter("a").format(record()))
    assert (line["node"], line["trace_id"]) == ("a", f"{0xABC:032x}")
    assert json.loads(JsonFormatter("a").format(record(node="b")))["node"] == "b"


def test_a_line_that_repeats_is_left_out_for_a_while_and_then_counted():
    now = 0.0
    filtered = Repeated(lambda: now)
    assert [filtered.filter(record()) for _ in range(SAME_MAX + 7)] == [True] * SAME_MAX + [False] * 7
    assert filtered.filter(record("another line"))
    of_a_program = record()
    of_a_program.name = "shop"
    assert all(filtered.filter(of_a_program) for _ in range(99))
    now = SAME_S
    next_one = record()
    assert filtered.filter(next_one)
    assert next_one.getMessage() == "node started (7 similar lines suppressed)"


def test_colour_comes_only_when_asked_for():
    assert "\x1b" not in console(level=logging.ERROR, node="a")
    assert "\x1b[31m" in console(level=logging.ERROR, colour=True)


@pytest.mark.parametrize("hostile", ["a\nFAKE LINE", "a\x1b[2J", "a\x9b2J", "a\rb", "a\x00"])
def test_text_from_the_network_cannot_move_the_cursor_or_forge_a_line(hostile):
    for line in (console(hostile), console(name=hostile)):
        assert not any(ord(char) < 32 or 127 <= ord(char) < 160 for char in line)


def test_a_traceback_follows_indented_and_without_controls():
    first, *rest = console("it broke", error=raised("bad\x1b[2J")).split("\n")
    assert "it broke" in first
    assert all(line.startswith("    ") and "\x1b" not in line for line in rest)


@pytest.fixture
def restored():
    root = logging.getLogger()
    before = root.level, root.handlers[:]
    yield
    root.setLevel(before[0])
    root.handlers[:] = before[1]


@pytest.mark.usefixtures("restored")
def test_configure_sends_what_is_of_the_level_to_the_stream():
    stream = io.StringIO()
    configure("warning", "json", stream)
    logging.getLogger("x").info("quiet")
    logging.getLogger("x").warning("loud", extra={"n": 1})
    assert [json.loads(line)["message"] for line in stream.getvalue().splitlines()] == ["loud"]
    with pytest.raises(ValueError, match="Unknown level"):
        configure("chatty", "json", sys.stderr)


@pytest.mark.usefixtures("restored")
def test_a_stream_that_is_no_terminal_gets_no_colour():
    stream = io.StringIO()
    configure("INFO", "console", stream)
    logging.getLogger("x").error("loud")
    assert "\x1b" not in stream.getvalue()


@pytest.mark.usefixtures("restored")
def test_the_http_librarys_line_for_each_request_is_left_out_unless_all_is_wanted():
    for level, told in (("INFO", False), ("DEBUG", True), ("INFO", False)):
        configure(level, "json", io.StringIO())
        assert logging.getLogger("httpx2").isEnabledFor(logging.INFO) == told


@pytest.mark.usefixtures("restored")
@pytest.mark.parametrize("is_terminal", [False, True])
def test_a_file_gets_event_node_and_pool_and_a_terminal_the_calm_line(is_terminal):
    stream = io.StringIO()
    stream.isatty = lambda: is_terminal
    configure("INFO", "console", stream, "a")
    logging.getLogger("mpreg.node").info("b failed", extra={"event": "MemberChanged", "pool": "global"})
    fields = "" if is_terminal else "  node=a event=MemberChanged pool=global"
    assert stream.getvalue().endswith(f"b failed{fields}\n")
