"""What operators and orchestrators do to a running federation. The scripts are like those of `faults.py`."""

from contextlib import suppress
from random import Random
from typing import TYPE_CHECKING, Any

import anyio

from mpreg_core import MpregError
from swarm.chance import log_uniform
from swarm.federation import NodeHost
from swarm.trouble import Script, Trouble

if TYPE_CHECKING:
    from swarm.plan import Step

POD = "pod-"
"""The names of pods begin with this, and nothing else does."""

SWAPS = {
    "consensus": ("quorum", "raft"),
    "failure_detector": ("swim", "phi"),
    "gossip": ("hybrid", "plumtree"),
    "routing": ("hub", "graph"),
}


def drain(trouble: Trouble, step: Step, rng: Random) -> Script:
    if (hub := trouble.hub(rng)).is_running:
        process, node = hub.process, hub.api
        process.spawn(node.drain)
        yield from trouble.lasting(step, hub, "drains", lambda: hub.is_stopping or _resume(process, node))


def _resume(process, node) -> None:
    if process.is_alive:
        process.spawn(node.resume)


def restart(trouble: Trouble, step: Step, rng: Random) -> Script:
    if (host := trouble.host(rng)).is_alive:
        host.stop()
        yield from trouble.lasting(step, host, "is stopped", host.start)


def rolling_restart(trouble: Trouble, step: Step, rng: Random) -> Script:
    """Restart each hub. The next one follows as soon as the last is ready, or is a voter for some other hub."""
    federation = trouble.federation
    for hub in rng.sample(federation.hubs, len(federation.hubs)):
        if hub.is_alive:
            hub.stop()
            stopped = trouble.begin(hub, "is stopped for a rolling restart", hub.start)
            yield lambda hub=hub: not hub.is_alive
            yield log_uniform(rng, 0.1, 60)  # an update may get stuck, and leave the hub down
            trouble.end(stopped)
            if rng.random() < 0.7 and hub in federation.deciders:
                yield lambda hub=hub: any(hub.name in each.voters() for each in federation.deciders)
            else:
                yield lambda hub=hub: hub.is_running and hub.look(lambda node: node.ready())
            yield log_uniform(rng, 0.01, 2)


def _replaced(trouble: Trouble, step: Step, rng: Random, hub: NodeHost, name: str) -> Script:
    """The hub is stopped or killed. Another one takes its address, with an empty disk."""
    if not hub.is_running or not trouble.take_disk(hub):
        return

    def is_needed(stack: Any) -> bool:
        """The others may have left meanwhile. The guarantees then ask for this hub, or for `mpreg recover`."""
        is_last = all(it.member.status == "left" for it in stack.table)
        return [*stack.consensus.machine.voters()] == [hub.name] or (is_last and name != hub.name)

    def start() -> None:
        hub.kill()
        if hub.last_stack is None or not is_needed(hub.last_stack):
            hub.wipe()
            hub.name = name
        hub.start()

    rng.choice((hub.stop, hub.kill))()
    yield from trouble.lasting(step, hub, f"is to be replaced by {name}", start)


def replace(trouble: Trouble, step: Step, rng: Random) -> Script:
    hub = rng.choice(trouble.federation.deciders)
    yield from trouble.emptying(step, hub, _replaced(trouble, step, rng, hub, hub.name))


def rename(trouble: Trouble, step: Step, rng: Random) -> Script:
    """Replace a hub under a new name. No other hub names it as its parent."""
    federation = trouble.federation
    if hubs := [hub for hub in federation.deciders if all(each.parent is not hub for each in federation.hubs)]:
        hub = rng.choice(hubs)
        yield from _replaced(trouble, step, rng, hub, f"{hub.name}x")


def force_leave(trouble: Trouble, step: Step, rng: Random) -> Script:
    """Remove a hub as soon as another one calls it failed or left. It may be only cut off. It returns in the end."""
    federation = trouble.federation
    hub = rng.choice(federation.deciders)

    def failed() -> list[str]:
        table = hub.stack().table if hub.is_running and hub.stack() is not None else ()
        return [entry.member.id for entry in table if entry.member.status in ("failed", "left")]

    async def ask() -> None:
        with suppress(MpregError):
            await node.feature("operations").force_leave(name)

    yield failed
    node, name = hub.api, rng.choice(failed())
    hub.process.spawn(ask)
    trouble.removed.add(name)
    trouble.note(f"{hub.name} forces {name} to leave")


def swap(trouble: Trouble, step: Step, rng: Random) -> Script:
    federation, family = trouble.federation, rng.choice(list(SWAPS))
    hub, strategy = rng.choice(federation.deciders), rng.choice(SWAPS[family])

    async def ask() -> None:
        with suppress(MpregError), anyio.move_on_after(60):
            await node.feature("swap").swap(federation.pool, family, strategy)

    if hub.is_running:
        node = hub.api
        hub.process.spawn(ask)
        yield from trouble.lasting(step, hub, f"swaps to {strategy}", lambda: None)


def pods(trouble: Trouble, step: Step, rng: Random) -> Script:
    """Nodes come under ever new names, work a little, and are stopped or killed."""
    federation = trouble.federation
    for _ in range(rng.randint(4, 8) if federation.leaves else 0):
        hub = federation.leaves[0].parent
        pod = federation.node(f"{POD}{len(federation.pods) + 1}", "cluster", hub.region, hub)
        pod.program = federation.pod_program
        federation.pods.append(pod)
        pod.start()
        trouble.note(f"{pod.name} starts below {hub.name}")
        federation.world.later(log_uniform(rng, 0.5, 8), rng.choice((pod.stop, pod.kill)))
        yield log_uniform(rng, 0.05, 2)


OPERATIONS = {
    each.__name__: each for each in (drain, restart, rolling_restart, replace, rename, force_leave, swap, pods)
}
