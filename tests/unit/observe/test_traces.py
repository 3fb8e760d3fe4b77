"""Spans around requests, as an exporter gets them. `tests/unit/api/test_traces.py` has them of whole nodes."""

from threading import Event
from time import monotonic
from types import SimpleNamespace

import pytest

from mpreg_core.api.messages import Request
from mpreg_core.errors import ConfigError, MpregError, NotFoundError

pytest.importorskip("opentelemetry.exporter.otlp.proto.http", reason="needs mpreg-node[otel]")
from opentelemetry.exporter.otlp.proto.http import trace_exporter
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

from mpreg_core.contracts.events import RequestPassed
from mpreg_node import Node
from mpreg_node.config.load import read_config
from mpreg_node.observe import otel_variables, traces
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


@pytest.mark.usefixtures("virtual_clock")
async def test_a_node_that_stops_waits_for_a_silent_collector_for_a_moment_only(monkeypatch):
    monkeypatch.setattr(traces, "CLOSE_S", 0.01)
    answers, begun = Event(), monotonic()
    await traces.close(SimpleNamespace(shutdown=answers.wait))
    assert monotonic() - begun < 5
    answers.set()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variables", "ratio", "services"),
    [
        ({}, 1.0, ["mpreg"]),
        ({"OTEL_SERVICE_NAME": "shop"}, 1.0, ["shop"]),
        ({"OTEL_RESOURCE_ATTRIBUTES": "service.name=cart"}, 1.0, ["cart"]),
        ({"OTEL_TRACES_SAMPLER": "always_off"}, 1.0, []),
        ({"OTEL_TRACES_SAMPLER": "traceidratio", "OTEL_TRACES_SAMPLER_ARG": "0"}, 1.0, []),
        ({"OTEL_TRACES_SAMPLER": "always_on"}, 0.0, ["mpreg"]),
        ({"OTEL_TRACES_SAMPLER": '"always_off"\r'}, 1.0, []),
        ({"OTEL_TRACES_SAMPLER": "parentbased_traceidratio"}, 0.0, ["mpreg"]),
        ({"OTEL_TRACES_SAMPLER": "jaeger_remote"}, 0.0, []),
        ({"OTEL_SERVICE_NAME": '"shop"\r'}, 1.0, ["shop"]),
        ({"OTEL_SDK_DISABLED": "TRUE"}, 1.0, []),
        ({"OTEL_TRACES_EXPORTER": "none"}, 1.0, []),
    ],
)
@pytest.mark.usefixtures("virtual_clock")
async def test_the_standard_variables_override_the_file(monkeypatch, exported, variables, ratio, services):
    monkeypatch.setattr(trace_exporter, "OTLPSpanExporter", lambda endpoint: exported)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    ports = {f"{plane}_port": 0 for plane in ("gossip", "membership", "consensus", "routing")}
    data = {
        "node": {"id": "n", "hub_tier": "global"},
        "network": {"listen_host": "127.0.0.1", **ports},
        "monitoring": {"tracing": {"enabled": True, "sample_ratio": ratio}},
    }
    async with Node(read_config(data=data, env={})[0]) as node:
        with pytest.raises(MpregError):
            await node.request("pay", 1, timeout=0.01)
    assert [span.resource.attributes["service.name"] for span in exported.get_finished_spans()] == services


@pytest.mark.parametrize(("sampler", "spans"), [("always_off", 0), ("parentbased_always_off", 1)])
def test_only_a_parent_based_sampler_follows_the_caller(monkeypatch, exported, sampler, spans):
    monkeypatch.setattr(trace_exporter, "OTLPSpanExporter", lambda endpoint: exported)
    monkeypatch.setenv("OTEL_TRACES_SAMPLER", sampler)
    provider = traces.exporting(read_config(data={}, env={})[0])
    with Traces("n", provider).asking("pay", f"00-{7:032x}-{9:016x}-01"):
        pass
    provider.shutdown()
    assert len(exported.get_finished_spans()) == spans


@pytest.mark.parametrize(
    ("name", "right", "wrong"),
    [
        ("OTEL_SDK_DISABLED", "False", "1"),
        ("OTEL_TRACES_SAMPLER", "parentbased_always_on", "off"),
        ("OTEL_TRACES_SAMPLER_ARG", "0.1", "10"),
        ("OTEL_TRACES_EXPORTER", "otlp", "console"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf", "grpc"),
    ],
)
def test_a_variable_that_is_ignored_gets_a_warning(monkeypatch, name, right, wrong):
    monkeypatch.setenv("OTEL_TRACES_SAMPLER", "traceidratio")
    monkeypatch.setenv(name, right)
    assert list(otel_variables.warnings()) == []
    monkeypatch.setenv(name, wrong)
    (warning,) = otel_variables.warnings()
    assert (warning.file, f"got {wrong!r}" in warning.message) == (f"environment variable {name}", True)


@pytest.mark.slow
def test_a_variable_that_the_sdk_refuses_is_a_configuration_error(monkeypatch):
    monkeypatch.setenv("OTEL_BSP_MAX_QUEUE_SIZE", "0")
    with pytest.raises(ConfigError, match="variable is wrong: max_queue_size"):
        traces.exporting(read_config(data={}, env={})[0])
