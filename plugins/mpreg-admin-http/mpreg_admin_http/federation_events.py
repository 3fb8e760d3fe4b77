"""Recent events of the other hubs, for the dashboard's feed.

A node has events only for its own pools. So this polls the event rings of the hubs that report the other pools, with
the call that clients use. It polls only when somebody reads, and all readers share the result.
"""

import time
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf

import anyio
import msgspec

from mpreg_client.wire.services import EVENTS, EventsAnswer, EventsCall
from mpreg_core import MpregError, NodeApi, NodeId, PoolId
from mpreg_core.api.members import Happening

KEPT_MAX = 500
EVENT_BYTES_MAX = 4096

HUBS_PER_POLL_MAX = 16
"""Hubs whose pools have changed come first. In a larger federation, the others take turns."""

PAGES_PER_POLL_MAX = 8
POLL_S = 5.0
"""Least time between two polls of a hub whose pools have not changed."""

TIMEOUT_S = 2.0
SILENT_S = 10.0
"""A hub whose last report is older is not polled."""

KINDS = (
    "BreakerChanged", "ClusterChanged", "ClusterTakenOver", "CoreFailed", "JoinRefused", "MemberChanged",
    "NameConflict", "ParentChanged", "RegionContested", "StorageFailed", "StrategyFailed", "SuccessionChanged",
)  # fmt: skip
"""The events that matter beyond their pool."""


@dataclass(slots=True)
class _Cursor:
    """The progress at one hub. `changed_at` is the latest change in its pools when it was last polled."""

    last: str = "all"  # an id that no node gave out: start with the oldest event
    polled_s: float = -inf
    changed_at: float = -inf


class FederationEvents:
    """The last `KEPT_MAX` events of other hubs."""

    def __init__(self) -> None:
        self._cursors: dict[NodeId, _Cursor] = {}
        self._events: dict[bytes, Happening] = {}
        self._polling = anyio.Lock()

    async def read(self, node: NodeApi) -> list[Happening]:
        """Poll the hubs that are due, and return all events, oldest first. An unreachable hub is skipped."""
        if not self._polling.locked():  # else another reader polls, and this one does not queue up behind it
            async with self._polling:
                await self._poll_due(node)
        return sorted(self._events.values(), key=lambda each: each.at)

    async def _poll_due(self, node: NodeApi) -> None:
        me, changes, pools = node.status().node.id, dict[NodeId, float](), dict[NodeId, set[PoolId]]()
        for pool in await node.federation():
            if pool.seen_by != me and time.time() - pool.at < SILENT_S:
                pools.setdefault(pool.seen_by, set()).add(pool.id)
                changes[pool.seen_by] = max([changes.get(pool.seen_by, 0.0), *(each.since for each in pool.members)])
        cursors = self._cursors = {hub: self._cursors.get(hub) or _Cursor() for hub in changes}
        now_s = time.monotonic()
        changed = {hub for hub, cursor in cursors.items() if cursor.changed_at != changes[hub]}
        due = [hub for hub, cursor in cursors.items() if hub in changed or now_s - cursor.polled_s >= POLL_S]
        due.sort(key=lambda hub: (hub not in changed, cursors[hub].polled_s, -changes[hub]))
        async with anyio.create_task_group() as tasks:
            for hub in due[:HUBS_PER_POLL_MAX]:
                cursors[hub].polled_s, cursors[hub].changed_at = now_s, changes[hub]
                tasks.start_soon(self._poll, node, hub, pools[hub])
        self._events = dict(sorted(self._events.items(), key=lambda item: item[1].at)[-KEPT_MAX:])

    async def _poll(self, node: NodeApi, hub: NodeId, pools: Collection[PoolId]) -> None:
        cursor = self._cursors[hub]
        with anyio.move_on_after(TIMEOUT_S), suppress(MpregError, msgspec.ValidationError):
            for _ in range(PAGES_PER_POLL_MAX):
                call = msgspec.to_builtins(EventsCall(cursor.last))
                reply = await node.request(EVENTS, call, target=hub, timeout=TIMEOUT_S, idempotent=True)
                page = msgspec.convert(reply.payload, EventsAnswer)
                cursor.last = page.last
                if not page.events:
                    return
                for each in filter(partial(_is_news, pools), page.events):
                    at = min(each.at, time.time())  # an event from the future would never be evicted
                    self._events.setdefault(_identity(each), msgspec.structs.replace(each, at=at))


def _is_news(pools: Collection[PoolId], happening: Happening) -> bool:
    """False for routine events. Each member of a pool sees its changes, so only those of the hub's `pools` count."""
    event = happening.event
    if event.get("type") == "MemberChanged" and (happening.pool not in pools or event.get("change") == "updated"):
        return False
    return event.get("type") in KINDS and len(msgspec.json.encode(happening)) <= EVENT_BYTES_MAX


def _identity(happening: Happening) -> bytes:
    """A key that is equal for two reports of one change, if another member reports the pool later."""
    event, member = happening.event, happening.event.get("member")
    if event["type"] == "MemberChanged" and isinstance(member, dict):
        return msgspec.json.encode((happening.pool, event.get("change"), member.get("id"), member.get("incarnation")))
    return msgspec.json.encode(happening)
