"""Validation of the arguments of a client's or a node's methods, before anything is sent."""

import inspect
from collections.abc import Callable
from functools import wraps
from typing import Any

from mpreg_client.values.encoding import await_hint
from mpreg_client.wire.call_form import stub_call
from mpreg_client.wire.payload import encode_payload, with_form
from mpreg_core.api.messages import Payload
from mpreg_core.errors import InvalidInputError, PayloadTooLargeError, did_you_mean
from mpreg_core.limits import HEDGE_S_MIN, NAME_CHARACTERS_MAX, PRIORITY_MAX, REQUEST_BYTES_MAX, REQUEST_TIMEOUT_S_MAX
from mpreg_core.names import is_pattern

_NUMBERS = (float, int)


def explains_wrong_calls[C: type](cls: C) -> C:
    """Class decorator: a call that does not fit a public method raises `InvalidInputError` in place of a bare
    `TypeError`.

    It covers inherited methods, but not those named `on_...`, which only mpreg calls.
    """
    for name, method in inspect.getmembers_static(cls, inspect.isfunction):
        if not name.startswith(("_", "on_")):
            setattr(cls, name, _explaining(method))
    return cls


def _explaining(method: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a method. The wrapper inspects the arguments only after a `TypeError`, so a correct call costs almost
    nothing.
    """

    def call(*args: Any, **options: Any) -> Any:
        try:
            return method(*args, **options)
        except TypeError:
            _check_call(method, args, options)
            raise

    async def call_async(*args: Any, **options: Any) -> Any:
        try:
            begun = method(*args, **options)
        except TypeError:
            _check_call(method, args, options)
            raise
        return await begun

    return wraps(method)(call_async if inspect.iscoroutinefunction(method) else call)


def _check_call(method: Callable[..., Any], args: tuple[Any, ...], options: dict[str, Any]) -> None:
    """Raise `InvalidInputError` if the arguments do not fit the method."""
    signature = inspect.signature(method)
    try:
        signature.bind(*args, **options)
    except TypeError as error:
        _, *known = signature.parameters.values()
        names = [each.name for each in known if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
        unknown = next((option for option in options if option not in names), None)
        wrong = str(error) if unknown is None else f"there is no option {unknown!r}{did_you_mean(unknown, names)}"
        usage = ", ".join(map(_as_written, known))
        raise InvalidInputError(f"{method.__name__}({usage}): {wrong}") from None


def _as_written(parameter: inspect.Parameter) -> str:
    """Format a parameter as a caller writes it: `key`, `*payloads`, or `ttl=...` if it is keyword-only."""
    if parameter.kind is parameter.KEYWORD_ONLY:
        return f"{parameter.name}=..."
    return str(parameter.replace(annotation=parameter.empty, default=parameter.empty))


def check_texts(**texts: object) -> None:
    """Raise `InvalidInputError` for the first of a call's names that is not a text, or that no frame may carry."""
    for name, text in texts.items():
        if not isinstance(text, str):
            raise InvalidInputError(f"{name}: expected a string, got {text!r:.80}{await_hint(text)}")
        if len(text) > NAME_CHARACTERS_MAX:
            raise InvalidInputError(f"{name}: expected at most {NAME_CHARACTERS_MAX} characters, got {len(text)}")


def check_choice(name: str, given: object, known: tuple[str, ...]) -> None:
    """Raise `InvalidInputError` if an argument is none of the known words."""
    if given not in known:
        raise InvalidInputError(f"expected {', '.join(known)}, got {given!r:.80}", where=name)


def check_pattern(pattern: str) -> None:
    """Raise `InvalidInputError` for a pattern that no topic can match."""
    if not is_pattern(pattern):
        expected = "a pattern of words between dots, with * for one word and a final # for all remaining words"
        raise InvalidInputError(f"expected {expected}, got {pattern!r:.80}")


def check_timeout(timeout_s: float) -> None:
    """Raise `InvalidInputError` unless the timeout is a number above 0 and up to `REQUEST_TIMEOUT_S_MAX`."""
    if not (isinstance(timeout_s, int | float) and 0 < timeout_s <= REQUEST_TIMEOUT_S_MAX):
        raise InvalidInputError(f"expected a timeout over 0 and up to {REQUEST_TIMEOUT_S_MAX} s, got {timeout_s!r:.80}")


def check_concurrency(concurrency: int | None, name: str = "concurrency") -> None:
    """Raise `InvalidInputError` unless the concurrency limit is None, or a positive integer that a frame can carry."""
    if concurrency is not None and not (type(concurrency) is int and 0 < concurrency < 2**63):
        hint = "leave it out for a limit that adapts"
        raise InvalidInputError(f"{name}: expected a positive integer, got {concurrency!r:.80}; {hint}")


def check_hedge(hedge_s: float | None, *, idempotent: bool) -> None:
    """Raise `InvalidInputError` for a hedge delay that is out of range, or set on a request that is not idempotent."""
    if hedge_s is None:
        return
    if not idempotent:
        raise InvalidInputError("a request with `hedge` may run twice: set idempotent=True, or leave out `hedge`")
    if not (isinstance(hedge_s, int | float) and HEDGE_S_MIN <= hedge_s <= REQUEST_TIMEOUT_S_MAX):
        raise InvalidInputError(f"expected a hedge of {HEDGE_S_MIN} to {REQUEST_TIMEOUT_S_MAX} s, got {hedge_s!r:.80}")


def check_priority(priority: int) -> int:
    """Return a priority as a plain integer, also that of an `IntEnum`. Raises `InvalidInputError`."""
    if not isinstance(priority, int) or isinstance(priority, bool) or abs(priority) > PRIORITY_MAX:
        expected = f"an integer from -{PRIORITY_MAX} to {PRIORITY_MAX}"
        raise InvalidInputError(f"priority: expected {expected}, got {priority!r:.80}; a higher one is more important")
    return int(priority)


def check_wait_for_ready(given: object) -> bool:
    """Return the option. Raises `InvalidInputError`: a number here is probably meant as seconds."""
    if not isinstance(given, bool):
        raise InvalidInputError(f"wait_for_ready: expected True or False, got {given!r:.80}; `timeout` ends the wait")
    return given


def request_payload(
    service: str, payload: Payload, target: str | None, timeout_s: float, hedge_s: float | None, *, idempotent: bool
) -> bytes:
    """Validate a request and return its encoded payload. Raises `InvalidInputError` or `PayloadTooLargeError`."""
    if target is not None or type(service) is not str or len(service) > NAME_CHARACTERS_MAX:
        check_texts(service=service, target="" if target is None else target)
    if type(timeout_s) not in _NUMBERS or not 0 < timeout_s <= REQUEST_TIMEOUT_S_MAX:
        check_timeout(timeout_s)
    if hedge_s is not None:
        check_hedge(hedge_s, idempotent=idempotent)
    encoded = encode_payload(payload)
    if len(encoded) > REQUEST_BYTES_MAX:
        raise PayloadTooLargeError(
            f"expected a payload of at most {REQUEST_BYTES_MAX} bytes, got {len(encoded)} once encoded"
        )
    if (call := stub_call.get()) is not None and call.payload is payload:
        return with_form(encoded, call.form)
    return encoded
