"""Logs and traces, alike in all programs."""

import logging
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager

from mpreg_client import Operation

logger = logging.getLogger("cafe")


def configure(program: str) -> None:
    """Log to stderr, and export spans if a collector is named. mpreg finds the tracer provider by itself."""
    logging.basicConfig(level=logging.INFO, format=f"{program}: %(message)s")
    if "OTEL_EXPORTER_OTLP_ENDPOINT" in os.environ:
        from opentelemetry import trace
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
        from opentelemetry.sdk.resources import Resource
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import BatchSpanProcessor

        provider = TracerProvider(resource=Resource.create({"service.name": program}))
        provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
        trace.set_tracer_provider(provider)


@contextmanager
def access_log(operation: Operation) -> Iterator[None]:
    """A middleware, for async and sync clients: one line for each call, handled request and job."""
    began, outcome = time.monotonic(), "failed"
    try:
        yield
        outcome = "ok"
    finally:
        tenant, took_ms = operation.headers.get("tenant"), (time.monotonic() - began) * 1000
        logger.info("%s %s for %s: %s in %.0f ms", operation.kind, operation.name, tenant, outcome, took_ms)
