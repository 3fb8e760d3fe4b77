"""Replicated state: read, write, list and watch.

A key may hold slashes. One that ends in `/watch` is read with that slash encoded: `a%2Fwatch`.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import chain, pairwise, takewhile

import anyio
from msgspec import json

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import AnyCall, Rule, shows
from mpreg_admin_http.asgi.sse import EventStream, Sink, frame
from mpreg_admin_http.messages import (
    DeletedAnswer,
    DeleteQuery,
    EntriesAnswer,
    Nothing,
    PutBody,
    StateListQuery,
    StateQuery,
    WatchQuery,
)
from mpreg_client.keys import quorum_hint
from mpreg_core import (
    DEFAULT_SCOPE,
    CompactedError,
    InvalidInputError,
    MpregError,
    NodeApi,
    Scope,
    StateApi,
    StateChange,
    StateEntry,
    UnavailableError,
)
from mpreg_core.limits import STATE_KEY_BYTES_MAX
from mpreg_node.api.access.key_access import (
    PrefixView,
    as_written,
    may_list,
    require_read,
    require_shown,
    require_write,
)
from mpreg_node.api.running_node import RunningNode

PAGE_BYTES_MAX = 4 * 1024 * 1024
"""A list ends with the entry that reaches this size. The next page has the others."""

CHANGES_AT_ONCE = ENTRIES_AT_ONCE = 100
"""Batch sizes, after which a handler yields to other tasks."""

CATCH_UP_RETRY_S = 0.5

LAST = "\U0010ffff"
"""Sorts after every scope."""


def key_of(path: Mapping[str, str]) -> str:
    """The key in the path. Raises `InvalidInputError`."""
    key = path["key"]
    size = len(key.encode(errors="replace"))
    if not 0 < size <= STATE_KEY_BYTES_MAX:
        raise InvalidInputError(f"expected a key of 1 to {STATE_KEY_BYTES_MAX} bytes, got {size}", where="key")
    return key


def scope_of(node: NodeApi, given: Scope) -> Scope:
    """Return the scope that a request names, or the node's default."""
    return node.state.default_scope if given is DEFAULT_SCOPE else given


async def read(call: Call[StateQuery, Nothing]) -> StateEntry:
    scope = scope_of(call.node, call.query.scope)
    entry: StateEntry = await call.node.state.get(key_of(call.path), scope=scope, consistency=call.query.consistency)
    if not call.access.has_role("viewer"):
        require_shown(call.access, entry)
    return entry


async def write(call: Call[StateQuery, PutBody]) -> StateEntry:
    query, body = call.query, call.body
    if body.ephemeral:
        call.begin_work()  # the key would end with the node
    entry = await call.node.state.put(
        key_of(call.path),
        body.value,
        scope=scope_of(call.node, query.scope),
        policy=body.policy,
        if_version=body.if_version,
        if_absent=body.if_absent,
        consistency=query.consistency,
        ttl=body.ttl,
        ephemeral=body.ephemeral,
    )
    return as_written(call.access, entry, body.value)


async def delete(call: Call[DeleteQuery, Nothing]) -> DeletedAnswer:
    query, key = call.query, key_of(call.path)
    scope = scope_of(call.node, query.scope)
    revision = await call.node.state.delete(
        key, scope=scope, if_version=query.if_version, consistency=query.consistency
    )
    return DeletedAnswer(key, True, revision, scope, call.node.state.pool(scope))


async def entries(call: Call[StateListQuery, Nothing]) -> EntriesAnswer:
    """List at most `limit` entries and about `PAGE_BYTES_MAX`. Copies of a key in several scopes share a page."""
    query = call.query
    try:
        await call.node.state.confirm(query.prefix, query.scope, query.consistency)
    except MpregError as error:
        quorum_hint.add_hint(error, quorum_hint.READ)
        raise
    found, revision = call.node.state.iterate(query.prefix, scope=query.scope, after=(query.after, LAST))
    page: list[StateEntry] = []
    size, sees_all = 0, call.access.has_role("viewer")
    for number, entry in enumerate(found, 1):
        if number % ENTRIES_AT_ONCE == 0:
            await call.backend.turn()
        if not (sees_all or may_list(call.access, entry.key)):
            continue
        if page and (len(page) >= query.limit or size >= PAGE_BYTES_MAX) and entry.key != page[-1].key:
            return EntriesAnswer(page, revision, page[-1].key)
        page.append(entry)
        size += len(json.encode(entry))
    return EntriesAnswer(page, revision, None)


async def watch(call: Call[WatchQuery, Nothing]) -> EventStream:
    """Every change once, in order. A frame's id is the revision, which a later watch goes on from.

    In a listing, only the last frame has that id. The others have one that is compacted, so that a stream which breaks
    there begins the listing again. So does a stream whose caller may now read other keys. One that
    resumes after it has lost keys of its view is refused, as it would have been while open.
    """
    key, query, state, ring = key_of(call.path), call.query, call.node.state, call.node.recent
    resumed = _revision(call.last_event_id)
    since = query.since if resumed is None else resumed
    scope = scope_of(call.node, query.scope)
    pool, view = state.pool(scope), PrefixView.of(call.access, key)
    idle: anyio.CancelScope | None = None
    views, watched = call.backend.watch_views, (call.identity.subject, call.identity.claimed, key, scope)
    former = views.at(watched, resumed) if query.prefix and resumed is not None else None
    if former is not None and former != view:
        former.require(call.access, state, key, scope)

    def note_view(revision: int) -> None:
        if query.prefix:
            views.note(watched, view, revision)

    def gone(key: str, revision: int) -> DeletedAnswer:
        return DeletedAnswer(key, True, revision, scope, pool)

    def changes(after: int) -> tuple[Sequence[StateChange], int]:
        found, revision = state.changes(after, key, scope=scope, most=CHANGES_AT_ONCE)
        return [it for it in found if (query.prefix or it.key == key) and may_list(call.access, it.key)], revision

    if since is not None and resumed is None:
        changes(since)  # raises now, while the response can still have an error status

    async def show_all(sink: Sink) -> int:
        """Send the current entries and return the revision. An entry that changes meanwhile follows as a change."""
        found, revision = state.iterate(key, scope=scope)
        note_view(revision)
        if not query.prefix:
            call.access.require("read", key)
            first = next(takewhile(lambda entry: entry.key == key, found), None)
            await sink.write(_frame(first, gone(key, revision)))
            return revision
        seen, compacted = (entry for entry in found if entry.revision <= revision), _compacted_revision(state)
        shown = seen if call.access.has_role("viewer") else await _readable(call, seen)
        await sink.write_all(
            _frame(entry, gone(key, compacted if following is not None else revision))
            for entry, following in pairwise(chain(shown, [None]))
        )
        return revision

    async def catch_up(revision: int) -> None:
        """The stream stays open meanwhile: a browser does not come back after an answer 503."""
        while True:
            try:
                return await state.catch_up(revision, key, scope=scope, is_prefix=query.prefix)
            except UnavailableError:
                await anyio.sleep(CATCH_UP_RETRY_S)

    async def show_again(sink: Sink, oldest: int, revision: int) -> int:
        await sink.write(frame(json.encode({"oldest": oldest, "revision": revision}), event="compacted"))
        return await show_all(sink)

    async def show_anew(sink: Sink) -> int:
        revision = state.iterate(key, scope=scope)[1]
        return await show_again(sink, revision, revision)

    def wake() -> None:
        if idle is not None and query.prefix and PrefixView.of(call.access, key) != view:
            idle.cancel()

    async def source(sink: Sink) -> None:
        nonlocal idle, view
        await sink.open()
        if resumed:
            await catch_up(resumed)
        after, number = since, ring.last
        if after is None:
            after = await show_all(sink)
        elif query.prefix and not call.access.has_role("viewer") and _have_roles_changed(call, after):
            after = await show_anew(sink)
        while True:
            await call.backend.turn()
            before, now = after, PrefixView.of(call.access, key)
            if not query.prefix:
                if not may_list(call.access, key):
                    call.access.require("read", key)
            elif now != view:
                view.require(call.access, state, key, scope)
                view = now
                after = await show_anew(sink)
                continue
            try:
                recent, after = changes(before)
            except CompactedError as error:  # the reader was away, or has fallen behind
                after = await show_again(sink, error.oldest, error.revision)
                continue
            note_view(after)
            await sink.write_all(_frame(change.entry, gone(change.key, change.revision)) for change in recent)
            if after == before:
                with anyio.CancelScope() as idle:
                    await ring.wait(number)
            number = ring.last

    return call.stream(source, wake)


def _have_roles_changed(call: AnyCall, since: int) -> bool:
    return isinstance(call.node, RunningNode) and call.node.role_history.has_changed(call.identity, since)


async def _readable(call: AnyCall, found: Iterable[StateEntry]) -> list[StateEntry]:
    """Filter a listing in turns. Hidden entries fill no batch, so the stream itself would not yield."""
    shown = []
    for number, entry in enumerate(found, 1):
        if may_list(call.access, entry.key):
            shown.append(entry)
        if number % ENTRIES_AT_ONCE == 0:
            await call.backend.turn()
    return shown


def _revision(last_event_id: str) -> int | None:
    """Parse the revision in a `Last-Event-ID`. An invalid one counts as compacted."""
    if not last_event_id:
        return None
    is_number = last_event_id.isascii() and last_event_id.isdigit() and len(last_event_id) < 19
    return int(last_event_id) if is_number else 0


def _compacted_revision(state: StateApi) -> int:
    """Return a revision of this node from which no watch can resume."""
    try:
        state.changes(-1, most=0)
    except CompactedError as error:
        return max(0, error.oldest - 1)
    raise AssertionError("expected a revision of 0 or more")


def _frame(entry: StateEntry | None, gone: DeletedAnswer) -> bytes:
    return frame(json.encode(entry if entry is not None else gone), id=str(gone.revision))


async def _check_read(call: AnyCall) -> None:
    await require_read(call.access, call.node.state, key_of(call.path), scope_of(call.node, call.query.scope))


async def check_write(call: AnyCall, policy: str | None = None) -> None:
    """Raise `ForbiddenError` unless the caller may change the key in the path."""
    await require_write(call.access, call.node.state, key_of(call.path), scope_of(call.node, call.query.scope), policy)


async def _check_watch(call: AnyCall) -> None:
    if not call.query.prefix:
        call.access.require("read", key_of(call.path))


READ = Rule("`read` for the key; for a counter, `count` suffices", _check_read)
_DELETE = Rule("`write` for the key; for a counter, `count`", check_write)
_PUT = Rule(_DELETE.text, lambda call: check_write(call, call.body.policy))
_WATCH = Rule("`read` for the key; with `prefix`, it shows only such keys", _check_watch)

ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/api/state", role="viewer", handler=entries, query=StateListQuery, body=Nothing,
        response=EntriesAnswer, summary="The entries whose key begins with `prefix`.",
        rule=shows("the keys with `read`"),
    ),
    Route(
        method="GET", path="/api/state/{key:path}/watch", role="viewer", handler=watch, query=WatchQuery,
        body=Nothing, response=str, stream=True,
        summary="The entry now, and then each change. 410: `since` is too old.", rule=_WATCH,
    ),
    Route(
        method="GET", path="/api/state/{key:path}", role="viewer", handler=read, query=StateQuery, body=Nothing,
        response=StateEntry, summary="One entry.", rule=READ,
    ),
    Route(
        method="PUT", path="/api/state/{key:path}", role="operator", handler=write, query=StateQuery, body=PutBody,
        response=StateEntry, summary="Writes an entry. 409: it has another version, or exists already.", rule=_PUT,
    ),
    Route(
        method="DELETE", path="/api/state/{key:path}", role="operator", handler=delete, query=DeleteQuery,
        body=Nothing, response=DeletedAnswer, summary="Removes an entry.", rule=_DELETE,
    ),
)  # fmt: skip
