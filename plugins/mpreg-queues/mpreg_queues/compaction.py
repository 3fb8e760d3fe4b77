"""Compaction: a page whose jobs are all finished is replaced by one that has only their ids, to free memory.

A page that a few jobs keep for long is written again without the payloads of the finished ones.
"""

from msgspec.structs import replace

from mpreg_core import NS_PER_S
from mpreg_node.kernel.state import NodeState
from mpreg_queues.consensus import ConsensusClient
from mpreg_queues.job_index import JobIndex
from mpreg_queues.records import PAGE_PREFIX, Job, Page, encode
from mpreg_queues.slot import PageSlot
from mpreg_queues.waiters import OpenProposal, SlotChange

LARGE_BYTES, SMALL_BYTES = 64 * 1024, 1024
"""The hub that finishes a large page compacts it at once, and a smaller one when the queues are quiet: a busy pool soon
reuses the slot anyway. A small one stays until the next cleanup."""

QUIET_NS = 2 * NS_PER_S

OPEN_MAX = 2
"""Pages that a hub compacts at the same time."""


class PageCompactor:
    """The pages that this hub is to compact. A proposal that fails is made again at the next cleanup.

    `quiet_ns` is when `advance` must be called, or None.
    """

    def __init__(self, state: NodeState, job_index: JobIndex, consensus: ConsensusClient) -> None:
        self._state = state
        self._job_index = job_index
        self._consensus = consensus
        self._pages: dict[int, int] = {}  # slot -> page number, to compact now
        self._later: dict[int, int] = {}  # the same, to compact at `quiet_ns`
        self._partly: dict[int, int] = {}  # slot with some finished jobs -> when to look at it, ns; earliest first
        self.quiet_ns: int | None = None

    def on_partly_finished(self, slot: PageSlot) -> None:
        """Look at a page again in a while. Usually its other jobs are finished by then."""
        self.quiet_ns = self._state.now_ns + QUIET_NS
        self._partly.setdefault(slot.number, self.quiet_ns)

    def on_finished(self, slot: PageSlot) -> None:
        """Schedule the compaction of a page whose last job this hub has finished."""
        self._partly.pop(slot.number, None)
        size = sum(job.content_bytes + len(job.key) for job in slot.page.jobs)
        if size >= LARGE_BYTES:
            self._pages[slot.number] = slot.page.number
        elif size >= SMALL_BYTES:
            self._later[slot.number] = slot.page.number
            self.quiet_ns = self._state.now_ns + QUIET_NS

    def clean(self) -> None:
        """Schedule all pages with finished jobs, in random order, so that two hubs rarely compact the same one."""
        slots = [slot for slot in self._job_index.slots.values() if len(slot.page.jobs) > len(slot.unfinished)]
        self._state.rng.shuffle(slots)
        self._pages = {slot.number: slot.page.number for slot in slots}

    def advance(self) -> None:
        """Propose the compacted pages that are due."""
        consensus = self._consensus
        if self.quiet_ns is not None and self.quiet_ns <= self._state.now_ns:
            self._pages, self._later, self.quiet_ns = self._later | self._pages, {}, None
        while self._partly and self._partly[number := next(iter(self._partly))] <= self._state.now_ns:
            del self._partly[number]
            if (slot := self._job_index.slots[number]).unfinished:
                self._pages[number] = slot.page.number
        while (
            self._pages and not consensus.is_busy and sum(it.is_compaction for it in consensus.open.values()) < OPEN_MAX
        ):
            number, page = self._pages.popitem()
            slot = self._job_index.slots[number]
            if page == slot.page.number and (compacted := self._compacted(slot)) is not None:
                proposed = OpenProposal(slot, "", [], SlotChange(), is_compaction=True)
                consensus.propose(f"{PAGE_PREFIX}{number}", encode(compacted), slot.page_index, proposed)

    def _compacted(self, slot: PageSlot) -> Page | None:
        """Return the page without what is finished, or None if that frees too little."""
        if slot.number in self._job_index.vacant:
            return self._job_index.next_page(slot, "", self._state.wall_ms)
        jobs = slot.page.jobs
        live = sum(jobs[position].content_bytes for position in slot.unfinished)
        if not slot.unfinished or sum(job.content_bytes for job in jobs) < 2 * live + SMALL_BYTES:
            return None
        kept = (
            job if position in slot.unfinished else Job(job.id, b"", job.born_ms, job.key)
            for position, job in enumerate(jobs)
        )
        return replace(slot.page, jobs=tuple(kept))
