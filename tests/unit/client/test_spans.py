"""The spans of a program with OpenTelemetry's SDK, at a hub that does not trace."""

from itertools import pairwise

import pytest
from each_kind import each_kind
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.semconv._incubating.attributes import messaging_attributes, rpc_attributes

from mpreg_client import HandlerError

CONVENTIONS = {
    it for module in (messaging_attributes, rpc_attributes) for it in vars(module).values() if type(it) is str
}
if not hasattr(rpc_attributes, "RPC_SYSTEM_NAME"):  # the conventions of the oldest SDK that we allow lack this name
    CONVENTIONS.add("rpc.system.name")


@pytest.fixture
def spans(monkeypatch):
    """A function that returns the ended spans, in the order of their starts."""
    provider, exporter = TracerProvider(shutdown_on_exit=False), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)
    return lambda: sorted(exporter.get_finished_spans(), key=lambda span: span.start_time)


async def current(request):
    span = trace.get_current_span().get_span_context()
    return [f"{span.trace_id:032x}", dict(span.trace_state), dict(baggage.get_all())]


@pytest.mark.slow_except_first
@each_kind
async def test_one_trace_with_its_baggage_covers_a_request_a_message_a_job_and_a_stream(it, spans):
    async def order(request):
        await it.publish("ordered", 1)

    async def rows(request):
        yield baggage.get_baggage("tenant")

    await it.serve("order", order)
    await it.serve("rows", rows)
    async with it.subscribe("ordered") as messages:
        token = context.attach(baggage.set_baggage("tenant", "a, ü"))
        with trace.get_tracer("app").start_as_current_span("page"):
            await it.request("order", 1)
        context.detach(token)
        async for message in messages:
            await it.queue("mail").put(1, headers=message.headers)
            break
    async for job in it.queue("mail").work():
        assert [item async for item in it.stream("rows", None)] == ["a, ü"]
        await job.ack()
        break
    assert not context.get_current()
    assert [(span.kind.name, span.name) for span in spans()] == [
        ("INTERNAL", "page"),
        ("CLIENT", "order"),
        ("SERVER", "order"),
        ("PRODUCER", "publish ordered"),
        ("CONSUMER", "process ordered"),
        ("PRODUCER", "put mail"),
        ("CONSUMER", "process mail"),
        ("CLIENT", "rows"),
        ("SERVER", "rows"),
    ]
    for parent, child in pairwise(spans()):
        assert (child.context.trace_id, child.parent.span_id) == (parent.context.trace_id, parent.context.span_id)
        assert len(child.links) == (child.kind.name == "CONSUMER")
        assert {name for name in child.attributes if not name.startswith("mpreg.")} <= CONVENTIONS


@pytest.mark.slow
@each_kind
async def test_a_failure_marks_both_spans(it, spans):
    async def fails(request):
        raise KeyError("x")

    await it.serve("fails", fails)
    with pytest.raises(HandlerError):
        await it.request("fails", 1)
    found = [(span.status.status_code.name, span.attributes["error.type"], len(span.events)) for span in spans()]
    assert found == [("ERROR", "handler_failed", 0), ("ERROR", "KeyError", 1)]


@pytest.mark.slow
@each_kind
async def test_a_handler_has_the_context_of_its_caller_and_not_that_of_serve(it, spans):
    token = context.attach(baggage.set_baggage("start", "1"))
    await it.serve("current", current)
    context.detach(token)
    unsampled = f"00-{7:032x}-{9:016x}-00"
    reply = await it.request("current", 1, trace=unsampled, headers={"tracestate": "a=1"})
    assert (reply.payload, spans()) == ([f"{7:032x}", {"a": "1"}, {}], [])


@pytest.mark.slow
@each_kind
async def test_baggage_that_does_not_fit_is_logged_and_fails_no_call(it, spans, caplog):
    await it.serve("current", current)
    token = context.attach(baggage.set_baggage("large", "x" * 3000))
    reply = await it.request("current", 1, headers={"own": "x" * 6000})
    context.detach(token)
    assert reply.payload == [f"{spans()[0].context.trace_id:032x}", {}, {}]
    assert "baggage for 'current' is left out" in caplog.text


@pytest.mark.slow
@each_kind
async def test_a_program_can_switch_the_spans_and_the_baggage_off(it, spans, monkeypatch):
    monkeypatch.setenv("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "redis, mpreg")
    await it.serve("current", current)
    token = context.attach(baggage.set_baggage("tenant", "a"))
    try:
        assert (await it.request("current", None)).payload[2] == {}
    finally:
        context.detach(token)
    assert not spans()
