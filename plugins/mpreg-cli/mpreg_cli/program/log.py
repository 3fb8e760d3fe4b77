"""Log lines over the standard `logging`: JSON for machines, one calm line for people.

Nodes and plugins log with `logging.getLogger(...)` and pass fields by `extra={...}`; both formats show them.
"""

import logging
import re
import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import IO, Literal

import msgspec

LogFormat = Literal["json", "console"]

# What every record has; all else on it came from `extra`.
_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName", "color_message"}

# C0 and C1 controls and DEL: in a terminal they move the cursor or forge lines (uvicorn CVE-2020-7694).
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_CONTROL_BUT_LINES = re.compile(r"[\x00-\x09\x0b-\x1f\x7f-\x9f]")

_COLOURS = {logging.WARNING: "33", logging.ERROR: "31", logging.CRITICAL: "1;31"}
_DIM = "2"

_IN_MESSAGE = frozenset(("event", "node", "pool", "check", "service"))
"""Fields that an event's message already states. Terminal output omits them."""

SAME_MAX = 5
SAME_S = 60.0
"""Rate limit: the same line is logged at most `SAME_MAX` times in `SAME_S`."""

DIFFERENT_MAX = 1_000
"""Most distinct lines that the rate limit tracks."""

_json = msgspec.json.Encoder(enc_hook=str)


def extra_fields(record: logging.LogRecord) -> dict[str, object]:
    """The fields a caller passed by `extra`, in its order."""
    return {name: value for name, value in vars(record).items() if name not in _STANDARD}


def without_controls(text: str) -> str:
    """`text` with every control character shown as its escape, so that it stays on its line."""
    return _CONTROL.sub(lambda found: f"\\x{ord(found[0]):02x}", text)


def _as_text(value: object) -> str:
    """The value's text; half a surrogate pair, as in a file name that is no UTF-8, is shown as its escape."""
    return str(value).encode(errors="backslashreplace").decode()


def trace_id() -> str:
    """The trace that the current code is part of, if the program uses OpenTelemetry; else empty."""
    trace = sys.modules.get("opentelemetry.trace")
    context = trace.get_current_span().get_span_context() if trace is not None else None
    return f"{context.trace_id:032x}" if context is not None and context.is_valid else ""


def all_fields(record: logging.LogRecord, node: str) -> dict[str, object]:
    """The extra fields, with the node of this process and the current trace unless the record names others."""
    around = {"node": node, "trace_id": trace_id()}
    return {**{name: value for name, value in around.items() if value}, **extra_fields(record)}


class Repeated(logging.Filter):
    """Leaves out lines of mpreg that are repeated too often. The next one after that says how many."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self._clock = clock
        self._repeats: dict[tuple[str, str], tuple[float, int]] = {}  # since when, and how often

    def filter(self, record: logging.LogRecord) -> bool:
        """True if the line is to be written."""
        if not record.name.startswith("mpreg."):
            return True
        line, now = (record.name, record.getMessage()), self._clock()
        since, count = self._repeats.pop(line, (now, 0))
        if now - since >= SAME_S:
            if count > SAME_MAX:
                record.msg, record.args = f"{line[1]} ({count - SAME_MAX} similar lines suppressed)", ()
            since, count = now, 0
        if len(self._repeats) >= DIFFERENT_MAX:
            del self._repeats[next(iter(self._repeats))]
        self._repeats[line] = since, count + 1
        return count < SAME_MAX


class JsonFormatter(logging.Formatter):
    """One JSON object a line: `ts` (RFC 3339, UTC), `level`, `logger`, `message`, the extra fields, `exception`.

    `node` is in lines that name no other one. `trace_id` is in lines of traced requests.
    """

    def __init__(self, node: str = "") -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        """Encode a record. Standard fields override extra ones, and values that JSON lacks become strings."""
        moment = datetime.fromtimestamp(record.created, UTC)
        line: dict[str, object] = {
            "ts": moment.isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "level": record.levelname,
            "logger": record.name,
            "message": record.getMessage(),
        }
        line.update((name, value) for name, value in all_fields(record, self._node).items() if name not in line)
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        try:
            return _json.encode(line).decode()
        except TypeError, ValueError, RecursionError:
            return _json.encode({key: _as_text(value) for key, value in line.items()}).decode()


class ConsoleFormatter(logging.Formatter):
    """`2026-12-03 12:03:55  WARNING   mpreg.node  member failed  node=a1`, in local time. A traceback is indented.

    Unless it is `calm`, a line has all fields of a JSON line, because people search a file for them.
    """

    def __init__(self, *, colour: bool, calm: bool = True, node: str = "") -> None:
        super().__init__(datefmt="%Y-%m-%d %H:%M:%S")
        self._colour, self._calm, self._node = colour, calm, node

    def format(self, record: logging.LogRecord) -> str:
        """Lay out a record. A level of INFO goes without saying, so that trouble stands out."""
        level = "" if record.levelno == logging.INFO else record.levelname
        said = _IN_MESSAGE if self._calm and hasattr(record, "event") and record.name.startswith("mpreg.") else ()
        known = extra_fields(record) if self._calm else all_fields(record, self._node)
        fields = " ".join(f"{name}={value}" for name, value in known.items() if name not in said)
        parts = [
            self._paint(self.formatTime(record, self.datefmt), _DIM),
            self._paint(f"{level:8}", _COLOURS.get(record.levelno, _DIM)) if level else "",
            self._paint(without_controls(record.name), _DIM),
            without_controls(record.getMessage()),
            self._paint(without_controls(fields), _DIM) if fields else "",
        ]
        line = "  ".join(part for part in parts if part)
        if record.exc_info:
            trace = _CONTROL_BUT_LINES.sub("?", self.formatException(record.exc_info))
            line += "".join(f"\n    {text}" for text in trace.splitlines())
        return line

    def _paint(self, text: str, code: str) -> str:
        return f"\x1b[{code}m{text}\x1b[0m" if self._colour else text


def configure(level: str, style: LogFormat, stream: IO[str], node: str = "") -> None:
    """Send everything of `level` (DEBUG, INFO, WARNING ...) and above to `stream`; replaces what was configured.

    `node` is the one that runs in this process. Only a terminal gets colour and calm lines. Raises `ValueError` on an
    unknown level.
    """
    handler = logging.StreamHandler(stream)
    console = ConsoleFormatter(colour=stream.isatty(), calm=stream.isatty(), node=node)
    handler.setFormatter(JsonFormatter(node) if style == "json" else console)
    handler.addFilter(Repeated())
    root = logging.getLogger()
    root.setLevel(level.upper())
    root.handlers[:] = [handler]
    # httpx2 logs each request as INFO, and so each health check.
    logging.getLogger("httpx2").setLevel(logging.WARNING if root.level > logging.DEBUG else logging.NOTSET)
