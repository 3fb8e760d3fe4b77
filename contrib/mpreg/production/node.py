"""A node in a program that ends it as the deployment guide says: step by step, from any task."""

import threading
import weakref
from collections.abc import Callable, Mapping
from contextlib import suppress
from types import TracebackType

import anyio
from anyio import from_thread, lowlevel
from anyio.abc import TaskGroup, TaskStatus

from mpreg.production.config import ProductionConfig
from mpreg.production.pending import Pending, waiting
from mpreg_core import Check, InvalidInputError, NodeApi, NotFoundError
from mpreg_node import Node

_running: dict[str, ProductionNode] = {}

_applied: dict[int, list[Pending]] = {}
"""The `id` of a living `ProductionConfig` -> what its nodes took at their start. A restart takes that again."""

NOT_RUNNING = Check("unhealthy", {"reasons": ["the node is not running"]})


class NodeCheck:
    """A part of a node that the node itself checks."""

    def __init__(self, api: NodeApi | None, name: str) -> None:
        self._api = api
        self.name = name

    def health_check(self) -> Check:
        """Return the current result of this component's health check. It is unhealthy unless the node runs."""
        api = self._running_api()
        return NOT_RUNNING if api is None else api.health().checks[self.name]

    def _running_api(self) -> NodeApi | None:
        return self._api


class _PartCheck(NodeCheck):
    """A part of a `ProductionNode`, which need not have started."""

    def __init__(self, node: ProductionNode, name: str) -> None:
        super().__init__(None, name)
        self._node = node

    def _running_api(self) -> NodeApi | None:
        return self._node.api if self._node in list(_running.values()) else None


class ProductionNode:
    """A node with its HTTP API. It runs while its context is open, or until `stop` is called.

        async with ProductionNode(ProductionConfig(node_id="local-hub-001")) as node:
            await node.stopped()

    `api` asks and commands the node. `gossip_protocol`, `membership_protocol` and `consensus_manager` are parts of it,
    each with its `health_check`. Entering applies the guide's objects that were made before, such as a
    `SecurityManager`. It raises what `mpreg_node.Node` raises.
    """

    def __init__(self, config: ProductionConfig) -> None:
        self.config = config
        self.api: NodeApi
        self._runner: Node
        self._tasks: TaskGroup
        self._thread: threading.Thread
        self._loop: lowlevel.EventLoopToken
        self._has_started = False
        self._ended = anyio.Event()

    async def __aenter__(self) -> ProductionNode:
        self._tasks = anyio.create_task_group()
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
        node_id = self.config.load().node.id
        applied, early = _applied_to(self.config), _take_waiting(node_id)
        self._thread, self._loop = threading.current_thread(), lowlevel.current_token()
        try:
            for each in (*applied, *early):  # before any port opens: the API must not answer without its authentication
                self.config = self.config.having(each.settings)
            self._runner = Node(self.config.load(), services=True)
            self._has_started = True
            async with self._runner as self.api:
                _running[node_id] = self
                late = _take_waiting(node_id)  # other tasks ran meanwhile
                for each in late:
                    self.change(each.settings)
                applied += (*early, *late)
                for each in applied:
                    each.on_start(self.api)
                early = []
                task_status.started()
                await self._runner.wait_stopped()
        finally:
            waiting[:0] = early  # the start failed, and the program may try again
            if _running.get(node_id) is self:
                del _running[node_id]
            self._ended.set()

    def _call(self, function: Callable[[], None]) -> None:
        """Call a function in the node's thread, and wait for it."""
        if threading.current_thread() is self._thread:
            function()
        else:
            from_thread.run_sync(function, token=self._loop)

    # while it runs

    @property
    def gossip_protocol(self) -> NodeCheck:
        """Its gossip."""
        return _PartCheck(self, "gossip_protocol")

    @property
    def membership_protocol(self) -> NodeCheck:
        """Its failure detection."""
        return _PartCheck(self, "membership_protocol")

    @property
    def consensus_manager(self) -> NodeCheck:
        """Its consensus."""
        return _PartCheck(self, "consensus_manager")

    def change(self, settings: Mapping[str, object]) -> None:
        """Give keys of the configuration other values, at once. Raises `ConfigProblems` if only a restart can do it."""
        config = self.config.having(settings)
        if self._has_started:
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


def is_running(api: NodeApi) -> bool:
    """True if the node of this API has started and has not stopped."""
    return any(node.api is api for node in list(_running.values()))


def _applied_to(config: ProductionConfig) -> list[Pending]:
    if id(config) not in _applied:
        weakref.finalize(config, _applied.pop, id(config))
    return _applied.setdefault(id(config), [])


def _take_waiting(node_id: str) -> list[Pending]:
    taken = [each for each in waiting if each.node_id in (None, node_id)]
    waiting[:] = [each for each in waiting if each not in taken]
    return taken


def configure(
    owner: object,
    node_id: str | None,
    settings: Mapping[str, object],
    on_start: Callable[[NodeApi], None] = lambda api: None,
) -> None:
    """Apply settings to a node, and call `on_start` with its API: now if it runs, else when it starts.

    Raises `InvalidInputError` if several nodes run and none is named, and `ConfigProblems` for a wrong setting.
    """
    try:
        node = running_node(node_id)
    except NotFoundError:
        waiting.append(Pending(type(owner).__name__, node_id, settings, on_start))
        return

    def apply() -> None:
        if settings:
            node.change(settings)
        on_start(node.api)

    node._call(apply)


def running_node(node_id: str | None = None) -> ProductionNode:
    """The node that runs in this program, or the one of this id if there are several.

    Raises `NotFoundError` if it does not run, and `InvalidInputError` if an id is needed.
    """
    here = ", ".join(sorted(_running)) or "none"
    if node_id is not None and node_id not in _running:
        raise NotFoundError(f"expected the node {node_id!r} to run in this program, got {here}")
    if node_id is None and len(_running) != 1:
        if _running:
            raise InvalidInputError(f"expected one node in this program, got {here}: name one with node_id")
        raise NotFoundError("expected one node in this program, got none: call this while a ProductionNode is open")
    return _running[node_id] if node_id is not None else next(iter(_running.values()))
