"""A place in the engine of a pool, as a hub knows it."""

from mpreg_queues.records import NO_MARK, Mark, Page


class Place:
    """A place, its page and the marks of that. Indexes are those of the engine's decisions, 0 for none.

    `since_ns` is when this hub learned of the last change of the page.

    `busy`: when jobs that nobody may have are free again, by position. `asked`: jobs that this hub has asked the engine
    for. `left` are the jobs that are not done, by position. `unread`: jobs that this hub has learned of after its
    last read began, so that it may not know their duplicates, or earlier jobs of their keys.
    """

    __slots__ = (
        "asked",
        "busy",
        "left",
        "marks",
        "marks_index",
        "marks_page",
        "number",
        "page",
        "page_index",
        "since_ns",
        "unread",
    )

    def __init__(self, number: int) -> None:
        self.number = number
        self.page = Page(0, "")
        self.page_index = self.since_ns = 0
        self.marks: dict[int, Mark] = {}
        self.marks_page = 0
        self.marks_index = 0
        self.busy: dict[int, int] = {}
        self.asked: set[int] = set()
        self.left: set[int] = set()
        self.unread: set[int] = set()

    @property
    def is_outdated(self) -> bool:
        """True if the place has a newer page, of which only the marks have come."""
        return self.marks_page > self.page.number

    def known(self) -> dict[int, Mark]:
        """The marks of the page, a copy."""
        return {**self.page.marks, **self.marks} if self.marks_page == self.page.number else dict(self.page.marks)

    def mark(self, position: int) -> Mark:
        """What became of a job."""
        marks = self.marks if self.marks_page == self.page.number else self.page.marks
        return marks.get(position) or self.page.marks.get(position, NO_MARK)
