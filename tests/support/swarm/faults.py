"""Faults of machines, networks, clocks and disks. Each is a `Script`."""

import errno
import shutil
from collections.abc import Callable
from functools import partial
from math import inf
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

from mpreg_core import ns
from mpreg_testkit.sim.network import Link
from swarm.chance import log_uniform
from swarm.federation import Host, NodeHost
from swarm.newcomers import MBIT_S
from swarm.trouble import Script, Trouble

if TYPE_CHECKING:
    from swarm.plan import Step

CLOCK_STEPS_S = (3, 90, 3_600, 2 * 86_400, 400 * 86_400)

# processes


def _crashed(trouble: Trouble, step: Step, host: Host, what: str) -> Script:
    host.kill()
    yield from trouble.lasting(step, host, what, host.start, is_fatal=not host.is_stopping)


def crash(trouble: Trouble, step: Step, rng: Random) -> Script:
    if (host := trouble.host(rng)).is_alive:
        yield from _crashed(trouble, step, host, "crashes")


def power_cut(trouble: Trouble, step: Step, rng: Random) -> Script:
    """No connection is closed, and the monotonic clock begins anew."""
    if (host := trouble.host(rng)).is_alive:
        host.machine.is_up = False
        host.kill()
        host.machine.booted_ns = trouble.federation.world.now_ns - 1
        yield from _crashed(trouble, step, host, "loses power")


def blackout(trouble: Trouble, step: Step, rng: Random) -> Script:
    """All hubs crash, and return in any order."""
    down = []
    for hub in trouble.federation.hubs:
        if hub.is_alive:
            hub.kill()
            down.append(trouble.begin(hub, "crashes with all others", hub.start))
    for disturbance in rng.sample(down, len(down)):
        yield log_uniform(rng, 0.05, 4)
        trouble.end(disturbance)


def _paused(trouble: Trouble, step: Step, host: Host) -> Script:
    if host.is_alive and not host.process.is_paused:
        host.process.pause()
        yield from trouble.lasting(step, host, "is paused", host.process.resume)


def pause(trouble: Trouble, step: Step, rng: Random) -> Script:
    yield from _paused(trouble, step, trouble.host(rng))


def pause_at_change(trouble: Trouble, step: Step, rng: Random) -> Script:
    """Each time that the voters change, a hub may pause. Few random times fall into so short a window."""
    federation = trouble.federation
    while True:
        hub = rng.choice(federation.deciders)
        before = hub.voters()
        yield lambda hub=hub, before=before: hub.voters() != before
        if before and (changed := [each for each in federation.deciders if each.name in hub.voters() ^ before]):
            yield log_uniform(rng, 0.000_1, 0.02)
            yield from _paused(trouble, step, rng.choice([*changed * 3, *federation.deciders]))


# the network


def _blocked(trouble: Trouble, step: Step, host: Host, what: str, pairs: list[tuple[Host, Host]]) -> Script:
    network, ways = trouble.federation.world.network, [(a.machine.name, b.machine.name) for a, b in pairs]
    for way in ways:
        network.block(*way)
    yield from trouble.lasting(step, host, what, lambda: [network.unblock(*way) for way in ways])


def partition(trouble: Trouble, step: Step, rng: Random) -> Script:
    """A host is cut off from all others, or only from some of them."""
    host, share = trouble.host(rng), rng.choice((0.5, 1, 1))
    pool = trouble.federation.hubs if rng.random() < 0.5 else trouble.federation.hosts
    others = [other for other in pool if other is not host and rng.random() < share]
    pairs = [pair for other in others for pair in ((host, other), (other, host))]
    yield from _blocked(trouble, step, host, f"is cut off from {[each.name for each in others]}", pairs)


def one_way(trouble: Trouble, step: Step, rng: Random) -> Script:
    host, is_deaf, share = trouble.host(rng), rng.random() < 0.5, rng.choice((0.5, 1))
    others = [other for other in trouble.federation.hubs if other is not host and rng.random() < share]
    what = f"{'does not hear' if is_deaf else 'is not heard by'} {[each.name for each in others]}"
    yield from _blocked(trouble, step, host, what, [(other, host) if is_deaf else (host, other) for other in others])


def reset(trouble: Trouble, step: Step, rng: Random) -> Script:
    """Connections break again and again, as behind a proxy that restarts."""
    host = trouble.host(rng)
    for _ in range(rng.randint(1, 8)):
        for end in trouble.federation.internet.ends_at(host.machine):
            if rng.random() < 0.7:
                end.break_off(errno.ECONNRESET)
        trouble.end(trouble.begin(host, "has connections reset", lambda: None))
        yield log_uniform(rng, 0.05, 2)


def silent_drop(trouble: Trouble, step: Step, rng: Random) -> Script:
    """A firewall forgets open connections. New ones pass."""
    federation, host = trouble.federation, trouble.host(rng)
    for end in federation.internet.ends_at(host.machine):
        if rng.random() < 0.7:
            end.drop()
    trouble.cut_until_s = federation.now_s + 3
    trouble.note(f"{host.name} has connections dropped in silence")
    yield 0


def slow_link(trouble: Trouble, step: Step, rng: Random) -> Script:
    hub, slow = trouble.hub(rng), trouble.federation.world.network.slow
    link = slow[hub.machine.name] = Link(rng.choice((0, 0.1, 0.3)), log_uniform(rng, 0.02, 1.5))
    yield from trouble.lasting(step, hub, f"has {link}", lambda: slow.pop(hub.machine.name, None))


def thin_link(trouble: Trouble, step: Step, rng: Random) -> Script:
    hub, limit, mbit_s = trouble.hub(rng), trouble.federation.limit, log_uniform(rng, 0.5, 10)
    limit(hub, mbit_s * MBIT_S)
    yield from trouble.lasting(step, hub, f"has a link of {mbit_s:.1f} Mbit/s", lambda: limit(hub, inf))


# clocks and disks


def wrong_clock(trouble: Trouble, step: Step, rng: Random) -> Script:
    host, step_s = trouble.host(rng), rng.choice((-1, 1)) * rng.choice(CLOCK_STEPS_S)
    machine, trouble.wrong_clocks = host.machine, True

    def set_by(by_s: float) -> None:
        machine.clock_error_ns += ns(by_s)

    set_by(step_s)
    yield from trouble.lasting(step, host, f"has its clock set by {step_s} s", lambda: set_by(-step_s))


def slow_disk(trouble: Trouble, step: Step, rng: Random) -> Script:
    hub, usual_s = trouble.hub(rng), trouble.federation.plan.sync_s
    hub.machine.sync_s = log_uniform(rng, 0.05, 2)
    what = f"syncs in {hub.machine.sync_s:.2f} s"
    yield from trouble.lasting(step, hub, what, lambda: setattr(hub.machine, "sync_s", usual_s))


def slow_disks(trouble: Trouble, step: Step, rng: Random) -> Script:
    """All voters share a storage system, which becomes slow for a while."""
    sync_s, slowed = log_uniform(rng, 0.05, 2), []
    for hub in trouble.federation.deciders:
        hub.machine.sync_s = sync_s
        mend = partial(setattr, hub.machine, "sync_s", trouble.federation.plan.sync_s)
        slowed.append(trouble.begin(hub, f"syncs in {sync_s:.2f} s, as all others", mend))
    yield step.for_s
    for disturbance in slowed:
        trouble.end(disturbance)


def shorten(folder: Path, rng: Random) -> None:
    """Cut the end off the last segment of each journal, or overwrite it with zeros."""
    for journal in sorted(each for each in folder.iterdir() if each.is_dir()):
        for segment in sorted(journal.glob("*.log"))[-1:]:
            data = segment.read_bytes()
            kept = data[: round(len(data.rstrip(b"\0")) * rng.uniform(0.3, 0.95))]
            segment.write_bytes(kept.ljust(rng.choice((0, len(data))), b"\0"))


def _damaged(trouble: Trouble, step: Step, hub: NodeHost, what: str, damage: Callable[[], object]) -> Script:
    if hub.is_alive and trouble.take_disk(hub):
        hub.kill()
        damage()
        yield from _crashed(trouble, step, hub, f"crashes, and its disk {what}")


def empty_disk(trouble: Trouble, step: Step, rng: Random) -> Script:
    hub = rng.choice(trouble.federation.deciders)
    yield from trouble.emptying(step, hub, _damaged(trouble, step, hub, "is empty", hub.wipe))


def short_disk(trouble: Trouble, step: Step, rng: Random) -> Script:
    hub = rng.choice(trouble.federation.deciders)
    yield from _damaged(trouble, step, hub, "is shortened", lambda: shorten(hub.folder, rng))


def older_disk(trouble: Trouble, step: Step, rng: Random) -> Script:
    """The machine goes back to a snapshot of its disk."""
    hub = rng.choice(trouble.federation.deciders)

    def go_back() -> Script:
        copy = shutil.copytree(hub.folder, hub.folder.with_name("snapshots") / step.name)
        yield log_uniform(rng, 2, 5)
        hub.kill()
        hub.wipe()
        copy.rename(hub.folder)
        trouble.end(trouble.begin(hub, "crashes, and its disk is an older copy", hub.start))

    if trouble.take_disk(hub):
        yield from trouble.witnessed(step, go_back())


FAULTS = {
    each.__name__: each
    for each in (
        *(crash, power_cut, blackout, pause, pause_at_change),
        *(partition, one_way, reset, silent_drop, slow_link, thin_link),
        *(wrong_clock, slow_disk, slow_disks, empty_disk, short_disk, older_disk),
    )
}
