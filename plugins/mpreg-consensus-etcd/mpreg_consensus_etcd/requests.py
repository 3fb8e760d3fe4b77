"""This node's pending proposals and reads."""

from collections.abc import Sequence

from mpreg_core import Proposal


class PendingProposal:
    """A pending proposal, last sent at `sent_ns` with `before` (-1: never sent) and `compacted` as in `Write`."""

    __slots__ = ("before", "compacted", "proposal", "sent_ns", "until_ns")

    def __init__(self, proposal: Proposal, until_ns: int) -> None:
        self.proposal = proposal
        self.until_ns = until_ns
        self.before = -1
        self.compacted: int | None = None
        self.sent_ns = 0


class _Read:
    __slots__ = ("needs", "round", "until_ns")

    def __init__(self, until_ns: int, round_: int) -> None:
        self.until_ns = until_ns
        self.round = round_
        self.needs: int | None = None  # the revision that must be known here


class PendingReads:
    """Linearizable reads, batched into rounds. A read needs a round that starts after it."""

    def __init__(self) -> None:
        self._by_name: dict[str, _Read] = {}
        self._begun = self._answered = 0

    def __len__(self) -> int:
        return len(self._by_name)

    def add(self, read: str, until_ns: int) -> bool:
        """Add a read. True if no round is under way, so the caller must start one."""
        self._by_name[read] = _Read(until_ns, self._begun + 1)
        return self._begun == self._answered

    def begin(self) -> int:
        """Start a round and return its number."""
        self._begun += 1
        return self._begun

    def reached(self, round_: int, revision: int) -> bool:
        """Record the revision that a round found. True if reads wait for another round."""
        self._answered = max(self._answered, min(round_, self._begun))
        for read in self._by_name.values():
            if read.needs is None and read.round <= round_:
                read.needs = revision
        return self._answered == self._begun and any(read.round > self._begun for read in self._by_name.values())

    def done(self, revision: int) -> Sequence[str]:
        """Remove and return the reads that need no revision above this one."""
        ready = [name for name, read in self._by_name.items() if read.needs is not None and read.needs <= revision]
        for name in ready:
            del self._by_name[name]
        return ready

    def overdue(self, now_ns: int) -> Sequence[str]:
        """Remove and return the reads that have timed out."""
        late = [name for name, read in self._by_name.items() if read.until_ns <= now_ns]
        for name in late:
            del self._by_name[name]
        return late

    def take_all(self) -> Sequence[str]:
        """Remove and return all reads."""
        names, self._by_name = list(self._by_name), {}
        return names

    def ends(self) -> list[int]:
        """Return the deadline of each read."""
        return [read.until_ns for read in self._by_name.values()]
