"""Async programs under the simulator's clock: each has an event loop whose time is the world's, and may be frozen."""

import asyncio
from contextlib import contextmanager
from random import Random
from types import SimpleNamespace
from typing import Any

import anyio
import msgspec

from mpreg_client.keys.base import KeyValueBase
from mpreg_client.wire.payload import decode_payload, encode_payload
from mpreg_client.wire.services import WatchAnswer, to_json
from mpreg_core.api.state import StateChange
from mpreg_core.errors import MpregError, RequestTimeoutError, UnavailableError
from mpreg_core.units import NS_PER_S
from mpreg_node.api.commands import Commands
from mpreg_node.api.state.linearizable import LinearizableAccess, StateCall
from mpreg_node.api.state.state import Keys
from mpreg_node.builtin.locks.api import LocksApi
from mpreg_node.crdt.keys import full_key
from mpreg_node.features.state.scopes import STATE_SERVICE
from mpreg_node.kernel.actions import Abandon

ANSWER_S = 2.5
"""A client goes to another hub if one says nothing for so long."""

LOOK_S = 0.1


class Loop(asyncio.SelectorEventLoop):
    """`drift` is how much faster the program's clock runs."""

    def __init__(self, world: Any, drift: float = 0.0) -> None:
        self._world, self._drift = world, drift
        super().__init__()

    def time(self) -> float:
        return float(self._world.now_ns / NS_PER_S * (1 + self._drift))

    def turn(self) -> None:
        """Do all that is due now."""
        while self._ready or (self._scheduled and self._scheduled[0].when() <= self.time()):
            self.call_soon(self.stop)
            self.run_forever()


class SimDriver:
    """What `Keys` and `Commands` need of a node's driver."""

    def __init__(self, world: Any, node: str, waiting: list[Any]) -> None:
        self._world, self._sim, self._waiting = world, world.nodes[node], waiting
        self.core = self._sim.core
        self.own_loop = SimpleNamespace(check=lambda: None)

    @contextmanager
    def step(self) -> Any:
        self.core.step(self._world._now(self._sim))
        try:
            yield self.core
        finally:
            self._world._do(self._sim, self.core.finish())

    async def perform(self, command: Any, is_local: bool = False) -> Any:
        waiter = asyncio.get_running_loop().create_future()
        with self.step() as core:
            command(core, lambda result: waiter.done() or waiter.set_result(result))
        self._waiting.append((self._sim, self._sim.life, waiter))
        result = await waiter
        if isinstance(result, MpregError):
            raise result
        return result


def parts_of(driver: Any) -> tuple[Any, Commands, Any]:
    """What `Keys` and `LinearizableAccess` are made of, at one node."""
    commands = Commands(driver)
    access: Any = SimpleNamespace(step=driver.step, perform=driver.perform, ask=commands.ask, serve=lambda *_: None)
    return driver, commands, lambda name: LocksApi(driver.core.plugin_features[name], access)


class Keepers:
    """Has hubs answer each other's calls about keys, as `embed/services.py` does."""

    def __init__(self, world: Any) -> None:
        self._world, self._invoke = world, world._invoke
        self._loop, self._tasks = Loop(world), {}
        self.answered = 0
        world._invoke, do_rarer = self.invoke, world._do_rarer

        def do(sim: Any, action: Any) -> None:
            if isinstance(action, Abandon) and (sim.id, action.call) in self._tasks:
                self._tasks.pop((sim.id, action.call)).cancel()
            do_rarer(sim, action)

        world._do_rarer = do

    def invoke(self, sim: Any, action: Any) -> None:
        if action.service == STATE_SERVICE:
            self._tasks[sim.id, action.call] = self._loop.create_task(self._answer(sim, sim.life, action))
        else:
            self._invoke(sim, action)

    async def _answer(self, sim: Any, life: int, action: Any) -> None:
        driver: Any = SimDriver(self._world, sim.id, [])
        call, code, payload, message = msgspec.convert(decode_payload(action.payload), StateCall), "", b"", ""
        try:
            payload = encode_payload(to_json(await LinearizableAccess(*parts_of(driver)).act(call, action.path[0])))
        except MpregError as error:
            code, message = error.code, error.message
        while sim.paused:
            await anyio.sleep(LOOK_S)
        if sim.life == life and sim.alive:
            self.answered += 1
            self._world._do(sim, sim.core.on_handled(self._world._now(sim), action.call, code, payload, message))

    def turn(self) -> None:
        self._loop.turn()

    def close(self) -> None:
        for task in self._tasks.values():
            task.cancel()
        self._loop.turn()
        self._loop.close()


class SimKeys(KeyValueBase):
    """The keys as one program sees them, by way of one hub after the other. Answers may be lost with the connection."""

    def __init__(self, world: Any, hubs: list[str], pool: str, rng: Random) -> None:
        self._world, self._hubs, self._pool, self._rng = world, hubs, pool, rng
        self._hub = rng.choice(hubs)
        self.waiting: list[Any] = []

    def notice_crashes(self) -> None:
        """The connection to a hub that crashed breaks."""
        for sim, life, waiter in self.waiting:
            if sim.life != life and not waiter.done():
                waiter.set_result(UnavailableError("the hub is lost", definite=False))
        self.waiting = [each for each in self.waiting if not each[2].done()]

    async def _ask(self, verb: str, *args: Any, **kwargs: Any) -> Any:
        sim = self._world.nodes[self._hub]
        if not sim.alive or self._pool not in sim.core.state.stacks:
            self._hub = self._rng.choice(self._hubs)
            raise UnavailableError("no hub")
        if sim.paused:  # it reads this when it goes on
            asyncio.get_running_loop().create_task(self._late(self._hub, verb, *args, **kwargs))
            await anyio.sleep(ANSWER_S)
            self._hub = self._rng.choice(self._hubs)
            raise RequestTimeoutError("no answer")
        result = await self._at(self._hub, verb, *args, **kwargs)
        if self._rng.random() < 0.05:
            self._hub = self._rng.choice(self._hubs)
            raise UnavailableError("the answer is lost", definite=False)
        return result

    async def _at(self, hub: str, verb: str, *args: Any, **kwargs: Any) -> Any:
        driver: Any = SimDriver(self._world, hub, self.waiting)
        with anyio.move_on_after(ANSWER_S):
            return await getattr(Keys(*parts_of(driver)), verb)(*args, **kwargs)
        self._hub = self._rng.choice(self._hubs)
        raise RequestTimeoutError("no answer")

    async def _late(self, hub: str, verb: str, *args: Any, **kwargs: Any) -> None:
        while self._world.nodes[hub].paused:
            await anyio.sleep(LOOK_S)
        if self._world.nodes[hub].alive:
            try:
                await self._at(hub, verb, *args, **kwargs)
            except MpregError:
                pass

    async def put(self, *args: Any, **kwargs: Any) -> Any:
        return await self._ask("put", *args, **kwargs)

    async def take(self, *args: Any, **kwargs: Any) -> Any:
        return await self._ask("take", *args, **kwargs)

    async def get(self, *args: Any, **kwargs: Any) -> Any:
        return await self._ask("get", *args, **kwargs)

    async def delete(self, *args: Any, **kwargs: Any) -> Any:
        return await self._ask("delete", *args, **kwargs)

    async def renew(self, *args: Any, **kwargs: Any) -> None:
        await self._ask("renew", *args, **kwargs)

    async def _look_below(self, call: Any) -> WatchAnswer:
        """All keys that begin with a prefix, as soon as one is not as the caller knows it."""
        end = anyio.current_time() + call.wait
        while True:
            sim = self._world.nodes[self._hub]
            if not sim.alive or self._pool not in sim.core.state.stacks:
                self._hub = self._rng.choice(self._hubs)
                raise UnavailableError("no hub")
            found = list(sim.core.replication.entries(call.key, call.scope, ("", "")))
            known = hash(tuple((entry.key, entry.index) for entry in found)) & 0xFFFF_FFFF
            if call.after:  # all were in the first part
                return WatchAnswer("sim", call.revision)
            if call.revision != known or anyio.current_time() > end:
                changes = [StateChange(1, entry.key, call.scope, entry) for entry in found]
                return WatchAnswer("sim", known, changes=changes)
            await anyio.sleep(LOOK_S)

    async def look(self, call: Any) -> WatchAnswer:
        """A hub's revision stands for the index of the decision that it knows."""
        if call.is_prefix:
            return await self._look_below(call)
        end = anyio.current_time() + call.wait
        while True:
            sim = self._world.nodes[self._hub]
            if not sim.alive:
                self._hub = self._rng.choice(self._hubs)
                raise UnavailableError("no hub")
            entry = sim.core.replication.store.entry(full_key(call.scope, self._pool.partition(":")[2], call.key))
            revision = entry.index if entry is not None else 0
            if (call.life, call.revision) != ("sim", revision) or anyio.current_time() > end:
                return WatchAnswer("sim", revision, entry)
            await anyio.sleep(LOOK_S)
