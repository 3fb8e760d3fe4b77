"""The feature `queues`: one broker for each pool of the node.

A queue belongs to the pool of a scope. If this node is in that pool, its broker handles a call. Otherwise the call is
forwarded to the hub above.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from msgspec import MsgspecError

from mpreg_client.wire.jobs import (
    PLACES_MAX,
    Call,
    Kept,
    Look,
    Put,
    Remove,
    Seen,
    Settle,
    Show,
    Take,
    Withdraw,
    answers,
    encode,
    extra_time_s,
    is_idempotent,
    service_of,
)
from mpreg_client.wire.outcomes import error_of
from mpreg_core import (
    NS_PER_S,
    Decided,
    EngineDiscarded,
    NodeId,
    NodeStateChanged,
    PoolId,
    PoolLeft,
    Principal,
    ReadDone,
    Scope,
    UnavailableError,
)
from mpreg_core.units import NEVER_NS, ns
from mpreg_node import Feature, FeatureContext, Timer
from mpreg_node.crdt.keys import FullKey
from mpreg_node.features.messages.bound_queues import BINDINGS
from mpreg_node.features.requests.lifecycle.request_state import Outcome
from mpreg_node.kernel.context import CounterKey
from mpreg_node.kernel.feature import Problem, Usage
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_queues.administration import remove, show
from mpreg_queues.backup import QueueBackup
from mpreg_queues.broker import QueueBroker
from mpreg_queues.carry_over import CarryOver
from mpreg_queues.intake import MessageIntake
from mpreg_queues.monitoring import dead_letters, problems, statistics, without_worker
from mpreg_queues.options import QueueOptions
from mpreg_queues.records import DELIVERIES_PREFIX, HISTORY_ID_KEY, NO_ORIGINS, PAGE_PREFIX, Origin
from mpreg_queues.waiters import Consumer, Reply

PARENT_TIMEOUT_NS = 8 * NS_PER_S
"""Time limit of a forwarded call, in addition to its `extra_time_s`."""

type KeyVersions = tuple[tuple[FullKey, bytes], ...]
"""Replicated keys as gossip carries them."""


class Queues(Feature, Timer):
    """The brokers and backups of this node's pools, by pool. `options` returns the options in force."""

    def __init__(self, context: FeatureContext) -> None:
        self._context = context
        self._state = context.state
        at_start = context.options.get("queues") or QueueOptions()
        self.options: Callable[[], QueueOptions] = lambda: at_start
        self.brokers: dict[str, QueueBroker] = {}
        self.backups: dict[str, QueueBackup] = {}
        self.bound = context.messages.fanout.bound
        self._carry_over = CarryOver(self._state, self.backups)
        self.events = {
            EngineDiscarded: self._on_discarded,
            Decided: self._on_decided,
            ReadDone: self._on_read,
            PoolLeft: self._on_left,
            NodeStateChanged: self._on_node_state,
        }
        self.timed = (self, self._carry_over)

    def start(self) -> None:
        self._carry_over.start()

    def _wake(self, at_ns: int) -> None:
        self.due_ns = min(self.due_ns, at_ns)

    def on_deadline(self) -> None:
        for broker in self.brokers.values():
            if broker.due_ns <= self._state.now_ns:
                broker.on_deadline()
        self.due_ns = min((broker.due_ns for broker in self.brokers.values()), default=NEVER_NS)

    def on_pool(self, stack: PoolStack) -> None:
        if (retained := self.brokers.get(stack.pool)) is not None:
            retained.dismiss()
        self.brokers[stack.pool] = QueueBroker(self._state, stack, lambda: self.options(), self._wake)
        self.backups[stack.pool] = QueueBackup(self._state, self.brokers[stack.pool])
        self.bound.serve(stack.pool, MessageIntake(self.brokers[stack.pool]).enqueue)

    def _on_discarded(self, stack: PoolStack, _: EngineDiscarded) -> None:
        """Begin with an empty broker, because the next decisions are those of another engine."""
        if stack.pool in self.brokers:
            self._carry_over.add(stack.pool)
            self.on_pool(stack)

    def _on_left(self, stack: PoolStack, _: PoolLeft) -> None:
        if stack is self._state.retained:
            return
        self.bound.serve(stack.pool, None)
        self.backups.pop(stack.pool, None)
        broker = self.brokers.pop(stack.pool, None)
        if broker is not None:
            broker.dismiss()

    def _on_decided(self, stack: PoolStack, event: Decided) -> None:
        broker = self.brokers.get(stack.pool)
        if broker is not None and event.key == HISTORY_ID_KEY:
            self.backups[stack.pool].on_decided(event)
        elif broker is not None and event.key.startswith((PAGE_PREFIX, DELIVERIES_PREFIX)):
            try:
                broker.on_decided(event)
            except (ValueError, MsgspecError) as error:
                self._state.skip_decision(stack.pool, event.key, error)

    def _on_read(self, stack: PoolStack, event: ReadDone) -> None:
        broker = self.brokers.get(stack.pool)
        if broker is not None:
            broker.consensus.on_read(event)

    def _on_node_state(self, _: object, event: NodeStateChanged) -> None:
        """Send waiting workers to other hubs when this node drains."""
        if event.state == "draining":
            for broker in self.brokers.values():
                broker.dismiss()

    def usage(self) -> Sequence[Usage]:
        """Return the use of each pool's queue storage, and of its longest queue."""
        options, advice = self.options(), "start more workers, or purge jobs: a full queue refuses new ones"
        found: list[Usage] = []
        for pool, broker in self.brokers.items():
            job_index, name = broker.job_index, f"the queue storage of {pool}"
            found.append(Usage(name, job_index.bytes, options.max_bytes, "bytes", advice))
            found.append(Usage(name, job_index.pages, PLACES_MAX, "pages", advice))
            if longest := max(job_index.queues.values(), key=lambda queue: queue.count, default=None):
                is_private = bool(self._state.settings.authorization.roles)  # `/health` needs no token
                name = f"the longest queue of {pool}" if is_private else f"the queue {longest.name!r}"
                found.append(Usage(name, longest.count, options.max_jobs, "jobs", advice))
        return found

    def problems(self) -> Sequence[Problem]:
        found = [each for broker in self.brokers.values() for each in problems(broker, self._state.now_ns)]
        return found + self._carry_over.problems()

    def gauges(self) -> Mapping[CounterKey, float]:
        """Return sums by pool: the names of queues are unbounded, and may be private."""
        found: dict[CounterKey, float] = {}
        for pool, broker in self.brokers.items():
            index, labels = broker.job_index, (("pool", pool),)
            found["mpreg_dead_letters", labels] = sum(dead_letters(index).values())
            found["mpreg_jobs_without_worker", labels] = sum(without_worker(index, self._state.now_ns).values())
        return found

    def clean(self) -> None:
        for broker in self.brokers.values():
            broker.clean()

    # For `binder`

    def own_pool(self, scope: Scope) -> PoolId | None:
        """Return the pool of a scope, if this node is in it. Raises as `Scopes.above`."""
        scopes = self._context.replication.scopes
        return scopes.full(scope).pool if scopes.above(scope) is None else None

    def pools(self) -> list[PoolId]:
        return list(self._state.stacks)

    def hubs(self, but: Sequence[PoolId]) -> set[NodeId]:
        """Return the other hubs that take new messages, in all of this node's pools `but` some."""
        members = (it for pool, stack in self._state.stacks.items() if pool not in but for it in stack.table.present())
        return {it.id for it in members if it.tier != "cluster" and not it.draining} - {self._state.id}

    def versions(self, key: str) -> KeyVersions:
        """Return the values or tombstones of a key, in all scopes."""
        scopes, store = self._context.replication.scopes, self._context.replication.store
        return tuple((full, store.payload(full)) for full in scopes.everywhere(key) if store.state(full) is not None)

    def merge(self, versions: KeyVersions, reply: Reply) -> None:
        """Take the keys of a binding from another node, and reply once they are durable."""
        replication = self._context.replication
        replication.merge(self._state.id, [it for it in versions if it[0].key.startswith(BINDINGS)])
        replication.journaled.when_durable(partial(reply, Kept()))

    # Calls of programs

    def act(self, call: Call, reply: Reply, producer: Principal | None = None) -> PendingCall:
        """Start a call of a program. `reply` gets the outcome. Raises `MpregError` if it fails at once."""
        scopes = self._context.replication.scopes
        above = scopes.above(call.scope)
        if above is None:
            broker = self.brokers[scopes.full(call.scope).pool]
            if broker.consensus.has_failed:
                message = f"the consensus engine of {broker.consensus.pool} has failed at this node; restart the node"
                raise UnavailableError(message, where=self._state.id)
            return PendingCall(self, broker, self._begin(broker, call, reply, producer))
        on_reply = partial(_on_parent_reply, reply)
        payload = b"\0" + encode(call)
        request = self._context.requests.ask(
            on_reply,
            service_of(call),
            payload,
            ns(extra_time_s(call)) + PARENT_TIMEOUT_NS,
            idempotent=is_idempotent(call),
            climb=above,
            identity=producer,
        )
        return PendingCall(self, request=request)

    def _begin(self, broker: QueueBroker, call: Call, reply: Reply, producer: Principal | None) -> Consumer | None:
        match call:
            case Put():
                origins = dict.fromkeys((job.id for job in call.jobs), Origin(producer)) if producer else NO_ORIGINS
                broker.put(call, reply, None, origins)
            case Take():
                return broker.take(call, reply)
            case Settle():
                broker.settle(call, reply)
            case Withdraw():
                broker.withdraw(call.id, reply)
            case Look():
                reply(Seen(tuple(statistics(broker, self._state.wall_ms, self.bound.of_pool(broker.consensus.pool)))))
            case Show():
                show(self._state, broker, call, reply)
            case Remove():
                remove(self._state, broker, call, reply)
        return None


class PendingCall:
    """Handle of a running call, by which its caller can cancel it."""

    def __init__(
        self, queues: Queues, broker: QueueBroker | None = None, consumer: Consumer | None = None, request: str = ""
    ) -> None:
        self._queues = queues
        self._broker = broker
        self._taker = consumer
        self._request = request

    def cancel(self) -> None:
        if self._request:
            self._queues._context.requests.cancel(self._request)
        elif self._broker is not None and self._taker is not None:
            self._broker.leave(self._taker)


def _on_parent_reply(reply: Reply, outcome: Outcome) -> None:
    """Pass on the response to a forwarded call."""
    response: Any = outcome.reply
    if response.code:
        reply(error_of(response.code, response.message, response.where, delivered=response.delivered))
    else:
        reply(answers.decode(response.payload[1:]))
