"""Two versions of an interface, whose methods share a limit and leave state in their tasks."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, contextmanager
from contextvars import ContextVar
from functools import partial
from random import Random
from typing import Any
from weakref import WeakSet

import anyio

from mpreg_client import InvalidInputError, SharedLimit
from swarm.federation import Host
from swarm.workloads.workload import Workload

_is_used = ContextVar("is_used", default=False)


class Model:
    def __init__(self, workload: Workload, rng: Random) -> None:
        self._require, self._rng = workload.require, rng
        self._tasks, self._running = WeakSet[Any](), 0
        self.limit = SharedLimit(rng.choice((1, 3)))

    @contextmanager
    def _on_gpu(self) -> Iterator[None]:
        task = asyncio.current_task()
        self._require(task not in self._tasks and not _is_used.get(), "a call found the state of another")
        self._require(self._running < self.limit, f"more calls run than their shared limit of {self.limit}")
        self._tasks.add(task)
        _is_used.set(True)
        if self._rng.random() < 0.05:
            task.cancel()
        self._running += 1
        try:
            yield
        finally:
            self._running -= 1

    async def embed(self, document: dict[str, Any]) -> dict[str, Any]:
        with self._on_gpu():
            await anyio.sleep(self._rng.choice((0, 0.3)))
            return document

    async def generate(self) -> AsyncIterator[int]:
        with self._on_gpu():
            for number in range(5):
                yield number
                await anyio.sleep(0.1)


class NextModel(Model):
    async def embed(self, document: dict[str, Any], *, normalize: bool = False) -> dict[str, Any]:
        return await super().embed(document)

    def generate(self, seed: int = 0) -> AsyncIterator[int]:
        return super().generate()


class Handlers(Workload):
    """Each call has its own task and context, and stays within a shared limit. Either version understands the other."""

    def prepare(self) -> None:
        self.models: dict[tuple[str, int], Model] = {}

    async def act(self, host: Host, rng: Random) -> None:
        model = self.models.setdefault((host.name, host.life), rng.choice((Model, NextModel))(self, rng))
        if (chance := rng.random()) < 0.15:
            serve = partial(host.api.serve_all, type(model), model, name="model", concurrency=model.limit)
            await self.attempt(rng, serve)
        elif chance < 0.2:
            await self.attempt(rng, partial(host.api.stop_serving_all, Model, name="model"))
        stub = host.api.stub(rng.choice((Model, NextModel)), name="model", timeout=3)
        async with anyio.create_task_group() as tasks:
            for _ in range(rng.randrange(1, 5)):
                tasks.start_soon(self.attempt, rng, partial(self._call, stub, rng.random() < 0.5))
        self.check_slots()

    async def _call(self, stub: Any, is_stream: bool) -> None:
        document = {"document": {"number": next(self.numbers)}}
        try:
            if is_stream:
                async with aclosing(stub.generate()) as tokens:
                    self.require([await anext(tokens), await anext(tokens)] == [0, 1], "a stream lost an item")
            else:
                self.require(await stub.embed(document) == document, f"{document} was misread")
        except InvalidInputError as error:
            self.require(False, f"another version was refused: {error}")
