"""Async commands on a running node: send a request, write to a journaled store, or propose a value."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import anyio
import msgspec
from msgspec import Struct

from mpreg_client.flow_control.outgoing_writes import OutgoingWrites
from mpreg_client.runtime.call_path import CallPath
from mpreg_client.values.marks import MARK, keep_marks
from mpreg_client.wire.arguments import request_payload
from mpreg_client.wire.outcomes import error_in
from mpreg_client.wire.payload import decode_payload
from mpreg_client.wire.selectors import Selector
from mpreg_client.wire.services import to_json
from mpreg_core.api.headers import decode_headers
from mpreg_core.api.messages import Json, Payload, Reply
from mpreg_core.api.state import Scope
from mpreg_core.errors import (
    ConflictError,
    InvalidInputError,
    NotFoundError,
    PayloadTooLargeError,
)
from mpreg_core.ids import NodeId, PoolTier
from mpreg_core.units import ns, seconds
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.requests.lifecycle.request_state import Outcome
from mpreg_node.features.shared.journaled_store import STATE_JOURNAL, not_synced, not_writable
from mpreg_node.features.state.decisions import DecisionMade
from mpreg_node.runtime.driver import Answer, Driver

DURABLE_TIMEOUT_S = 10.0
SUSPECT_S = 0.05
"""Interval at which a call checks whether it can use its hub."""


class Commands:
    """Commands of one node, over its driver."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self.forwarded = OutgoingWrites(driver.core.state.id)

    async def request(
        self,
        service: str,
        payload: Payload,
        *,
        target: str | None = None,
        timeout_s: float = 5.0,
        idempotent: bool = False,
        climb: PoolTier | None = None,
        hedge_s: float | None = None,
        selector: Selector | None = None,
        heard: Callable[[Outcome], None] | None = None,
        path: CallPath | None = None,
        wait_for_ready: bool = False,
        **envelope: Any,
    ) -> Reply:
        """Send a request. Raises its `RequestError`, `InvalidInputError` or `PayloadTooLargeError`.

        `heard` is called with the outcome first, also on failure. `envelope` sets fields of `RequestEnvelope`.
        `path` sends and gets the parts of the call.
        """
        encoded = request_payload(service, payload, target, timeout_s, hedge_s, idempotent=idempotent)
        self._driver.own_loop.check()
        request_ids: list[str] = []

        def ask(core: NodeCore, answer: Answer) -> None:
            node, cluster = core.registry.split_target(target, service)
            request_id = core.requests.ask(
                answer,
                service,
                encoded,
                ns(timeout_s),
                idempotent=idempotent,
                node=node,
                cluster=cluster,
                climb=climb,
                hedge_ns=ns(hedge_s or 0),
                selector=selector,
                wait_for_ready=wait_for_ready,
                **envelope,
            )
            request_ids.append(request_id)
            if path is not None:
                self._driver.paths[request_id], path.send = path, partial(self._send_part, request_id)
                path.windows = self._driver.handlers.windows

        try:
            outcome: Outcome = await self._driver.perform(ask)
        except BaseException:  # the caller was cancelled
            with self._driver.step() as core:
                for request_id in request_ids:
                    core.requests.cancel(request_id)
            raise
        finally:
            if path is not None and request_ids:
                del self._driver.paths[request_ids[0]]
        if heard is not None:
            heard(outcome)
        reply = outcome.reply
        if reply.code:
            raise error_in(reply.answer(0), reply.where)
        took_s = round(seconds(outcome.duration_ns), 6)
        came = Reply(
            decode_payload(reply.payload),
            reply.where,
            reply.path,
            took_s,
            reply.instance,
            decode_headers(reply.headers),
        )
        if MARK in reply.payload:
            keep_marks(came, reply.payload)
        return came

    def _send_part(self, request_id: str, payload: bytes, has_items: bool) -> None:
        with self._driver.step() as core:
            core.requests.parts.from_caller(request_id, payload, has_items)

    async def ask[ResultT](self, node: NodeId, service: str, call: Struct, kind: type[ResultT], **how: Any) -> ResultT:
        """Call an internal service of another node. `how` is as in `request`."""
        reply = await self.request(service, to_json(call), target=node, **how)
        return msgspec.convert(reply.payload, kind)

    async def wait_for_hub(self, within_s: float) -> float:
        """Wait while this node's hub is suspect, or while it joins its first one. Return the time waited."""
        uplink, waited_s = self._driver.core.uplink, 0.0
        while (uplink.is_suspect() or uplink.is_arriving()) and waited_s < within_s:
            await anyio.sleep(SUSPECT_S)
            waited_s += SUSPECT_S
        return waited_s

    async def ask_above(self, tier: PoolTier, service: str, call: Json, timeout_s: float) -> Any:
        """Call an internal service in the pool of a higher tier. Raises what the service raised.

        The call first waits for this node's hub, for half of its time at most: a write that is lost cannot be repeated.
        """
        timeout_s -= await self.wait_for_hub(timeout_s / 2)
        try:
            return (await self.request(service, call, timeout_s=timeout_s + 1.0, climb=tier)).payload
        except (ConflictError, InvalidInputError, NotFoundError, PayloadTooLargeError) as error:
            error.definite = True  # in general a handler that failed may have done something; these refuse first
            raise

    async def write[ResultT](
        self, journal: str, change: Callable[[NodeCore], ResultT], timeout_s: float = DURABLE_TIMEOUT_S
    ) -> ResultT:
        """Change a journaled store, and return when the change is durable. Raises what `change` raises."""

        def write(core: NodeCore, answer: Answer) -> None:
            if failure := self._driver.journal.failure_of(journal):
                raise not_writable(core.state.id, failure)
            result = change(core)
            journaled = (core.replication if journal == STATE_JOURNAL else core.registrations).journaled
            journaled.when_durable(partial(answer, result))

        written: Awaitable[ResultT] = self._driver.perform(write, is_local=True)
        return await self.durable(written, timeout_s)

    async def durable[ResultT](self, written: Awaitable[ResultT], timeout_s: float = DURABLE_TIMEOUT_S) -> ResultT:
        """Wait for the disk. Raises `UnavailableError` if that takes too long."""
        with anyio.CancelScope(deadline=anyio.current_time() + timeout_s):  # `fail_after` costs twice as much
            return await written
        raise not_synced(self._driver.core.state.id)

    async def decide(
        self, key: str, value: Json, scope: Scope, timeout_s: float, *, gone: bool = False, **how: Any
    ) -> DecisionMade:
        """Propose a value, or that the key is `gone`, and wait for the end; `how` is as in `Decisions.propose`.

        Raises `UnavailableError` if the proposal was committed, and the store did not take it.
        """

        def propose(core: NodeCore, answer: Answer) -> None:
            if gone:
                core.decisions.remove(answer, scope, key, ns(timeout_s), how.get("above", 0))
            else:
                core.decisions.propose(answer, scope, key, value, ns(timeout_s), **how)

        made: DecisionMade = await self._driver.perform(propose)
        made.check_taken(key)
        return made
