"""`monitoring.tracing`: spans around requests, seen as a collector gets them."""

import sys

import pytest
from real_nodes import port_of, until
from span_collector import attribute, collecting

from mpreg_client.client import Client
from mpreg_core.errors import ConfigError, HandlerError, InvalidInputError, NoRouteError

pytest.importorskip("opentelemetry.exporter.otlp.proto.http", reason="needs mpreg-node[otel]")
from opentelemetry.sdk.trace import TracerProvider

CLIENT, SERVER = 3, 2  # the protocol's numbers of the kinds of spans

pytestmark = pytest.mark.anyio


def tracing(**options):
    return {"tracing": {"enabled": True, **options}}


@pytest.fixture
def collector():
    """An address that takes spans by OTLP, and what came there."""
    with collecting() as collector:
        yield collector


@pytest.mark.slow
async def test_a_request_between_two_nodes_is_one_trace(node, collector):
    endpoint, spans = collector
    asked = []

    async def handler(request):
        asked.append(request.trace)
        return 1

    hub = node("g", "global", "us", monitoring=tracing(endpoint=endpoint))
    async with hub as g, node("r", "regional", "us", above=hub, monitoring=tracing(endpoint=endpoint)) as r:
        await r.serve("count", handler)
        await until(lambda: len(g.members()) == 2)
        assert (await g.request("count", None, target="r")).payload == 1
    (asking,) = [span for span in spans if span.kind == CLIENT]
    (serving,) = [span for span in spans if span.kind == SERVER]
    assert (asking.name, attribute(asking, "rpc.method")) == ("mpreg count", "count")
    assert (attribute(asking, "mpreg.node"), attribute(serving, "mpreg.node")) == ("g", "r")
    assert (serving.trace_id, serving.parent_span_id) == (asking.trace_id, asking.span_id)
    assert asked[0].startswith(f"00-{asking.trace_id.hex()}-{asking.span_id.hex()}-")


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_an_error_marks_the_spans_and_the_log_has_the_trace(node, collector, caplog):
    endpoint, spans = collector
    caplog.set_level("INFO", "mpreg.node")

    async def fails(request):
        raise KeyError("x")

    async with node("g", "global", "us", monitoring=tracing(endpoint=endpoint)) as g:
        await g.serve("fails", fails)
        with pytest.raises(HandlerError):
            await g.request("fails", None)
        with pytest.raises(NoRouteError):
            await g.request("nobody", None, timeout=0.01, target="nobody")
    errors = sorted((span.name, span.kind, attribute(span, "error.type")) for span in spans)
    assert errors == [
        ("mpreg fails", SERVER, "KeyError"),
        ("mpreg fails", CLIENT, "handler_failed"),
        ("mpreg nobody", CLIENT, "no_route"),
    ]
    (line,) = [record for record in caplog.records if getattr(record, "event", "") == "HandlerFailed"]
    assert line.trace_id in {span.trace_id.hex() for span in spans if span.name == "mpreg fails"}
    told = [record.trace_id for record in caplog.records if getattr(record, "event", "") == "RequestDone"]
    assert told == [line.trace_id, *(span.trace_id.hex() for span in spans if span.name == "mpreg nobody")]


@pytest.mark.slow
async def test_a_share_of_none_exports_nothing(node, collector):
    endpoint, spans = collector
    async with node("g", "global", "us", monitoring=tracing(endpoint=endpoint, sample_ratio=0)) as g:
        await g.request("mpreg.echo", 1)
    assert spans == []


async def test_without_the_extra_a_node_says_what_to_install(node, monkeypatch):
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk.trace", None)
    with pytest.raises(ConfigError, match=r"monitoring.tracing.enabled: traces need the extra `otel`: run pip install"):
        async with node("g", "global", "us", monitoring=tracing()):
            pass


@pytest.mark.slow
async def test_a_node_whose_sdk_is_disabled_needs_no_extra(node, monkeypatch):
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk.trace", None)
    monkeypatch.setenv("OTEL_SDK_DISABLED", "true")
    async with node("g", "global", "us", monitoring=tracing()) as g:
        assert (await g.request("mpreg.echo", 1)).payload == 1


@pytest.mark.slow
async def test_a_node_logs_a_variable_that_it_ignores(node, collector, monkeypatch, caplog):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")
    async with node("g", "global", "us", monitoring=tracing(endpoint=collector[0])):
        assert "OTEL_EXPORTER_OTLP_PROTOCOL: expected http/protobuf" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("by_client", [True, False])
async def test_a_request_is_a_part_of_the_programs_own_span(node, by_client):
    """Also if its node does not trace. Without a span of its own, there is no trace."""

    async def trace(request):
        return request.trace

    program = TracerProvider().get_tracer("program")
    hub = node("g", "global", "us")
    async with hub as g, Client(port_of(hub)) as client:
        asker = client if by_client else g
        await g.serve("trace", trace)
        with program.start_as_current_span("buy") as span:
            here = span.get_span_context()
            told = (await asker.request("trace", None)).payload
        assert told == f"00-{here.trace_id:032x}-{here.span_id:016x}-{here.trace_flags:02x}"
        assert (await asker.request("trace", None)).payload == ""
        assert (await asker.request("trace", None, trace="00-1-2-00")).payload == "00-1-2-00"
        with pytest.raises(InvalidInputError, match="trace: expected at most 256 characters"):
            await asker.request("trace", None, trace="0" * 257)
