"""The client for programs that are not async: the same names without `await`, for scripts, Django and Celery."""

import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator, Mapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ExitStack,
    contextmanager,
    nullcontext,
    suppress,
)
from functools import partial, update_wrapper, wraps
from inspect import getdoc, unwrap
from itertools import repeat
from operator import attrgetter
from os import getpid
from types import TracebackType
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Literal,
    Never,
    Self,
    Unpack,
    get_args,
    overload,
)

from mpreg_client.client import Client as AsyncClient
from mpreg_client.federation import LEADERS, LOCKS, once
from mpreg_client.interfaces.server import handlers_of
from mpreg_client.interfaces.stubs import make_stub
from mpreg_client.keys.hub_keys import HubKeys
from mpreg_client.keys.prefix_watch import PrefixWatch as AsyncPrefixWatch
from mpreg_client.keys.watch import Watch as AsyncWatch
from mpreg_client.locks.leases import Lease as AsyncLease
from mpreg_client.locks.semaphores import SEMAPHORES
from mpreg_client.middleware.chain import MiddlewareChain
from mpreg_client.middleware.consumers import Consumer, as_blocking
from mpreg_client.middleware.operation import Middleware
from mpreg_client.queues.queue import Job as AsyncJob
from mpreg_client.queues.queue import Jobs as AsyncJobs
from mpreg_client.runtime.loops import EndLoops, stop_loops
from mpreg_client.runtime.signals import SIGNAL_POLL_S, noting_signals
from mpreg_client.streams.caller import Stream as AsyncStream
from mpreg_client.streams.caller import check_nothing_sent
from mpreg_client.sync.generators import CallerLeftError, unless_caller_left
from mpreg_client.sync.thread import ClientThread, default_threads, is_exiting
from mpreg_client.wire.arguments import check_choice, explains_wrong_calls
from mpreg_client.wire.services import WatchAnswer, WatchCall
from mpreg_core.api.affinity import Affinity
from mpreg_core.api.catalog import InstanceStatus, Service
from mpreg_core.api.members import Happening
from mpreg_core.api.messages import Message, Payload, Reply, Request, RequestOptions, TypeForm
from mpreg_core.api.state import ANYTHING, DEFAULT_SCOPE, NOTHING, Scope, StateChange, StateEntry
from mpreg_core.errors import LeaseLostError, UnavailableError

_Outcome = Payload | Iterator[Payload]


def until_stopped(*, end_loops: EndLoops = "after_handlers") -> None:
    """Wait for SIGINT or SIGTERM, in the main thread. Then close the client, which drains its requests in flight.

    Once the running handlers have ended, the open loops over jobs and messages in other threads finish their current
    item and end, and prefetched jobs return to their queues. The client waits for these loops, too.

    :param end_loops: when loops end: `after_handlers`, `at_once` or `never`.
    :raises InvalidInputError: `end_loops` is none of these.

    Example::

        with sync.Client("hub-1:8084", drain_timeout=20) as client:
            sync.until_stopped()
    """
    check_choice("end_loops", end_loops, get_args(EndLoops))
    with noting_signals() as received:
        while not received:
            time.sleep(SIGNAL_POLL_S)
    stop_loops(end_loops)


class _Blocking:
    """Base of the classes whose methods block on the client's thread."""

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        explains_wrong_calls(cls)

    def __init__(self, thread: ClientThread) -> None:
        self._thread = thread
        self._process = getpid()
        self._run: Callable[[Callable[[AsyncClient], Awaitable[Any]]], Any] = partial(thread.run_in, self._process)


def _blocking[**P, R](
    method: Callable[Concatenate[Any, P], Awaitable[R]], of: Callable[[AsyncClient], object] = lambda client: client
) -> Callable[Concatenate[Any, P], R]:
    """Make a blocking method of an async one. `of` returns the object that has the async method."""

    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
        thread: ClientThread = self._thread
        return thread.run(lambda client: method(of(client), *args, **kwargs))

    update_wrapper(call, method)
    call.__doc__ = getdoc(method) or getdoc(unwrap(method))  # it may be inherited from a protocol
    return call


def _as[**P](
    method: Callable[Concatenate[Any, P], None],
) -> Callable[[Callable[..., None]], Callable[Concatenate[Any, P], None]]:
    """Copy the signature of another method, for `help` and type checkers."""
    return wraps(method)


def _make_client(hubs: Sequence[str], options: Mapping[str, Any], middleware: MiddlewareChain) -> AsyncClient:
    client = AsyncClient(*hubs, **options)
    client._middleware = middleware
    return client


class Client(_Blocking):
    """The blocking client, for scripts, Django and Celery. It takes the same arguments as `mpreg_client.Client`.

    It connects when a `with` block begins, or at its first call. It closes at the end of the block, by `close`, or when
    the program exits. Threads and gevent greenlets may share it. After a fork, the child's first call reconnects.

    Example::

        with sync.Client("hub-1:8084", "hub-2:8084") as client:
            reply = client.request("billing.total", {"items": [1, 2]})
    """

    @_as(AsyncClient.__init__)  # type: ignore[arg-type]  # mypy dislikes `self` beside unknown options
    def __init__(self, *hubs: str, **options: Any) -> None:
        AsyncClient(*hubs, **options)  # whatever is wrong is told now
        self._middleware = MiddlewareChain()
        super().__init__(ClientThread(partial(_make_client, hubs, options, self._middleware)))

    def __enter__(self) -> Client:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Withdraw the services, wait for running handlers, and disconnect. A later call reconnects.

        Calls still work during the wait. Then it releases all locks: their `left_s` is 0, and their blocks end with
        `LeaseLostError`. A call that waits in another thread raises `UnavailableError`.

        Example::

            client.close()
        """
        self._thread.stop()

    if TYPE_CHECKING:

        @overload
        def request(
            self, service: str, payload: Payload, *, reply: None = None, **how: Unpack[RequestOptions]
        ) -> Reply: ...

        @overload
        def request[V](self, service: str, payload: Payload, *, reply: type[V], **how: Unpack[RequestOptions]) -> V: ...

        @overload
        def request[V](
            self, service: str, payload: Payload, *, reply: TypeForm[V], **how: Unpack[RequestOptions]
        ) -> V: ...

        def request(
            self, service: str, payload: Payload, *, reply: Any = None, **how: Unpack[RequestOptions]
        ) -> Any: ...
    else:
        request = _blocking(AsyncClient.request)

    publish = _blocking(AsyncClient.publish)
    stop_serving = _blocking(AsyncClient.stop_serving)
    stop_serving_all = _blocking(AsyncClient.stop_serving_all)
    report_load = _blocking(AsyncClient.report_load)
    propose = _blocking(AsyncClient.propose)
    discover = _blocking(AsyncClient.discover)
    catalog = _blocking(AsyncClient.catalog)
    services = _blocking(AsyncClient.services)
    register = _blocking(AsyncClient.register)
    deregister = _blocking(AsyncClient.deregister)
    heartbeat = _blocking(AsyncClient.heartbeat)
    maintenance = _blocking(AsyncClient.maintenance)
    members = _blocking(AsyncClient.members)
    fetch_members = _blocking(AsyncClient.fetch_members)

    def serve(
        self,
        service: str,
        handler: Callable[[Any], _Outcome] | Callable[[Any, Request], _Outcome],
        *,
        concurrency: int | None = None,
        tags: Mapping[str, str] | None = None,
        timeout: float = 5.0,
    ) -> None:
        """Register an instance of a service. The handler is a plain function, and each call runs in its own thread.

        The service has `concurrency` threads. Without it, it has 40, and its limit adapts below that.
        A thread is not cancelled when its caller leaves, so a long handler reads `Request.is_caller_gone`.
        """
        handle, threads = self._thread.adapt(handler), default_threads()
        self._thread.run(lambda client: client._serve(service, handle, concurrency, threads, tags, timeout))

    def serve_all(
        self,
        interface: Any,
        implementation: object,
        *,
        name: str = "",
        concurrency: int | None = None,
        tags: Mapping[str, str] | None = None,
        strict: Literal[True] = True,
    ) -> list[str]:
        """Serve each public method of an interface. Those of the implementation are plain functions, as in `serve`."""
        handlers = handlers_of(interface, implementation, name, is_blocking=True, strict=strict)
        with ExitStack() as undo:
            for service, handler in handlers.items():
                self.serve(service, handler, concurrency=concurrency, tags=tags)
                undo.callback(self._thread.run, partial(AsyncClient._withdraw, service=service))
            undo.pop_all()
        return list(handlers)

    @overload
    def stub[S](self, interface: TypeForm[S], *, name: str = "", **options: Unpack[RequestOptions]) -> S: ...  # type: ignore[overload-overlap]

    @overload
    def stub[**P, R](
        self,
        interface: Callable[Concatenate[Any, P], AsyncIterator[R] | Iterator[R]],
        *,
        of: Any = None,
        name: str = "",
        **options: Unpack[RequestOptions],
    ) -> Callable[P, Stream[R]]: ...

    @overload
    def stub[**P, R](
        self,
        interface: Callable[Concatenate[Any, P], Awaitable[R]],
        *,
        of: Any = None,
        name: str = "",
        **options: Unpack[RequestOptions],
    ) -> Callable[P, R]: ...

    @overload
    def stub[**P, R](
        self,
        interface: Callable[Concatenate[Any, P], R],
        *,
        of: Any = None,
        name: str = "",
        **options: Unpack[RequestOptions],
    ) -> Callable[P, R]: ...

    def stub(self, interface: Any, *, of: Any = None, name: str = "", **options: Unpack[RequestOptions]) -> Any:
        """Return an object whose methods call the services of an interface, and block. This does not connect."""
        return make_stub(self, interface, of, name, options, is_async=False)

    def add_middleware(self, middleware: Middleware) -> None:
        """Wrap each request, message and job that this program sends or handles. This does not connect.

        Around calls and handlers, it runs in the client's own thread: pass values in `contextvars`, and do not block.
        """
        self._middleware.add(middleware)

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
    ) -> Stream[T]:
        """Call a service whose handler has `yield`. The request is sent when a loop or a `with` block begins."""

        async def stream(client: AsyncClient) -> AsyncStream[T]:
            return client.stream(
                service,
                payload,
                item=item,
                target=target,
                timeout=timeout,
                headers=headers,
                tags=tags,
                key=key,
                idempotent=idempotent,
                priority=priority,
                wait_for_ready=wait_for_ready,
                affinity=affinity,
            )

        return Stream(self._thread, self._thread.run(stream))

    def subscribe[T = Any](
        self, pattern: str, kind: TypeForm[T] = ANYTHING, *, queue: str = "", timeout: float = 5.0
    ) -> AbstractContextManager[Iterator[Message[T]]]:
        """Subscribe to a topic pattern while the context is open."""
        return self._open(lambda client: client.subscribe(pattern, kind, queue=queue, timeout=timeout))

    def watch_services(
        self, name: str = "", *, tags: Sequence[str] = (), region: str = "", status: InstanceStatus | None = None
    ) -> AbstractContextManager[Iterator[Sequence[Service]]]:
        """Watch the catalog: yield the result of `services`, then again after each change."""
        return self._open(lambda client: client.watch_services(name, tags=tags, region=region, status=status))

    def events(self) -> AbstractContextManager[Iterator[Happening]]:
        """Stream the hub's events from now on."""
        return self._open(lambda client: client.events())

    @contextmanager
    def _open[V](
        self, opened: Callable[[AsyncClient], AbstractAsyncContextManager[AsyncIterator[V]]]
    ) -> Iterator[Iterator[V]]:
        with self._thread.entered(opened) as items:
            each: Iterator[V] = as_blocking(items, partial(Each, self._thread))
            with each if isinstance(each, Consumer) else nullcontext():
                yield each

    def lock(
        self, name: str, *, ttl: float = 15.0, scope: Scope = "federation", timeout: float | None = None
    ) -> AbstractContextManager[Lease]:
        """Hold a distributed lock while the context is open.

        A thread cannot be cancelled if the lease is lost, so check `Lease.left_s` before each step that needs the lock.
        The end of the block then raises `LeaseLostError`.
        """
        return self._lease(LOCKS, name, scope, lambda it: it.lock(name, ttl=ttl, scope=scope, timeout=timeout))

    def lead(
        self, name: str, *, ttl: float = 5.0, scope: Scope = "federation", timeout: float | None = None
    ) -> AbstractContextManager[Lease]:
        """Wait until this program is the leader, and lead while the context is open. Check `Lease.left_s`."""
        return self._lease(LEADERS, name, scope, lambda it: it.lead(name, ttl=ttl, scope=scope, timeout=timeout))

    def semaphore(
        self, name: str, places: int, *, ttl: float = 15.0, scope: Scope = "federation", timeout: float | None = None
    ) -> AbstractContextManager[Lease]:
        """Hold one permit of a distributed semaphore while the context is open. Check `Lease.left_s`."""
        how: dict[str, Any] = {"ttl": ttl, "scope": scope, "timeout": timeout}
        return self._lease(SEMAPHORES, name, scope, lambda it: it.semaphore(name, places, **how), places)

    def barrier(self, name: str, parties: int, *, scope: Scope = "federation") -> Barrier:
        """Return a handle of a reusable barrier."""
        return Barrier(self._thread, name, parties, scope)

    @contextmanager
    def _lease(
        self,
        kind: str,
        name: str,
        scope: Scope,
        opened: Callable[[AsyncClient], AbstractAsyncContextManager[AsyncLease]],
        places: int = 1,
    ) -> Iterator[Lease]:
        with once(self, threading.get_ident(), f"{kind}{name}", scope, places), self._thread.entered(opened) as lease:
            yield Lease(self._thread, lease)
            if lease.is_given_back and not (lease.is_lost or is_exiting()):
                raise LeaseLostError("the client was closed, and released it: close the client after the block")

    def counter(self, name: str, *, scope: Scope = DEFAULT_SCOPE) -> Counter:
        """Return a replicated counter that many programs can add to concurrently."""
        return Counter(self._thread, name, scope)

    def queue[T = Any](self, name: str, kind: TypeForm[T] = ANYTHING, *, scope: Scope = "federation") -> Queue[T]:
        """Return a handle of a durable job queue."""
        return Queue(self._thread, name, scope, kind)

    @property
    def state(self) -> Keys:
        """The replicated key-value store."""
        return Keys(self._thread)


class Lease(_Blocking):
    """A held lock. `token` is its fencing token: larger than that of every earlier holder of the same lock."""

    def __init__(self, thread: ClientThread, lease: AsyncLease) -> None:
        super().__init__(thread)
        self.token = lease.token
        self._lease = lease

    @property
    def left_s(self) -> float:
        """Seconds for which the lock is certainly held, even without a renewal. 0 if it is lost."""
        return self._lease.left_s  # it asks the clock of an asyncio loop, which any thread may do


class Barrier(_Blocking):
    """A reusable distributed barrier.

    Example::

        with ThreadPoolExecutor(3) as threads:  # usually, each worker is a program of its own
            order = threads.map(lambda _: client.barrier("load", 3).wait(timeout=60), range(3))
            assert sorted(order) == [0, 1, 2]
    """

    def __init__(self, thread: ClientThread, name: str, parties: int, scope: Scope) -> None:
        super().__init__(thread)
        self._name = name
        self._parties = parties
        self._scope: Scope = scope

    def wait(self, timeout: float | None = None) -> int:
        """Wait until `parties` programs wait at the barrier."""
        return self._thread.run(
            lambda client: client.barrier(self._name, self._parties, scope=self._scope).wait(timeout)
        )


class Counter(_Blocking):
    """A PN-counter (CRDT) that many programs add to."""

    def __init__(self, thread: ClientThread, name: str, scope: Scope) -> None:
        super().__init__(thread)
        self._name = name
        self._scope: Scope = scope

    def add(self, amount: int = 1) -> int:
        """Add an integer, which may be negative, and return the sum as the hub knows it."""
        return self._thread.run(lambda client: client.counter(self._name, scope=self._scope).add(amount))

    def get(self) -> int:
        """Return the sum as the hub knows it."""
        return self._thread.run(lambda client: client.counter(self._name, scope=self._scope).get())


class Queue[T = Any](_Blocking):
    """A durable job queue with at-least-once delivery."""

    def __init__(self, thread: ClientThread, name: str, scope: Scope, kind: TypeForm[T]) -> None:
        super().__init__(thread)
        self._name = name
        self._scope: Scope = scope
        self._kind = kind

    def put(
        self,
        *payloads: T,
        key: str = "",
        id: str | None = None,
        delay: float = 0.0,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        """Enqueue jobs, and return when a quorum of hubs has stored them."""
        how: dict[str, Any] = {"key": key, "id": id, "delay": delay, "headers": headers}
        self._thread.run(lambda client: client.queue(self._name, self._kind, scope=self._scope).put(*payloads, **how))

    def bind(self, pattern: str) -> None:
        """Make a job of each at-least-once message whose topic matches, until `unbind`."""
        self._thread.run(lambda client: client.queue(self._name, scope=self._scope).bind(pattern))

    def unbind(self, pattern: str) -> None:
        """Remove a binding, if it exists. The queue keeps its jobs."""
        self._thread.run(lambda client: client.queue(self._name, scope=self._scope).unbind(pattern))

    def work(self, *, within: float = 30.0, attempts: int = 5, ahead: int = 1, until_empty: bool = False) -> Jobs[T]:
        """Consume jobs as a worker. Threads may share the iterator."""

        async def work(client: AsyncClient) -> AsyncJobs[T]:
            queue = client.queue(self._name, self._kind, scope=self._scope)
            return queue.work(within=within, attempts=attempts, ahead=ahead, until_empty=until_empty)

        return as_blocking(self._thread.run(work), partial(Jobs, self._thread))


class Job[T = Any](_Blocking):
    """A delivered job: `payload`, `attempt`, `key`, `headers`, `identity`, `failure` and `topic`, as if async."""

    def __init__(self, thread: ClientThread, job: AsyncJob[T]) -> None:
        super().__init__(thread)
        self.payload = job.payload
        self.attempt = job.attempt
        self.key = job.key
        self.identity = job.identity
        self.headers = job.headers
        self.failure = job.failure
        self.topic = job.topic
        self._job = job

    @property
    def left_s(self) -> float:
        """Seconds until the visibility timeout ends, and another worker may get the job."""

        async def left_s(_: AsyncClient) -> float:
            return self._job.left_s

        return self._thread.run(left_s)

    def ack(self) -> None:
        """Acknowledge the job, and return when the pool has committed that."""
        self._run(lambda _: self._job.ack())

    def nak(self, delay: float = 0.0, *, reason: str = "") -> None:
        """Reject the job: it is redelivered, after `delay` seconds at the earliest."""
        self._run(lambda _: self._job.nak(delay, reason=reason))

    def extend(self) -> None:
        """Restart the visibility timeout. Raises `ConflictError` if another worker has the job."""
        self._run(lambda _: self._job.extend())


class Each[V](_Blocking):
    """A blocking iterator over an async one."""

    def __init__(self, thread: ClientThread, items: AsyncIterator[V]) -> None:
        super().__init__(thread)
        self._items = items

    def __iter__(self) -> Iterator[V]:
        return Each(self._thread, aiter(self._items)) if self._process == getpid() else self

    def __next__(self) -> V:
        try:
            item: V = self._run(lambda client: unless_caller_left(partial(anext, self._items)))
            return item
        except CallerLeftError:
            raise GeneratorExit from None
        except StopAsyncIteration:
            raise StopIteration from None


class Jobs[T = Any](Each[Any]):
    """An iterator over jobs, which threads may share. After a `with`, all prefetched jobs are back in the queue."""

    _items: AsyncJobs[T]

    def __iter__(self) -> Iterator[Job[T]]:
        def blocking(job: AsyncJob[T]) -> Job[T]:  # it keeps `self` from returning the prefetched jobs
            return Job(self._thread, job)

        return map(blocking, super().__iter__()) if self._process == getpid() else self

    def __next__(self) -> Job[T]:
        return Job(self._thread, super().__next__())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        if self._process == getpid() and not self._items.is_stopped:  # else they are back, and the client may be closed
            self._thread.run(lambda client: self._items.__aexit__(*error))

    def __del__(self) -> None:
        if self._process == getpid():
            self._thread.post(self._items.close)


class Stream[V](Each[V], Generator[V]):
    """A generator of the items of a stream. It is closed by `close`, after a `with`, or when it is dropped."""

    _items: AsyncStream[V]

    def __iter__(self) -> Iterator[V]:  # type: ignore[override]
        return map(next, repeat(self))  # without `close`, which a dropped `yield from` would call

    def __next__(self) -> V:
        self._items._reader.is_main_thread = threading.get_ident() == threading.main_thread().ident
        return super().__next__()

    def __enter__(self) -> Self:
        self._run(lambda _: self._items.__aenter__())
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        """Cancel the handler, and free its slot. The stream yields no more items.

        Example::

            def count(up_to: int) -> Iterator[int]:
                yield from range(up_to)

            client.serve("numbers", count)
            numbers = client.stream("numbers", 1_000_000, item=int)
            assert next(numbers) == 0
            numbers.close()
        """
        if self._process == getpid() and self._thread.takes_calls:
            with suppress(UnavailableError):  # the client closes, and its streams with it
                self._run(lambda _: self._items.aclose())
        else:
            self.__del__()

    def send(self, value: None, /) -> V:
        """Return the next item. A handler takes no values.

        :meta private:
        """
        check_nothing_sent(value)
        return next(self)

    def throw(self, kind: Any, error: Any = None, trace: Any = None, /) -> V:
        """Close the stream, and raise the exception. The handler does not see it.

        :meta private:
        """
        self.close()
        return Generator.throw(self, kind, error, trace)

    def __del__(self) -> None:
        if self._process == getpid():
            self._thread.post(self._items._close)


class _Watching[V](Each[V]):
    _items: Any

    def __init__(self, thread: ClientThread, items: AsyncIterator[V]) -> None:
        super().__init__(thread, items)
        self._run = thread.run  # a child that was forked looks by its own client

    def __iter__(self) -> Self:
        return self

    @property
    def gaps(self) -> int:
        """The number of times that values or changes may have been missed."""
        return int(self._items.gaps)


class Watch[V](_Watching[V]):
    """An iterator over the values of one key."""

    _items: AsyncWatch[V]

    @property
    def entry(self) -> StateEntry | None:
        """The `StateEntry` of the last value, or None if the key does not exist."""
        return self._items.entry


class PrefixWatch[T = Any](_Watching[StateChange[T]]):
    """Changes of keys, for one `for`. `gaps` is as `mpreg_client` has it."""


class Keys(_Blocking):
    """The replicated key-value store: `client.state`."""

    put = _blocking(HubKeys.put, attrgetter("state"))
    take = _blocking(HubKeys.take, attrgetter("state"))
    get = _blocking(HubKeys.get, attrgetter("state"))
    delete = _blocking(HubKeys.delete, attrgetter("state"))
    list = _blocking(HubKeys.list, attrgetter("state"))
    scan = _blocking(HubKeys.scan, attrgetter("state"))
    renew = _blocking(HubKeys.renew, attrgetter("state"))

    @property
    def default_scope(self) -> Scope:
        """The scope of a call that names none."""

        async def read(client: AsyncClient) -> Scope:
            return client.state.default_scope

        scope: Scope = self._run(read)
        return scope

    def watch[T = Any, D = Never](
        self, key: str, kind: TypeForm[T] = ANYTHING, *, default: D = NOTHING, scope: Scope = DEFAULT_SCOPE
    ) -> Watch[T | D]:
        """Watch a key: yield its current value, then each new one."""
        return Watch(self._thread, AsyncWatch(self._look, key, kind, default, scope))

    def watch_prefix[T = Any](
        self, prefix: str, kind: TypeForm[T] = ANYTHING, *, scope: Scope = DEFAULT_SCOPE
    ) -> PrefixWatch[T]:
        """Watch all keys with a prefix: yield the current entries, then each change."""
        return PrefixWatch(self._thread, AsyncPrefixWatch(self._look, prefix, kind, scope))

    async def _look(self, call: WatchCall) -> WatchAnswer:
        return await self._thread.client.state.look(call)  # after a fork, that is another client
