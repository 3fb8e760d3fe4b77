"""One storage slot of a pool's queues: a page of jobs, and their delivery states."""

from mpreg_client.wire.jobs import JobState
from mpreg_queues.records import UNDELIVERED, DeliveryState, Page


class PageSlot:
    """A slot as this hub knows it. Jobs are named by their position in the page."""

    __slots__ = (
        "claimed",
        "deliveries",
        "deliveries_index",
        "deliveries_page",
        "invisible",
        "is_own",
        "learned_ns",
        "number",
        "page",
        "page_index",
        "unconfirmed",
        "unfinished",
    )

    def __init__(self, number: int) -> None:
        self.number = number
        """Number of the slot, below `PLACES_MAX`. The wire calls it `JobId.place`."""
        self.page = Page(0, "")
        """The latest page learned. Page number 0 means that the slot was never used."""
        self.page_index = 0
        """Consensus index of that page, 0 for none; it never decreases."""
        self.is_own = False
        """True if this hub proposed that page. `quorum` then decides its next one with one round trip and one sync."""
        self.learned_ns: list[int] = []
        """When this hub learned of each job of the page, or when its delay ends, by position."""
        self.deliveries: dict[int, DeliveryState] = {}
        """Delivery states decided after the page. They override `Page.deliveries` if `deliveries_page` is this page."""
        self.deliveries_page = 0
        """Number of the page that `deliveries` belong to. The two records may arrive in either order."""
        self.deliveries_index = 0
        """Consensus index of `deliveries`, 0 for none: the expected value of the next compare-and-swap."""
        self.invisible: dict[int, int] = {}
        """Position -> end of the job's visibility timeout, monotonic ns. A subset of `unfinished`."""
        self.claimed: set[int] = set()
        """Jobs that this hub has chosen for a consumer, until consensus accepts or refuses that."""
        self.unfinished: set[int] = set()
        """Jobs that are neither acknowledged nor discarded. The slot can be reused if there are none."""
        self.unconfirmed: set[int] = set()
        """Unfinished jobs learned after the last read barrier began.

        This hub may not know their duplicates, or earlier jobs of their keys, so it must not deliver them yet.
        """

    @property
    def is_outdated(self) -> bool:
        """True if the slot has a newer page, of which only the delivery states have arrived."""
        return self.deliveries_page > self.page.number

    def state(self, position: int) -> JobState:
        """Return the state of an unfinished job."""
        if position not in self.invisible:
            return "waiting"
        delivery = self.delivery(position)
        if delivery.visibility_timeout_ms:
            return "retrying" if delivery.reason and not delivery.is_ahead else "working"
        return "delayed" if self.page.jobs[position].delay_ms and not delivery.change else "waiting"

    def all_deliveries(self) -> dict[int, DeliveryState]:
        """Return a copy of the delivery states of the page, by position."""
        return (
            {**self.page.deliveries, **self.deliveries}
            if self.deliveries_page == self.page.number
            else dict(self.page.deliveries)
        )

    def delivery(self, position: int) -> DeliveryState:
        """Return the delivery state of one job."""
        deliveries = self.deliveries if self.deliveries_page == self.page.number else self.page.deliveries
        return deliveries.get(position) or self.page.deliveries.get(position, UNDELIVERED)
