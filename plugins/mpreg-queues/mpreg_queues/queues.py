"""The queues of a node: the part that a node with `mpreg-queues` has beside those of the core.

A queue belongs to the pool of a scope. If this node is in that pool, it acts itself. Else it asks the hub above.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from msgspec import MsgspecError

from mpreg_client.wire.jobs import (
    PLACES_MAX,
    Call,
    Look,
    Put,
    QueueSeen,
    Seen,
    Settle,
    Take,
    Withdraw,
    answers,
    encode,
    is_idempotent,
    service_of,
)
from mpreg_core import NS_PER_MS, NS_PER_S, Decided, NodeStateChanged, PoolLeft, ReadDone, UnavailableError
from mpreg_core.inside import Feature, FeatureContext, Outcome, PoolStack, Usage, error_of
from mpreg_queues.copies import Copies
from mpreg_queues.desk import NEVER_NS, Desk
from mpreg_queues.options import QueueOptions
from mpreg_queues.records import JOBS, MARKS, MEMORY
from mpreg_queues.waiting import Reply, Taker

ANSWER_NS = 8 * NS_PER_S
"""How long a hub above may take, beside the time that a worker wants to wait."""


class Queues(Feature):
    """The desks of this node's pools. `options` gives those in force."""

    def __init__(self, context: FeatureContext) -> None:
        self._context = context
        self._state = context.state
        self.options: Callable[[], QueueOptions] = QueueOptions
        self.desks: dict[str, Desk] = {}
        self.copies: dict[str, Copies] = {}
        self.events = {
            Decided: self._on_decided,
            ReadDone: self._on_read,
            PoolLeft: self._on_left,
            NodeStateChanged: self._on_life,
        }
        self.timed = (self,)
        self.due_ns = NEVER_NS  # the node reads it at each step, so it is no property

    def _wake(self, at_ns: int) -> None:
        self.due_ns = min(self.due_ns, at_ns)

    def on_deadline(self) -> None:
        for desk in self.desks.values():
            if desk.due_ns <= self._state.now_ns:
                desk.on_deadline()
        self.due_ns = min((desk.due_ns for desk in self.desks.values()), default=NEVER_NS)

    def on_pool(self, stack: PoolStack) -> None:
        self.desks[stack.pool] = Desk(self._state, stack, lambda: self.options(), self._wake)
        self.copies[stack.pool] = Copies(self.desks[stack.pool])

    def _on_left(self, stack: PoolStack, _: PoolLeft) -> None:
        self.copies.pop(stack.pool, None)
        desk = self.desks.pop(stack.pool, None)
        if desk is not None:
            desk.dismiss()

    def _on_decided(self, stack: PoolStack, event: Decided) -> None:
        desk = self.desks.get(stack.pool)
        if desk is not None and event.key == MEMORY:
            self.copies[stack.pool].on_decided(event)
        elif desk is not None and event.key.startswith((JOBS, MARKS)):
            try:
                desk.on_decided(event)
            except (ValueError, MsgspecError):
                self._state.count("mpreg_state_refused_total", code="bad_decree")

    def _on_read(self, stack: PoolStack, event: ReadDone) -> None:
        desk = self.desks.get(stack.pool)
        if desk is not None:
            desk.engine.on_read(event)

    def _on_life(self, _: object, event: NodeStateChanged) -> None:
        """A node that drains sends its workers elsewhere."""
        if event.state == "draining":
            for desk in self.desks.values():
                desk.dismiss()

    def usage(self) -> Sequence[Usage]:
        """The bounds of each pool's queues, and of its longest queue."""
        options, advice = self.options(), "start more workers, for a full queue refuses new jobs"
        found: list[Usage] = []
        for pool, desk in self.desks.items():
            stock, name = desk.stock, f"the queue storage of {pool}"
            pages = sum(bool(place.left) for place in stock.places.values())
            found.append(Usage(name, stock.bytes, options.max_bytes, "bytes", advice))
            found.append(Usage(name, pages, PLACES_MAX, "pages", advice))
            if longest := max(stock.queues.values(), key=lambda queue: queue.count, default=None):
                found.append(Usage(f"the queue {longest.name!r}", longest.count, options.max_jobs, "jobs", advice))
        return found

    def clean(self) -> None:
        for desk in self.desks.values():
            desk.clean()

    # what programs ask

    def act(self, call: Call, answer: Reply) -> "Errand":
        """Do what a program asks. `answer` gets the outcome. Raises `MpregError` if it is clear at once."""
        scopes = self._context.replication.scopes
        above = scopes.above(call.scope)
        if above is None:
            desk = self.desks[scopes.full(call.scope).pool]
            if desk.engine.has_failed:
                message = f"the consensus engine of {desk.engine.pool} has failed at this node; restart the node"
                raise UnavailableError(message, where=self._state.id)
            return Errand(self, desk, self._begin(desk, call, answer))
        wait_ns = call.wait_ms * NS_PER_MS if isinstance(call, Take) else 0
        heard = partial(_heard, answer)
        payload = b"\0" + encode(call)
        request = self._context.requests.ask(
            heard, service_of(call), payload, wait_ns + ANSWER_NS, idempotent=is_idempotent(call), climb=above
        )
        return Errand(self, request=request)

    def _begin(self, desk: Desk, call: Call, answer: Reply) -> Taker | None:
        match call:
            case Put():
                desk.put(call, answer)
            case Take():
                return desk.take(call, answer)
            case Settle():
                desk.settle(call, answer)
            case Withdraw():
                desk.withdraw(call.id, answer)
            case Look():
                answer(Seen(tuple(self.seen(desk))))
        return None

    def seen(self, desk: Desk) -> Iterator[QueueSeen]:
        """The queues of a pool, by name."""
        stock, workers, wall_ms = desk.stock, desk.workers(), self._state.wall_ms
        working: dict[str, int] = {}
        oldest: dict[str, int] = {}
        for place in stock.places.values():
            if place.left:
                name = place.page.queue
                working[name] = working.get(name, 0) + len(place.busy)
                born_ms = min(place.page.jobs[position].born_ms for position in place.left)
                oldest[name] = min(born_ms, oldest.get(name, born_ms))
        for name in sorted({*stock.queues, *workers}):
            queue, busy = stock.queue(name), working.get(name, 0)
            age_s = max(0, wall_ms - oldest.get(name, wall_ms)) / 1000
            waiting = workers.get(name, 0)
            yield QueueSeen(name, desk.engine.pool, queue.count - busy, busy, queue.bytes, waiting, age_s)


class Errand:
    """Something that a program asked for. `cancel`: it waits no longer."""

    def __init__(self, queues: Queues, desk: Desk | None = None, taker: Taker | None = None, request: str = "") -> None:
        self._queues = queues
        self._desk = desk
        self._taker = taker
        self._request = request

    def cancel(self) -> None:
        if self._request:
            self._queues._context.requests.cancel(self._request)
        elif self._desk is not None and self._taker is not None:
            self._desk.leave(self._taker)


def _heard(answer: Reply, outcome: Outcome) -> None:
    """The hub above has answered."""
    reply: Any = outcome.reply
    if reply.code:
        answer(error_of(reply.code, reply.message, reply.where, delivered=reply.delivered))
    else:
        answer(answers.decode(reply.payload[1:]))
