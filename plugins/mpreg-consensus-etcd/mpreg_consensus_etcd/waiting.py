"""What this node waits for: its open proposals and reads."""

from collections.abc import Sequence

from mpreg_core import Proposal


class Open:
    """An open proposal. It was last sent at `asked_ns`, with `before` and `compacted` as in `Write`."""

    __slots__ = ("asked_ns", "before", "compacted", "proposal", "until_ns")

    def __init__(self, proposal: Proposal, until_ns: int) -> None:
        self.proposal = proposal
        self.until_ns = until_ns
        self.before = -1
        self.compacted: int | None = None
        self.asked_ns = 0


class _Read:
    __slots__ = ("needs", "round", "until_ns")

    def __init__(self, until_ns: int, round_: int) -> None:
        self.until_ns = until_ns
        self.round = round_
        self.needs: int | None = None  # the revision that must be known here


class Reads:
    """Linearizable reads. Those that wait share a question, a round: it must begin after the read did."""

    def __init__(self) -> None:
        self._by_name: dict[str, _Read] = {}
        self._begun = self._answered = 0

    def __len__(self) -> int:
        return len(self._by_name)

    def add(self, read: str, until_ns: int) -> bool:
        """A read begins. True if no round is under way: begin one."""
        self._by_name[read] = _Read(until_ns, self._begun + 1)
        return self._begun == self._answered

    def begin(self) -> int:
        """Begin a round: its number."""
        self._begun += 1
        return self._begun

    def reached(self, round_: int, revision: int) -> bool:
        """The answer to a round. True if reads wait for the next one."""
        self._answered = max(self._answered, min(round_, self._begun))
        for read in self._by_name.values():
            if read.needs is None and read.round <= round_:
                read.needs = revision
        return self._answered == self._begun and any(read.round > self._begun for read in self._by_name.values())

    def done(self, revision: int) -> Sequence[str]:
        """End the reads that may go on, because all up to a revision is known here."""
        ready = [name for name, read in self._by_name.items() if read.needs is not None and read.needs <= revision]
        for name in ready:
            del self._by_name[name]
        return ready

    def overdue(self, now_ns: int) -> Sequence[str]:
        """End the reads whose time is up."""
        late = [name for name, read in self._by_name.items() if read.until_ns <= now_ns]
        for name in late:
            del self._by_name[name]
        return late

    def ends(self) -> list[int]:
        """When the time of each is up."""
        return [read.until_ns for read in self._by_name.values()]
