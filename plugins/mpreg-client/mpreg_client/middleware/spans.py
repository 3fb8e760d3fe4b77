"""The middleware that traces: spans by OpenTelemetry's conventions for RPC and messaging, and W3C propagation."""

import logging
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import lru_cache, partial

from opentelemetry import baggage, context, trace
from opentelemetry.baggage.propagation import W3CBaggagePropagator
from opentelemetry.propagators.composite import CompositePropagator
from opentelemetry.trace import Span, SpanKind, StatusCode, Tracer, TracerProvider
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from mpreg_client import __version__
from mpreg_client.middleware.operation import Middleware, Operation
from mpreg_client.wire.parts import INTERRUPTED
from mpreg_core.api.headers import encode_headers
from mpreg_core.api.messages import Message, Reply
from mpreg_core.errors import InvalidInputError, MpregError

logger = logging.getLogger("mpreg.client")

KINDS = {
    "request": SpanKind.CLIENT,
    "handle": SpanKind.SERVER,
    "publish": SpanKind.PRODUCER,
    "receive": SpanKind.CONSUMER,
    "put": SpanKind.PRODUCER,
    "work": SpanKind.CONSUMER,
}

_w3c = CompositePropagator((TraceContextTextMapPropagator(), W3CBaggagePropagator()))


def traced(layers: Sequence[Middleware]) -> Sequence[Middleware]:
    """Add tracing if the program has set a tracer provider. The other layers see the span, and can add baggage."""
    provider = trace.get_tracer_provider()
    tracer = _tracer(provider)
    return layers if tracer is None else (partial(_in_span, tracer), *layers, _propagate)


@lru_cache(1)
def _tracer(provider: TracerProvider) -> Tracer | None:
    disabled = os.environ.get("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "").replace(",", " ").split()
    if "mpreg" in disabled or isinstance(provider, trace.ProxyTracerProvider | trace.NoOpTracerProvider):
        return None
    return provider.get_tracer("mpreg", __version__)


def rpc_attributes(service: str) -> dict[str, str]:
    """Return the attributes of each span of a request."""
    return {"rpc.system.name": "mpreg", "rpc.method": service}


def set_error(span: Span, error: Exception) -> None:
    """Mark a span as failed, unless its call goes on along another path."""
    if isinstance(error, MpregError) and error.code == INTERRUPTED.code:
        return
    span.set_attribute("error.type", error.code if isinstance(error, MpregError) else type(error).__name__)
    span.set_status(StatusCode.ERROR, error.message if isinstance(error, MpregError) else None)


@contextmanager
def _in_span(tracer: Tracer, operation: Operation) -> Iterator[None]:
    kind, parent, (name, attributes) = KINDS[operation.kind], _parent(operation), _describe(operation)
    producer = trace.get_current_span(parent).get_span_context()
    links = [trace.Link(producer)] if kind is SpanKind.CONSUMER and producer.is_valid else []
    span = tracer.start_span(name, parent, kind, attributes, links)
    token = context.attach(trace.set_span_in_context(span, parent))
    try:
        yield
    except Exception as error:
        set_error(span, error)
        if operation.received is not None:
            span.record_exception(error)
        raise
    except BaseException:
        if not operation._is_stream:
            span.set_attribute("error.type", "cancelled")
            span.set_status(StatusCode.ERROR)
        raise
    else:
        if kind is SpanKind.CLIENT and isinstance(reply := operation.result, Reply):
            span.set_attributes({"mpreg.node": reply.served_by, "mpreg.instance": reply.instance or reply.served_by})
        elif kind is SpanKind.PRODUCER and isinstance(operation.result, Message):
            span.set_attribute("messaging.message.id", operation.result.id)
    finally:
        context.detach(token)
        span.end()


def _parent(operation: Operation) -> context.Context:
    """A receiver has only the sender's context. At the sender, the current span goes before forwarded headers."""
    carrier, own = dict(operation.headers), context.get_current()
    if operation.received is not None:
        own = context.Context()
    elif trace.get_current_span().get_span_context().is_valid:
        carrier.pop("traceparent", None)
    if operation.trace:
        carrier["traceparent"] = operation.trace
    parent = _w3c.extract(carrier, own)
    for name, value in baggage.get_all(own).items() if "baggage" in carrier else ():
        parent = baggage.set_baggage(name, value, parent)
    return parent


def _describe(operation: Operation) -> tuple[str, Mapping[str, str | int]]:
    """Return the name and the attributes of a span."""
    if operation.kind in ("request", "handle"):
        return operation.name, rpc_attributes(operation.name)
    is_sent = operation.received is None
    verb = operation.kind if is_sent else "process"
    attributes: dict[str, str | int] = {
        "messaging.system": "mpreg",
        "messaging.destination.name": operation.name,
        "messaging.operation.name": verb,
        "messaging.operation.type": "send" if is_sent else "process",
    }
    if operation.kind == "put" and len(operation.payload) > 1:
        attributes["messaging.batch.message_count"] = len(operation.payload)
    elif operation.kind == "receive":
        attributes["messaging.message.id"] = operation.received.id
    elif operation.kind == "work":
        attributes["mpreg.job.attempt"] = operation.received.attempt
    return f"{verb} {operation.name}", attributes


def _propagate(operation: Operation) -> AbstractContextManager[None]:
    """Add the current context to an outgoing call. What exceeds the limits of headers is logged, and left out."""
    if operation.received is None:
        carrier: dict[str, str] = {}
        _w3c.inject(carrier)
        if operation.kind == "request":  # it has a field for this, which hubs read
            operation.trace = carrier.pop("traceparent", "")
            operation.headers.pop("traceparent", None)
        if carrier:
            encode_headers(operation.headers)  # the program's own mistakes are errors
        for name, value in carrier.items():
            try:
                encode_headers({**operation.headers, name: value})
            except InvalidInputError as error:
                text = "%s for %r is left out: %s"
                logger.warning(text, name, operation.name, error, extra={"event": "TraceContextDropped"})
            else:
                operation.headers[name] = value
    return nullcontext()
