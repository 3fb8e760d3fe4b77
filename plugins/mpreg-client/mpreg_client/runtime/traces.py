"""The `traceparent` of a request (W3C Trace Context), without OpenTelemetry: this library does not need it."""

import random
import sys


def current_trace() -> str:
    """The `traceparent` of the program's own span. It is empty if the program does not use OpenTelemetry."""
    traces = sys.modules.get("opentelemetry.trace")
    if traces is None:
        return ""
    span = traces.get_current_span().get_span_context()
    return f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}" if span.is_valid else ""


def new_trace() -> str:
    """The `traceparent` of a new trace that is to be recorded."""
    return f"00-{random.getrandbits(128) | 1:032x}-{random.getrandbits(64) | 1:016x}-01"


def trace_id_of(trace: str) -> str:
    """The id of the trace in a `traceparent`: the 32 digits after `00-`. Empty if there is no trace."""
    return trace[3:35]
