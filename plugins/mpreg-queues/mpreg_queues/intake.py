"""Makes jobs of the messages for a pool's bound queues."""

from collections.abc import Callable
from functools import partial

from mpreg_client.wire.jobs import NewJob, Put, id_within
from mpreg_node.features.messages.bound_queues import Binding
from mpreg_node.features.messages.records import MessageRecord
from mpreg_queues.broker import QueueBroker
from mpreg_queues.records import Origin


class MessageIntake:
    """A job's id derives from its message's id, so the pool deduplicates a retransmission to any of its hubs."""

    def __init__(self, broker: QueueBroker) -> None:
        self._broker = broker
        self._open: dict[int, Callable[[object], None]] = {}  # job id -> callback of the latest transmission

    def enqueue(self, binding: Binding, record: MessageRecord, done: Callable[[object], None]) -> bool:
        """See `bound_queues.Enqueue`."""
        if self._broker.consensus.has_failed:
            return False
        job = NewJob(id_within(binding.group, record.id), record.payload, headers=record.headers)
        is_open, self._open[job.id] = job.id in self._open, done
        if not is_open:
            origins = {job.id: Origin(record.identity, topic=record.topic)}
            self._broker.put(Put(binding.queue, "pool", (job,)), partial(self._finish, job.id), None, origins)
        return True

    def _finish(self, job: int, outcome: object) -> None:
        self._open.pop(job)(outcome)
