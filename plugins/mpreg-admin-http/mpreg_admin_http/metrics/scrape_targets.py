"""Finds the metrics port of every node. Member records do not have it, so each node is asked once in a while."""

import time
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

import anyio
import msgspec
from msgspec import Struct

from mpreg_client.wire.services import MEMBERS, SCRAPE_TARGET, MembersCall, to_json
from mpreg_core import MemberSeen, MpregError, NodeApi, NotFoundError, PoolSeen

FRESH_S = 300.0
ASK_S, ASK_ALL_S = 2.0, 5.0
"""Time-outs for one node, and for all. The nodes that are left are asked at the next call."""

CONCURRENCY = 32


class ScrapeTarget(Struct, frozen=True):
    """How Prometheus reaches a node. `port` is 0 if it serves no metrics."""

    port: int = 0
    is_https: bool = False
    tags: dict[str, str] = {}


class Response(NamedTuple):
    """A node's target, when it came, and when that node's status had last changed."""

    target: ScrapeTarget
    at_s: float
    since: float


class ScrapeTargets:
    """The targets of all nodes. One that has never responded is taken to be configured as this node is: `own`."""

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self.own = ScrapeTarget()
        self._known: dict[str, Response] = {}
        self._turn = anyio.Lock()

    async def all(self) -> list[tuple[MemberSeen, ScrapeTarget]]:
        """Return the nodes that have not left, by id. A failed one stays, so that Prometheus reports it as down."""
        async with self._turn:
            members = await self._members()
            self._known = {name: known for name, known in self._known.items() if name in members}
            due = [member for member in members.values() if member.status != "failed" and self._is_due(member)]
            with anyio.move_on_after(ASK_ALL_S):
                async with anyio.create_task_group() as tasks:
                    for _ in range(min(CONCURRENCY, len(due))):
                        tasks.start_soon(self._ask_each, due)
        guess = ScrapeTarget(self.own.port, self.own.is_https)
        return [
            (it, self._known[name].target if name in self._known else guess) for name, it in sorted(members.items())
        ]

    def _is_due(self, member: MemberSeen) -> bool:
        known = self._known.get(member.id)
        return known is None or abs(known.since - member.since) > 1 or time.monotonic() - known.at_s >= FRESH_S

    async def _ask_each(self, due: list[MemberSeen]) -> None:
        while due:
            member = due.pop()
            with suppress(MpregError, msgspec.ValidationError):
                self._known[member.id] = Response(await self._ask(member), time.monotonic(), member.since)

    async def _ask(self, member: MemberSeen) -> ScrapeTarget:
        try:
            reply = await self._node.request(SCRAPE_TARGET, None, target=member.id, timeout=ASK_S, idempotent=True)
        except NotFoundError:
            return ScrapeTarget()  # it has no HTTP server
        return msgspec.convert(reply.payload, ScrapeTarget)

    async def _members(self) -> dict[str, MemberSeen]:
        """Return one record for each node. If several pools have one, a live one wins, because nodes move."""
        found: dict[str, MemberSeen] = {}
        for pool in await self._node.federation():
            for member in pool.members if not pool.unlisted else await self._whole(pool):
                held = found.get(member.id)
                if member.status != "left" and member.host and (held is None or held.status == "failed"):
                    found[member.id] = member
        return found

    async def _whole(self, pool: PoolSeen) -> Sequence[MemberSeen]:
        """Fetch the members of a pool that did not fit into the overview. Raises `MpregError`."""
        members: list[MemberSeen] = []
        call = MembersCall(after=(pool.id, ""))
        while True:
            reply = await self._node.request(MEMBERS, to_json(call), target=pool.seen_by, idempotent=True)
            page = [member for member in msgspec.convert(reply.payload, list[MemberSeen]) if member.pool == pool.id]
            if not page:
                return members
            members += page
            call.after = pool.id, page[-1].id
