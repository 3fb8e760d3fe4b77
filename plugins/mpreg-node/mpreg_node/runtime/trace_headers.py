"""Trace context that arrives over HTTP. Proxies and SDKs add it unasked, so it never fails a call."""

from collections.abc import Mapping
from contextlib import suppress

from mpreg_core.api.headers import TRACE_HEADERS, encode_headers
from mpreg_core.errors import InvalidInputError


def without_unfit_context(headers: Mapping[str, str]) -> dict[str, str]:
    """Return the headers without those of `TRACE_HEADERS` that are invalid or do not fit, as W3C Baggage allows."""
    kept = {name: value for name, value in headers.items() if name not in TRACE_HEADERS}
    for name in sorted(TRACE_HEADERS.intersection(headers), key=lambda name: (len(headers[name]), name)):
        with suppress(InvalidInputError):
            encode_headers(more := kept | {name: headers[name].replace("\t", " ")})
            kept = more
    return kept
