"""Tickets prove that a trial request belongs to a swap, which only an admin may start.

Any client with the role `operator` may call a node's services. But a trial makes the node connect to servers that the
request names. So the receiver first checks the ticket with the node that issued it.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from secrets import token_hex

from mpreg_core import ForbiddenError, Json, Request
from mpreg_node import FeatureAccess

IS_WANTED = "mpreg.swap.is-wanted"


class Tickets:
    """Issues this node's tickets, and checks those of other nodes."""

    def __init__(self, access: FeatureAccess) -> None:
        self._node = access.node
        self._wanted: set[str] = set()
        self._checked = ""  # the latest one of another node
        access.serve(IS_WANTED, self._is_wanted)

    @contextmanager
    def ticket(self) -> Iterator[str]:
        """A ticket, as long as the context is open."""
        ticket = f"{self._node.status().node.id}/{token_hex()}"
        self._wanted.add(ticket)
        try:
            yield ticket
        finally:
            self._wanted.discard(ticket)

    async def check(self, ticket: str) -> None:
        """Raise `ForbiddenError` if no node has given this ticket, and what a request raises."""
        if ticket in self._wanted or (ticket and ticket == self._checked):
            return
        by = ticket.partition("/")[0]
        if not by or (await self._node.request(IS_WANTED, ticket, target=by, idempotent=True)).payload is not True:
            raise ForbiddenError("only an admin may swap a strategy, with `mpreg strategy swap`")
        self._checked = ticket

    async def _is_wanted(self, request: Request) -> Json:
        return request.payload in self._wanted
