"""The error for a response whose status is not 2xx."""

import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC

import msgspec

from mpreg_core import DECODE_ERRORS, ApplicationOverloadedError, HandlerError

EXCERPT_BYTES_MAX = 200


def status_error(address: str, status: int, headers: Mapping[str, str], content: bytes) -> HandlerError:
    """Return the error with the status and the body. The names of `headers` are in lower case."""
    delay_s = _retry_after_s(headers)
    is_busy = status == 429 or (status == 503 and delay_s is not None)
    body = _decoded(headers.get("content-type", ""), content)
    message = f"{address} answered {status}"
    # The message of a failure is shown to all who list the service, so it has nothing of the body.
    if content and not isinstance(body, bytes) and (is_busy or 400 <= status < 500):
        message += f": {_excerpt(content)}"
    error = ApplicationOverloadedError(message) if is_busy else HandlerError(message)
    error.status, error.body, error.retry_after_s = status, body, delay_s or 0.0
    return error


def _decoded(media_type: str, content: bytes) -> object:
    if not content:
        return None
    if not media_type.lower().startswith("application/octet-stream"):
        with suppress(*DECODE_ERRORS):
            return msgspec.json.decode(content)
        with suppress(UnicodeDecodeError):
            return content.decode()
    return content


def _excerpt(content: bytes) -> str:
    text = "".join(it if it.isprintable() else " " for it in content[:EXCERPT_BYTES_MAX].decode(errors="ignore"))
    return " ".join(text.split()) + ("..." if len(content) > EXCERPT_BYTES_MAX else "")


def _retry_after_s(headers: Mapping[str, str]) -> float | None:
    """Return the delay of a valid `Retry-After` (RFC 9110, 10.2.3). A date counts from the response's own `Date`."""
    text = headers.get("retry-after", "")
    if text.replace(".", "", 1).isdecimal():
        return float(text)
    until = _timestamp(text) if text else None
    return None if until is None else max(0.0, until - (_timestamp(headers.get("date", "")) or time.time()))


def _timestamp(text: str) -> float | None:
    from email.utils import parsedate_to_datetime  # few applications send a date

    try:
        date = parsedate_to_datetime(text)
        return date.replace(tzinfo=date.tzinfo or UTC).timestamp()
    except ValueError, OverflowError:
        return None
