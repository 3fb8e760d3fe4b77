"""Calls to registered applications. The scheme of an address selects the plugin that makes the call."""

from collections.abc import Iterable, Sequence
from typing import cast

import anyio

from mpreg_client.runtime.calls import Ran
from mpreg_client.runtime.handler_call import sendable, with_headers
from mpreg_client.wire.error_details import RETRY_AFTER_MS_MAX, ErrorDetails
from mpreg_client.wire.outcomes import TIME_SPENT, UNSUPPORTED, effective_code
from mpreg_client.wire.payload import BYTES_TYPE, encode_payload, from_content, to_content
from mpreg_core.api.clusters import HealthCheck
from mpreg_core.api.credentials import redacted_address, without_credentials
from mpreg_core.api.headers import decode_headers, needs_support
from mpreg_core.contracts.caller import Call, Caller, CallerSpec, Polled
from mpreg_core.errors import (
    HandlerError,
    InvalidInputError,
    MpregError,
    OverloadedError,
    RequestTimeoutError,
    UnavailableError,
    in_words,
)
from mpreg_core.limits import ERROR_CHARACTERS_MAX, REQUEST_BYTES_MAX
from mpreg_core.units import MS_PER_S, seconds
from mpreg_node.kernel.actions import Invoke
from mpreg_node.runtime import clock
from mpreg_node.runtime.trace_headers import without_unfit_context

CHECKS_MAX = 100
"""Limit of concurrent health checks. Others wait. Checks that timed out last time have as many slots of their own."""

HUNG_REMEMBERED_MAX = 10_000

_PLAIN_HEADERS = ("accept", "content-type", "host", "user-agent")
"""Any other header of a check may be a credential."""


class Callers:
    """The callers of this node, by the schemes of their addresses. Each is made at its first use, for `networks`."""

    def __init__(self, specs: Iterable[CallerSpec] = (), networks: Sequence[str] = ()) -> None:
        self._networks = networks
        self._specs = {scheme: spec for spec in specs for scheme in spec.schemes}
        self._made: dict[str, Caller] = {}
        self._checks = anyio.CapacityLimiter(CHECKS_MAX)
        self._hung_checks = anyio.CapacityLimiter(CHECKS_MAX)
        self._hung: dict[str, None] = {}  # addresses whose last check timed out, the oldest first

    def need(self, addresses: Iterable[str]) -> None:
        """Raise `InvalidInputError` if no plugin supports the scheme of an address."""
        for address in addresses:
            if address.partition(":")[0] not in self._specs:
                raise InvalidInputError(self._nobody(address))

    def _caller(self, address: str) -> Caller:
        spec = self._specs.get(address.partition(":")[0])
        if spec is None:  # the application was registered before the plugin was removed
            raise UnavailableError(self._nobody(address))
        if spec.name not in self._made:
            self._made[spec.name] = spec.create(self._networks)
        return self._made[spec.name]

    async def post(self, invoke: Invoke) -> Ran:
        """Post a request to its endpoint. Every failure is returned as an error code and a message."""
        media_type, content = to_content(invoke.payload)
        left_s = seconds(invoke.deadline_ns - clock.now_ns())
        envelope = invoke.envelope()
        try:
            headers = decode_headers(envelope.headers)
        except InvalidInputError as error:
            return error.code, b"", sendable(error.message), False
        spec = self._specs.get(invoke.endpoint.partition(":")[0]) if headers else None
        if spec is not None and not spec.has_headers and needs_support(envelope.headers):
            return UNSUPPORTED.code, b"", f"the hub's plugin {spec.name} cannot pass headers on: upgrade it", False
        call = Call(
            invoke.endpoint,
            invoke.service,
            invoke.call,
            media_type,
            content,
            invoke.trace,
            invoke.idempotent,
            anyio.current_time() + left_s,
            envelope.identity,
            headers,
            envelope.priority,
        )
        try:
            caller = self._caller(invoke.endpoint)
            if left_s <= 0:
                return TIME_SPENT.code, b"", "the deadline passed before the request was posted", TIME_SPENT.delivered
            response = await caller.post(call)
            answered, content = response[:2]
        except MpregError as error:
            is_refused = error.definite and isinstance(error, UnavailableError | OverloadedError | RequestTimeoutError)
            why = without_credentials(error.message, invoke.endpoint)
            return error.code, _details(error).encode(), sendable(why), not is_refused
        except Exception as error:
            why = without_credentials(f"{invoke.endpoint}: {in_words(error)}", invoke.endpoint)
            return "handler_failed", b"", sendable(why), True
        try:
            answer = from_content(answered, content)
        except HandlerError:
            why = f"{invoke.endpoint} answered {answered or 'without a type'}: expected JSON, or bytes as {BYTES_TYPE}"
            return "handler_failed", b"", sendable(without_credentials(why, invoke.endpoint)), True
        if len(response) == 3 and response[2]:
            return with_headers(answer, without_unfit_context(response[2]))
        return "", answer, "", True

    async def check(self, address: str, timeout_s: float) -> str:
        """Run a `Cluster.check`. Return the error, or an empty string."""
        return (await self.poll(HealthCheck(id="", address=address, timeout=timeout_s)))[1]

    async def poll(self, check: HealthCheck) -> Polled:
        """Run a health check, and return its result. It never raises."""
        with anyio.CancelScope() as timeout:
            result = await self._poll(check, timeout)
            self._hung.pop(check.address, None)
            sent = check.body, *(value for name, value in check.headers if name.lower() not in _PLAIN_HEADERS)
            return cast("Polled", (result[0], without_credentials(result[1], check.address, sent), *result[2:]))
        self._hung[check.address] = None
        if len(self._hung) > HUNG_REMEMBERED_MAX:
            del self._hung[next(iter(self._hung))]
        return "unhealthy", f"no response within {check.timeout:g} s"

    async def _poll(self, check: HealthCheck, timeout: anyio.CancelScope) -> Polled:
        """The wait for a slot counts only against an application that is known to hang."""
        try:
            caller = self._caller(check.address)
            if hasattr(caller, "prepare"):
                await caller.prepare()
            if check.address not in self._hung:
                async with self._checks:
                    if check.address not in self._hung:  # an earlier check may have ended meanwhile
                        timeout.deadline = anyio.current_time() + check.timeout
                        return await _result(caller, check)
            timeout.deadline = anyio.current_time() + check.timeout
            async with self._hung_checks:
                return await _result(caller, check)
        except (MpregError, OSError) as error:
            return "unhealthy", str(error) or type(error).__name__
        except Exception as error:
            return "unhealthy", in_words(error)

    async def close(self) -> None:
        """Close all connections to applications."""
        for caller in self._made.values():
            await caller.close()

    def _nobody(self, address: str) -> str:
        known = ", ".join(sorted(self._specs)) or "none"
        return (
            f"no plugin on this hub can call {redacted_address(address)} (known: {known}): install the plugin "
            "mpreg-applications there, or register with another hub"
        )


async def _result(caller: Caller, check: HealthCheck) -> Polled:
    if check.id and hasattr(caller, "poll"):
        polled: Polled = await caller.poll(check)
        return polled
    failure = await caller.check(check.address)
    return "unhealthy" if failure else "healthy", failure


def _details(error: MpregError) -> ErrorDetails:
    status = error.status if isinstance(error, HandlerError) else 0
    return ErrorDetails(
        retry_after_ms=round(min(RETRY_AFTER_MS_MAX, max(0, error.retry_after_s * MS_PER_S))),
        was_retried=effective_code(error.code, status) != error.code,  # for hubs that do not read the status
        status=status,
        body=_encoded_body(error) if isinstance(error, HandlerError) and status else b"",
    )


def _encoded_body(error: HandlerError) -> bytes:
    """Return the body as a payload, or its beginning as text if it is too large for one."""
    try:
        body = encode_payload(error.body)
    except InvalidInputError:
        return b""
    return body if len(body) <= REQUEST_BYTES_MAX else encode_payload(str(error.body)[:ERROR_CHARACTERS_MAX])
