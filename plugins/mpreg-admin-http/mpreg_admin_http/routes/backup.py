"""Routes for the backup and restore of a pool, and for recovery from a lost quorum."""

from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import BUILT_IN_ONLY, AnyCall, Rule
from mpreg_admin_http.asgi.sse import EventStream, Sink, frame
from mpreg_admin_http.messages import Input, Name, Nothing
from mpreg_client.federation import LOCKS
from mpreg_client.wire.jobs import CopiedJob
from mpreg_core import CatchUp, Json, Scope
from mpreg_core.limits import NAME_CHARACTERS_MAX
from mpreg_node.security.record import AccessRules

Natural = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
JobNumber = Annotated[int, Meta(ge=-(1 << 63), le=(1 << 63) - 1)]
"""The id of a job. That of a dead letter is negative."""


class PoolQuery(Input, frozen=True):
    """A pool of this node, such as `global` or `local:hub-1`."""

    pool: Name


class JobRow(CopiedJob, frozen=True, array_like=True, gc=False):
    """A job, as a line of the copy has it."""

    id: JobNumber


class RestoreBody(Input, frozen=True):
    """A step of a restore. `begin` gives the `epoch` that all further steps name.

    `put` writes `keys`: the scope, the path and the version of each, as a line of the copy has them. `end` says by
    `source` what the pool was restored from. `jobs` puts the `jobs` of a line, with its `memory`. `access`
    puts the revocations and the roles of the line `access` in force at all nodes. `check` changes nothing:
    it refuses the `keys` and `jobs` that those steps would refuse.
    """

    pool: Name
    step: Literal["check", "begin", "put", "end", "jobs", "access"]
    epoch: Natural = 0
    keys: tuple[tuple[Scope, str, bytes], ...] = ()
    source: Json = None
    jobs: tuple[JobRow, ...] = ()
    memory: str = ""
    access: tuple[AccessRules, ...] = ()


class RestoreAnswer(Struct, frozen=True):
    """`missed`: the number of keys that can take the backup's version only after `end`. Put them again then.

    `needs` answers `check`. For each limit, it has how much the checked data takes, and how much is left. So does
    `other_bindings`, with the queue and the pattern of each binding of the pool that is not among the checked keys.
    """

    epoch: int
    missed: int = 0
    needs: dict[str, tuple[int, int]] = {}
    other_bindings: list[tuple[str, str]] = []


class DifferentAnswer(Struct, frozen=True):
    """The other members that do not hold the same keys and values as this node. The value says why.

    `failed`: the member is away. `unable`: it has no part in restores, because it lacks the plugin `backup`.
    """

    members: dict[str, str]


class QuorumAnswer(Struct, frozen=True):
    """Whether a pool decides, and its voters with their status.

    `newest_ms` is about when the newest decision or restore was made that this node knows, in wall-clock milliseconds.
    `catch_up` is how far this node has come, if it is known to lack a part of the pool's state.
    `lacks_restored_keys` is true while it may not have all keys of the last restore.
    `has_vote` is false at a learner, which may lack decisions without knowing it, as after a restart.
    `can_tell` is false if this node catches up, and no other member has said whether the pool decides.
    """

    pool: str
    decides: bool
    voters: dict[str, str]
    newest_ms: int
    catch_up: CatchUp | None = None
    lacks_restored_keys: bool = False
    has_vote: bool = True
    can_tell: bool = True


def _backup(call: Call[Any, Any]) -> Any:
    """Return the feature `backup`. Raises `NotFoundError` if the node lacks it."""
    return call.node.feature("backup")


async def copy(call: Call[PoolQuery, Nothing]) -> EventStream:
    backup, pool = _backup(call), call.query.pool

    async def source(sink: Sink) -> None:
        async for line in backup.copy(pool, sink.open):
            await sink.write(frame(line))

    return call.stream(source)


async def restore(call: Call[Nothing, RestoreBody]) -> RestoreAnswer:
    backup, body = _backup(call), call.body
    if body.step == "check":
        needs = await backup.check(body.pool, body.keys, body.memory, body.jobs)
        return RestoreAnswer(body.epoch, needs=needs, other_bindings=backup.other_bindings(body.pool, body.keys))
    if body.step == "access":
        for rules in body.access:
            await call.node.feature("security").changes.restore(rules)
        return RestoreAnswer(body.epoch)
    if body.step == "begin":
        return RestoreAnswer(await backup.begin(body.pool))
    if body.step == "put":
        return RestoreAnswer(body.epoch, await backup.put_back(body.pool, body.epoch, body.keys))
    if body.step == "jobs":
        await backup.put_jobs_back(body.pool, body.memory, body.jobs)
        return RestoreAnswer(body.epoch)
    await backup.end(body.pool, body.epoch, body.source)
    return RestoreAnswer(body.epoch)


async def different(call: Call[PoolQuery, Nothing]) -> DifferentAnswer:
    return DifferentAnswer(await _backup(call).others(call.query.pool))


async def quorum(call: Call[PoolQuery, Nothing]) -> QuorumAnswer:
    return QuorumAnswer(**await _backup(call).losses(call.query.pool))


async def recover(call: Call[PoolQuery, Nothing]) -> QuorumAnswer:
    return QuorumAnswer(**await _backup(call).recover(call.query.pool))


async def _check_copy(call: AnyCall) -> None:
    """A copy has all keys, locks, jobs and service policies. Only a wildcard matches `#`: try it at each length."""
    access = call.access
    access.require("read", "")
    access.require("read", LOCKS)
    access.require("dequeue", "")
    names = ("#" + ".#" * more for more in range(NAME_CHARACTERS_MAX // 2))
    access.require("discover", next((it for it in names if not access.decide("discover", it).is_allowed), "#"))


_EVERYTHING = Rule('`read`, `lock` and `dequeue` for `""`, and `call` or `serve` for `#`', _check_copy)

ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/api/backup", role="operator", handler=copy, query=PoolQuery, body=Nothing,
        response=str, stream=True, resumes=False, summary="A copy of a pool's state. Each event is a line of the file.",
        rule=_EVERYTHING,
    ),
    Route(
        method="POST", path="/admin/restore", role="admin", handler=restore, query=Nothing, body=RestoreBody,
        response=RestoreAnswer, summary="A step of a restore. `mpreg restore` does all of them.", rule=BUILT_IN_ONLY,
    ),
    Route(
        method="GET", path="/api/backup/differences", role="viewer", handler=different, query=PoolQuery, body=Nothing,
        response=DifferentAnswer, summary="The members of a pool that do not hold the same state as this node.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="GET", path="/api/quorum", role="viewer", handler=quorum, query=PoolQuery, body=Nothing,
        response=QuorumAnswer, summary="Whether a pool has a quorum, and the state of its voters.", rule=BUILT_IN_ONLY,
    ),
    Route(
        method="POST", path="/admin/recover", role="admin", handler=recover, query=PoolQuery, body=Nothing,
        response=QuorumAnswer, summary="Recovers a pool from a permanent loss of quorum. 409: it still has a quorum.",
        rule=BUILT_IN_ONLY,
    ),
)  # fmt: skip
