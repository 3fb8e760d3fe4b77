"""Support for hubs of earlier releases: how to recognize their refusals, and the calls to make instead."""

from collections.abc import Awaitable, Callable
from random import uniform

import anyio

from mpreg_client.wire import jobs
from mpreg_client.wire.services import WatchAnswer, WatchCall
from mpreg_core.api.messages import Json
from mpreg_core.api.state import KeysApi, Scope, StateEntry
from mpreg_core.errors import ExistsError, InvalidInputError, MpregError, NotFoundError, WrongVersionError


def lacks_field(error: MpregError, field: str) -> bool:
    """Return True if a node of an older release has refused a call because it does not know a field."""
    return isinstance(error, InvalidInputError) and f"unknown field `{field}`" in error.message


def lacks_service(error: MpregError, service: str) -> bool:
    """Return True if a node of an older release has refused a call because it lacks an internal service."""
    return isinstance(error, NotFoundError) and repr(service) in error.message


def lacks_withdraw(error: MpregError, call: jobs.Call) -> bool:
    """Return True if a hub of an older release has refused a call because it is a `Withdraw`."""
    return isinstance(call, jobs.Withdraw) and isinstance(error, InvalidInputError)


def explain_refusal(error: MpregError, call: jobs.Call) -> MpregError:
    """Return `WrongVersionError` if a hub of an older release does not know a call about queues, else `error`."""
    is_unknown = isinstance(error, InvalidInputError) and error.message.endswith("at `$[0]`")  # the tag
    if is_unknown and isinstance(call, jobs.Bind):
        return WrongVersionError("a hub is too old to bind queues: update it", where=error.where)
    if not (is_unknown and isinstance(call, jobs.StrictPut | jobs.Show | jobs.Remove)):
        return error
    what = "for jobs with headers or a delay" if isinstance(call, jobs.Put) else "to show, requeue or purge jobs"
    return WrongVersionError(f"a hub is too old {what}: update it", where=error.where)


def return_unread_jobs(give_back: Callable[[jobs.Take, list[jobs.End]], None], request: bytes, reply: bytes) -> None:
    """Return the jobs of a cancelled `Take` to a hub that has no `Withdraw`. `request` and `reply` are encoded."""
    take, given = jobs.calls.decode(request[1:]), jobs.answers.decode(reply[1:])
    if isinstance(take, jobs.Take) and isinstance(given, jobs.Given):
        give_back(take, [job.unseen for job in given.jobs])


async def race_for_lock(
    keys: KeysApi, key: str, value: Json, scope: Scope, *, ttl_s: float, timeout_s: float, retry_s: float
) -> StateEntry:
    """Try once to acquire a lock at a hub without wait queues, where the first request wins.

    If the lock is held, sleep for up to `retry_s`, and raise `ExistsError`.
    """
    try:
        return await keys.put(key, value, scope=scope, if_absent=True, timeout=timeout_s, ttl=ttl_s)
    except ExistsError:
        await anyio.sleep(uniform(retry_s / 2, retry_s))
        raise


async def poll_with_fallback(look: Callable[[WatchCall], Awaitable[WatchAnswer]], call: WatchCall) -> WatchAnswer:
    """Run one long poll. Hubs of an older release refuse `seen`, and are asked without it."""
    try:
        return await look(call)
    except InvalidInputError as error:
        if call.seen is None or not lacks_field(error, "seen"):
            raise
    call.seen = None
    return await look(call)
