"""Locks and leader election for callers without the client library, who renew their leases themselves.

They are the same keys and wait queues as those of `mpreg_client.locks`. A node keeps nothing about a holder, so each
call may go to another node of the lock's scope.
"""

from contextlib import suppress
from functools import partial
from secrets import token_hex
from typing import Annotated

import anyio
from msgspec import Meta, Struct, ValidationError, convert

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import Rule, needs
from mpreg_admin_http.messages import Input, Name, Nothing, Wait
from mpreg_client.federation import LEADERS, LOCKS
from mpreg_client.locks.leases import RETRY_S, SLOW, TRY_S_MAX, WAIT, next_wait_s
from mpreg_client.locks.releases import GRANT_S, Release
from mpreg_client.wire.lease_times import DECISION_S_MAX, MARGIN
from mpreg_core import (
    LEASE_S_MAX,
    LEASE_S_MIN,
    ConflictError,
    ExistsError,
    InvalidInputError,
    Json,
    MpregError,
    NoQuorumError,
    NotFoundError,
    Scope,
    StateEntry,
)
from mpreg_core.frames.numbers import Natural
from mpreg_node.features.locks.views import waiting_of

TTLS_S = {LOCKS: 15.0, LEADERS: 5.0}

ATTEMPT_S_MAX = 2.0
"""Longest wait in the queue between two checks that the node does not drain, unless the pool is slow."""

RENEWAL_S_MIN = 3.0


class AcquireBody(Input, frozen=True):
    """`holder` is the name that others see. `ttl` is 15 s for a lock and 5 s for a leader by default.

    `id` identifies this attempt, and must be unique. A call with the same `id`, `holder` and `ttl` gets the same lease
    again, and keeps its place in the queue. So give one if you retry after a lost response.
    """

    holder: Name | None = None
    id: Name | None = None
    ttl: Annotated[float, Meta(ge=LEASE_S_MIN, le=LEASE_S_MAX)] | None = None
    wait: Wait = 0.0
    scope: Scope = "federation"


class LeaseBody(Input, frozen=True):
    """The fencing `token` of a lease."""

    token: Natural
    scope: Scope = "federation"


class ScopeQuery(Input, frozen=True):
    """The scope of the lock."""

    scope: Scope = "federation"


class LeaseAnswer(Struct, frozen=True):
    """A lease. `token` is larger than that of every earlier holder.

    Without a renewal, it is certainly held for `valid_for` seconds from when the request was sent. A renewal extends
    that to 0.9 `ttl` from when the renewal was sent.
    """

    token: int
    ttl: float
    valid_for: float


class HolderAnswer(Struct, frozen=True):
    """The current holder, and its fencing token."""

    holder: str
    token: int


class ReleasedAnswer(Struct, frozen=True):
    """`released` is false if the lease had ended already."""

    released: bool


def _key(prefix: str, name: str) -> str:
    if not name:
        raise InvalidInputError("expected a name, got an empty string", where="name")
    return prefix + name


async def acquire(prefix: str, call: Call[Nothing, AcquireBody]) -> LeaseAnswer:
    body, key, keys = call.body, _key(prefix, call.path["name"]), call.backend.keys
    ttl_s, begun_s = body.ttl or TTLS_S[prefix], anyio.current_time()
    # An equal value renews the lease with its first TTL. So the TTL is in the value, or `valid_for` could be wrong.
    value: Json = {"holder": body.holder or call.identity.subject, "id": body.id or token_hex(8), "ttl": float(ttl_s)}
    release = Release(keys, key, body.scope, value, ttl_s)
    most_s = usual_s = min(WAIT * ttl_s, ATTEMPT_S_MAX)
    end_s = begun_s + body.wait
    try:
        while True:
            call.begin_work()
            asked_s = anyio.current_time()
            wait_s = max(0.0, min(most_s, end_s - asked_s))
            most_s = next_wait_s(wait_s, ttl_s)
            doubt_ends_at, release.doubt_ends_at = release.doubt_ends_at, asked_s + wait_s + GRANT_S
            try:
                entry = await keys.take(key, value, ttl=ttl_s, wait=wait_s, scope=body.scope)
            except MpregError as error:
                if error.definite:
                    release.doubt_ends_at = doubt_ends_at
                # the grant of a free lock takes time, also if the caller waits for no holder
                end_s = begun_s + max(body.wait, TRY_S_MAX if isinstance(error, NoQuorumError) else 0)
                is_over = anyio.current_time() >= end_s
                if is_over or not (error.retryable or isinstance(error, ExistsError)):
                    raise
                most_s, pause_s = (usual_s, 0.0) if isinstance(error, ExistsError) else (most_s, RETRY_S)
                await anyio.sleep(pause_s)
            else:
                is_late = anyio.current_time() - asked_s >= SLOW * ttl_s  # then the next attempt renews it
                if not is_late or asked_s >= begun_s + body.wait:
                    return LeaseAnswer(entry.index, ttl_s, round(asked_s - begun_s + (1 - MARGIN) * ttl_s, 3))
    except BaseException:
        if release.doubt_ends_at and body.id is None:  # with an id, a retry may hold the lock by now
            call.backend.tasks.start_soon(release.run)
        raise


async def renew(prefix: str, call: Call[Nothing, LeaseBody]) -> Nothing:
    key, keys = _key(prefix, call.path["name"]), call.backend.keys
    timeout_s = max(RENEWAL_S_MIN, SLOW * await _ttl_s(call, key, prefix))
    try:
        await keys.renew(key, call.body.token, scope=call.body.scope, timeout=min(timeout_s, DECISION_S_MAX))
    except ConflictError, NotFoundError:
        raise ConflictError(
            f"the lease with the token {call.body.token} has ended: acquire it again", where=key
        ) from None
    return Nothing()


async def _ttl_s(call: Call[Nothing, LeaseBody], key: str, prefix: str) -> float:
    """Return the TTL with which `acquire` has made a lease, or the default if this node does not have it."""
    with suppress(MpregError, ValidationError, KeyError, TypeError):
        return convert(
            (await call.backend.keys.get(key, scope=call.body.scope, consistency="eventual")).value["ttl"], float
        )
    return TTLS_S[prefix]


async def release(prefix: str, call: Call[Nothing, LeaseBody]) -> ReleasedAnswer:
    key, scope, keys = _key(prefix, call.path["name"]), call.body.scope, call.node.state
    with suppress(ConflictError, NotFoundError):
        entry: StateEntry = await keys.get(key, scope=scope, consistency="linearizable")
        if entry.index == call.body.token:
            await keys.delete(key, scope=scope, if_version=entry.version, consistency="linearizable")
            return ReleasedAnswer(True)
    return ReleasedAnswer(False)


async def holder(prefix: str, call: Call[ScopeQuery, Nothing]) -> HolderAnswer:
    key = _key(prefix, call.path["name"])
    try:
        entry: StateEntry = await call.node.state.get(key, scope=call.query.scope, consistency="linearizable")
    except NotFoundError:
        raise NotFoundError("nobody holds it", where=key) from None
    return HolderAnswer(waiting_of(entry.value).program, entry.index)


def _routes(path: str, prefix: str, what: str) -> tuple[AnyRoute, ...]:
    locks = needs("lock", "the name", lambda call: call.path["name"])
    reads = Rule(locks.text, needs("read", "its key", lambda call: prefix + call.path["name"]).check)  # viewers, too
    return (
        Route(
            method="POST", path=f"{path}/acquire", role="operator", handler=partial(acquire, prefix), query=Nothing,
            body=AcquireBody, response=LeaseAnswer, waits=True,
            summary=f"Acquires {what}, after at most `wait` seconds in its queue. 409: another program holds it.",
            rule=locks,
        ),
        Route(
            method="POST", path=f"{path}/renew", role="operator", handler=partial(renew, prefix), query=Nothing,
            body=LeaseBody, response=Nothing, summary=f"Renews the lease of {what}. 409: it has ended.", rule=locks,
        ),
        Route(
            method="POST", path=f"{path}/release", role="operator", handler=partial(release, prefix), query=Nothing,
            body=LeaseBody, response=ReleasedAnswer, summary=f"Releases {what} to the next waiter.", rule=locks,
        ),
        Route(
            method="GET", path=path, role="viewer", handler=partial(holder, prefix), query=ScopeQuery, body=Nothing,
            response=HolderAnswer, summary=f"The holder of {what}, read linearizably. 404: there is none.", rule=reads,
        ),
    )  # fmt: skip


ROUTES: tuple[AnyRoute, ...] = (
    *_routes("/api/locks/{name:path}", LOCKS, "a lock"),
    *_routes("/api/leaders/{name:path}", LEADERS, "a leadership"),
)
