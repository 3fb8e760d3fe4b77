"""Tests the new transport of a pool, and starts and stops transports as the pool decides.

A pool changes its transport only if each member reaches every other over the new one. Members learn of the decision at
different times, so each listens on both for a while.
"""

import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import anyio
from msgspec import Struct
from msgspec.structs import replace

from mpreg_core import PLANES, ConflictError, Endpoint, Member, MpregError, NodeId, PoolId, PoolTier
from mpreg_core.errors import in_words
from mpreg_core.frames.codec import FrameEncoder
from mpreg_node import FeatureAccess
from mpreg_node.api.rpc import answering
from mpreg_node.assembly import carrier
from mpreg_node.builtin.swap.preload import pause, run_throttled
from mpreg_node.builtin.swap.tickets import Tickets
from mpreg_node.features.swap.feature import Swaps
from mpreg_node.features.swap.messages import TransportProbe
from mpreg_node.features.swap.outcomes import refusal
from mpreg_node.features.swap.record import Pick
from mpreg_node.plan import Plan, check_relays
from mpreg_node.runtime.transports import Relay, Transports
from mpreg_node.wire.channels import SWAP_CHANNEL

TRANSPORT_PROBE = "mpreg.swap.knock"
"""Internal service that probes members over a transport, and reports whose probes arrived."""

TRY_S, AGAIN_S = 10.0, 0.2
"""Time-out of a trial, and the interval at which missing probes are repeated."""

PROBES_MAX = 200
"""Most members that one member probes at once."""

ANSWER_S = 6.0
"""Time-out of one call. It includes connecting to a broker."""

LINGER_S = 30.0
"""Time that an unused transport stays open, for members that learn of the change later."""

logger = logging.getLogger("mpreg.swap")


class TransportProbeCall(Struct, frozen=True):
    """Request to listen on a transport, and to probe the members `to` over it."""

    pool: PoolId
    trial: str
    use: str
    options: dict[str, Any]
    to: tuple[NodeId, ...] = ()


class TransportProbeResult(Struct, frozen=True):
    """`problem` says why the member cannot listen, and `may_pass` that this is transient.

    `heard` are the members whose probes arrived. `unreached` says why others could not be probed.
    """

    problem: str = ""
    heard: tuple[NodeId, ...] = ()
    unreached: dict[NodeId, str] = {}
    may_pass: bool = False


class TransportSwap:
    """Runs the trials and changes of transports at one node."""

    def __init__(self, swaps: Swaps, access: FeatureAccess, tickets: Tickets) -> None:
        self._reconciler, self._own, self._members = swaps.reconciler, swaps.transports, swaps.members
        self._access = access
        self._check_ticket = tickets.check
        self._transports: Transports = access.transports
        self._lock = anyio.Lock()
        self._ends_s: dict[Relay, float] = {}  # when a transport closes that no pool uses
        access.serve(TRANSPORT_PROBE, answering(TransportProbeCall, self._on_probe_call))

        def carry(tier: PoolTier) -> None:
            self._transports.tasks.start_soon(self._apply, tier)

        self._own.carry = carry
        for tier in self._own.wanted:
            carry(tier)

    # a trial

    async def check(self, pool: PoolId, pick: Pick, ticket: str, timeout_s: float) -> None:
        """Raise an error unless each member of a pool reaches every other over a transport."""
        call = TransportProbeCall(pool, ticket, pick.use, pick.options)
        answers = dict.fromkeys(self._members(pool), TransportProbeResult())

        async def ask(member: NodeId) -> None:
            to = tuple(other for other, answer in answers.items() if member not in (other, *answer.heard))[:PROBES_MAX]
            try:
                answers[member] = await self._access.ask(
                    member,
                    TRANSPORT_PROBE,
                    replace(call, to=to),
                    TransportProbeResult,
                    timeout_s=ANSWER_S,
                    idempotent=True,
                )
            except MpregError as error:
                answers[member] = TransportProbeResult(error.message, may_pass=error.retryable)

        with anyio.move_on_after(min(timeout_s, TRY_S)):
            while True:
                async with anyio.create_task_group() as tasks:
                    for member in answers:
                        tasks.start_soon(ask, member)
                if not _lacks(answers) or any(answer.problem for answer in answers.values()):
                    break
                await anyio.sleep(AGAIN_S)
        if lacks := _lacks(answers):
            raise refusal(pool, lacks, may_pass=all(answers[member].may_pass for member in lacks))

    async def _on_probe_call(self, call: TransportProbeCall) -> TransportProbeResult:
        """Run this node's part of a trial. The coordinator's ticket is the trial's name."""
        await self._check_ticket(call.trial)
        tier: Any = call.pool.partition(":")[0]
        try:
            async with self._lock:
                relay = await self._relay(tier, Pick(call.use, call.options))
                if relay is not None and not relay.tiers:
                    self._end_later(relay)
        except Exception as error:  # of a plugin, too
            return TransportProbeResult(_why(error))
        if relay is not None and relay.trouble:
            return TransportProbeResult(relay.trouble, may_pass=True)
        unreached = await self._send_probes(call, relay)
        return TransportProbeResult("", self._own.heard(call.trial), unreached)

    async def _send_probes(self, call: TransportProbeCall, relay: Relay | None) -> dict[NodeId, str]:
        """Gives the members that cannot be reached, and why."""
        node, transports, unreached = self._access.node, self._transports, dict[NodeId, str]()
        encoder = FrameEncoder(SWAP_CHANNEL, node.status().node.id)
        carries = transports.sockets if relay is None else relay.transport
        at_once = getattr(carries, "send_now", lambda *_: False)

        async def reach(member: Member) -> None:
            """Keys are agreed on for each plane. So a request need not wait for this later."""
            try:
                for plane in PLANES:
                    to = Endpoint(member.address.host, member.address.port(plane))
                    frames: Sequence[bytes] = [encoder.encode(TransportProbe(call.trial, plane))]
                    if relay is not None:
                        frames = transports.sealed(plane, frames)
                    if not at_once(to, plane, frames):
                        await pause()
                        await carries.send(to, plane, frames)
            except MpregError as error:
                unreached[member.id] = error.message

        async with anyio.create_task_group() as tasks:
            for seen in node.members():
                if seen.pool == call.pool and seen.member.id in call.to:
                    tasks.start_soon(reach, seen.member)
        return unreached

    # what was decided

    async def _apply(self, tier: PoolTier) -> None:
        await pause()
        async with self._lock:
            pick, relay, follows = self._own.wanted[tier], None, True
            try:
                relay = await self._relay(tier, pick)
            except Exception as error:
                follows = False
                text = "the %s pool has switched to %s, and this node cannot, so it uses its sockets: %s"
                logger.error(text, tier, pick, _why(error), extra={"event": "TransportFailed"})
            self._transports.assign(tier, relay)
            with self._access.step():
                self._own.carried(tier, "" if relay is None else relay.name, follows=follows)
            for each in self._transports.relays:
                if not each.tiers:
                    self._end_later(each)
        text = "the %s pool uses %s from now on"
        logger.info(text, tier, "the sockets" if relay is None else relay.name, extra={"event": "TransportChanged"})

    async def _relay(self, tier: PoolTier, pick: Pick) -> Relay | None:
        """The transport of this name, which listens. None: it is that of the sockets.

        If the node has it in its own configuration, the options there count: each node may have a secret of its own.
        They also count if the configuration was read again, and names a transport that waits for the next start.
        """
        plan: Plan = self._access.in_force()[0]
        pools = [each.resolved.pools for each in (plan, plan.at_next_start) if each is not None]
        own = [each[tier]["transport"] for each in pools if tier in each]
        named = next((each for each in own if pick.use in ("", each.spec.name)), None)
        chosen = named or self._reconciler.chosen("transport", pick)
        name, sockets = chosen.spec.name, plan.transport.spec.name
        if chosen.spec.proves_source:
            if name != sockets:
                raise ConflictError(f"{name} uses sockets, and this node already listens by {sockets}: restart it")
            return None
        check_relays({tier: chosen}, plan.config.security, plan.services.backend)
        for relay in self._transports.relays:
            if (relay.name, relay.options) == (name, chosen.options):
                return relay
        await pause(4)
        with suppress(Exception):  # its imports take a while, and requests must not wait for them
            await anyio.to_thread.run_sync(run_throttled, partial(carrier, plan, chosen))
        relay = Relay(name, (), carrier(plan, chosen), chosen.options)
        await self._transports.listen(relay)
        self._transports.relays.append(relay)
        return relay

    def _end_later(self, relay: Relay) -> None:
        """Close a transport if no pool takes it, or tries it again."""
        if relay not in self._ends_s:
            self._transports.tasks.start_soon(self._end, relay)
        self._ends_s[relay] = anyio.current_time() + LINGER_S

    async def _end(self, relay: Relay) -> None:
        while relay in self._ends_s:
            await anyio.sleep_until(self._ends_s[relay])
            async with self._lock:
                if not relay.tiers and self._ends_s[relay] > anyio.current_time():
                    continue  # it was tried again
                del self._ends_s[relay]
                if relay.tiers:
                    return
                self._transports.relays.remove(relay)
                try:
                    await relay.transport.close()
                except Exception:
                    text = "the transport %s raised when it was closed"
                    logger.exception(text, relay.name, extra={"event": "TransportFailed"})


def _why(error: Exception) -> str:
    return error.message if isinstance(error, MpregError) else in_words(error)


def _lacks(answers: Mapping[NodeId, TransportProbeResult]) -> dict[NodeId, str]:
    """Return the members that cannot listen or do not reach all others, with the reasons."""
    lacks = {member: answer.problem for member, answer in answers.items() if answer.problem}
    for member, answer in answers.items():
        for other in sorted(answers.keys() - {member, *answer.heard, *lacks}):
            why = answers[other].unreached.get(member, "no frames arrive")
            lacks[other] = f"does not reach {member}: {why}"
    return lacks
