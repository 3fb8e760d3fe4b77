"""A request whose bytes a listener carries. The node queues, spills, holds and retries it as any other."""

from collections.abc import Mapping
from typing import get_args

from mpreg_client.wire.outcomes import error_of
from mpreg_client.wire.selectors import selector_of
from mpreg_core.api.headers import encode_headers
from mpreg_core.api.identity import Principal
from mpreg_core.api.node import NodeApi
from mpreg_core.errors import InvalidInputError
from mpreg_core.units import MS_PER_S
from mpreg_node.api.running_node import RunningNode
from mpreg_node.features.requests.balancing.balancers import BalancerNeeds
from mpreg_node.features.requests.health.breakers import Result
from mpreg_node.features.requests.proxies.messages import Ticket

RESULTS = (*get_args(Result), None)


class ProxiedRequest:
    """One request of the proxy `listener` to an HTTP endpoint of a service, at any hub. Call `end` in any case.

    Callers take turns in the queue. The request waits for at most `timeout_s`, and for a slot at most `patience_s`. If
    it `has_upload`, its body is still arriving. The node may keep its slot at a far instance for `keep_alive_s`, for a
    later request. Balancers see the verified `identity`, and the `size` of the body. The other arguments are as in
    `request`. Raises `InvalidInputError`.
    """

    __slots__ = ("_call", "_id", "_node", "is_open")

    is_open: bool

    def __init__(
        self,
        node: NodeApi,
        listener: str,
        service: str,
        caller: str,
        timeout_s: float,
        *,
        patience_s: float | None = None,
        priority: int = 0,
        headers: Mapping[str, str] | None = None,
        tags: Mapping[str, str] | None = None,
        key: str | None = None,
        idempotent: bool = False,
        wait_for_ready: bool = False,
        has_upload: bool = False,
        keep_alive_s: float = 0,
        identity: Principal | None = None,
        size: int = 0,
    ) -> None:
        assert isinstance(node, RunningNode)
        selector, block = selector_of(tags, key, None) if tags or key else None, headers and encode_headers(headers)
        timeout_ms = round(timeout_s * MS_PER_S)
        patience_ms = timeout_ms if patience_s is None else min(timeout_ms, round(patience_s * MS_PER_S))
        with node.step() as core:
            node.shared_step.run(core)  # requests that have ended free their slots
            self._call = core.proxies.open(
                listener, service, caller, timeout_ms, patience_ms, priority, block or b"", selector, idempotent,
                wait_for_ready, has_upload, round(keep_alive_s * MS_PER_S), identity, size,
            )  # fmt: skip
        self._node, self._id, self.is_open = node, self._call.request.id, True

    @property
    def was_held(self) -> bool:
        """True if the request has waited for a route."""
        return self._call.was_held

    @property
    def ticket(self) -> Ticket | None:
        """The instance of the current attempt. None while the request waits, and after it has failed or ended."""
        return it if type(it := self._call.outcome) is Ticket and self.is_open else None

    async def next(self) -> Ticket:
        """Wait for the instance of the next attempt, at which the request then has a slot. Raises `RequestError`."""
        if not self.is_open:
            raise InvalidInputError("expected an open request, but `end` was called; make a new `ProxiedRequest`")
        if self._call.outcome is None:
            await self._node.perform(lambda core, answer: core.proxies.wait(answer, self._id))
        if isinstance(it := self._call.outcome, Ticket):
            return it
        assert it is not None
        raise error_of(it.code, it.message, it.where, delivered=it.delivered, retry_after_ms=it.retry_after_ms)

    def renew(self, timeout_s: float, *, idempotent: bool = False, has_upload: bool = False) -> None:
        """Let another request take the place of this one, and its slot, as the first one in a tunnel does."""
        if self.ticket is not None:
            with self._node.step() as core:
                core.proxies.renew(self._id, round(timeout_s * MS_PER_S), idempotent, has_upload)

    def on_uploaded(self) -> None:
        """Report that the body of a request that `has_upload` is sent. Its latency begins now."""
        if self.is_open:
            with self._node.step() as core:
                core.proxies.on_uploaded(self._id)

    def on_response(self, *, has_body: bool) -> None:
        """Report a response that goes on: its head, the first bytes of its body, and more every few seconds."""
        if self.ticket is not None:
            with self._node.step() as core:
                core.proxies.on_response(self._id, has_body)

    def fail(self, result: Result | None, message: str, *, delivered: bool) -> None:
        """End an attempt that got no response. `next` gives another instance if that is safe, and else raises."""
        check_result(result)
        if self.ticket is not None and not self._call.answered_ns:
            with self._node.step() as core:
                core.proxies.fail(self._id, result, message, delivered)

    def end(self, result: Result | None, message: str = "", *, code: str | None = None, timeout_s: float = 0) -> None:
        """End the request. Only the first call counts. `result` and `message` go to the circuit breakers.

        With a `code`, the request counts in the service's metrics: as a success if that is empty. The code `overloaded`
        with a result says that the instance has refused it. If its caller has `abandoned` it after a `timeout_s`, an
        adaptive limit learns from that.
        """
        check_result(result)
        if self.is_open:
            self.is_open, timeout_ms = False, round(timeout_s * MS_PER_S)
            self._node.shared_step.add(lambda core: core.proxies.end(self._id, result, message, code, timeout_ms))


def balancer_needs(node: NodeApi, service: str) -> BalancerNeeds | None:
    """Return what to put into the `headers` of a `ProxiedRequest`, if its balancer must judge each request's own."""
    assert isinstance(node, RunningNode)
    return node.balancers.needs(service)


def check_result(result: Result | None) -> None:
    """Raise `InvalidInputError` for an unknown result."""
    if result not in RESULTS:
        raise InvalidInputError(f"expected one of {RESULTS} as the result of an attempt, got {result!r:.80}")
