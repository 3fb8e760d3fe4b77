"""A hub is away during a restore. As soon as it is back, it must read the backup, and keep what it acknowledges."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import permutations
from random import Random
from typing import Any

from mpreg_core import MpregError, NotFoundError
from swarm.federation import Federation, NodeHost, Violation
from swarm.restore import back_up, restore

KEY = "missed-restore"
WITHIN_S = 90

USES = 26
"""The operations of the hub that has returned. They begin within three seconds."""


def check(federation: Federation, rng: Random, note: Callable[[str], None]) -> None:
    away, restorer = rng.sample(federation.deciders, 2)
    file = federation.folder / "missed.backup"
    _ask(restorer, "put", KEY, "restored")
    back_up(restorer, file)
    _ask(away, "put", KEY, "overwritten")
    how = rng.choice(("is cut off", "is paused", "is killed"))
    note(f"{away.name} {how}, and {restorer.name} restores a backup")
    come_back = _leave(away, how)
    if failure := restore(restorer, file):
        raise Violation("restore", failure)
    for hub in federation.deciders:  # else their send buffers may bring the restore in time
        if hub is not away:
            hub.kill()
            hub.start()
    federation.world.run(rng.uniform(5, 15))
    note(f"{away.name} returns")
    come_back()
    verb = rng.choice(("get", "put"))
    answers = _use_at_once(away, verb)
    federation.world.run(5)
    for key, value in answers:
        if verb == "get" and value != "restored":
            raise Violation("restore", f"{away.name} missed a restore, and has read {value}")
        if verb == "put" and _ask(restorer, "get", key) != value:
            raise Violation("restore", f"{away.name} missed a restore, and its acknowledged write of {key} is lost")


def _use_at_once(hub: NodeHost, verb: str) -> list[tuple[str, Any]]:
    """Begin operations from the first moment, to be ahead of gossip. Return the key and value of each success."""
    federation, answers = hub.federation, []

    async def use(key: str) -> None:
        with suppress(MpregError):
            answers.append((key, await _operation(hub, verb, key, "written")))

    federation.wait(lambda: hub.is_running and hub.stack(), WITHIN_S, 0.001)
    for number in range(USES):
        hub.process.spawn(partial(use, KEY if verb == "get" else f"{KEY}-{number}"))
        federation.world.run(0.001 * 1.3**number)
    return answers


def _leave(hub: NodeHost, how: str) -> Callable[[], object]:
    """Return what brings it back."""
    if how == "is killed":
        hub.kill()
        return hub.start
    if how == "is paused":
        hub.process.pause()
        return hub.process.resume
    network, own = hub.federation.world.network, hub.machine.name
    ways = [way for other in hub.federation.internet.machines if other != own for way in permutations((own, other))]
    for way in ways:
        network.block(*way)
    return lambda: [network.unblock(*way) for way in ways]


async def _operation(hub: NodeHost, verb: str, key: str, value: str) -> Any:
    """Read or write linearizably. Return the value, or None if the key is absent."""
    how = {"scope": hub.federation.scope, "consistency": "linearizable"}
    with suppress(NotFoundError):
        return (await (hub.api.state.get(key, **how) if verb == "get" else hub.api.state.put(key, value, **how))).value
    return None


def _ask(hub: NodeHost, verb: str, key: str, value: str = "") -> Any:
    """Repeat an operation until it succeeds."""
    federation = hub.federation
    end_s = federation.now_s + WITHIN_S
    while federation.now_s < end_s:
        with suppress(MpregError):
            return federation.call(hub, lambda _: _operation(hub, verb, key, value))
    raise Violation("liveness", f"around a restore that a hub missed, no {verb} succeeded at {hub.name}")
