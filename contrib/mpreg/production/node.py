"""A node in a program that ends it as the deployment guide says: step by step, from any task."""

from collections.abc import Mapping
from contextlib import suppress
from types import TracebackType

import anyio
from anyio.abc import TaskStatus

from mpreg.production.config import ProductionConfig
from mpreg_core import Check, InvalidInputError, NodeApi, NotFoundError
from mpreg_node import Node

_running: dict[str, "ProductionNode"] = {}


class NodeCheck:
    """A part of a node that the node itself checks."""

    def __init__(self, api: NodeApi, name: str) -> None:
        self._api = api
        self.name = name

    def health_check(self) -> Check:
        """Return the current result of this component's health check."""
        return self._api.health().checks[self.name]


class ProductionNode:
    """A node with its HTTP API. It runs while its context is open, or until `stop` is called.

        async with ProductionNode(ProductionConfig(node_id="local-hub-001")) as node:
            await node.stopped()

    `api` asks and commands the node. `gossip_protocol`, `membership_protocol` and `consensus_manager` are parts of it,
    each with its `health_check`. Entering raises what `mpreg_node.Node` raises.
    """

    def __init__(self, config: ProductionConfig) -> None:
        self.config = config
        self.api: NodeApi
        self._runner: Node
        self._tasks = anyio.create_task_group()
        self._ended = anyio.Event()

    async def __aenter__(self) -> "ProductionNode":
        await self._tasks.__aenter__()
        try:
            await self._tasks.start(self._run)
        except BaseException as error:
            with suppress(BaseExceptionGroup):  # it holds this error
                await self._tasks.__aexit__(type(error), error, error.__traceback__)
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        if kind is None:
            await self.stop()
        try:
            return await self._tasks.__aexit__(kind, error, trace)
        except BaseExceptionGroup as group:
            if list(group.exceptions) == [error]:
                return False  # the body's own error comes out as it is
            raise

    async def _run(self, *, task_status: TaskStatus[None]) -> None:
        config = self.config.load()
        self._runner = Node(config, services=True)
        try:
            async with self._runner as self.api:
                _running[config.node.id] = self
                task_status.started()
                await self._runner.wait_stopped()
        finally:
            _running.pop(config.node.id, None)
            self._ended.set()

    # while it runs

    @property
    def gossip_protocol(self) -> NodeCheck:
        """Its gossip."""
        return NodeCheck(self.api, "gossip_protocol")

    @property
    def membership_protocol(self) -> NodeCheck:
        """Its failure detection."""
        return NodeCheck(self.api, "membership_protocol")

    @property
    def consensus_manager(self) -> NodeCheck:
        """Its consensus."""
        return NodeCheck(self.api, "consensus_manager")

    def change(self, settings: Mapping[str, object]) -> None:
        """Give keys of the configuration other values, at once. Raises `ConfigProblems` if only a restart can do it."""
        config = self.config.having(settings)
        self._runner.change(config.load())
        self.config = config

    # its end

    async def stop_accepting_requests(self) -> None:
        """Take no new requests, and tell the pools so that others send none."""
        await self.api.drain()

    async def finish_current_requests(self, timeout: float = 30.0) -> None:
        """Wait until the requests that run have ended, for `timeout` seconds at most."""
        await self._runner.finish(timeout)

    async def announce_departure(self) -> None:
        """Tell the pools that the node leaves, so that nobody takes it for failed."""
        await self._runner.leave()

    async def stop(self) -> None:
        """Stop the node, with all steps that were not taken yet."""
        if not self._ended.is_set():
            await self.api.shutdown()
            await self._ended.wait()

    async def stopped(self) -> None:
        """Wait until the node has stopped, whoever asked for it."""
        await self._ended.wait()


def running_node(node_id: str | None = None) -> ProductionNode:
    """The node that runs in this program, or the one of this id if there are several.

    Raises `NotFoundError` if it does not run, and `InvalidInputError` if an id is needed.
    """
    here = ", ".join(sorted(_running)) or "none"
    if node_id is not None and node_id not in _running:
        raise NotFoundError(f"expected the node {node_id!r} to run in this program, got {here}")
    if node_id is None and len(_running) != 1:
        kind = InvalidInputError if _running else NotFoundError
        raise kind(f"expected one node in this program, got {here}: call this while a ProductionNode is open")
    return _running[node_id] if node_id is not None else next(iter(_running.values()))
