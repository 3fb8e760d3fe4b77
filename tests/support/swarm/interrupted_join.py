"""Faults strike while a hub joins over a thin link. It reads no wrong value, and catches up after the mend."""

from collections.abc import Callable
from contextlib import suppress
from math import inf
from random import Random
from typing import Any

import anyio

from mpreg_core import ConflictError, MpregError, NotFoundError
from mpreg_testkit.sim.network import Link
from swarm import faults, liveness, newcomers, operations
from swarm.chance import log_uniform
from swarm.federation import Federation, Host, NodeHost, Violation
from swarm.plan import Step
from swarm.trouble import Trouble

PREFIX = "interrupted/"
SCRIPTS = (
    *(faults.crash, faults.power_cut, faults.blackout, faults.pause, operations.restart),
    *(faults.partition, faults.one_way, faults.reset, faults.silent_drop),
)
STALL_S = 40
LATE_S = 60
"""After the mend, the hub has so long beyond twice the link's time."""


class _AtTheJoin(Trouble):
    """Most victims are the newcomer, which is the last hub, and the hub that it joins by."""

    def hub(self, rng: Random) -> NodeHost:
        deciders = self.federation.deciders
        return rng.choice([deciders[0], deciders[-1], rng.choice(deciders)])

    host = hub


class InterruptedJoin:
    """Writes the keys, so that the caller may restore them before the hub starts."""

    def __init__(self, federation: Federation, rng: Random, note: Callable[[str], None]) -> None:
        self._federation, self._rng, self._note = federation, rng, note
        self._how = {"scope": federation.scope, "consistency": "linearizable"}
        self._values = {f"{PREFIX}{n}": newcomers.noise(rng, rng.randint(5_000, 20_000)) for n in range(150)}
        is_global = federation.pool == "global" and Random(f"{federation.plan.seed}/late tier").random() < 0.5
        self._late = newcomers.newcomer(federation, "late", is_global=is_global)
        for key, value in self._values.items():
            federation.call(federation.deciders[0], lambda node, it=(key, value): self._put(node, *it))

    def play(self) -> None:
        federation, rng, late = self._federation, self._rng, self._late
        first, bytes_s = federation.deciders[0], log_uniform(rng, 0.5, 4) * newcomers.MBIT_S
        transfer_s = first.api._driver.core.itself.replication.store.bytes / bytes_s
        federation.world.bandwidth.regions.clear()
        federation.limit(late, bytes_s)
        federation.world.network.slow[late.machine.name] = Link(delay_s=rng.choice((0.005, 0.05)))
        federation.hubs.append(federation.newcomers.pop())
        self._note(f"{late.name} joins, and its link needs {transfer_s:.0f} s for the keys")
        late.run(self._read)
        late.start()
        if len(federation.deciders) == 2 and rng.random() < 0.3:
            federation.wait(late.voters, liveness.WITHIN_S)
            federation.world.run(rng.uniform(0, transfer_s))
            self._recover_without(first)
        else:
            if rng.random() < 0.5 and federation.wait(self._is_far_behind, liveness.WITHIN_S):
                self._mistreat()
            self._interrupt(transfer_s)
        late.run(None)
        federation.limit(late, inf)

    async def _put(self, node: Any, key: str, value: str) -> None:
        while True:
            with suppress(MpregError):
                return await node.state.put(key, value, **self._how)
            await anyio.sleep(0.5)

    async def _read(self, host: Host) -> None:
        """Operations may fail. One that succeeds must know the key."""
        rng = Random(f"{self._federation.plan.seed}/reader/{host.life}")
        while True:
            await anyio.sleep(1)
            key = rng.choice(list(self._values))
            try:
                if (await host.api.state.get(key, **self._how)).value != self._values[key]:
                    self._fail(f"read a wrong value of {key}")
                await host.api.state.put(key := rng.choice(list(self._values)), 0, if_absent=True, **self._how)
                self._fail(f"overwrote {key} with if_absent")
            except NotFoundError:
                self._fail(f"called {key} absent")
            except MpregError:
                pass

    def _fail(self, what: str) -> None:
        self._federation.fail(Violation("newcomer", f"{self._late.name} {what}"))

    def _missing(self) -> list[str]:
        """The keys of which the newcomer lacks the right value."""
        scope, late = self._federation.scope, self._late
        entries = late.look(lambda node: list(node.state.iterate(PREFIX, scope=scope)[0])) if late.api else ()
        held = {it.key: it.value for it in entries}
        return [key for key, value in self._values.items() if held.get(key) != value]

    def _is_incomplete(self) -> bool:
        return any(it.kind == "incomplete_replica" for it in self._late.look(lambda node: node.findings()))

    def _is_far_behind(self) -> bool:
        lag = (stack := self._late.stack()) and stack.consensus.machine.catch_up()
        return bool(lag) and lag.total - lag.done > len(self._values) * 0.8

    def _mistreat(self) -> None:
        """The newcomer's disk may stall, and an operator takes its failing reads for a lost quorum."""
        federation, late, stall_s = self._federation, self._late, self._rng.choice((0, STALL_S))
        self._note(f"the disk of {late.name} stalls for {stall_s} s, and an operator tries a recovery there")
        late.machine.sync_s += stall_s
        with suppress(ConflictError):
            federation.call(late, lambda node: node.feature("backup").recover(federation.pool))
            raise Violation("newcomer", f"{late.name} has recovered a pool that has a quorum")
        if stall_s:
            with newcomers.deciding(federation, "the disk of a newcomer stalled"):
                federation.world.run(stall_s / 2)
        late.machine.sync_s = federation.plan.sync_s

    def _interrupt(self, transfer_s: float) -> None:
        federation, rng, trouble = self._federation, self._rng, _AtTheJoin(self._federation, self._note)
        steps = [
            (Step(it.__name__, f"join-{number}", 0, rng.uniform(0, transfer_s), log_uniform(rng, 1, 60)), it)
            for number, it in enumerate(rng.choices(SCRIPTS, k=rng.randint(1, 3)))
        ]
        trouble.play(steps, max(step.at_s + step.for_s for step, _ in steps))
        trouble.mend()
        within_s = LATE_S + newcomers.TIMES_TCP * transfer_s
        if not federation.wait(lambda: not self._missing() and not self._is_incomplete(), within_s, 1):
            raise Violation("newcomer", f"{within_s:.0f} s after the mend, it lacks {len(self._missing())} keys")

    def _recover_without(self, first: NodeHost) -> None:
        """The other hub is lost for good. A recovery may lose keys, but only if it says so before."""
        federation, late = self._federation, self._late
        self._note(f"{first.name} is lost, and the pool is recovered at {late.name}")
        first.kill()
        if (
            has_restarted := late.tier == "global" and self._rng.random() < 0.7
        ):  # it then no longer knows how far it lags
            late.kill()
            late.start()
        federation.world.run(liveness.WITHIN_S)
        late.run(None)
        losses = federation.call(late, lambda node: node.feature("backup").losses(federation.pool))
        warns = losses["catch_up"] or losses["lacks_restored_keys"] or not losses["has_vote"]
        if (missing := self._missing()) and not warns:
            raise Violation("newcomer", f"{late.name} lacks {len(missing)} keys, but a recovery says only {losses}")
        if has_restarted and not late.voters():
            self._refuse_and_resume(first)
            return
        federation.hubs.remove(first)
        if not late.voters():  # it has only a part of a snapshot, and `recover` tells operators to do this
            federation.call(late, lambda node: node.feature("operations").force_leave(first.name))
        with suppress(ConflictError):  # if that was enough
            federation.call(late, lambda node: node.feature("backup").recover(federation.pool))
        federation.call(late, lambda node: self._put(node, "formed", "again"), liveness.WITHIN_S)

    def _refuse_and_resume(self, first: NodeHost) -> None:
        """The newcomer knows no voter. A recovery there would replace the log of the one that returns."""
        federation, late = self._federation, self._late
        with suppress(ConflictError):
            federation.call(late, lambda node: node.feature("backup").recover(federation.pool))
            raise Violation("newcomer", f"{late.name} has recovered without any decision, and knows no voter")
        self._note(f"the recovery is refused, and {first.name} returns")
        first.start()
        federation.limit(late, inf)
        if not federation.wait(lambda: not self._missing(), LATE_S, 1):
            raise Violation("newcomer", f"{LATE_S} s after the voter's return, it lacks {len(self._missing())} keys")
