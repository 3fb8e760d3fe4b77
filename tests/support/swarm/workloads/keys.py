"""Keys: linearizable and eventual ones, counters, keys with a TTL, and watches."""

from collections import defaultdict
from functools import partial
from random import Random
from typing import Any

import anyio

from mpreg_core import ConflictError, NotFoundError
from mpreg_testkit.sim.linearizability import Operation, not_linearizable, register
from swarm.chance import log_uniform
from swarm.federation import Host
from swarm.workloads.workload import Outcome, Workload


async def read(api: Any, key: str, scope: str, consistency: str = "linearizable") -> Any:
    """The entry of a key, or None."""
    try:
        return await api.state.get(key, scope=scope, consistency=consistency)
    except NotFoundError:
        return None


def value_of(entry: Any) -> Any:
    return entry and entry.value


class Registers(Workload):
    """Reads, writes, deletes and compare-and-swaps are linearizable, and a `definite` error changed nothing."""

    CALLS_PER_KEY = 24
    """The search for an order grows with the calls that got no answer."""

    def prepare(self) -> None:
        self.calls: list[tuple[Operation, Outcome]] = []
        self.seen: dict[tuple[str, str], Any] = {}

    async def act(self, host: Host, rng: Random) -> None:
        key, value = f"register/{len(self.calls) // self.CALLS_PER_KEY}", str(next(self.numbers))
        keys, how, seen = (
            host.api.state,
            {"scope": self.scope, "consistency": "linearizable"},
            self.seen.get((host.name, key)),
        )
        choices = [
            (("read",), partial(read, host.api, key, self.scope)),
            (("read",), partial(read, host.api, key, self.scope)),
            (("write", value), partial(keys.put, key, value, **how)),
            (("write", value), partial(keys.put, key, value, **how)),
            (("cas", value_of(seen), value), partial(keys.put, key, value, if_absent=True, **how)),
        ]
        if seen is not None:
            choices[-1] = (choices[-1][0], partial(keys.put, key, value, if_version=seen.version, **how))
            choices.append((("cas", seen.value, None), partial(keys.delete, key, if_version=seen.version, **how)))
        call, operation = rng.choice(choices)
        index, begun_s = len(self.calls), self.now_s
        self.calls.append((Operation(key, begun_s, None, call, by=host.name), outcome := Outcome()))
        await self.attempt(rng, operation, outcome)
        if outcome.is_done:
            result = value_of(outcome.result) if call[0] == "read" else True
            self.calls[index] = (Operation(key, begun_s, self.now_s, call, result, host.name), outcome)
            self.seen[host.name, key] = outcome.result if call[-1] is not None else None
        elif isinstance(outcome.error, ConflictError) and call[0] == "cas" and outcome.is_void:
            self.calls[index] = (Operation(key, begun_s, self.now_s, call, False, host.name), Outcome())

    async def check(self, client: Any) -> None:
        history = [call for call, outcome in self.calls if not outcome.is_void]
        history = [call for call in history if call.ended_s is not None or call.call != ("read",)]
        for key in dict.fromkeys(call.key for call in history):
            begun_s, value = self.now_s, value_of(await read(client, key, self.scope))
            history.append(Operation(key, begun_s, self.now_s, ("read",), value, "the last read"))
        if why := not_linearizable(history, register, None):
            key = why.partition(":")[0]
            self.require(False, "\n".join([why, *(f"  {call}" for call in history if call.key == key)]))


class OwnWrites(Workload):
    """One client's writes of a key take effect in their order, or not at all. An acknowledged one is not lost."""

    def prepare(self) -> None:
        self.acknowledged: dict[tuple[str, str], int] = {}

    async def act(self, host: Host, rng: Random) -> None:
        key, consistency = f"own/{host.name}/{next(self.numbers)}", rng.choice(("linearizable", "eventual"))
        for value in range(rng.randint(2, 5)):
            put = partial(host.api.state.put, key, value, scope=self.scope, consistency=consistency)
            if (await self.attempt(rng, put)).is_done:
                self.acknowledged[key, consistency] = value
            await anyio.sleep(log_uniform(rng, 0.01, 2))

    async def check(self, client: Any) -> None:
        for (key, consistency), least in self.acknowledged.items():
            if consistency == "linearizable" or not (self.trouble.lost_data or self.trouble.wrong_clocks):
                value = value_of(await read(client, key, self.scope, consistency))
                self.require(value is not None and value >= least, f"{consistency} {key} is {value}, after {least}")


class WriteBursts(Workload):
    """Many writes at once, which share messages and may wait for room in the engine.

    An acknowledged one is not lost, and one with a `definite` error never takes effect.
    """

    prefix, bursts = "burst/", (2, 6, 30)

    def prepare(self) -> None:
        self.outcomes: dict[str, Outcome] = {}

    def value_for(self, key: str) -> str:
        return key

    async def act(self, host: Host, rng: Random) -> None:
        async with anyio.create_task_group() as tasks:
            for _ in range(rng.choice(self.bursts)):
                key, timeout_s = f"{self.prefix}{next(self.numbers)}", log_uniform(rng, 0.05, 10)
                how = {"scope": self.scope, "consistency": "linearizable", "timeout": timeout_s}
                self.outcomes[key] = Outcome()
                put = partial(host.api.state.put, key, self.value_for(key), **how)
                tasks.start_soon(self.attempt, rng, put, self.outcomes[key])
        await anyio.sleep(rng.uniform(5, 15))

    async def check(self, client: Any) -> None:
        async def check_key(key: str, outcome: Outcome) -> None:
            value = value_of(await read(client, key, self.scope))
            is_kept = value == self.value_for(key)
            self.require(is_kept or not outcome.is_done, f"{key} was acknowledged, and is {value!s:.80}")
            self.require(value is None or not outcome.is_void, f"{key} exists after: {outcome.error}")

        outcomes = [*self.outcomes.items()]
        for begin in range(0, len(outcomes), 20):
            async with anyio.create_task_group() as tasks:
                for key, outcome in outcomes[begin : begin + 20]:
                    tasks.start_soon(check_key, key, outcome)


class LargeWrites(WriteBursts):
    """Bursts of large values beside small ones, which wait until few bytes are in flight."""

    prefix, bursts = "large/", (3, 8)

    def value_for(self, key: str) -> str:
        return key.ljust(Random(key).choice((0, 2_000, 30_000, 200_000)), "x")


class Counters(Workload):
    """No addition counts twice. None is lost, unless the only disk that had it was."""

    runs_in_pods = True

    def prepare(self) -> None:
        self.additions: list[tuple[Host, Outcome]] = []

    async def act(self, host: Host, rng: Random) -> None:
        self.additions.append((host, outcome := Outcome()))
        await self.attempt(rng, host.api.counter("hits", scope=self.scope).add, outcome)

    async def check(self, client: Any) -> None:
        durable = [outcome for host, outcome in self.additions if host not in self.federation.pods]
        least = 0 if self.trouble.lost_data else sum(outcome.is_done for outcome in durable)
        most = sum(not outcome.is_void for _, outcome in self.additions)
        total = await client.counter("hits", scope=self.scope).get()
        self.require(least <= total <= most, f"expected a sum of {least} to {most}, got {total}")


class ExpiringKeys(Workload):
    """A linearizable key never expires early, and every key expires. Some are written in bulk, and end together."""

    TTL_S_MAX, WRITERS = 15, 8

    def prepare(self) -> None:
        self.bulk = self.rng.choice((0, 0, 100, 500))

    async def act(self, host: Host, rng: Random) -> None:
        if self.bulk:
            numbers, self.bulk = iter(range(self.bulk)), 0
            async with anyio.create_task_group() as tasks:
                for _ in range(self.WRITERS):
                    tasks.start_soon(self._fill, host, rng, numbers, self.now_s + self.TTL_S_MAX)
        key, ttl_s, begun_s = f"expiring/{next(self.numbers)}", log_uniform(rng, 1, self.TTL_S_MAX), self.now_s
        consistency = rng.choice(("linearizable", "eventual"))
        put = partial(host.api.state.put, key, 1, scope=self.scope, ttl=ttl_s, consistency=consistency)
        if (await self.attempt(rng, put)).is_done and consistency == "linearizable":
            await anyio.sleep(ttl_s * rng.uniform(0.3, 0.9))
            found = await self.attempt(rng, partial(read, host.api, key, self.scope))
            if found.is_done and found.result is None:
                self.require(self.now_s - begun_s >= ttl_s, f"{key} is gone after {self.now_s - begun_s} of {ttl_s} s")

    async def _fill(self, host: Host, rng: Random, numbers: Any, end_s: float) -> None:
        for number in numbers:
            if (ttl_s := end_s - self.now_s) > 1:
                key = f"expiring/bulk/{number}"
                await self.attempt(
                    rng, partial(host.api.state.put, key, 1, scope=self.scope, ttl=ttl_s, if_absent=True)
                )

    async def check(self, client: Any) -> None:
        with anyio.move_on_after(2 * self.TTL_S_MAX):
            while left := await client.state.scan("expiring/", scope=self.scope):
                await anyio.sleep(1)
        self.require(not left, f"{len(left)} keys outlive their TTL: {left[:1]}")


class Watches(Workload):
    """A watch never goes back, and ends at the last value."""

    KEY = "watched"

    def prepare(self) -> None:
        self.seen: dict[tuple[Host, int, str], list[int]] = defaultdict(list)

    async def run(self, host: Host, rng: Random) -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._watch, host, rng.choice(("key", "prefix")))
            await super().run(host, rng)

    async def act(self, host: Host, rng: Random) -> None:
        await self.attempt(rng, partial(self._raise, host.api))

    async def _raise(self, api: Any) -> None:
        entry = await read(api, self.KEY, self.scope)
        condition = {"if_version": entry.version} if entry else {"if_absent": True}
        await api.state.put(self.KEY, (value_of(entry) or 0) + 1, scope=self.scope, **condition)

    async def _watch(self, host: Host, kind: str) -> None:
        keys, seen = host.api.state, self.seen[host, host.life, kind]
        watch = (
            keys.watch(self.KEY, scope=self.scope) if kind == "key" else keys.watch_prefix(self.KEY, scope=self.scope)
        )
        async for change in watch:
            seen.append((change if kind == "key" else change.value) or 0)
            self.require(seen[-2:] == sorted(seen[-2:]), f"a watch of a {kind} at {host.name} went back: {seen[-5:]}")

    async def check(self, client: Any) -> None:
        last = value_of(await read(client, self.KEY, self.scope))
        running = {each: seen for each, seen in self.seen.items() if each[0].life == each[1] and each[0].program}
        with anyio.move_on_after(10):
            while last and any(seen[-1:] != [last] for seen in running.values()):
                await anyio.sleep(0.5)
        for (host, _, kind), seen in running.items() if last else ():
            self.require(seen[-1:] == [last], f"a watch of a {kind} at {host.name} stays at {seen[-3:]}, not at {last}")
