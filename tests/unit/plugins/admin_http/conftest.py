"""A node that is all in memory, for the API's tests; it does what `NodeApi` says and notes what it was asked."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from time import time
from types import SimpleNamespace
from typing import Any

import anyio
import pytest
from certificates import files, others
from msgspec import structs
from starlette.testclient import TestClient

from mpreg_admin_http.asgi.app import build_app
from mpreg_admin_http.asgi.guard import Guard
from mpreg_admin_http.backend import Backend
from mpreg_admin_http.options import AdminHttpOptions
from mpreg_admin_http.plugin import SPEC
from mpreg_admin_http.routes.table import ROUTES
from mpreg_client import Federation
from mpreg_client.messages.feeds import Feed
from mpreg_client.wire.catalog import CatalogCall
from mpreg_client.wire.jobs import QueueSeen
from mpreg_core import (
    Address,
    Authenticator,
    Candidate,
    Catalog,
    Check,
    Cluster,
    CompactedError,
    ConflictError,
    Coordinates,
    Decision,
    Endpoint,
    Event,
    ExistsError,
    FindingView,
    HealthReport,
    HopView,
    HubView,
    Instance,
    Json,
    LossView,
    Member,
    MemberSeen,
    MemberView,
    Message,
    MpregError,
    NodeStatus,
    NoRouteError,
    NotFoundError,
    Occurrence,
    PoolSeen,
    PoolStatus,
    Reloaded,
    Remaining,
    Reply,
    RouteView,
    ServiceContext,
    Setting,
    StateChange,
    StateChanged,
    StateEntry,
    Tls,
    ToleranceView,
    TraceView,
)
from mpreg_core.api.node import Status
from mpreg_node.api.catalog.catalog import catalog_of, check_call
from mpreg_node.api.catalog.instance_fetch import Gathered
from mpreg_node.api.events.ring import EventRing
from mpreg_node.builtin.operations.calls import FederationCalls, NodeCalls
from mpreg_node.features.locks.views import LockSeen, Waiting
from mpreg_node.features.registry.selection import CallerLocation

__all__ = ["files", "others"]

POOL = "local:a"
STRATEGIES = {
    "gossip": "epidemic",
    "failure_detector": "swim",
    "consensus": "quorum",
    "routing": "hub",
    "transport": "tcp",
}


def member(id: str, status: str = "alive") -> Member:
    address = Address("10.0.0.1", 8081, 8082, 8083, 8084, 8080)
    return Member(
        id=id,
        incarnation=3,
        status=status,
        tier="local",
        region="eu",
        address=address,
        started_ms=0,
        coordinates=Coordinates(50.1, 8.7),
        parent="r",
    )


class FakeState:
    def __init__(self, node: FakeNode) -> None:
        self.entries: dict[tuple[str, str], StateEntry] = {}
        self.log: list[StateChange] = []
        self.oldest = 0
        self.revision = 0
        self._node = node

    async def put(
        self,
        key: str,
        value: Json,
        *,
        scope: str = "federation",
        policy: str | None = None,
        if_version: str | None = None,
        if_absent: bool = False,
        consistency: str = "eventual",
        timeout: float = 5.0,
        ttl: float | None = None,
        ephemeral: bool = False,
    ) -> StateEntry:
        self._node.fail_if_told()
        old = self.entries.get((scope, key))
        if if_version is not None and (old is None or old.version != if_version):
            raise ConflictError(f"version is {old.version if old else 'none'}, not {if_version}", where=key)
        if if_absent and old is not None:
            raise ExistsError("the key exists", where=key)
        self.revision += 1
        entry = StateEntry(
            key, value, f"v{self.revision}", self.revision, policy or "last_write_wins", scope, pool=self.pool(scope)
        )
        self.entries[scope, key] = entry
        self.log.append(StateChange(self.revision, key, scope, entry))
        self._node.emit(StateChanged(key, scope, self.revision, False))
        return entry

    async def get(
        self, key: str, *, scope: str = "federation", consistency: str = "eventual", timeout: float = 5.0
    ) -> StateEntry:
        self._node.fail_if_told()
        if (scope, key) not in self.entries:
            raise NotFoundError("no such key", where=key)
        return self.entries[scope, key]

    async def delete(
        self, key: str, *, scope: str = "federation", if_version: str | None = None, consistency: str = "eventual"
    ) -> int:
        if (scope, key) not in self.entries:
            raise NotFoundError("no such key", where=key)
        self.revision += 1
        del self.entries[scope, key]
        self.log.append(StateChange(self.revision, key, scope, None))
        self._node.emit(StateChanged(key, scope, self.revision, True))
        return self.revision

    async def confirm(self, prefix: str, scope: str | None, consistency: str | None) -> None:
        self._node.fail_if_told()

    async def catch_up(self, revision: int, key: str, *, scope: str = "federation", is_prefix: bool = False) -> None:
        self._node.fail_if_told()

    @property
    def default_scope(self) -> str:
        return "federation"

    def pool(self, scope: str = "federation") -> str:
        return {"federation": "global", "region": "regional:eu"}.get(scope, POOL)

    def list(self, prefix: str = "", *, scope: str | None = None) -> tuple[Sequence[StateEntry], int]:
        found = [
            entry
            for (entry_scope, key), entry in sorted(self.entries.items(), key=lambda item: item[0][::-1])
            if key.startswith(prefix) and scope in (None, entry_scope)
        ]
        return found, self.revision

    def iterate(
        self, prefix: str = "", *, scope: str | None = None, after: tuple[str, str] = ("", "")
    ) -> tuple[Iterator[StateEntry], int]:
        found, revision = self.list(prefix, scope=scope)
        return (entry for entry in found if (entry.key, entry.scope) > after), revision

    def changes(
        self, since: int, prefix: str = "", *, scope: str | None = None, most: int | None = None
    ) -> tuple[Sequence[StateChange], int]:
        if not self.oldest <= since <= self.revision:
            raise CompactedError(since, self.oldest, self.revision)
        found = [
            change
            for change in self.log
            if change.revision > since and change.key.startswith(prefix) and scope in (None, change.scope)
        ]
        return found, self.revision


class FakeNode:
    """One local hub `a` in region `eu`."""

    services, watch_services = Federation.services, Federation.watch_services

    def __init__(self) -> None:
        self.state = FakeState(self)
        self.life = "ready"
        self.fail_with: MpregError | Exception | None = None
        self.registered: dict[str, Cluster] = {}
        self.decisions: list[Decision] = []
        self.asked: list[tuple[Any, ...]] = []
        self.hangs = False
        self.calls = FederationCalls(1e9)
        self.instances: list[Instance] = []
        self.unreachable: list[str] = []
        self.counted: dict[tuple[str, tuple[tuple[str, str], ...]], float] = {}
        self.reports = HealthReport("healthy", {"gossip_protocol": Check("healthy", {POOL: {"alive": 2}})})
        self.views = [MemberView(POOL, member("a"), None, 1.5), MemberView(POOL, member("b", "failed"), 2_500_000, 2.5)]
        self._queues: dict[str, list[Any]] = {"events": [], "messages": []}
        self._now_ns = 0
        self.recent = EventRing("e")

    def fail_if_told(self) -> None:
        if self.fail_with is not None:
            raise self.fail_with

    def emit(self, event: Event) -> None:
        self._now_ns += 1
        occurrence = Occurrence(self._now_ns, "a", POOL, event)
        self.recent.add(occurrence, time())
        for queue in self._queues["events"]:
            queue.send_nowait(occurrence)

    def watchers(self, kind: str) -> int:
        return len(self._queues[kind])

    def status(self) -> Status:
        node = NodeStatus("a", "eu", "local", 3, 12.5, "0.1.0", self.life, "test", Coordinates(50.1, 8.7))
        pool = PoolStatus(POOL, "local", 2, 1, 0, 1, 0, "a", dict(STRATEGIES))
        return Status(node, [pool], "r", ["c"])

    def members(self) -> Sequence[MemberView]:
        return self.views

    def health(self) -> HealthReport:
        return self.reports

    async def federation(self) -> Sequence[PoolSeen]:
        return [PoolSeen(POOL, "local", "a", 5.0, [MemberSeen("a", "local", "eu", "alive", None, "0.1.0", 4.0)])]

    is_over_budget = False

    def feature(self, name: str) -> Any:
        if name == "operations":
            others = SimpleNamespace(fetch=self._no_member)
            budget = SimpleNamespace(admits=lambda *_: not self.is_over_budget, spend=lambda *_: None)
            calls = SimpleNamespace(collect=self._calls, collect_within_budget=self._calls_within_budget, budget=budget)
            return SimpleNamespace(
                tolerance=self._tolerance, calls=calls, force_leave=self._no_member, registrations=others
            )
        return SimpleNamespace(all={"queues": self._queues_seen, "locks": self._locks_seen}[name])

    async def _calls(self, service: str, _: int) -> FederationCalls:
        nodes = [
            NodeCalls([it for it in node.groups if service in ("", it.service)], node.history)
            for node in self.calls.nodes
        ]
        return structs.replace(self.calls, nodes=nodes)

    async def _calls_within_budget(self, service: str, window_s: int) -> tuple[FederationCalls, bool]:
        return await self.feature("operations").calls.collect(service, window_s), self.is_over_budget

    async def _no_member(self, node: str, *_: object) -> None:
        raise NotFoundError(f"there is no member {node!r}")

    async def _tolerance(self, without: str) -> ToleranceView:
        return ToleranceView({"node": 1, "region": 0}, [LossView("region", "eu", ["global"], ["<b>pay"], [], [])], [])

    async def _locks_seen(self) -> Sequence[LockSeen]:
        return [LockSeen("cron", "leader", "pool", POOL, "till-1", 5.0, 9, [Waiting("till-2", 6.0)])]

    async def _queues_seen(self) -> Sequence[QueueSeen]:
        return [QueueSeen("mail", POOL, waiting=2, working=0, bytes=9, workers=0, oldest_s=1.5)]

    def findings(self) -> Sequence[FindingView]:
        return [FindingView("critical", "hub r does not answer", "r", 5.0, "much", "start it", "dead_hub")]

    def ready(self) -> bool:
        return self.life == "ready"

    def hubs(self) -> Sequence[HubView]:
        return []

    async def fetch_hubs(self) -> Sequence[HubView]:
        return self.hubs()

    async def catalog(self, name: str = "", *, after: str = "", limit: int = 500, **filters: Any) -> Catalog:
        """`instances` as a node lists them."""
        self.fail_if_told()
        call = CatalogCall(name, **filters, after=after, limit=limit)
        check_call(call)
        names = sorted({it.service for it in self.instances if it.service > after})
        page = set(names[:limit])
        found = [it for it in self.instances if (name in (it.service, it.id) if name else it.service in page)]
        last = names[limit - 1] if len(names) > limit and not name else ""
        return catalog_of(
            call, Gathered(found, [], list(self.unreachable), last), CallerLocation(None, "eu"), {"eu", "us"}
        )

    def gossip_stats(self) -> Json:
        return {POOL: {"messages": 1}}

    def consensus_status(self) -> Json:
        return {POOL: {"strategy": "quorum"}}

    def counters(self) -> Mapping[tuple[str, tuple[tuple[str, str], ...]], float]:
        return self.counted

    async def request(
        self,
        service: str,
        payload: Json,
        *,
        target: str | None = None,
        timeout: float = 5.0,
        idempotent: bool = False,
        hedge: float | None = None,
        trace: str = "",
        identity: object = None,
        **metadata: object,
    ) -> Reply:
        self.traced = trace
        self.asked.append((service, payload, target, timeout, idempotent))
        self.fail_if_told()
        if self.hangs:
            await anyio.sleep_forever()
        return Reply(payload, "a", ("a",), 0.001)

    async def trace(
        self,
        service: str,
        payload: Json,
        *,
        target: str | None = None,
        timeout: float = 5.0,
        idempotent: bool = False,
        hedge: float | None = None,
        identity: object = None,
        **metadata: object,
    ) -> TraceView:
        await self.request(service, payload, target=target, timeout=timeout, idempotent=idempotent, hedge=hedge)
        return TraceView(service, 9.0, "ok", "", "a", "", 0.001, [HopView("a", None, 0.001, 2, 0.0)])

    def traces(self) -> Sequence[TraceView]:
        return [
            TraceView(service, 9.0, "timeout", "late", "b", "", 1.5, [HopView("a", None)]) for service in ("x", "y")
        ]

    async def serve(self, service: str, handler: object) -> None:
        raise NotImplementedError

    async def propose(
        self, key: str, value: Json, *, scope: str = "federation", timeout: float | None = None, wait: bool = True
    ) -> Decision:
        self.fail_if_told()
        self.asked.append((key, value, scope, timeout, wait))
        status = "committed" if wait else "pending"
        decision = Decision("p1", key, value, "a", status, {"a": True}, 3, 5, 10.0, 10.5 if wait else None, 0.6)
        self.decisions.append(decision)
        return decision

    def proposals(self) -> Sequence[Decision]:
        return self.decisions

    async def vote(self, proposal: str, yes: bool) -> Decision:
        for decision in self.decisions:
            if decision.id == proposal:
                return structs.replace(decision, votes=decision.votes | {"b": yes})
        raise NotFoundError("no such proposal", where=proposal)

    async def register(self, cluster: Cluster) -> Cluster:
        self.registered[cluster.id] = structs.replace(cluster, hub="a", region="eu")
        return self.registered[cluster.id]

    async def deregister(self, cluster: str) -> None:
        if self.registered.pop(cluster, None) is None:
            raise NotFoundError("no such cluster", where=cluster)

    async def maintenance(self, cluster: str, reason: str | None) -> Cluster:
        return await self.heartbeat(cluster, status="healthy" if reason is None else "unhealthy")

    async def heartbeat(
        self, cluster: str, *, load: float | None = None, status: str | None = None, **check
    ) -> Cluster:
        if cluster not in self.registered:
            raise NotFoundError("no such cluster", where=cluster)
        changes = {"load": load, "status": status}
        known = structs.replace(self.registered[cluster], **{k: v for k, v in changes.items() if v is not None})
        self.registered[cluster] = known
        return known

    def clusters(self) -> Sequence[Cluster]:
        return [cluster for _, cluster in sorted(self.registered.items())]

    async def discover(self, service: str, *, near: Coordinates | None = None, limit: int = 10) -> Sequence[Candidate]:
        self.asked.append((service, near, limit))
        return [Candidate(service, "k", "a", "eu", "", "healthy", 0.1, 12.0, 1.5, ("http://k",), "nearest")]

    def route(self, to: str, policy: str = "optimal") -> RouteView:
        if to == "nowhere":
            raise NoRouteError("no live way", where="a")
        return RouteView(to, "r", "regional:eu", 4.5, ["r2"], policy)

    async def gossip_test(self, *, timeout: float = 5.0) -> Json:
        return {"id": "t", "reached": 1, "of": 2, "seconds": 0.1}

    async def publish(
        self,
        topic: str,
        payload: Json,
        *,
        at_least_once: bool = False,
        allow_no_receivers: bool = False,
        identity: object = None,
        **metadata: object,
    ) -> Message:
        message = Message(topic, payload, "a", "m1")
        for queue in self._queues["messages"]:
            queue.send_nowait(message)
        return message

    @asynccontextmanager
    async def subscribe(self, pattern: str, *, queue: str = "") -> AsyncIterator[AsyncIterator[Message]]:
        self.fail_if_told()
        async with self._queue("messages") as messages:
            yield messages

    @asynccontextmanager
    async def events(self, *_: type[Event]) -> AsyncIterator[AsyncIterator[Occurrence]]:
        feed: Feed[Occurrence] = Feed()
        send: Any = SimpleNamespace(send_nowait=feed.put)
        self._queues["events"].append(send)
        try:
            yield feed
        finally:
            self._queues["events"].remove(send)

    @asynccontextmanager
    async def _queue(self, kind: str) -> AsyncIterator[Any]:
        send, receive = anyio.create_memory_object_stream[Any](1000)
        self._queues[kind].append(send)
        async with send, receive:
            try:
                yield receive
            finally:
                self._queues[kind].remove(send)

    async def drain(self) -> None:
        self.life = "draining"
        if self.hangs:
            await anyio.sleep_forever()

    def remaining(self) -> Remaining:
        return Remaining(requests=2, nodes=["c"])

    async def resume(self) -> None:
        self.fail_if_told()
        self.life = "ready"

    async def shutdown(self) -> None:
        self.life = "stopped"

    def settings(self) -> Sequence[Setting]:
        return [Setting("gossip.fanout", 3, "hub.yaml:7"), Setting("node.region", "eu", "default", "known by it")]

    async def reload(self) -> Reloaded:
        self.fail_if_told()
        return Reloaded(["gossip.fanout"], {"node.region": "known by it"})


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


@pytest.fixture
def authenticator() -> Authenticator | None:
    """Who knows the bearers of tokens; a module that wants tokens has a fixture of its own."""
    return None


@pytest.fixture
def context_of(authenticator: Authenticator | None) -> Callable[..., ServiceContext]:
    def make(
        node: FakeNode,
        *,
        host: str = "127.0.0.1",
        ports: Mapping[str, int] | None = None,
        tls: Tls | None = None,
        **config: Json,
    ) -> ServiceContext:
        plugins: Json = [{"name": "swim", "distribution": "mpreg-detector-swim", "version": "0.1.0"}]
        http, metrics = (Endpoint(host, (ports or {}).get(name, 0)) for name in ("http", "metrics"))
        if tls is not None:
            config["security"] = {"tls_enabled": True}
        return ServiceContext(node, http, metrics, config, plugins, authenticator, tls)

    return make


@pytest.fixture
def client(node: FakeNode, context_of: Callable[..., ServiceContext]) -> TestClient:
    """The whole API without a socket."""

    async def app(scope: Any, receive: Any, send: Any) -> None:
        async with anyio.create_task_group() as tasks:
            backend = Backend(context_of(node, gossip={"fanout": 3}), tasks)
            await Guard(build_app(ROUTES, backend), frozenset({"localhost"}))(scope, receive, send)
            tasks.cancel_scope.cancel()

    return TestClient(app, base_url="http://localhost:8080")


@dataclass
class Running:
    """A service that runs. `stop` cancels it and tells how many seconds it took to end."""

    http: Endpoint
    metrics: Endpoint
    stop: Callable[[], Awaitable[float]]


@pytest.fixture
def service(context_of: Callable[..., ServiceContext]) -> Any:
    """`async with service(node) as running`: the service over real sockets."""

    @asynccontextmanager
    async def serving(
        node: FakeNode, *, insecure: bool = False, audit_file: str | None = None, **place: Any
    ) -> AsyncIterator[Running]:
        options = AdminHttpOptions(insecure=insecure, tls="tls" in place, audit_file=audit_file)
        scope, ended = anyio.CancelScope(), anyio.Event()

        async def run(*, task_status: Any) -> None:
            with scope:
                await SPEC.run(context_of(node, **place), options, task_status)
            ended.set()

        async def stop() -> float:
            begun = anyio.current_time()
            scope.cancel()
            await ended.wait()
            return anyio.current_time() - begun

        with anyio.fail_after(20):
            async with anyio.create_task_group() as group:
                bound = await group.start(run)
                yield Running(bound["http"], bound["metrics"], stop)
                scope.cancel()

    return serving
