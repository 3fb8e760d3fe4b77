"""The encoded result of each query, and the blocking queries that wait for it to change.

All requests with the same query share one result. A change renders it once, and wakes them only if its bytes differ,
or those of the entries that it selects from.

A query includes what its caller may see. A change of the roles drops all results, and wakes all requests.
"""

import re
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field

import anyio
import msgspec

from mpreg_consul.views import Query, Views, service_named
from mpreg_core import InvalidInputError
from mpreg_node import Listener

CACHED_BYTES_MAX, BYTES_PER_RESULT = 64 * 1024 * 1024, 2048
"""At this size, the results without a waiting query are dropped."""

WHOLE_CATALOG_S = 0.1
"""The shortest time between two renderings for the queries that wait for the whole catalog."""

STALE_CHECK_S = 1.0

_MODIFY_INDEX = re.compile(rb'"ModifyIndex": ?[0-9]+')


@dataclass(slots=True)
class Result:
    """`body` has been the answer since `index`. It was rendered from `source`, unless that gave an `error`.
    `subject` is a hash of the entries that it was selected from.

    Each of the `waiters` has a function that delivers a new body, and may keep the encoded response in `response` for
    the next ones. Cancelling a waiter wakes its task.
    """

    body: bytes = b""
    index: int = 0
    subject: int = 0
    error: str = ""
    is_filtered: bool = False
    source: tuple[object, object] = (None, None)
    waiters: dict[anyio.CancelScope, Callable[[], None]] = field(default_factory=dict)
    response: bytes | None = None

    def publish(self, body: bytes, index: int) -> None:
        """Deliver a new body to all waiters first, and wake their tasks only then."""
        self.body, self.index = body, index
        for deliver in self.waiters.values():
            deliver()
        self.response = None
        self.wake()

    def wake(self) -> None:
        """Wake the tasks of all waiters."""
        waiters, self.waiters = self.waiters, {}
        for waiter in waiters:
            waiter.cancel()


def encode(document: object, *, pretty: bool) -> bytes:
    """Return a JSON body."""
    body = msgspec.json.encode(document)
    return msgspec.json.format(body, indent=4) + b"\n" if pretty else body


class Results:
    """The cache of results. Waiters are woken only while `run` runs."""

    def __init__(self, listener: Listener, views: Views) -> None:
        self._listener = listener
        self._catalog = listener.catalog
        self._views = views
        self._roles = listener.roles_version
        self._role_changes = 0  # added to each index: clients ignore an answer whose index has not grown
        self._results: dict[str | None, dict[Query, Result]] = {}  # by lower-case service; None: whole catalog
        self._added_bytes = 0
        self._changed = anyio.Event()

    def get(self, query: Query) -> Result:
        """Return the current result. Raises `InvalidInputError` for its filter."""
        self._follow_roles()
        if self._added_bytes > CACHED_BYTES_MAX:
            self._drop_unwatched()
        results = self._results.setdefault(query.name.lower() if query.is_of_one_service else None, {})
        result = results.get(query)
        if result is None:
            result = results[query] = Result()
            self._added_bytes += BYTES_PER_RESULT + len(repr(query))
        self._update(query, result)
        if result.error:
            raise InvalidInputError(result.error)
        return result

    def waiting(self) -> int:
        """Return the number of blocking queries."""
        return sum(len(result.waiters) for results in self._results.values() for result in results.values())

    async def run(self) -> None:
        """Follow the catalog until cancelled. If it becomes stale, all waiters are woken to report that."""
        self._catalog.observers.append(self._on_change)
        try:
            while True:
                with anyio.move_on_after(STALE_CHECK_S):
                    await self._changed.wait()
                self._changed = anyio.Event()
                self._update_watched((None,))
                if self._catalog.is_stale:
                    self._wake_all()
                await anyio.sleep(WHOLE_CATALOG_S)
        finally:
            self._catalog.observers.remove(self._on_change)

    def _wake_all(self) -> None:
        for results in self._results.values():
            for result in results.values():
                result.wake()

    def _follow_roles(self) -> None:
        before, self._roles = self._roles, self._listener.roles_version
        if before is not self._roles and before != self._roles:
            self._wake_all()
            self._results, self._added_bytes = {}, 0
            self._role_changes += 1

    def _on_change(self, services: Collection[str] | None) -> None:
        self._changed.set()
        self._update_watched(map(str.lower, services) if services is not None else self._results.keys() - {None})

    def _update_watched(self, services: Iterable[str | None]) -> None:
        self._follow_roles()
        for service in services:
            for query, result in self._results.get(service, {}).items():
                if result.waiters:
                    self._update(query, result)

    def _update(self, query: Query, result: Result) -> None:
        catalog = self._catalog
        version = service_named(catalog, query.name) if query.is_of_one_service else catalog.index
        if result.source[0] is version and result.source[1] is catalog.nodes:
            return
        try:
            body, result.error = encode(self._views.render(query), pretty=query.pretty), ""
        except InvalidInputError as error:
            body, result.error = result.body, str(error)
            result.wake()
        result.source, result.is_filtered = (version, catalog.nodes), self._views.is_filtered(query)
        before, result.subject = result.subject, hash(_without_indexes(msgspec.json.encode(self._views.subject(query))))
        if _differ(body, result.body) or (result.subject != before and not result.error):
            self._added_bytes += max(0, len(body) - len(result.body))
            result.publish(body, catalog.index + self._role_changes)

    def _drop_unwatched(self) -> None:
        watched = {name: {q: it for q, it in each.items() if it.waiters} for name, each in self._results.items()}
        self._results, self._added_bytes = {name: each for name, each in watched.items() if each}, 0


def _differ(body: bytes, other: bytes) -> bool:
    return len(body) != len(other) or (body != other and _without_indexes(body) != _without_indexes(other))


def _without_indexes(body: bytes) -> bytes:
    """`ModifyIndex` alone does not count: it also grows with changes of an instance that this answer does not show."""
    return _MODIFY_INDEX.sub(b"", body)
