"""Callers that wait for a decision about jobs, and the proposals that they wait for."""

from collections.abc import Callable

from msgspec import Struct, field

from mpreg_client.wire.jobs import Answer, End, GivenJob, JobId, Kept, Take
from mpreg_core import MpregError
from mpreg_queues.records import DeliveryState, Job
from mpreg_queues.slot import PageSlot

type Reply = Callable[[Answer | MpregError], None]


def ignore(_: object) -> None:
    """Reply callback for a call that nobody waits for."""


class PendingReply(Struct, eq=False):
    """A caller that waits for the decisions about `remaining` jobs, at most until `end_ns`.

    `dead` and `taken` collect the late acks for its `Kept`. It gets one reply, when `remaining` becomes 0.
    `queue` is the only queue whose jobs it may settle.
    """

    reply: Reply
    remaining: int
    end_ns: int
    dead: tuple[JobId, ...] = ()
    taken: tuple[End, ...] = ()
    queue: str = ""

    def done(self) -> None:
        """Count one job as decided, and reply after the last one."""
        self.remaining -= 1
        if self.remaining == 0:
            self.reply(Kept(self.dead, self.taken))

    def fail(self, error: MpregError) -> None:
        """Reply with an error, unless there was a reply."""
        if self.remaining > 0:
            self.remaining = 0
            self.reply(error)


class Consumer(Struct, eq=False):
    """A take that waits for jobs from `since_ns` to `end_ns`.

    `proposed_ns` is when a delivery to it was last proposed, and `given` are the jobs that it got. `is_gone`: it was
    cancelled. `is_worker` is false for a hub that moves jobs: if it misses its own, it gets an empty reply.
    """

    take: Take
    reply: Reply
    since_ns: int
    end_ns: int = 0
    proposed_ns: int = 0
    is_gone: bool = False
    is_worker: bool = True
    given: tuple[GivenJob, ...] = ()

    def delivered(self, before: DeliveryState, *, is_first: bool) -> DeliveryState:
        """Return the state of a job after its delivery to this consumer."""
        return before.delivered(self.take, is_first=is_first) if self.is_worker else before.moving(self.take.within_ms)


class SlotChange(Struct, eq=False):
    """Changes to the delivery states of one slot: deliveries, reports of workers, and discarded duplicates."""

    claims: list[tuple[Consumer, int, list[int]]] = field(default_factory=list)  # who, page, positions
    ends: list[tuple[End, PendingReply]] = field(default_factory=list)
    discards: set[int] = field(default_factory=set)


class OpenProposal(Struct, eq=False):
    """An undecided proposal: a page with new `jobs` of a `queue`, or, if `queue` is empty, new delivery states.

    A page has a `change`, too, if it delivers jobs to waiting workers. `is_compaction`: it is a page without jobs.
    After `due_ns`, the proposal counts as timed out. `size` is that of its value.
    """

    slot: PageSlot
    queue: str
    jobs: list[tuple[Job, PendingReply]]
    change: SlotChange
    due_ns: int = 0
    is_compaction: bool = False
    size: int = 0
