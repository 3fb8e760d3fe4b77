"""A running node as programs and services see it: the `NodeApi`, over one driver."""

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, nullcontext
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Protocol

import anyio
import msgspec

from mpreg_client.calls.handlers import adapt
from mpreg_client.calls.requests import run_request
from mpreg_client.federation import Federation
from mpreg_client.messages.subscriptions import Subscriptions
from mpreg_client.middleware.consumers import receiving
from mpreg_client.runtime.call_path import CallPath, Opening
from mpreg_client.runtime.signatures import taking_requests
from mpreg_client.runtime.slots import Slots
from mpreg_client.runtime.traces import current_trace
from mpreg_client.streams.producer import Producer
from mpreg_client.values.typed import check_type
from mpreg_client.wire.arguments import (
    check_texts,
    check_timeout,
    check_wait_for_ready,
    explains_wrong_calls,
)
from mpreg_client.wire.catalog import SERVICES_LISTED, CatalogCall
from mpreg_client.wire.frames import Delivery
from mpreg_client.wire.load import Load
from mpreg_client.wire.payload import encode_payload
from mpreg_client.wire.selectors import selector_of, tags_of
from mpreg_client.wire.services import (
    CATALOG_HUBS,
    PROPOSE,
    ClustersCall,
    ProposeCall,
    heartbeat_call,
    maintenance_call,
    to_json,
)
from mpreg_core.api.affinity import Affinity, with_affinity
from mpreg_core.api.catalog import Catalog, InstanceStatus
from mpreg_core.api.clusters import Candidate, Cluster, Coordinates
from mpreg_core.api.headers import decode_headers, encode_headers
from mpreg_core.api.identity import Identity, Principal
from mpreg_core.api.members import MemberSeen, PoolSeen
from mpreg_core.api.messages import (
    AnyHandler,
    Body,
    Handler,
    Json,
    Message,
    Payload,
    Reply,
    TypeForm,
    Value,
    typed_node_request,
)
from mpreg_core.api.node import (
    AddedCheck,
    Check,
    FindingView,
    HealthReport,
    HubView,
    MemberView,
    NodeApi,
    OperationsApi,
    Reloaded,
    Remaining,
    RouteView,
    Setting,
    Status,
)
from mpreg_core.api.state import ANYTHING, DEFAULT_SCOPE, Decision, Scope, ended
from mpreg_core.api.traces import TraceView
from mpreg_core.contracts.consensus import Proposal, ProposalView
from mpreg_core.contracts.events import (
    AccessRefused,
    Event,
    NodeStateChanged,
    Occurrence,
    PoolJoined,
    Published,
    RequestPassed,
    ServingChanged,
    StateChanged,
    SubscriberStalled,
)
from mpreg_core.contracts.router import Policy
from mpreg_core.errors import (
    InvalidInputError,
    MpregError,
    NotFoundError,
    UnavailableError,
)
from mpreg_core.limits import NAME_CHARACTERS_MAX, STREAMS_OPEN_MAX
from mpreg_core.units import ns
from mpreg_node.access.enforcement import Access
from mpreg_node.api.access.key_access import RoleHistory
from mpreg_node.api.access.team_claims import TeamClaims
from mpreg_node.api.catalog.catalog import catalog_of, check_call, once_each
from mpreg_node.api.catalog.discovery import caller_of, discover_here
from mpreg_node.api.catalog.instance_fetch import GatherCall, Gathered, InstanceFetcher
from mpreg_node.api.catalog.registration import Registrations
from mpreg_node.api.commands import DURABLE_TIMEOUT_S, Commands
from mpreg_node.api.events.ring import MEASUREMENTS, EventRing
from mpreg_node.api.events.streams import Broadcast
from mpreg_node.api.security.callers import ExpiringCallers
from mpreg_node.api.security.digests import digests_of
from mpreg_node.api.shutdown import remaining
from mpreg_node.api.state.state import Keys
from mpreg_node.api.state.watch_catchup import Span
from mpreg_node.api.topology import registry_status, topology
from mpreg_node.api.views import NodeViews, all_members, read_decree
from mpreg_node.api.vitals import counters, health
from mpreg_node.crdt.restore import RESTORED
from mpreg_node.features.messages.bound_queues import BINDINGS
from mpreg_node.features.messages.unclaimed import Taken
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.operations.feature import Operations
from mpreg_node.features.registry.instances import HANDLER
from mpreg_node.features.requests.lifecycle.request_state import Outcome
from mpreg_node.features.spec import OPERATIONS, missing
from mpreg_node.kernel.context import CounterKey
from mpreg_node.kernel.events import Examined
from mpreg_node.plan import Plan
from mpreg_node.runtime import clock
from mpreg_node.runtime.driver import Answer, Driver
from mpreg_node.runtime.shared_step import SharedStep

if TYPE_CHECKING:
    from mpreg_node.api.catalog.cache import CatalogCache
    from mpreg_node.observe.traces import Traces


HUB_TIMEOUT_S = 1.0
"""Time that a node of a local pool waits for its hub, which may have just failed."""


class ListenerStatus(Protocol):
    """The health and the metrics of a plugin's listener. See `listeners.py`."""

    def counters(self) -> Mapping[CounterKey, float]:
        """As `NodeApi.counters`."""

    def check(self, others: Mapping[str, Check]) -> Check:
        """An `AddedCheck`."""


@explains_wrong_calls
class RunningNode(Federation, NodeApi):
    """Implements `NodeApi` and `Federation`, which document the methods.

    `plan` is in force. `waits` has the configuration keys that change at the next start, and why.
    """

    def __init__(
        self,
        driver: Driver,
        events: Broadcast,
        plan: Plan,
        traces: "Traces | None",
        reload: Callable[[], Awaitable[Reloaded]],
    ) -> None:
        self.plan = plan
        self.after_reload: list[Callable[[], None]] = []
        self.added_gauges: list[Callable[[], Mapping[CounterKey, float]]] = []
        self.waits: Mapping[str, str] = {}
        self.stopping = anyio.Event()
        self.is_closing = False  # its owner has left the context, as after SIGTERM
        self.step, self.perform = driver.step, driver.perform
        self.shared_step = SharedStep(driver)
        self._driver = driver
        self._reload = reload
        self._core = driver.core.itself
        self._state, self.balancers = self._core.state, self._core.balancers
        self._views = NodeViews(driver.core, plan.transport.spec.name)
        self.name = driver.core.state.id
        engines = [pool["consensus"].options for pool in plan.resolved.pools.values()]
        self._proposal_timeout_s = max(getattr(options, "proposal_timeout", 10.0) for options in engines)
        self._tls = plan.tls
        self._traces = traces
        self.commands = Commands(driver)
        self.fetcher = InstanceFetcher(self._core, self.commands)
        self.claims = TeamClaims(self, self._core, lambda: self.catalog_cache)
        driver.handlers.admitted_models = self.claims.admitted_models
        self.registrations = Registrations(driver, self.commands, self.fetcher, self.claims)
        self._events = events
        events.on_change = self._on_listeners
        self._on_listeners()
        self.subscriptions = Subscriptions(self._loops)
        self._has_asked_for_bindings, self._learning = self._state.parent_tier is None, anyio.Lock(fast_acquire=True)
        self._queues: dict[int, str] = {}  # the queue group of a subscriber, by its token
        self.keys = Keys(driver, self.commands, self.feature)
        self.recent = EventRing(f"{self.name}/{self._state.settings.started_ms:x}", self.registrations.services_of)
        self._added_checks: dict[str, AddedCheck] = {}
        self.listeners: dict[str, ListenerStatus] = {}
        self.outages: dict[str, str] = {}  # service that does not listen -> its last failure, or "" while it starts
        self.has_served = False  # all services have started once
        self.role_history = RoleHistory()
        self.callers = ExpiringCallers()
        self.features: dict[str, Any] = {}  # the outer parts of plugins' features; None if one failed

    def _check_loop(self) -> None:
        self._driver.own_loop.check()

    def _drain_timeout_s(self) -> float:
        return self.plan.config.node.drain_timeout

    @property
    def state(self) -> Keys:
        return self.keys

    @cached_property
    def catalog_cache(self) -> "CatalogCache":
        """The copy of the catalog that all listeners share.

        :meta private:
        """
        from mpreg_node.api.catalog.cache import CatalogCache  # imported by the nodes that have a listener

        return CatalogCache(self, self._core, self.fetcher, self.commands)

    # snapshots

    def status(self) -> Status:
        return self._views.status()

    def ready(self) -> bool:
        return self._views.ready()

    def members(self) -> Sequence[MemberView]:
        return self._views.members()

    async def fetch_members(self) -> Sequence[MemberSeen]:
        return list(all_members(self._state))

    def hubs(self) -> Sequence[HubView]:
        return self._views.hubs()

    def gossip_stats(self) -> dict[str, Any]:
        return self._views.gossip_stats()

    def consensus_status(self) -> dict[str, Any]:
        return self._views.consensus_status()

    def proposals(self) -> list[Decision]:
        return self._views.proposals()

    def topology(self) -> dict[str, Json]:
        return topology(self)

    def registry_status(self) -> dict[str, Json]:
        return registry_status(self)

    def clusters(self) -> Sequence[Cluster]:
        return self._views.clusters()

    def route(self, to: str, policy: Policy = "optimal") -> RouteView:
        return self._views.route(to, policy)

    # operations

    async def reload(self) -> Reloaded:
        return await self._reload()

    async def drain(self) -> None:
        self._driver.carry_out(self._driver.core.drain(clock.now_ns()))

    def remaining(self) -> Remaining:
        return remaining(self._driver)

    async def resume(self) -> None:
        if not self.is_closing:  # `stopping` is only a request, which a program that embeds the node may ignore
            self._driver.carry_out(self._driver.core.resume(clock.now_ns()))

    async def shutdown(self) -> None:
        """See `NodeApi`. The owner of the node waits on `stopping`."""
        await self.drain()
        self.stopping.set()

    def health(self) -> HealthReport:
        listeners = {name: listener.check for name, listener in self.listeners.items()}
        outages = {name: partial(_outage_check, failure, self.has_served) for name, failure in self.outages.items()}
        return health(self._driver, self._tls, self.status(), {**listeners, **self._added_checks, **outages})

    def examine(self) -> HealthReport:
        """Run the health checks, and pass the report to the features."""
        report, warnings = self.health(), self.feature("security").warnings.review()
        with self._driver.step() as core:
            core.state.emit(None, Examined(report, digests_of(self.plan), tuple(map(tuple, warnings))))
        return report

    def feature(self, name: str) -> Any:
        found = self.features.get(name)
        if found is None:
            raise missing(name, self.features)
        return found

    @property
    def _operations(self) -> OperationsApi:
        """The feature `operations`."""
        found: OperationsApi = self.feature(OPERATIONS)
        return found

    def findings(self) -> Sequence[FindingView]:
        return self._operations.findings()

    async def federation(self) -> Sequence[PoolSeen]:
        return await self._operations.federation()

    async def trace(self, service: str, payload: Body, **how: Any) -> TraceView:
        return await self._operations.trace(service, payload, **how)

    def traces(self) -> Sequence[TraceView]:
        return self._operations.traces()

    def settings(self) -> Sequence[Setting]:
        return self._operations.settings()

    async def gossip_test(self, *, timeout: float = 5.0) -> dict[str, Any]:
        return await self._operations.gossip_test(timeout=timeout)

    def add_check(self, name: str, check: AddedCheck) -> None:
        self._added_checks[name] = check

    def counters(self) -> Mapping[CounterKey, float]:
        listeners: dict[CounterKey, float] = {}
        for name, listener in self.listeners.items():
            try:
                listeners.update(msgspec.convert([*listener.counters().items()], list[tuple[CounterKey, float]]))
            except Exception as error:
                self._core.state.core_errors.add(f"reading the counters of {name} as {{(name, labels): number}}", error)
        added = {key: value for gauges in self.added_gauges for key, value in gauges().items()}
        return {**counters(self._driver, self._tls), **listeners, **added}

    # requests and messages

    @typed_node_request
    async def request(
        self,
        service: str,
        payload: Payload,
        *,
        reply: Any = None,
        target: str | None = None,
        timeout: float = 5.0,
        idempotent: bool = False,
        hedge: float | None = None,
        trace: str = "",
        inherit_deadline: bool = True,
        tags: Mapping[str, str] | None = None,
        key: str | None = None,
        headers: Mapping[str, str] | None = None,
        priority: int | None = None,
        wait_for_ready: bool = False,
        affinity: Affinity | None = None,
        identity: Principal | None = None,
        heard: Callable[[Outcome], None] | None = None,
    ) -> Any:
        if affinity is not None:
            headers = with_affinity(headers, affinity)
        it = Opening(
            service, payload, timeout, 0, target, idempotent, tags, key, headers, trace, priority, wait_for_ready, hedge
        )
        send = partial(self._open_call, identity=identity, heard=heard)
        return await run_request(self._middleware, send, it, reply, inherit_deadline)

    async def _open_call(
        self,
        it: Opening,
        path: CallPath | None = None,
        identity: Principal | None = None,
        heard: Callable[[Outcome], None] | None = None,
    ) -> Reply:
        """Send a request. With a `path`, it opens or resumes a call with parts."""
        with self._span(it.service, it.trace) as told:
            return await self.commands.request(
                it.service,
                it.payload,
                target=it.target,
                timeout_s=it.timeout_s,
                idempotent=it.idempotent,
                hedge_s=it.hedge_s,
                selector=None if it.tags is None and it.key is None else selector_of(it.tags, it.key, it.target),
                identity=identity,
                heard=heard,
                path=path,
                trace=told,
                headers=encode_headers(it.headers),
                credit=it.credit,
                priority=it.priority or 0,
                wait_for_ready=check_wait_for_ready(it.wait_for_ready),
            )

    def _span(self, service: str, trace: str) -> AbstractContextManager[str]:
        """A span around a request, if this node traces. Gives the `traceparent` that goes along with the request."""
        if trace:
            check_texts(trace=trace)
        return nullcontext(trace or current_trace()) if self._traces is None else self._traces.asking(service, trace)

    async def serve(
        self,
        service: str,
        handler: AnyHandler,
        *,
        concurrency: int | None = None,
        tags: Mapping[str, str] | None = None,
        timeout: float = 5.0,
    ) -> None:
        check_timeout(timeout)
        check_texts(service=service)
        concurrency, shared = self._handlers.limits.split(concurrency)
        given = adapt(handler)
        streams = STREAMS_OPEN_MAX if isinstance(given, Producer) else 0
        limit = concurrency or streams
        async with self._handlers.serving(service, given, limit, shared, is_set=bool(concurrency)) as (adapted, slots):
            with self._driver.step() as core:
                core.registry.serve(service, None, concurrency, tags_of(tags), streams, shared.number if shared else 0)
            self.add_handler(service, adapted, concurrency or 0, slots)
            self._loops.services.add(service)

    def _report_load(self, service: str, load: Load) -> None:
        with self._driver.step() as core:
            core.registry.report_load(service, load)

    def access(self, identity: Identity, door: str, source: str = "") -> Access:
        """Return what a caller may do here. `door` and `source` say where it came in, for reports.

        :meta private:
        """
        self.callers.note(identity)
        return Access(identity, door, source, self._core.clients.authorization, self.audit)

    def audit(self, event: AccessRefused | ServingChanged) -> None:
        """Report a refusal, or a client's change of who serves.

        :meta private:
        """
        with self._driver.step() as core:
            core.clients.audit(event)

    def add_handler(self, service: str, handler: Handler, concurrency: int = 0, shared: Slots | None = None) -> None:
        """Set the handler of a service without advertising the service."""
        handler = taking_requests(handler)
        self._driver.handlers.add(
            service, handler if self._traces is None else self._traces.handler(handler), concurrency, shared
        )

    async def stop_serving(self, service: str, *, timeout: float = 5.0) -> None:
        check_texts(service=service)
        with self._driver.step() as core:
            core.requests.flush(service, HANDLER)
            core.registry.unserve(service)
        self._driver.handlers.drain(service)
        self._handlers.retire(service)

    async def publish(
        self,
        topic: str,
        payload: Payload,
        *,
        at_least_once: bool = False,
        allow_no_receivers: bool = False,
        headers: Mapping[str, str] | None = None,
        identity: Principal | None = None,
        timeout: float = 5.0,
    ) -> Message:
        check_texts(topic=topic)
        with self._middleware.sending("publish", topic, payload, headers) as operation:
            encoded, block = encode_payload(payload), encode_headers(operation.headers if operation else headers)

            def publish(core: NodeCore, answer: Answer) -> None:
                core.messages.publish_to_receivers(
                    topic,
                    encoded,
                    answer,
                    at_least_once=at_least_once,
                    allow_no_receivers=allow_no_receivers,
                    wait_ns=ns(timeout),
                    identity=identity,
                    headers=block,
                )

            if not self._has_asked_for_bindings or self._learning.locked():
                check_timeout(timeout)
                await self._learn_bindings(timeout / 2)
            if at_least_once or self._driver.core.itself.messages.is_bound(topic):
                check_timeout(timeout)
                published = self._driver.perform(publish, is_local=self._state.settings.tier != "cluster")
                taken: Taken = await self.commands.durable(published, timeout + DURABLE_TIMEOUT_S)
                message_id, receivers = taken.id, taken.receivers
            else:
                with self._driver.step() as core:
                    self._driver.check_running()
                    message_id, receivers = core.messages.publish(topic, encoded, identity, block), None
            message = Message(topic, payload, self.name, message_id, receivers, None, decode_headers(block))
            if operation is not None:
                operation.result = message
            return message

    async def _learn_bindings(self, within_s: float) -> None:
        """Fetch the bindings before the first message: gossip would bring them a moment too late.

        Messages that are published meanwhile wait in order.
        """
        with anyio.move_on_after(within_s):
            async with self._learning:
                is_first, self._has_asked_for_bindings = not self._has_asked_for_bindings, True
                if is_first:
                    await self.commands.wait_for_hub(within_s)
                if is_first and self._core.uplink.attached():
                    await self.keys.catch_ups.gather(Span("federation", "", BINDINGS, is_prefix=True))

    @asynccontextmanager
    async def subscribe[T = Any](
        self, pattern: str, kind: TypeForm[T] = ANYTHING, *, queue: str = "", timeout: float = 5.0
    ) -> AsyncIterator[AsyncIterator[Message[T]]]:
        check_timeout(timeout)
        check_texts(pattern=pattern, queue=queue)
        if kind is not ANYTHING:
            check_type(kind)
        with self._driver.step() as core:
            token = core.messages.subscribe(pattern, queue, acknowledges=True)
            feed = self.subscriptions.add(pattern, queue)  # before the step ends: a message may wait for it
            if queue:
                self._queues[token] = queue
                feed.leave_group = partial(self._unsubscribe, token, queue)
        try:
            with receiving(feed, kind, self._middleware.layers()) as messages:
                yield messages
        finally:
            self.subscriptions.remove(pattern, queue, feed)
            self._unsubscribe(token, queue)

    def _unsubscribe(self, token: int, queue: str) -> None:
        if not queue or self._queues.pop(token, ""):  # else it has left its group at a signal
            with self._driver.step() as core:
                core.messages.unsubscribe(token)

    def _on_listeners(self) -> None:
        is_observed = self._traces is not None or self._events.wants(RequestPassed)
        if is_observed != self._driver.core.itself.requests.log.is_observed:
            self._driver.core.requests.log.is_observed = is_observed

    def on_occurrence(self, occurrence: Occurrence) -> None:
        """Pass an event from the driver to the ring buffer, the watches and the subscriptions."""
        event = occurrence.event
        if type(event) in MEASUREMENTS:
            if isinstance(event, RequestPassed) and self._traces is not None:
                self._traces.passed(event)
            return
        self.recent.add(occurrence, time.time())
        if type(event) is StateChanged:
            self.keys.watchers.on_changed(event)
            if event.key == RESTORED:
                self.keys.restored.compare()
        elif type(event) is Published:
            self._on_published(event)
        elif type(event) is SubscriberStalled and not event.client:
            self.subscriptions.end_stalled(event.topic, event.queue)
        elif type(event) is NodeStateChanged and event.state == "draining":
            self.keys.watchers.dismiss()
        elif type(event) is PoolJoined:
            self.keys.restored.compare()

    def _on_published(self, event: Published) -> None:
        if self.subscriptions:
            delivery = Delivery(event.id, event.topic, event.payload, event.origin, event.identity, event.headers)
            queues = tuple(self._queues[token] for token in event.chosen if token in self._queues)
            acknowledge = partial(self._on_read, "".join(queues)) if event.at_least_once else None
            self.subscriptions.take(delivery, acknowledge, queues, plain=event.plain)

    def _on_read(self, group: str, message_id: str) -> None:
        self.shared_step.add(lambda core: core.messages.on_read(message_id, group))

    def events(self, *kinds: type[Event]) -> AbstractAsyncContextManager[AsyncIterator[Occurrence]]:
        return self._events.listen(*kinds)

    async def give_jobs_back(self) -> None:
        """The node stops: the jobs that no loop has seen go back, and so do the locks that nobody waits for."""
        if "_queue_channel" in self.__dict__:  # it had to do with queues
            await self._queue_channel.close()
        await self._releases.close()

    # consensus

    async def propose(
        self, key: str, value: Value, *, scope: Scope = DEFAULT_SCOPE, timeout: float | None = None, wait: bool = True
    ) -> Decision:
        if scope is DEFAULT_SCOPE:
            scope = self._core.state.default_scope
        if timeout and not (isinstance(timeout, int | float) and timeout > 0):
            check_timeout(timeout)
        value = to_json(value, from_program=True)
        above, timeout_s = self._core.replication.scopes.above(scope), timeout or self._proposal_timeout_s
        if above is not None:

            async def send(left_s: float) -> object:
                call = to_json(ProposeCall(key, value, scope, left_s))
                return await self.commands.ask_above(above, PROPOSE, call, left_s)

            answer = await self.commands.forwarded.send(above, str(key), value, timeout_s, send)
            decision = msgspec.convert(answer, Decision)
            self._views.decided_above.append(decision)
            return ended(decision)
        if not wait:
            with self._driver.step() as core:
                name = core.decisions.propose(lambda outcome: None, scope, key, value, ns(timeout_s), may_wait=False)
            return self._views.proposal(name)
        created_ms = clock.wall_ms()
        made = await self.commands.decide(key, value, scope, timeout_s)
        if made.is_void:
            message = "the voters accepted the value, but a restore has replaced the keys meanwhile; propose it again"
            raise UnavailableError(message, where=key, definite=False)
        try:
            return ended(self._views.proposal(made.decided.proposal))
        except NotFoundError:  # the engine has evicted this proposal, because many ended at once
            end = made.decided
            proposal = Proposal(end.proposal, end.key, end.value, end.proposer, created_ms, ns(timeout_s))
            view = ProposalView(proposal, end.status, end.votes, 0, len(end.votes), clock.now_ns())
            return ended(self._views.decision(view, self.keys.pool(scope), read_decree(end.value)[0]))

    async def vote(self, proposal: str, yes: bool) -> Decision:
        with self._driver.step() as core:
            core.decisions.vote(proposal, yes)
        return self._views.proposal(proposal)

    # registry

    async def register(self, cluster: Cluster) -> Cluster:
        return await self.registrations.register_own(cluster)

    async def deregister(self, cluster: str) -> None:
        await self.registrations.deregister_own(cluster)

    async def heartbeat(
        self, cluster: str, *, load: float | None = None, status: str | None = None, check: str = "", output: str = ""
    ) -> Cluster:
        return await self.registrations.update(heartbeat_call(cluster, load, status, check, output))

    async def set_tags(self, cluster: str, tags: dict[str, str]) -> Cluster:
        return await self.registrations.update(ClustersCall("set_tags", id=cluster, tags=tags))

    async def maintenance(self, cluster: str, reason: str | None) -> Cluster:
        return await self.registrations.update(maintenance_call(cluster, reason))

    async def discover(self, service: str, *, near: Coordinates | None = None, limit: int = 10) -> Sequence[Candidate]:
        check_texts(service=service)
        if not isinstance(limit, int):
            raise InvalidInputError(f"expected a whole number, got {limit!r:.80}", where="limit")
        found = await self.fetcher.gather(GatherCall(service[:NAME_CHARACTERS_MAX])) if service else Gathered()
        return discover_here(self._core, service, near, limit, once_each(found.instances))

    async def catalog(
        self,
        name: str = "",
        *,
        tags: Sequence[str] = (),
        region: str = "",
        status: InstanceStatus | None = None,
        after: str = "",
        limit: int = SERVICES_LISTED,
    ) -> Catalog:
        call = CatalogCall(name, (tags,) if isinstance(tags, str) else tuple(tags), region, status, after, limit)
        check_call(call)
        found = await self.fetcher.gather(GatherCall(name) if name else GatherCall(after=after, limit=limit))
        return self.catalog_from(call, found)

    def catalog_from(self, call: CatalogCall, found: Gathered) -> Catalog:
        """Return the catalog of gathered instances.

        :meta private:
        """
        regions = {hub.region for hub in self._state.summaries().values()}
        regions.update(entry.member.region for stack in self._state.lowest_first() for entry in stack.table)
        operations = self._core.plugin_features.get("operations")
        reports = operations.findings.reports() if isinstance(operations, Operations) else ()
        return catalog_of(call, found, caller_of(self._core), regions, reports)

    async def fetch_hubs(self) -> Sequence[HubView]:
        hubs, parent = self.hubs(), self._core.uplink.hub
        if self._state.upper != "local" or parent is None:
            return hubs
        try:
            told = await self.fetcher.fetch(parent, CATALOG_HUBS, GatherCall(), list[HubView], HUB_TIMEOUT_S)
        except MpregError:
            return hubs
        below = {hub.id: {"clusters": hub.clusters, "services": hub.services} for hub in told}
        return [msgspec.structs.replace(hub, **below.get(hub.id, {})) for hub in hubs]


def starting_listeners(node: object) -> list[str]:
    """Return the services that a probe must wait for.

    One that has failed is not among them: a bad configuration that all hubs share must not empty their load balancer.
    """
    outages = node.outages if isinstance(node, RunningNode) else {}
    return sorted(name for name, failure in outages.items() if not failure)


def _outage_check(failure: str, has_served: bool, others: Mapping[str, Check]) -> Check:
    """A listener that only restarts is degraded, so that a reload raises no alarm."""
    if failure:
        return Check("unhealthy", {"reasons": [f"the listener is down: {failure}"]})
    return Check("degraded" if has_served else "unhealthy", {"reasons": ["the listener is starting"]})
