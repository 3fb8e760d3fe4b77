"""Checks of failure detectors: completeness and accuracy (Chandra and Toueg 1996)."""

from mpreg_core import MemberChanged, NodeId, RoundTrip
from mpreg_node.features.node_core import NodeCore
from mpreg_testkit.conformance.report import NotConformingError
from mpreg_testkit.conformance.subject import Pool, Subject, most_of
from mpreg_testkit.conformance.watch import Watch

NODES = 8
CRASH_S = 60.0
"""A crash must be known to all within this, with default options."""

LIFE_S = 60.0
"""Uptime of a member before it crashes. What others still know of that run must not harm the next one."""

SETTLE_S = 10.0
LOSSES = (0.0, 0.05, 0.1)
QUIET_S = 90.0
ABSENCES = 10
DELAY_S = 0.02
PAUSE_S = 45.0


def crash_is_found(subject: Subject) -> None:
    """If a process dies, every member reports it as failed, also if its machine is silent."""
    for seed in subject.seeds:
        pool = subject.pool(NODES, seed)
        pool.world.run(3)
        pool.world.crash("n03")
        pool.expect(lambda p=pool: p.everybody_says("n03", "failed"), CRASH_S, f"a crash known to all in {CRASH_S} s")  # type: ignore[misc]
        pool = subject.pool(NODES, seed)
        pool.world.run(3)
        pool.world.pause("n03")
        others = [node for node in pool.ids if node != "n03"]
        pool.expect(
            lambda p=pool, o=others: all(p.status(node, "n03") == "failed" for node in o),  # type: ignore[misc]
            CRASH_S,
            f"a hung member declared failed by all others in {CRASH_S} s",
        )


def nobody_is_accused(subject: Subject) -> None:
    """No running member is reported as failed while up to a tenth of all datagrams is lost."""
    for seed in subject.seeds:
        for loss in LOSSES:
            pool = subject.pool(NODES, seed, loss=loss)
            pool.world.run(QUIET_S)
            wrong = _failed(pool)
            if wrong:
                raise NotConformingError(f"no false positive with {loss:.0%} loss", f"failed: {wrong}", seed)


def round_trips_are_true(subject: Subject) -> None:
    """If it reports a round trip, that is the network's round-trip time, in nanoseconds."""
    for seed in subject.seeds:
        pool = subject.pool(NODES, seed, delay_s=DELAY_S)
        pool.world.run(LIFE_S / 2)
        for node, event in pool.events(RoundTrip):
            took_ns = pool.world.network.round_trip_ns(node, event.peer)
            if not took_ns / 2 < event.rtt_ns < took_ns * 2:
                raise NotConformingError(f"a round trip of about {took_ns} ns", f"{event.rtt_ns}", seed)


def an_absence_convicts_nobody(subject: Subject) -> None:
    """If a broker reports a member absent, and the member responds, it is not declared failed."""
    for seed in subject.seeds:
        pool = subject.pool(NODES, seed)
        for _ in range(ABSENCES):
            for node in (node for node in pool.ids if node != "n03"):
                pool.world.command(node, _report_absent)
            pool.world.run(1)
        if wrong := _failed(pool):
            raise NotConformingError("no responsive member declared failed", f"failed: {wrong}", seed)


def _report_absent(core: NodeCore) -> None:
    core.state.lowest_first()[0].detector.call("on_evidence", "n03", "absent")


def those_who_left_are_forgotten(subject: Subject) -> None:
    """A member that left gracefully is not reported as failed, and gets no more messages."""
    watch = Watch(subject.messages, subject.family)
    pool = subject.pool(NODES, subject.seeds[0], watch=watch, loss=0.05)
    pool.world.run(5)
    pool.world.leave("n02")
    pool.expect(lambda: pool.everybody_says("n02", "left"), 10, "a departure known to all in 10 s")
    pool.world.run(2)
    watch.targets.clear()
    pool.world.run(CRASH_S)
    if not pool.everybody_says("n02", "left") or "n02" in _failed(pool):
        raise NotConformingError(
            "a member that left to keep that status", "it was failed or alive afterwards", pool.seed
        )
    if "n02" in watch.targets:
        raise NotConformingError("nothing sent to a member that left", "messages to it", pool.seed)


def a_pause_convicts_nobody(subject: Subject) -> None:
    """A process that was paused suspects no member afterwards, and the others accept it again."""
    for seed in subject.seeds:
        pool = subject.pool(NODES, seed)
        pool.world.run(5)
        pool.world.pause("n01")
        pool.world.network.partition(("n01",))  # otherwise buffered frames would prove the others alive at once
        pool.world.run(PAUSE_S)
        seen = len(pool.world.nodes["n01"].events)
        pool.world.network.heal()
        pool.world.resume("n01")
        pool.world.run(10)
        accused = [
            event.event.member.id
            for event in pool.world.nodes["n01"].events[seen:]
            if isinstance(event.event, MemberChanged) and event.event.change == "failed" and event.event.by == "n01"
        ]
        if accused:
            raise NotConformingError(
                "no member declared failed by a node that was itself paused", f"it declared {accused} failed", seed
            )
        pool.expect(pool.is_whole, CRASH_S, "a paused member to rejoin the pool")


def the_dead_come_back(subject: Subject) -> None:
    """After a restart or a healed partition, all members see each other as alive, and membership stays stable."""
    for seed in subject.seeds:
        pool = subject.pool(NODES, seed)
        pool.world.run(LIFE_S)
        pool.world.crash("n03")
        pool.expect(lambda p=pool: p.everybody_says("n03", "failed"), CRASH_S, "a crash known to all")  # type: ignore[misc]
        pool.world.start("n03")
        pool.expect(pool.is_whole, CRASH_S, "a restarted member alive at all")
        _expect_no_failures(pool, LIFE_S, "after a restart")
        half = most_of(pool.ids)
        pool.world.network.partition(half)
        pool.world.run(CRASH_S)
        pool.world.network.heal()
        pool.expect(pool.is_whole, 2 * CRASH_S, "all alive again after a partition")
        _expect_no_failures(pool, 20, "after a partition")


def _expect_no_failures(pool: Pool, for_s: float, when: str) -> None:
    """Let stale gossip settle, then require that no member is declared failed."""
    pool.world.run(SETTLE_S)
    before = _failures(pool)
    pool.world.run(for_s)
    if again := _failures(pool) - before:
        raise NotConformingError(
            f"stable membership {when}", f"running members were declared failed again, {again} times", pool.seed
        )


def _failures(pool: Pool) -> int:
    return sum(event.change == "failed" for _, event in pool.events(MemberChanged))


def _failed(pool: Pool) -> list[NodeId]:
    """Return the members that were declared failed."""
    failed = [event.member.id for _, event in pool.events(MemberChanged) if event.change == "failed"]
    return sorted(set(failed))
