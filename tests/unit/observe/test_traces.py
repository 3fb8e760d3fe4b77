"""Spans around requests, as an exporter gets them. `tests/unit/api/test_traces.py` has them of whole nodes."""

from threading import Event
from time import monotonic
from types import SimpleNamespace

import pytest

from mpreg_core.api.messages import Request
from mpreg_core.errors import NotFoundError

pytest.importorskip("opentelemetry.exporter.otlp.proto.http", reason="needs mpreg-node[otel]")
from opentelemetry.exporter.otlp.proto.http import trace_exporter
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

from mpreg_core.contracts.events import RequestPassed
from mpreg_node.observe import traces
from mpreg_node.observe.traces import Traces

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def exported():
    return InMemorySpanExporter()


@pytest.fixture
def spans(exported):
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exported))
    return Traces("n", provider)


async def answer(request):
    return request.payload


async def test_the_handlers_span_is_in_the_callers(spans, exported):
    with spans.asking("pay") as trace:
        assert await spans.handler(answer)(Request("x", "pay", 1, "a", (), trace=trace)) == 1
    serving, asking = exported.get_finished_spans()
    assert [(span.name, span.kind) for span in (asking, serving)] == [
        ("mpreg pay", SpanKind.CLIENT),
        ("mpreg pay", SpanKind.SERVER),
    ]
    assert serving.parent.span_id == asking.context.span_id
    assert trace.startswith(f"00-{asking.context.trace_id:032x}-{asking.context.span_id:016x}-")
    assert dict(asking.attributes) == {"rpc.system.name": "mpreg", "rpc.method": "pay", "mpreg.node": "n"}
    assert asking.status.status_code == StatusCode.UNSET


@pytest.mark.parametrize(
    ("error", "kind", "text"),
    [(NotFoundError("no such bill"), "not_found", "no such bill"), (KeyError(1), "KeyError", None)],
)
async def test_an_error_is_on_the_span_and_reaches_the_caller(spans, exported, error, kind, text):
    """Only what was written for the caller is told: another error may have secrets in its text."""
    with pytest.raises(type(error)), spans.asking("pay"):
        raise error
    (span,) = exported.get_finished_spans()
    assert (span.attributes["error.type"], span.events) == (kind, ())
    assert (span.status.status_code, span.status.description) == (StatusCode.ERROR, text)


async def test_a_request_that_was_handed_on_has_a_span_in_the_callers(spans, exported):
    with spans.asking("pay") as trace:
        spans.passed(RequestPassed("pay", "ok", 5_000_000, trace))
        spans.passed(RequestPassed("pay", "timeout", 5_000_000, trace))
    one, other, asking = exported.get_finished_spans()
    assert one.kind == SpanKind.INTERNAL
    assert one.parent.span_id == other.parent.span_id == asking.context.span_id
    assert one.end_time - one.start_time == 5_000_000
    assert [span.status.status_code for span in (one, other)] == [StatusCode.UNSET, StatusCode.ERROR]
    assert other.attributes["error.type"] == "timeout"


async def test_a_request_continues_the_trace_that_it_came_with(spans, exported):
    with spans.asking("pay", f"00-{7:032x}-{9:016x}-01"):
        pass
    (asking,) = exported.get_finished_spans()
    assert (asking.context.trace_id, asking.parent.span_id) == (7, 9)


@pytest.mark.parametrize(
    ("endpoint", "to"),
    [
        ("http://c:4318", "http://c:4318/v1/traces"),
        ("http://c:4318/", "http://c:4318/v1/traces"),
        ("http://c/spans", "http://c/spans"),
        (None, None),
    ],
)
async def test_spans_go_where_the_configuration_says(monkeypatch, exported, endpoint, to):
    told = []
    monkeypatch.setattr(trace_exporter, "OTLPSpanExporter", lambda endpoint: told.append(endpoint) or exported)
    tracing = SimpleNamespace(endpoint=endpoint, sample_ratio=1.0)
    node = SimpleNamespace(id="n")
    provider = traces.exporting(SimpleNamespace(monitoring=SimpleNamespace(tracing=tracing), node=node))
    with Traces("n", provider).asking("pay"):
        pass
    await traces.close(provider)
    (span,) = exported.get_finished_spans()
    assert (told, span.resource.attributes["service.instance.id"]) == ([to], "n")


async def test_a_node_that_stops_waits_for_a_silent_collector_for_a_moment_only(monkeypatch):
    monkeypatch.setattr(traces, "CLOSE_S", 0.01)
    answers, begun = Event(), monotonic()
    await traces.close(SimpleNamespace(shutdown=answers.wait))
    assert monotonic() - begun < 5
    answers.set()
