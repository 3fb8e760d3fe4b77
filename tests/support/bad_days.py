"""Three hubs and a leaf under clock steps, freezes, cuts and restarts from stale disks, with programs that use them.

A stale disk is that of a node that was down while the others went on. It holds all that the node ever synced.
"""

import asyncio
import random
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from random import Random
from typing import Any

import anyio
import msgspec
from programs_in_time import Loop, SimDriver, parts_of

from mpreg_client.keys.base import KeyValueBase
from mpreg_client.wire.payload import decode_payload, encode_payload
from mpreg_client.wire.services import WatchAnswer, WatchCall, to_json
from mpreg_core.contracts.events import StateChanged
from mpreg_core.errors import MpregError, RequestTimeoutError, UnavailableError
from mpreg_node.api.state.linearizable import StateCall
from mpreg_node.api.state.state import Keys
from mpreg_node.api.state.watch_catchup import VERSIONS_SERVICE, VersionsCall
from mpreg_node.features.state.scopes import STATE_SERVICE
from mpreg_node.kernel.actions import Abandon

HUBS = ("r-us", "l-us-1", "l-us-2")
LEAF = "c-us-1-1"
"""It is below the pool that decides about keys of scope `region`."""

TICK_S, TROUBLED_S = 0.05, 30
SILENT_S = 2.5
"""A client goes to another hub if one is frozen for so long."""

STEPS_S = (3, 90, 3_600, 2 * 86_400, 400 * 86_400)


class Faults:
    """Draws one fault after the other. They overlap, and each ends by itself, but for some wrong clocks."""

    def __init__(self, world: Any, nodes: tuple[str, ...], rng: Random) -> None:
        self._world, self._nodes, self._rng = world, nodes, rng
        self._is_over = False

    def next(self) -> None:
        world, rng, node = self._world, self._rng, self._rng.choice(self._nodes)
        match rng.randrange(8):
            case 0 | 1:
                step_s = rng.choice((-1, 1)) * rng.choice(STEPS_S)
                world.jump(node, step_s)
                if rng.random() < 0.7:
                    world.later(rng.uniform(0.5, 12), lambda: world.jump(node, -step_s))
            case 2 | 3 if world.nodes[node].alive:
                world.pause(node)
                world.later(rng.uniform(0.5, 6), lambda: world.nodes[node].paused and world.resume(node))
            case 4:
                self._restart(node, rng.uniform(0.1, 6))
            case 5:
                self._return_first(rng.choice(HUBS))
            case 6:
                world.network.partition([node])
                world.later(rng.uniform(1, 6), world.network.heal)

    def _restart(self, node: str, after_s: float) -> None:
        if self._world.nodes[node].alive and not self._is_over:
            self._world.crash(node)
            self._world.later(after_s, lambda: self._world.nodes[node].alive or self._world.start(node))

    def _return_first(self, hub: str) -> None:
        """A hub is down for a while. Then all others go down, and it is back before them."""
        away_s = self._rng.uniform(2, 5)
        self._restart(hub, away_s + 0.2)
        for other in HUBS:
            if other != hub:
                self._world.later(away_s, lambda other=other: self._restart(other, self._rng.uniform(2, 5)))

    def end(self) -> None:
        self._is_over = True


class Process(SimDriver):
    """One process of a node: its `Keys`, on an event loop that stands still while the node is frozen."""

    def __init__(self, world: Any, node: str) -> None:
        super().__init__(world, node, [])
        self.life, self.loop, self._told = self._sim.life, Loop(world), 0
        self.journal = self
        self.keys = Keys(*parts_of(self))
        self.calls: dict[str, asyncio.Task[None]] = {}

    def failure_of(self, journal: str) -> str:
        return ""

    @property
    def is_over(self) -> bool:
        return bool(self._sim.life != self.life)

    @property
    def is_frozen(self) -> bool:
        return bool(self._sim.paused)

    @contextmanager
    def step(self) -> Iterator[Any]:
        if self.is_over:  # its tasks are being cancelled
            yield self.core
        else:
            with super().step() as core:
                yield core

    def turn(self) -> None:
        events, self._told = self._sim.events[self._told :], len(self._sim.events)
        for each in events:
            if isinstance(each.event, StateChanged):
                self.loop.call_soon(self.keys.watchers.on_changed, each.event)
        self.loop.turn()

    async def serve(self, action: Any) -> None:
        """As `embed/services.py` does."""
        code, payload, message, call = "", b"", "", decode_payload(action.payload)
        try:
            if action.service == STATE_SERVICE:
                answer = await self.keys.decided.act(msgspec.convert(call, StateCall), action.path[0])
            else:
                answer = await self.keys.catch_ups.answer(msgspec.convert(call, VersionsCall))
            payload = encode_payload(to_json(answer))
        except MpregError as error:
            code, message = error.code, error.message
        self._world._do(
            self._sim, self.core.on_handled(self._world._now(self._sim), action.call, code, payload, message)
        )


class Day:
    """The nodes, their processes, and the programs, which share one event loop."""

    def __init__(self, fed: Any, seed: int, *, has_leaf: bool = False) -> None:
        random.seed(seed)  # of the client's back-off
        self.world, self.rng = fed.world, Random(seed)
        self.nodes = (*HUBS, LEAF) if has_leaf else HUBS
        fed.add(HUBS[0], "regional", "us", None)
        for hub in HUBS[1:]:
            fed.add(hub, "local", "us", HUBS[0])
        if has_leaf:
            fed.add(LEAF, "cluster", "us", HUBS[1])
        self.world.run_until(lambda: all(len(self._voters(hub)) == len(HUBS) for hub in HUBS), 40)
        assert all(len(self._voters(hub)) == len(HUBS) for hub in HUBS)
        self.world.run(1)
        self.loop, self._programs = Loop(self.world), list[asyncio.Task[None]]()
        self._processes: dict[str, Process] = {}
        self._faults = Faults(self.world, self.nodes, Random(f"{seed}/faults"))
        self._do_rarer, self.world._do_rarer = self.world._do_rarer, self._do
        self.is_calm = False

    def _voters(self, hub: str) -> Any:
        stack = self.world.nodes[hub].core.state.stacks.get("regional:us")
        return stack.counted() if stack is not None else ()

    def _do(self, sim: Any, action: Any) -> None:
        if getattr(action, "service", "") in (STATE_SERVICE, VERSIONS_SERVICE):
            process = self.process(sim.id)
            process.calls[action.call] = process.loop.create_task(process.serve(action))
        elif isinstance(action, Abandon) and action.call in self.process(sim.id).calls:
            self.process(sim.id).calls.pop(action.call).cancel()
        else:
            self._do_rarer(sim, action)

    def process(self, node: str) -> Process:
        """Of a node that is alive."""
        held = self._processes.get(node)
        if held is None or held.is_over:
            if held is not None:
                self._ended.append(held)
            held = self._processes[node] = Process(self.world, node)
        return held

    @property
    def now_s(self) -> float:
        return float(self.world.now_ns / 1e9)

    def start(self, program: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self._programs.append(self.loop.create_task(program))
        return self._programs[-1]

    def run(self, seconds: float, until: Callable[[], object] = lambda: False) -> None:
        """Raises what a program raised."""
        end_s = self.now_s + seconds
        while self.now_s < end_s and not until():
            self.loop.turn()
            for process in list(self._processes.values()):
                if not process.is_over and not process.is_frozen:
                    process.turn()
            self.world.run(TICK_S)
            for program in self._programs:
                if program.done():
                    program.result()

    def run_troubled(self) -> None:
        """Faults for `TROUBLED_S`, then until all nodes run again."""
        end_s = self.now_s + TROUBLED_S
        while self.now_s < end_s:
            self.run(self.rng.uniform(0.5, 4))
            self._faults.next()
        self._faults.end()
        self.run(10, lambda: all(sim.alive and not sim.paused for sim in self.world.nodes.values()))
        self.world.network.heal()
        self.is_calm = True

    def __enter__(self) -> Day:
        self._ended: list[Process] = []
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes:
            self.world.crash(node)
        for loop in (self.loop, *(each.loop for each in (*self._ended, *self._processes.values()))):
            while tasks := asyncio.all_tasks(loop):
                for task in tasks:
                    task.cancel()
                self.world.now_ns += 10**9  # a lock is given back behind a shield, until its time is up
                loop.turn()
            loop.close()


class Connection(KeyValueBase):
    """The keys as a client sees them. It goes to any other node if its node dies or freezes, and at times by chance."""

    def __init__(self, day: Day, name: str, nodes: tuple[str, ...] = HUBS) -> None:
        self._day, self._nodes, self._rng = day, nodes, Random(f"{day.world.seed}/{name}")
        self.node = self._rng.choice(nodes)

    async def call(self, act: Callable[[Process], Coroutine[Any, Any, Any]]) -> Any:
        """Have the node do something. If the connection breaks, the node may do it all the same, also much later."""
        day, node = self._day, self.node
        if not day.world.nodes[node].alive:
            self.node = self._rng.choice(self._nodes)
            raise UnavailableError("no hub")
        process, heard_s = day.process(node), day.now_s
        task = process.loop.create_task(act(process))
        task.add_done_callback(lambda it: it.cancelled() or it.exception())
        while True:
            await anyio.sleep(TICK_S)
            heard_s = heard_s if process.is_frozen else day.now_s
            breaks = not day.is_calm and self._rng.random() < 0.01
            if process.is_over or breaks or day.now_s - heard_s > SILENT_S:
                self.node = self._rng.choice(self._nodes)
                raise (UnavailableError if process.is_over else RequestTimeoutError)("no answer", definite=False)
            if task.done() and not process.is_frozen:
                return task.result()

    async def _ask(self, verb: str, *args: Any, **kwargs: Any) -> Any:
        return await self.call(lambda process: getattr(process.keys, verb)(*args, **kwargs))

    async def put(self, *args: Any, **kwargs: Any) -> Any:
        return await self._ask("put", *args, **kwargs)

    async def find(self, *args: Any, **kwargs: Any) -> Any:
        return await self._ask("find", *args, **kwargs)

    async def delete(self, *args: Any, **kwargs: Any) -> Any:
        return await self._ask("delete", *args, **kwargs)

    async def look(self, call: WatchCall) -> WatchAnswer:
        answer: WatchAnswer = await self._ask("look", msgspec.convert(to_json(call), WatchCall))
        return answer
