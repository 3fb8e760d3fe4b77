"""Spans around requests, exported by OTLP as `monitoring.tracing` says. It needs the extra `otel`.

Each request is one trace: a client span from request to reply at the calling node, below the program's own span.
It has a child for each forwarding node, and one around the handler. The `traceparent` of W3C Trace
Context goes along with the request. Names follow OpenTelemetry's conventions for RPC spans (`rpc.system.name`,
`rpc.method`).
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from threading import Thread
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from anyio import to_thread
from opentelemetry.context import Context
from opentelemetry.trace import SpanKind, Status, StatusCode, TracerProvider
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from mpreg_client.middleware.spans import rpc_attributes, set_error
from mpreg_core import __version__
from mpreg_core.api.messages import Handler, Payload, Request
from mpreg_core.contracts.events import RequestPassed
from mpreg_core.errors import ConfigError
from mpreg_core.ids import NodeId
from mpreg_node.observe import otel_variables

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider as SdkTracerProvider

    from mpreg_node.config.model import NodeConfig

CLOSE_S = 2.0
"""Timeout for exporting the last spans when a node stops."""

_TRACE_PARENT = "traceparent"
_propagator = TraceContextTextMapPropagator()


class Traces:
    """The spans of one node."""

    def __init__(self, node: NodeId, provider: TracerProvider) -> None:
        self._node = node
        self._tracer = provider.get_tracer("mpreg", __version__)

    @contextmanager
    def asking(self, service: str, parent: str = "") -> Iterator[str]:
        """Open the client span of a request, and yield the `traceparent` to send with it.

        `parent` is the caller's `traceparent`, if the caller is not this program.
        """
        with self._span(service, SpanKind.CLIENT, _context(parent) if parent else None):
            carrier: dict[str, str] = {}
            _propagator.inject(carrier)
            yield carrier.get(_TRACE_PARENT, "")

    def handler(self, handler: Handler) -> Handler:
        """Wrap a handler with a server span around each call."""

        async def traced(request: Request) -> Payload:
            with self._span(request.service, SpanKind.SERVER, _context(request.trace)):
                return await handler(request)

        return traced

    def passed(self, event: RequestPassed) -> None:
        """Record the span of a forwarded request whose reply has just returned."""
        end_ns = time.time_ns()
        span = self._tracer.start_span(
            f"mpreg {event.service}",
            _context(event.trace),
            SpanKind.INTERNAL,
            self._attributes(event.service),
            start_time=end_ns - event.duration_ns,
        )
        if event.outcome != "ok":
            span.set_attribute("error.type", event.outcome)
            span.set_status(Status(StatusCode.ERROR))
        span.end(end_ns)

    def _attributes(self, service: str) -> dict[str, str]:
        return {**rpc_attributes(service), "mpreg.node": self._node}

    @contextmanager
    def _span(self, service: str, kind: SpanKind, context: Context | None) -> Iterator[None]:
        with self._tracer.start_as_current_span(
            f"mpreg {service}",
            context,
            kind,
            self._attributes(service),
            record_exception=False,
            set_status_on_exception=False,
        ) as span:
            try:
                yield
            except Exception as error:
                set_error(span, error)
                raise


def _context(trace: str) -> Context:
    return _propagator.extract({_TRACE_PARENT: trace})


def exporting(config: NodeConfig) -> SdkTracerProvider:
    """Create the tracer provider with the configured OTLP exporter. Raises `ConfigError` for a wrong variable."""
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.resources import OTELResourceDetector, Resource
    from opentelemetry.sdk.trace import TracerProvider as SdkTracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor
    from opentelemetry.sdk.trace.sampling import ParentBased, Sampler, TraceIdRatioBased

    tracing = config.monitoring.tracing
    endpoint = tracing.endpoint
    if endpoint is not None and urlsplit(endpoint).path in ("", "/"):
        endpoint = endpoint.rstrip("/") + "/v1/traces"  # as OTEL_EXPORTER_OTLP_ENDPOINT has it
    about = {"service.name": "mpreg", "service.version": __version__, "service.instance.id": config.node.id}
    resource = Resource.create(about).merge(OTELResourceDetector().detect())
    if service := otel_variables.value_of("OTEL_SERVICE_NAME"):
        resource = resource.merge(Resource({"service.name": service}))
    sampler: Sampler | None = None
    if sampling := otel_variables.sampling(tracing.sample_ratio):
        ratio, is_parent_based = sampling
        sampler = ParentBased(TraceIdRatioBased(ratio)) if is_parent_based else TraceIdRatioBased(ratio)
    try:
        provider = SdkTracerProvider(sampler=sampler, resource=resource, shutdown_on_exit=False)
        provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(endpoint=endpoint)))
    except ValueError as error:
        raise ConfigError(f"an OTEL_* variable is wrong: {error}", where="monitoring.tracing") from error
    return provider


async def close(provider: SdkTracerProvider) -> None:
    """Export the last spans, but do not wait for long for a collector that does not answer."""
    ending = Thread(target=provider.shutdown, daemon=True)
    ending.start()
    await to_thread.run_sync(partial(ending.join, CLOSE_S))
