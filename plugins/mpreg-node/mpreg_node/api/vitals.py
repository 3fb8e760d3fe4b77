"""Collects the inputs of a node's health checks, and its metrics."""

from collections.abc import Mapping
from dataclasses import replace

from mpreg_core.api.node import AddedCheck, HealthReport, Status
from mpreg_core.units import MS_PER_S, seconds
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.operations.finding import OTHER_SERVICES
from mpreg_node.features.probes.health import Observed, Quorum, assess
from mpreg_node.features.probes.strategies import incompatible, mismatches, stopped
from mpreg_node.features.requests.lifecycle.demand import demand_by_service
from mpreg_node.kernel.context import CounterKey
from mpreg_node.kernel.pool_stack import LEAVING_NS, PoolStack
from mpreg_node.runtime import clock
from mpreg_node.runtime.driver import Driver
from mpreg_node.security.certificates import Certificates, own_certificate

TRANSPORT_GAUGES = frozenset(("connections_open", "fullest_bytes", "partial_bytes", "subflows_open", "waiting_bytes"))
"""The transport statistics that are gauges. All others are counters."""


def health(driver: Driver, tls: Certificates | None, status: Status, added: Mapping[str, AddedCheck]) -> HealthReport:
    """The checks, as of now, with those that a program added."""
    observed = replace(
        observed_in(driver.core.itself, status, clock.now_ns()),
        storage_error=driver.journal.failure,
        disk_space=driver.journal.disk_space,
        outbox_bytes=float(max(driver.outbox.fullest_bytes, driver.transport.stats().get("fullest_bytes", 0))),
        locked_out_s=seconds(driver.refused_ns - driver.opened_ns),
        certificate=own_certificate(tls, clock.wall_ms()) if tls is not None else None,
    )
    return assess(observed, added)


def observed_in(core: NodeCore, status: Status, now_ns: int) -> Observed:
    """Collect the inputs that need no driver, so that the simulator can run the checks, too."""
    stacks, probes = core.state.lowest_first(), core.probes
    quorums = {stack.pool: _quorum(core, stack) for stack in stacks}
    return Observed(
        status=status,
        gossip_age_s={stack.pool: _age_s(now_ns, stack.gossip.heard_ns, stack) for stack in stacks},
        heard_age_s={stack.pool: _age_s(now_ns, max(it.heard_ns for it in stack.hosted), stack) for stack in stacks},
        quorums=quorums,
        being_updated={
            it.pool for it in stacks if it.is_being_updated() or _is_handed_over(it, quorums[it.pool], now_ns)
        },
        undecided={
            stack.pool: why
            for stack in stacks
            if (why := stack.undecided() or core.rollback.problem(stack.pool, now_ns))
        },
        incompatible=incompatible(mismatches(stacks)),
        stopped=stopped(core.state),
        is_stranded=core.uplink.is_stranded(),
        cut_off=core.state.cut_off,
        alone=core.joining.alone(),
        address_doubt=_address_doubt(core),
        unspread={stack.pool: why for stack, probe in probes.gossip.items() if (why := probe.failure())},
        unreachable=[each.what for each in probes.reachability.failures()],
        losses=core.witness.problems(now_ns),
        disk_delay=probes.disk.failure(),
        clock_ahead_s=core.clock.error_ms / MS_PER_S,
        clock_reference=core.clock.reference,
        has_majority_time=core.state.has_majority_time,
        usage=[usage for feature in (core.replication, *core.plugin_features.values()) for usage in feature.usage()],
    )


def _address_doubt(core: NodeCore) -> str:
    """A choice among several addresses counts as right once another node uses it."""
    settings = core.state.settings
    host, stacks = settings.address.host, core.state.lowest_first()
    is_used = any(len(stack.table.present()) > 1 for stack in stacks)
    return f"this node advertises {host}: {settings.address_doubt}" if settings.address_doubt and not is_used else ""


def _quorum(core: NodeCore, stack: PoolStack) -> Quorum:
    present = {member.id for member in stack.table.present()}.difference(stack.forgetful())
    voters = stack.counted() or stack.voters.ids or (core.state.id,)
    reachable = sum(1 for voter in voters if voter in present and (voter, "consensus") not in stack.refused)
    if not stack.needs_voters():
        return Quorum(0, reachable)
    views = core.decisions.views(stack)
    is_of_these = views and views[-1].voters == len(voters)
    return Quorum(views[-1].needed if is_of_these else len(voters) // 2 + 1, reachable)


def _is_handed_over(stack: PoolStack, quorum: Quorum, now_ns: int) -> bool:
    """True if voters that have just left make up the quorum. They still vote, but a guard must not count on them."""
    entries = filter(None, map(stack.table.get, stack.counted()))
    leaving = sum(it.member.status == "left" and now_ns - it.since_ns <= LEAVING_NS for it in entries)
    return quorum.reachable < quorum.needed <= quorum.reachable + leaving


def _age_s(now_ns: int, heard_ns: int, stack: PoolStack) -> float:
    """Return the time since the last frame, or since the node entered the pool if that is later."""
    return seconds(now_ns - max(heard_ns, stack.entered_ns))


def counters(driver: Driver, tls: Certificates | None) -> Mapping[CounterKey, float]:
    """The counters of `NodeCore`, and gauges of the driver."""
    core, state = driver.core.itself, driver.core.itself.state
    numbers: dict[CounterKey, float] = {**state.counters, **dict(driver.traffic.counters())}
    for name, feature in core.plugin_features.items():
        state.core_errors.attempt(f"the figures of feature {name}", lambda it: numbers.update(it.gauges()), feature)
    numbers["mpreg_event_loop_lag_seconds", ()] = driver.lag_s
    stats = driver.transport.stats()
    numbers["mpreg_outbox_bytes", ()] = float(driver.outbox.waiting_bytes + stats.get("waiting_bytes", 0))
    numbers["mpreg_requests_pending", ()] = float(len(core.requests))
    for service, calls in demand_by_service(core.requests.admission, core.searches.demand(), OTHER_SERVICES).items():
        numbers["mpreg_service_demand", (("service", service),)] = float(calls)
    numbers["mpreg_messages_in_custody", ()] = float(len(core.messages.custody))
    numbers["mpreg_state_keys", ()] = float(len(core.replication.store))
    numbers["mpreg_state_bytes", ()] = float(core.replication.store.bytes)
    if tls is not None and tls.ends_ms:
        numbers["mpreg_certificate_expiry_timestamp_seconds", ()] = tls.ends_ms / MS_PER_S
        own = own_certificate(tls, clock.wall_ms())
        numbers["mpreg_certificate_renewal_overdue", ()] = float(own is not None and own.is_overdue)
    for stack in state.stacks.values():
        numbers["mpreg_gossip_items", (("pool", stack.pool),)] = float(len(stack.items))
        numbers["mpreg_records_rejected_total", (("pool", stack.pool),)] = float(stack.table.rejected)
    for name, count in stats.items():
        suffix = "" if name in TRANSPORT_GAUGES else "_total"
        numbers[f"mpreg_transport_{name}{suffix}", ()] = float(count)
    return numbers
