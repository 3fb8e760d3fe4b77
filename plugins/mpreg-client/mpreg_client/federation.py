"""`Federation`: the protocol that `Client` and `Node` share. Locks, counters and the catalog are built on it here."""

import os
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from functools import cached_property, partial
from typing import TYPE_CHECKING

import anyio

from mpreg_client.arguments import check_texts, explains_wrong_calls
from mpreg_client.leases import Lease, held
from mpreg_client.semaphores import SEMAPHORES, place
from mpreg_client.service_watch import ServiceWatch
from mpreg_client.state import KeyValueBase
from mpreg_client.wire.catalog import SERVICES_LISTED
from mpreg_core.api.catalog import Catalog, InstanceStatus, Service
from mpreg_core.api.clusters import Candidate, Cluster, Coordinates
from mpreg_core.api.members import MemberSeen
from mpreg_core.api.messages import MessagesApi, T, TypeForm, Value
from mpreg_core.api.state import ANYTHING, DEFAULT_SCOPE, Decision, Scope
from mpreg_core.errors import InvalidInputError, NotFoundError

if TYPE_CHECKING:
    from mpreg_client.barriers import Barrier
    from mpreg_client.queues import Queue, QueueChannel

LOCKS, LEADERS = "mpreg.locks/", "mpreg.leaders/"
"""Prefixes of the keys of locks and leader elections."""


PLACES_MAX = 1_000
"""Most permits of a semaphore, and most parties of a barrier."""

_held: dict[tuple[int, int, str, Scope], int] = {}
"""(client or node, task or thread, key, scope) -> how often that lock or semaphore is held."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_held.clear)  # they stay with the parent


@contextmanager
def once(owner: object, worker: int, key: str, scope: Scope, places: int = 1) -> Iterator[None]:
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
    """The operations that a `Client` and an embedded node share. A function can take either:

        async def nightly(federation: Federation) -> None:
            async with federation.lock("nightly"): ...

    Both take the same arguments, give the same results and raise the same errors. It also has the methods of
    `MessagesApi`. `name` is what others see as the holder of a lock.
    """

    name: str

    @property
    @abstractmethod
    def state(self) -> KeyValueBase:
        """The replicated keys."""

    # Subclasses of release 0.1.0 lack the methods that raise `NotImplementedError`, so those are not abstract.

    async def propose(self, key: str, value: Value, *, scope: Scope = DEFAULT_SCOPE, timeout: float = 10.0) -> Decision:
        """Have the pool of a scope decide on a value. The result's `status` is `committed` or `rejected`.

        Raises `NoQuorumError` if too few voters answer in time.
        """
        raise NotImplementedError

    async def fetch_members(self) -> Sequence[MemberSeen]:
        """Return the members of the node's pools, by pool and id. A client asks its hub."""
        raise NotImplementedError

    # services

    async def discover(self, service: str, *, near: Coordinates | None = None, limit: int = 10) -> Sequence[Candidate]:
        """Return the instances of a service in the order in which requests try them; with `near`, from that place."""
        raise NotImplementedError

    async def register(self, cluster: Cluster) -> Cluster:
        """Register an application that takes requests over HTTP, or change it. Raises `InvalidInputError`."""
        raise NotImplementedError

    async def deregister(self, cluster: str) -> None:
        """Remove a registered cluster. Raises `NotFoundError`."""
        raise NotImplementedError

    async def heartbeat(self, cluster: str, *, load: float | None = None, status: str | None = None) -> Cluster:
        """Report that a registered cluster is alive. Raises `NotFoundError`."""
        raise NotImplementedError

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
        """One page of the catalog: `limit` services after the name `after`, and the nodes that did not answer.

        The other arguments and the errors are those of `services`.
        """
        raise NotImplementedError

    async def services(
        self, name: str = "", *, tags: Sequence[str] = (), region: str = "", status: InstanceStatus | None = None
    ) -> Sequence[Service]:
        """The services of the whole federation, each with its instances, the nearest available one first.

        `name` is that of one service, or the id of one instance. Only instances are listed that have all `tags`, each
        given as `name` or `name=value`, and the `region` and the `status`. Raises `NotFoundError` for a name, a tag or
        a region that is unknown.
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
        """
        yield ServiceWatch(partial(self.services, name, tags=tags, region=region, status=status), is_one=bool(name))

    # locks, counters and queues

    def lock(
        self, name: str, *, ttl: float = 15.0, scope: Scope = "federation", timeout: float | None = None
    ) -> AbstractAsyncContextManager[Lease]:
        """Hold a distributed lock while the context is open. Waiters get it in FIFO order. The context gives the
        `Lease`.

        If the lease is lost, the body is cancelled, at the latest nine tenths of `ttl` after the last renewal, and the
        context raises `LeaseLostError`. If the holder dies, the lock is free after `ttl` seconds. If another program
        holds it for `timeout` seconds, it raises `ExistsError`; if no hub answers, another error. `timeout=0` only
        tries the lock.
        """
        return self._lease(LOCKS, name, ttl, scope, timeout)

    def lead(
        self, name: str, *, ttl: float = 5.0, scope: Scope = "federation", timeout: float | None = None
    ) -> AbstractAsyncContextManager[Lease]:
        """Run a leader election: the body runs in one program of the scope at a time.

        It works as `lock` does, in a namespace of its own and with a shorter `ttl`. So a dead leader is replaced
        sooner, and a partitioned one steps down sooner.
        """
        return self._lease(LEADERS, name, ttl, scope, timeout)

    def semaphore(
        self, name: str, places: int, *, ttl: float = 15.0, scope: Scope = "federation", timeout: float | None = None
    ) -> AbstractAsyncContextManager[Lease]:
        """Hold one of `places` permits of a distributed semaphore while the context is open.

        It waits for its turn and a free permit, so `timeout` must be above 0. All else is as with `lock`. All programs
        should pass the same `places`.
        """
        _check_number("places", places)
        return self._place(name, places, scope, self._leases(name, ttl, scope, timeout), timeout)

    def barrier(self, name: str, parties: int, *, scope: Scope = "federation") -> "Barrier":
        """Return a barrier: its `wait` returns in all programs once `parties` of them wait."""
        from mpreg_client.barriers import Barrier

        _check_number("parties", parties)
        return Barrier(self.state, name, parties, scope, self._leases(name, 15.0, scope))

    @asynccontextmanager
    async def _lease(
        self, kind: str, name: str, ttl_s: float, scope: Scope, timeout_s: float | None
    ) -> AsyncIterator[Lease]:
        make = self._leases(name, ttl_s, scope, timeout_s or None)
        with once(self, anyio.get_current_task().id, kind + name, scope):
            async with held(make(kind + name), timeout_s) as lease:
                yield lease

    @asynccontextmanager
    async def _place(
        self, name: str, places: int, scope: Scope, make: Callable[[str], Lease], timeout_s: float | None
    ) -> AsyncIterator[Lease]:
        with once(self, anyio.get_current_task().id, SEMAPHORES + name, scope, places):
            async with place(self.state, name, places, scope, make, timeout_s) as lease:
                yield lease

    def _leases(self, name: str, ttl_s: float, scope: Scope, timeout_s: float | None = None) -> Callable[[str], Lease]:
        """Return a factory of leases by key. Raises `InvalidInputError`."""
        check_texts(name=name)
        if not name:
            raise InvalidInputError("expected a name, got an empty string", where="name")
        if timeout_s is not None and not (isinstance(timeout_s, int | float) and timeout_s > 0):
            raise InvalidInputError(f"expected a timeout over 0 s, or None, got {timeout_s!r:.80}")
        if not isinstance(ttl_s, int | float):
            raise InvalidInputError(f"expected a time to live in seconds, got {ttl_s!r:.80}", where="ttl")
        return lambda key: Lease(self.state, key, self.name, ttl_s, scope)

    def counter(self, name: str, *, scope: Scope = DEFAULT_SCOPE) -> "Counter":
        """Return a replicated counter that many programs can add to concurrently."""
        return Counter(self.state, name, scope)

    def queue(self, name: str, kind: TypeForm[T] = ANYTHING, *, scope: Scope = "federation") -> "Queue[T]":
        """Return a durable job queue, which the hubs of a scope replicate. The nodes need `mpreg-queues`.

        With `queue("mail", Letter)`, each job is a `Letter`, for producers and for workers.
        """
        from mpreg_client.queues import Queue  # most programs need none

        return Queue(self._queue_channel, name, scope, kind)

    @cached_property
    def _queue_channel(self) -> "QueueChannel":
        from mpreg_client.queues import QueueChannel

        return QueueChannel(self.request)


def _check_number(name: str, number: int) -> None:
    if not (isinstance(number, int) and 1 <= number <= PLACES_MAX):
        raise InvalidInputError(f"expected 1 to {PLACES_MAX}, got {number!r:.80}", where=name)


@explains_wrong_calls
class Counter:
    """A PN-counter (CRDT). Each node adds to its own share, so no addition waits for others or is lost."""

    def __init__(self, keys: KeyValueBase, name: str, scope: Scope) -> None:
        self._keys = keys
        self._name = name
        self._scope: Scope = scope

    async def add(self, amount: int = 1) -> int:
        """Add an integer, which may be negative, and return the sum as the hub knows it."""
        entry = await self._keys.put(self._name, amount, policy="counter", scope=self._scope)
        return int(entry.value)

    async def get(self) -> int:
        """Return the sum as the hub knows it. Raises `InvalidInputError` if the key holds something other than a
        number.
        """
        try:
            return (await self._keys.get(self._name, int, scope=self._scope)).value
        except NotFoundError:
            return 0
