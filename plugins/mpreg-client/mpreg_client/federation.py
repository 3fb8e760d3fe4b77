"""`Federation`: the protocol that `Client` and `Node` share. Locks, counters and the catalog are built on it here."""

import os
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, contextmanager, suppress
from functools import cached_property, partial
from math import inf
from typing import TYPE_CHECKING, Any, Concatenate, Literal, Unpack, overload

import anyio

from mpreg_client.calls.handlers import HandlerFactory
from mpreg_client.catalog.service_watch import ServiceWatch
from mpreg_client.keys.base import KeyValueBase
from mpreg_client.locks.leases import Lease, held
from mpreg_client.locks.releases import Releases
from mpreg_client.locks.semaphores import SEMAPHORES, place
from mpreg_client.middleware.chain import MiddlewareChain
from mpreg_client.middleware.operation import Middleware
from mpreg_client.runtime.awaiters import current_task
from mpreg_client.runtime.background import unwrapped
from mpreg_client.runtime.loops import Loops
from mpreg_client.wire.arguments import check_texts, explains_wrong_calls
from mpreg_client.wire.catalog import SERVICES_LISTED
from mpreg_client.wire.key_prefixes import LEADERS as LEADERS
from mpreg_client.wire.key_prefixes import LOCKS as LOCKS
from mpreg_client.wire.load import Load, checked_load
from mpreg_core.api.affinity import Affinity, with_affinity
from mpreg_core.api.catalog import Catalog, InstanceStatus, Service
from mpreg_core.api.clusters import Candidate, Cluster, Coordinates
from mpreg_core.api.members import MemberSeen
from mpreg_core.api.messages import MessagesApi, Payload, RequestOptions, TypeForm, Value
from mpreg_core.api.state import ANYTHING, DEFAULT_SCOPE, Decision, Scope
from mpreg_core.errors import InvalidInputError, MpregError, NotFoundError, did_you_mean
from mpreg_core.names import BODY

if TYPE_CHECKING:
    from mpreg_client.locks.barriers import Barrier
    from mpreg_client.queues.queue import Queue, QueueChannel
    from mpreg_client.streams.caller import Stream


WITHDRAW_S = 1.0
"""Time in which a `serve_all` that has failed waits for the withdrawal of a service."""

PLACES_MAX = 1_000
"""Most permits of a semaphore, and most parties of a barrier."""

_held: dict[tuple[int, object, str, Scope], int] = {}
"""(client or node, task or thread, key, scope) -> how often that lock or semaphore is held."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_held.clear)  # they stay with the parent


@contextmanager
def once(owner: object, worker: object, key: str, scope: Scope, places: int = 1) -> Iterator[None]:
    """Raise `InvalidInputError` on a self-deadlock: the task or thread holds the lock, or all the permits."""
    _check_number("places", places)
    mine = id(owner), worker, key, scope
    count = _held.get(mine, 0)
    if count >= places:
        what = "all permits of this semaphore" if key.startswith(SEMAPHORES) else "this lock"
        raise InvalidInputError(f"the caller already holds {what}, and would deadlock", where=key)
    _held[mine] = count + 1
    try:
        yield
    finally:
        if (count := _held.pop(mine, 0)) > 1:
            _held[mine] = count - 1


class Federation(MessagesApi, ABC):
    """The operations that a `Client` and an embedded node share. Use it to annotate a function that takes either.

    Both take the same arguments, return the same results and raise the same errors. It also has `request`, `serve`,
    `stop_serving`, `publish` and `subscribe`, as `Client` documents them.

    :ivar name: the name that others see, for example as the holder of a lock.

    Example::

        async def next_invoice(federation: Federation) -> int:
            async with federation.lock("invoices") as lease:
                return lease.token

        assert await next_invoice(client) < await next_invoice(client)
    """

    name: str

    @property
    @abstractmethod
    def state(self) -> KeyValueBase:
        """The replicated key-value store. `KeysApi` has its methods.

        Example::

            await client.state.put("flags/dark-mode", True)
        """

    @abstractmethod
    async def propose(self, key: str, value: Value, *, scope: Scope = DEFAULT_SCOPE, timeout: float = 10.0) -> Decision:
        """Propose a value for a key, and wait until the consensus engine has decided.

        :param key: the key to write.
        :param value: a JSON value, a dataclass, a msgspec Struct or a pydantic model.
        :param scope: the scope whose pool votes. The default is `federation.default_scope`.
        :param timeout: seconds to wait for a quorum.
        :returns: the `Decision`, whose `status` is `committed` or `rejected`.
        :raises NoQuorumError: no quorum responded in time. The proposal may still commit.

        Example::

            decision = await client.propose("max_load", 0.8)
            assert decision.status == "committed"
        """

    @abstractmethod
    async def fetch_members(self) -> Sequence[MemberSeen]:
        """List the members of the node's pools; for a client, those of its hub.

        :returns: a `MemberSeen` for each member, sorted by pool and id.

        Example::

            alive = [member.id for member in await client.fetch_members() if member.status == "alive"]
        """

    def add_middleware(self, middleware: Middleware) -> None:
        """Wrap each request, message and job that this program sends or handles, for logs, metrics or error reports.

        The first middleware is the outermost. It sees the error of an operation, and can replace it but not suppress
        it. It must not block. A subscription or a worker has the middleware that was added before it began.

        :param middleware: a function that takes an `Operation`, and returns a context manager.

        Example::

            @contextmanager
            def tenant(operation: Operation) -> Iterator[None]:
                operation.headers.setdefault("tenant", "acme")
                yield

            client.add_middleware(tenant)
        """
        self._middleware.add(middleware)

    @cached_property
    def _middleware(self) -> MiddlewareChain:
        return MiddlewareChain()

    @cached_property
    def _handlers(self) -> HandlerFactory:
        return HandlerFactory(self, self._middleware)

    def stream[T = Any](
        self,
        service: str,
        payload: Payload,
        *,
        item: TypeForm[T] = ANYTHING,
        target: str | None = None,
        timeout: float | None = 60.0,
        headers: Mapping[str, str] | None = None,
        tags: Mapping[str, str] | None = None,
        key: str | None = None,
        idempotent: bool = False,
        priority: int | None = None,
        wait_for_ready: bool = False,
        affinity: Affinity | None = None,
    ) -> "Stream[T]":
        """Call a service whose handler has `yield`. The request is sent when a loop or an `async with` begins.

        The loop raises the errors of `request`. A handler's error follows the items that it has yielded.

        :param service: the name of the service.
        :param payload: as in `request`.
        :param item: the type of the items: a dataclass, a msgspec Struct, a pydantic model, a JSON type or bytes.
        :param target: as in `request`.
        :param timeout: seconds to wait for a slot, and for each item. None waits forever for an item, and 300 s for a
            slot. The whole stream has no deadline.
        :param headers: as in `request`.
        :param tags: as in `request`.
        :param key: as in `request`.
        :param idempotent: the handler may run twice, so the stream is retried if it fails before its first item.
        :param priority: as in `request`.
        :param wait_for_ready: as in `request`. It waits as long as for a slot.
        :param affinity: as in `request`.
        :returns: the `Stream`.
        :raises ReplyTypeError: an item is not of the type `item`.

        Example::

            async def words(text: str) -> AsyncIterator[str]:
                for word in text.split():
                    yield word

            await client.serve("words", words)
            assert [word async for word in client.stream("words", "to be", item=str)] == ["to", "be"]
        """
        from mpreg_client.streams.caller import Stream, StreamCall  # most programs need none

        _check_wait(timeout)
        routing: RequestOptions = {"target": target, "tags": tags, "key": key, "idempotent": idempotent}
        routing |= {"priority": priority, "wait_for_ready": wait_for_ready}
        headers = headers if affinity is None else with_affinity(headers, affinity)
        return Stream(self, self._middleware, StreamCall(service, payload, item, timeout, headers, routing))

    # interfaces

    async def serve_all(
        self,
        interface: Any,
        implementation: object,
        *,
        name: str = "",
        concurrency: int | None = None,
        tags: Mapping[str, str] | None = None,
        strict: Literal[True] = True,
    ) -> list[str]:
        """Serve each public method of an interface as the service `NAME.METHOD`. If one fails, none stays served.

        :param interface: a `Protocol` or a class. Its annotations are the types of the arguments and the replies.
        :param implementation: an object with those methods.
        :param name: the first part of the services' names. The default is the interface's name in snake case.
        :param concurrency: as in `serve`, for each method. A `SharedLimit` is for all of them together.
        :param tags: as in `serve`.
        :param strict: always true: a call with an argument that its method lacks is refused, unless that argument has
            the caller's default.
        :returns: the names of the services.
        :raises InvalidInputError: the object does not implement the interface, or a type cannot be validated.

        Example::

            class Adder:
                async def add(self, a: int, b: int) -> int:
                    return a + b

            assert await client.serve_all(Adder, Adder()) == ["adder.add"]
            assert await client.request("adder.add", {"a": 1, "b": 2}, reply=int) == 3
        """
        from mpreg_client.interfaces.server import handlers_of  # most programs need none

        handlers = handlers_of(interface, implementation, name, is_blocking=False, strict=strict)
        async with AsyncExitStack() as undo:
            for service, handler in handlers.items():
                await self.serve(service, handler, concurrency=concurrency, tags=tags)
                undo.push_async_callback(self._withdraw, service)
            undo.pop_all()
        return list(handlers)

    async def stop_serving_all(self, interface: Any, *, name: str = "") -> None:
        """Withdraw all services of an interface at once. Requests in flight still get their replies.

        :param interface: as in `serve_all`.
        :param name: as in `serve_all`.

        Example::

            class Clock:
                async def hour(self) -> int:
                    return 12

            await client.serve_all(Clock, Clock())
            await client.stop_serving_all(Clock)
        """
        from mpreg_client.interfaces.methods import services_of

        services = services_of(interface, name).values()
        with unwrapped():
            async with anyio.create_task_group() as tasks:
                for service in services:
                    tasks.start_soon(self.stop_serving, service)

    async def _withdraw(self, service: str) -> None:
        with anyio.move_on_after(WITHDRAW_S, shield=True), suppress(MpregError):
            await self.stop_serving(service)

    @overload
    def stub[S](self, interface: TypeForm[S], *, name: str = "", **options: Unpack[RequestOptions]) -> S: ...  # type: ignore[overload-overlap]

    @overload
    def stub[**P, R](  # type: ignore[overload-overlap]
        self,
        interface: Callable[Concatenate[Any, P], AsyncIterator[R] | Iterator[R]],
        *,
        of: Any = None,
        name: str = "",
        **options: Unpack[RequestOptions],
    ) -> "Callable[P, Stream[R]]": ...

    @overload
    def stub[**P, R](
        self,
        interface: Callable[Concatenate[Any, P], Awaitable[R]],
        *,
        of: Any = None,
        name: str = "",
        **options: Unpack[RequestOptions],
    ) -> Callable[P, Coroutine[Any, Any, R]]: ...

    @overload
    def stub[**P, R](
        self,
        interface: Callable[Concatenate[Any, P], R],
        *,
        of: Any = None,
        name: str = "",
        **options: Unpack[RequestOptions],
    ) -> Callable[P, Coroutine[Any, Any, R]]: ...

    def stub(self, interface: Any, *, of: Any = None, name: str = "", **options: Unpack[RequestOptions]) -> Any:
        """Return an object whose methods call the services of an interface. This sends nothing.

        :param interface: a `Protocol` or a class. For one method, such as `Billing.total`, the result is a function,
            which type checkers know to be async or blocking as this client is.
        :param of: the interface of that one method. Name it if it inherits the method from a base class.
        :param name: as in `serve_all`.
        :param options: those of `request`, for each call. A stream takes those that `stream` has.
        :returns: the stub. Its calls raise the errors of `request`.
        :raises InvalidInputError: a type of the interface cannot be validated.

        Example::

            class Billing(Protocol):
                async def total(self, *, items: list[int]) -> int: ...

            assert await client.stub(Billing, idempotent=True).total(items=[1, 2]) == 3
        """
        from mpreg_client.interfaces.stubs import make_stub

        return make_stub(self, interface, of, name, options, is_async=True)

    # services

    async def report_load(self, service: str, load: Mapping[str, float]) -> None:
        """Report how busy this program's instance of a service is. Balancers and the catalog see the numbers.

        Call it in a handler or at any other time, as often as you like: it does not wait for the hub. A report replaces
        the one before, and stays after a reconnect. After `stop_serving`, it does nothing.

        :param service: a service that this program serves.
        :param load: up to 16 names, each with a finite number.
        :raises InvalidInputError: a name or a number is invalid, or this program has never served the service.

        Example::

            async def render(request: Request) -> str:
                return "done"

            await client.serve("render", render)
            await client.report_load("render", {"queue": 3, "gpu_memory": 0.6})
        """
        check_texts(service=service)
        checked, served = checked_load(load), self._loops.services
        names = [name for name in (service, BODY + service) if name in served]
        if not names:
            hint = did_you_mean(service, sorted(served)) or "; call `serve` first"
            raise InvalidInputError(f"expected a service that this program serves, got {service!r}{hint}")
        for name in names:
            self._report_load(name, checked)
        await anyio.lowlevel.checkpoint()

    @abstractmethod
    def _report_load(self, service: str, load: Load) -> None:
        """Pass a checked report on to the hub."""

    @abstractmethod
    async def discover(self, service: str, *, near: Coordinates | None = None, limit: int = 10) -> Sequence[Candidate]:
        """List the instances of a service, in the order in which requests prefer them.

        :param service: the name of the service.
        :param near: rank by the distance from these coordinates, instead of from the node.
        :param limit: the maximum number of instances.
        :returns: a `Candidate` for each instance, best first.

        Example::

            for candidate in await client.discover("billing.total", near=Coordinates(48.1, 11.6)):
                print(candidate.cluster, candidate.region, candidate.why)
        """

    @abstractmethod
    async def register(self, cluster: Cluster) -> Cluster:
        """Register an HTTP application as an instance of its services, or update its registration.

        If its hub fails, another hub of the region takes the registration over. If none does, a client registers it
        again at its next hub. If a client's call is cancelled, a new registration is removed.

        :param cluster: the application's id, services, endpoints, and health check or TTL.
        :returns: the `Cluster` as it is registered, with its `hub` and `region`.
        :raises InvalidInputError: a field is invalid, or the hub does not allow the endpoint.

        Example::

            shop = Cluster(id="shop-1", services=["shop"], endpoints=["http://127.0.0.1:8000/"], ttl=30)
            print((await client.register(shop)).hub)
        """

    @abstractmethod
    async def deregister(self, cluster: str) -> None:
        """Remove a registration, whichever hub has it.

        :param cluster: the id of the registered application.
        :raises NotFoundError: no hub has this id.

        Example::

            await client.register(Cluster(id="shop-2", services=["shop"]))
            await client.deregister("shop-2")
        """

    @abstractmethod
    async def heartbeat(
        self, cluster: str, *, load: float | None = None, status: str | None = None, check: str = "", output: str = ""
    ) -> Cluster:
        """Renew the TTL of a registration, and optionally update its load and status.

        If the hub has lost a registration that this client made, the client registers it again.

        :param cluster: the id of the registered application.
        :param load: its utilization: 0 is idle, 1 is full.
        :param status: `healthy`, `degraded` or `unhealthy`.
        :param check: the id of one of its `checks`. Then `status` is that of the check, by default `healthy`.
        :param output: what that check found.
        :returns: the updated `Cluster`.
        :raises NotFoundError: no hub has this id.

        Example::

            await client.register(Cluster(id="shop-3", services=["shop"], ttl=30))
            assert (await client.heartbeat("shop-3", load=0.4)).load == 0.4
        """

    @abstractmethod
    async def maintenance(self, cluster: str, reason: str | None) -> Cluster:
        """Take a registered application out of rotation, or put it back.

        In maintenance it is `unhealthy`, whatever its checks and heartbeats say, and also if it registers again.

        :param cluster: the id of the registered application.
        :param reason: a text for operators. None ends the maintenance.
        :returns: the updated `Cluster`.
        :raises NotFoundError: no hub has this id.

        Example::

            await client.register(Cluster(id="shop-4", services=["shop"]))
            assert (await client.maintenance("shop-4", "new disk")).status == "unhealthy"
            await client.maintenance("shop-4", None)
        """

    @abstractmethod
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
        """Fetch one page of the service catalog. `services` fetches all pages.

        :param name: only this service, or the instance with this id.
        :param tags: only instances with all these tags, each as `name` or `name=value`.
        :param region: only instances in this region.
        :param status: only instances with this status.
        :param after: start after this service name: the `next` of the previous page.
        :param limit: the maximum number of services, up to 2,000.
        :returns: a `Catalog`, which also names the nodes that did not respond.
        :raises NotFoundError: the name, a tag or the region is unknown.

        Example::

            page = await client.catalog(limit=100)
            print([service.name for service in page.services], page.next, page.unreachable)
        """

    async def services(
        self, name: str = "", *, tags: Sequence[str] = (), region: str = "", status: InstanceStatus | None = None
    ) -> Sequence[Service]:
        """List the services of the whole federation, with their instances, health and traffic.

        :param name: only this service, or the instance with this id.
        :param tags: only instances with all these tags, each as `name` or `name=value`.
        :param region: only instances in this region.
        :param status: only instances with this status.
        :returns: each `Service`, sorted by name. The nearest available instance comes first.
        :raises NotFoundError: the name, a tag or the region is unknown.

        Example::

            (billing,) = await client.services("billing.total")
            assert billing.status == "healthy"
        """
        found: list[Service] = []
        after = ""
        while True:
            page = await self.catalog(name, tags=tags, region=region, status=status, after=after)
            found += page.services
            if not page.next:
                return found
            after = page.next

    @asynccontextmanager
    async def watch_services(
        self, name: str = "", *, tags: Sequence[str] = (), region: str = "", status: InstanceStatus | None = None
    ) -> AsyncIterator[AsyncIterator[Sequence[Service]]]:
        """Watch the catalog: yield the result of `services`, then again after each change.

        With a `name`, a change shows in about a second. A change of traffic, load or round-trip time alone does not
        count. While the name, a tag or the region is unknown, the list is empty. While the hub is unreachable, the
        watch waits.

        :param name: only this service, or the instance with this id.
        :param tags: only instances with all these tags, each as `name` or `name=value`.
        :param region: only instances in this region.
        :param status: only instances with this status.
        :returns: a context manager that yields an iterator of lists of `Service`.

        Example::

            async with client.watch_services("billing.total") as updates:
                async for services in updates:
                    if services and services[0].available:
                        break
        """
        yield ServiceWatch(partial(self.services, name, tags=tags, region=region, status=status), is_one=bool(name))

    # locks, counters and queues

    def lock(
        self, name: str, *, ttl: float = 15.0, scope: Scope = "federation", timeout: float | None = None
    ) -> AbstractAsyncContextManager[Lease]:
        """Hold a distributed lock while the context is open. Waiters acquire it in FIFO order. It is not reentrant.

        The lock is a lease, which is renewed in the background. If the lease is lost, the body is cancelled, at the
        latest 0.9 `ttl` after the last renewal. A paused process can outlive its lease, so send `Lease.token` with each
        write.

        :param name: the name of the lock.
        :param ttl: seconds after which the lock of a dead holder is free, at least 1.
        :param scope: `pool`, `region` or `federation`. Programs must use the same name and scope.
        :param timeout: seconds to wait for the lock. None waits forever, and 0 tries once.
        :returns: a context manager that yields the `Lease`.
        :raises ExistsError: another program held the lock until `timeout`.
        :raises LeaseLostError: the lease was lost while the body ran.
        :raises RequestTimeoutError: no hub responded within `timeout`.
        :raises InvalidInputError: this task or thread already holds the lock.

        Example::

            async with client.lock("reports", timeout=10) as lease:
                await client.state.put("reports/last", {"token": lease.token})
        """
        return self._lease(LOCKS, name, ttl, scope, timeout)

    def lead(
        self, name: str, *, ttl: float = 5.0, scope: Scope = "federation", timeout: float | None = None
    ) -> AbstractAsyncContextManager[Lease]:
        """Run a leader election: wait until this program is the leader, and stay the leader while the context is open.

        It works as `lock` does, in a namespace of its own and with a shorter `ttl`. So a dead leader is replaced
        sooner, and a partitioned one steps down sooner.

        :param name: the name of the election.
        :param ttl: seconds after which a dead leader is replaced, at least 1.
        :param scope: `pool`, `region` or `federation`. Programs must use the same name and scope.
        :param timeout: seconds to wait for leadership. None waits forever, and 0 tries once.
        :returns: a context manager that yields the `Lease`.
        :raises ExistsError: another program was the leader until `timeout`.
        :raises LeaseLostError: leadership was lost while the body ran. Call `lead` again to be a candidate again.

        Example::

            async with client.lead("scheduler") as lease:
                print("leading, with the fencing token", lease.token)
        """
        return self._lease(LEADERS, name, ttl, scope, timeout)

    def semaphore(
        self, name: str, places: int, *, ttl: float = 15.0, scope: Scope = "federation", timeout: float | None = None
    ) -> AbstractAsyncContextManager[Lease]:
        """Hold one permit of a distributed semaphore while the context is open. Waiters acquire permits in FIFO order.

        A permit is a lease, as with `lock`. Acquiring it takes two consensus rounds and a read; a lock takes one round.

        :param name: the name of the semaphore.
        :param places: the number of permits, 1 to 1,000. It can change only while no permit is held.
        :param ttl: seconds after which the permit of a dead holder is free, at least 1.
        :param scope: `pool`, `region` or `federation`. Programs must use the same name and scope.
        :param timeout: seconds to wait for a permit, above 0. None waits forever.
        :returns: a context manager that yields the `Lease`.
        :raises ExistsError: no permit became free within `timeout`.
        :raises ConflictError: programs hold permits, and passed another number of `places`.
        :raises LeaseLostError: the permit was lost while the body ran.
        :raises RequestTimeoutError: no hub responded within `timeout`.
        :raises InvalidInputError: this task or thread already holds all permits.

        Example::

            async with client.semaphore("database", 2):
                print("at most two programs are here at a time")
        """
        _check_number("places", places)
        return self._place(name, places, scope, self._leases(name, ttl, scope, timeout, places), timeout)

    def barrier(self, name: str, parties: int, *, scope: Scope = "federation") -> "Barrier":
        """Return a handle of a reusable barrier. This sends nothing.

        :param name: the name of the barrier.
        :param parties: how many programs must wait before all continue, 1 to 1,000.
        :param scope: `pool`, `region` or `federation`. Programs must use the same name and scope.
        :returns: the `Barrier`.

        Example::

            start = client.barrier("start", 5)
        """
        from mpreg_client.locks.barriers import Barrier

        _check_number("parties", parties)
        return Barrier(self.state, name, parties, scope, self._leases(name, 15.0, scope))

    @asynccontextmanager
    async def _lease(
        self, kind: str, name: str, ttl_s: float, scope: Scope, timeout_s: float | None
    ) -> AsyncIterator[Lease]:
        make = self._leases(name, ttl_s, scope, timeout_s or None)
        with once(self, current_task(), kind + name, scope):
            async with held(make(kind + name), timeout_s) as lease:
                yield lease

    @asynccontextmanager
    async def _place(
        self, name: str, places: int, scope: Scope, make: Callable[[str], Lease], timeout_s: float | None
    ) -> AsyncIterator[Lease]:
        with once(self, current_task(), SEMAPHORES + name, scope, places):
            async with place(self.state, name, places, scope, make, timeout_s) as lease:
                yield lease

    @cached_property
    def _releases(self) -> Releases:
        return Releases()

    def _leases(
        self, name: str, ttl_s: float, scope: Scope, timeout_s: float | None = None, places: int = 0
    ) -> Callable[[str], Lease]:
        """Return a factory of leases by key. Raises `InvalidInputError`."""
        check_texts(name=name)
        if not name:
            raise InvalidInputError("expected a name, got an empty string", where="name")
        _check_wait(timeout_s)
        if not isinstance(ttl_s, int | float):
            raise InvalidInputError(f"expected a time to live in seconds, got {ttl_s!r:.80}", where="ttl")
        return lambda key: Lease(self.state, key, self.name, ttl_s, scope, self._releases, places, self._refusal)

    def _refusal(self) -> MpregError | None:
        """Return why hubs refuse this program now, if they do."""
        return None

    def counter(self, name: str, *, scope: Scope = DEFAULT_SCOPE) -> Counter:
        """Return a handle of a replicated counter. This sends nothing.

        :param name: the key that holds the counter.
        :param scope: where the key is replicated: `pool`, `region` or `federation`. The default is
            `federation.default_scope`.
        :returns: the `Counter`.

        Example::

            await client.counter("hits").add()
        """
        return Counter(self.state, name, scope)

    def queue[T = Any](self, name: str, kind: TypeForm[T] = ANYTHING, *, scope: Scope = "federation") -> "Queue[T]":
        """Return a handle of a durable job queue. This sends nothing. The hubs need the plugin `mpreg-queues`.

        :param name: the name of the queue. It exists as long as it has jobs.
        :param kind: the type of the jobs: a dataclass, a msgspec Struct, a pydantic model, or a JSON type.
        :param scope: `pool`, `region` or `federation`: the scope whose hubs replicate the jobs.
        :returns: the `Queue`.

        Example::

            await client.queue("thumbnails", str).put("cat.png")
        """
        from mpreg_client.queues.queue import Queue  # most programs need none

        return Queue(self._queue_channel, name, scope, kind)

    @cached_property
    def _queue_channel(self) -> "QueueChannel":
        from mpreg_client.queues.queue import QueueChannel

        return QueueChannel(self.request, self._loops, self._middleware, self._check_loop)

    def _check_loop(self) -> None:
        """Raise `InvalidInputError` if the caller runs in another event loop than this client or node."""

    @cached_property
    def _loops(self) -> Loops:
        return Loops(self.stop_serving, self._drain_timeout_s)

    def _drain_timeout_s(self) -> float:
        """Return the time for which the program waits for its handlers when it stops."""
        return inf


def _check_wait(timeout_s: float | None) -> None:
    if timeout_s is not None and not (isinstance(timeout_s, int | float) and timeout_s > 0):
        raise InvalidInputError(f"expected a timeout over 0 s, or None, got {timeout_s!r:.80}")


def _check_number(name: str, number: int) -> None:
    if not (isinstance(number, int) and 1 <= number <= PLACES_MAX):
        raise InvalidInputError(f"expected 1 to {PLACES_MAX}, got {number!r:.80}", where=name)


@explains_wrong_calls
class Counter:
    """A replicated counter (a PN-counter CRDT), from `Federation.counter`.

    Each node adds to its own share, so additions need no quorum, and concurrent ones all count. Reads are eventually
    consistent.

    Example::

        visits = client.counter("visits")
        await visits.add(2)
        assert await visits.get() == 2
    """

    def __init__(self, keys: KeyValueBase, name: str, scope: Scope) -> None:
        self._keys = keys
        self._name = name
        self._scope: Scope = scope

    async def add(self, amount: int = 1) -> int:
        """Add to the counter. If an error is not `definite`, the addition may have been counted.

        :param amount: an integer, which may be negative.
        :returns: the new sum, as the hub knows it.
        :raises ConflictError: the key exists with another policy.

        Example::

            assert await client.counter("stock/tea").add(-1) == -1
        """
        entry = await self._keys.put(self._name, amount, policy="counter", scope=self._scope)
        return int(entry.value)

    async def get(self) -> int:
        """Read the counter.

        :returns: the sum as the hub knows it, or 0 if the key does not exist.
        :raises InvalidInputError: the key holds something other than an integer.

        Example::

            assert await client.counter("stock/coffee").get() == 0
        """
        try:
            return (await self._keys.get(self._name, int, scope=self._scope, consistency="eventual")).value
        except NotFoundError:
            return 0
