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
    from mpreg_client.queues import Desk, Queue

LOCKS, LEADERS = "mpreg.locks/", "mpreg.leaders/"
"""How the keys of locks and leaders begin."""


PLACES_MAX = 1_000
"""Of one semaphore, and programs at one barrier."""

_held: dict[tuple[int, int, str, Scope], int] = {}
"""How often a lock or a semaphore is held, by the client or node, the task or thread, and the key."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_held.clear)  # they stay with the parent


@contextmanager
def once(owner: object, worker: int, key: str, scope: Scope, places: int = 1) -> Iterator[None]:
    """Raise `InvalidInputError` if a task or a thread would wait for itself: it holds the lock, or all the places."""
    _check_number("places", places)
    mine = id(owner), worker, key, scope
    count = _held.get(mine, 0)
    if count >= places:
        what = "all places of this semaphore" if key.startswith(SEMAPHORES) else "this lock"
        raise InvalidInputError(f"whoever asks holds {what} already, and would wait for itself", where=key)
    _held[mine] = count + 1
    try:
        yield
    finally:
        if (count := _held.pop(mine, 0)) > 1:
            _held[mine] = count - 1


class Federation(MessagesApi, ABC):
    """What a program can do in a federation, with a `Client` or with a node that it runs. Functions can take either:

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
        """What `services` gives: first as it is, then after each change. With a `name`, that takes about a second.

        A change of traffic, load or round trip alone is none. While the name, a tag or the region is unknown, the list
        is empty. If the hub cannot be asked for a while, the watch waits.
        """
        yield ServiceWatch(partial(self.services, name, tags=tags, region=region, status=status), is_one=bool(name))

    # locks, counters and queues

    def lock(
        self, name: str, *, ttl: float = 15.0, scope: Scope = "federation", timeout: float | None = None
    ) -> AbstractAsyncContextManager[Lease]:
        """Hold a lock while the context is open: of all programs in the scope, one does. Waits until the lock is free.

        If the lock is lost, the body is cancelled, at the latest when nine tenths of `ttl` have passed since the last
        renewal. Then the context raises `LeaseLostError`. If the holder dies, the lock is free after `ttl` seconds.
        If somebody has the lock for `timeout` seconds, it raises `ExistsError`; if no hub answers, another error. With
        `timeout=0`, it does not wait for the lock.
        """
        return self._lease(LOCKS, name, ttl, scope, timeout)

    def lead(
        self, name: str, *, ttl: float = 5.0, scope: Scope = "federation", timeout: float | None = None
    ) -> AbstractAsyncContextManager[Lease]:
        """Lead while the context is open: of all programs in the scope, one does. The same as `lock` under other names.

        A leader that dies is replaced sooner, and one that cannot reach the pool loses its place sooner.
        """
        return self._lease(LEADERS, name, ttl, scope, timeout)

    def semaphore(
        self, name: str, places: int, *, ttl: float = 15.0, scope: Scope = "federation", timeout: float | None = None
    ) -> AbstractAsyncContextManager[Lease]:
        """Hold one of some places while the context is open: of all programs in the scope, at most `places` do.

        Waits until it is this program's turn and a place is free, so `timeout` must be over 0. All else is as with
        `lock`. All programs should name the same number of places.
        """
        _check_number("places", places)
        return self._place(name, places, scope, self._leases(name, ttl, scope, timeout), timeout)

    def barrier(self, name: str, parties: int, *, scope: Scope = "federation") -> "Barrier":
        """Where programs wait for each other: when `parties` of them call `wait`, all go on."""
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
        """What makes the lease of a key. Raises `InvalidInputError`."""
        check_texts(name=name)
        if not name:
            raise InvalidInputError("expected a name, got an empty text", where="name")
        if timeout_s is not None and not (isinstance(timeout_s, int | float) and timeout_s > 0):
            raise InvalidInputError(f"expected a timeout over 0 s, or None, got {timeout_s!r:.80}")
        if not isinstance(ttl_s, int | float):
            raise InvalidInputError(f"expected a time to live in seconds, got {ttl_s!r:.80}", where="ttl")
        return lambda key: Lease(self.state, key, self.name, ttl_s, scope)

    def counter(self, name: str, *, scope: Scope = DEFAULT_SCOPE) -> "Counter":
        """A number that many programs add to at the same time."""
        return Counter(self.state, name, scope)

    def queue(self, name: str, kind: TypeForm[T] = ANYTHING, *, scope: Scope = "federation") -> "Queue[T]":
        """Jobs that the hubs of a scope keep until a worker has done them. The nodes need `mpreg-queues`.

        With `queue("mail", Letter)`, each job is a `Letter`, for those who put it and for those who do it.
        """
        from mpreg_client.queues import Queue  # most programs need none

        return Queue(self._desk, name, scope, kind)

    @cached_property
    def _desk(self) -> "Desk":
        from mpreg_client.queues import Desk

        return Desk(self.request)


def _check_number(name: str, number: int) -> None:
    if not (isinstance(number, int) and 1 <= number <= PLACES_MAX):
        raise InvalidInputError(f"expected 1 to {PLACES_MAX}, got {number!r:.80}", where=name)


@explains_wrong_calls
class Counter:
    """A replicated key that counts. Each node adds for itself, so that no addition waits for others or is lost."""

    def __init__(self, keys: KeyValueBase, name: str, scope: Scope) -> None:
        self._keys = keys
        self._name = name
        self._scope: Scope = scope

    async def add(self, amount: int = 1) -> int:
        """Add a whole number, which may be below 0. Gives the sum as the hub knows it."""
        entry = await self._keys.put(self._name, amount, policy="counter", scope=self._scope)
        return int(entry.value)

    async def get(self) -> int:
        """The sum as the hub knows it. Raises `InvalidInputError` if the key holds another value than a number."""
        try:
            return (await self._keys.get(self._name, int, scope=self._scope)).value
        except NotFoundError:
            return 0
