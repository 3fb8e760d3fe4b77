"""Frees the memory of jobs that are done: their page is replaced by one that has only their ids."""

from mpreg_core import NS_PER_S
from mpreg_core.inside import NodeState
from mpreg_queues.engine import Engine
from mpreg_queues.place import Place
from mpreg_queues.records import JOBS, encode
from mpreg_queues.stock import Stock
from mpreg_queues.waiting import Asked, Change

LARGE_BYTES, SMALL_BYTES = 64 * 1024, 1024
"""The hub that finishes a large page empties it at once, and a smaller one when the queues are quiet: a busy pool soon
uses the place again anyway. A small one stays until the next cleanup."""

QUIET_NS = 2 * NS_PER_S

OPEN_MAX = 2
"""Pages that a hub empties at the same time."""


class Emptying:
    """The places that this hub is to empty. A proposal that fails is made again at the next cleanup.

    `quiet_ns` is when `go_on` wants to be called, or None.
    """

    def __init__(self, state: NodeState, stock: Stock, engine: Engine) -> None:
        self._state = state
        self._stock = stock
        self._engine = engine
        self._pages: dict[int, int] = {}  # by place
        self._later: dict[int, int] = {}
        self.quiet_ns: int | None = None

    def on_finished(self, place: Place) -> None:
        """This hub had the last job of a page decided as done."""
        size = sum(len(job.payload) + len(job.key) for job in place.page.jobs)
        if size >= LARGE_BYTES:
            self._pages[place.number] = place.page.number
        elif size >= SMALL_BYTES:
            self._later[place.number] = place.page.number
            self.quiet_ns = self._state.now_ns + QUIET_NS

    def clean(self) -> None:
        """Empty all pages that are done. The order is random, so that two hubs rarely empty the same one."""
        places = [place for place in self._stock.places.values() if place.page.jobs and not place.left]
        self._state.rng.shuffle(places)
        self._pages = {place.number: place.page.number for place in places}

    def go_on(self) -> None:
        """Have empty pages decided."""
        engine = self._engine
        if self.quiet_ns is not None and self.quiet_ns <= self._state.now_ns:
            self._pages, self._later, self.quiet_ns = self._later | self._pages, {}, None
        while self._pages and not engine.is_busy and sum(it.is_emptying for it in engine.open.values()) < OPEN_MAX:
            number, page = self._pages.popitem()
            place = self._stock.places[number]
            if page == place.page.number and number in self._stock.vacant:
                value = encode(self._stock.next_page(place, "", self._state.wall_ms))
                asked = Asked(place, "", [], Change(), is_emptying=True)
                engine.propose(f"{JOBS}{number}", value, place.page_index, asked)
