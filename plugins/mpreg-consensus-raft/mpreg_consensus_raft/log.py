"""The in-memory Raft log: the entries after the last snapshot, and the configurations among them."""

from collections.abc import Sequence

from mpreg_consensus_raft.messages import Config, Entry

ENTRY_BYTES = 96
"""Estimated size of an entry without its key and value."""


class Log:
    """Log entries, indexed from 1. `base` is the last compacted index; its term and configuration are kept."""

    def __init__(self) -> None:
        self.base = 0
        self.base_term = 0
        self.base_config: Config | None = None
        self.size = 0
        self._entries: list[Entry] = []
        self._weights: list[int] = []  # estimated bytes of each entry; `size` is their sum
        self._configs: list[tuple[int, Config]] = []

    @property
    def last_index(self) -> int:
        """Index of the last entry; `base` if there is none."""
        return self.base + len(self._entries)

    @property
    def last_term(self) -> int:
        """Term at `last_index`."""
        return self._entries[-1].term if self._entries else self.base_term

    @property
    def config(self) -> Config | None:
        """The configuration in force: the last in the log, committed or not (section 6)."""
        return self._configs[-1][1] if self._configs else self.base_config

    @property
    def config_index(self) -> int:
        """Index of the entry that holds `config`; `base` if it was compacted."""
        return self._configs[-1][0] if self._configs else self.base

    def config_at(self, index: int) -> Config | None:
        """Return the configuration in force at an index."""
        held = [config for at, config in self._configs if at <= index]
        return held[-1] if held else self.base_config

    def term_at(self, index: int) -> int | None:
        """Return the term at an index; None if it is before `base` or past the end."""
        if index == self.base:
            return self.base_term
        offset = index - self.base - 1
        return self._entries[offset].term if 0 <= offset < len(self._entries) else None

    def entry(self, index: int) -> Entry:
        """The entry of an index above the base."""
        assert self.base < index <= self.last_index
        return self._entries[index - self.base - 1]

    def append(self, entries: Sequence[Entry]) -> None:
        """Add at the end."""
        for entry in entries:
            weight = _weight(entry)
            self._entries.append(entry)
            self._weights.append(weight)
            self.size += weight
            if entry.config is not None:
                self._configs.append((self.last_index, entry.config))

    def truncate(self, first: int) -> None:
        """Delete the entries from `first` on."""
        offset = first - self.base - 1
        assert offset >= 0
        self.size -= sum(self._weights[offset:])
        del self._entries[offset:], self._weights[offset:]
        while self._configs and self._configs[-1][0] >= first:
            self._configs.pop()

    def since(self, first: int) -> tuple[Entry, ...]:
        """All entries from an index on."""
        return tuple(self._entries[first - self.base - 1 :])

    def between(self, first: int, count: int, size: int) -> tuple[Entry, ...]:
        """Return up to `count` entries and `size` bytes from `first` on. The first entry may exceed `size`."""
        offset = first - self.base - 1
        assert offset >= 0
        weights = self._weights[offset : offset + count]
        if sum(weights) > size:
            for number, weight in enumerate(weights):
                size -= weight
                if size < 0 and number:
                    return tuple(self._entries[offset : offset + number])
        return tuple(self._entries[offset : offset + count])

    def bytes_after(self, index: int, last: int) -> int:
        """Return the estimated size of the entries after `index`, up to and including `last`."""
        assert index >= self.base
        return sum(self._weights[index - self.base : last - self.base])

    def compact(self, index: int) -> None:
        """Discard the entries up to and including `index`, which a snapshot covers."""
        term = self.term_at(index)
        assert term is not None
        self.base_config = self.config_at(index)
        gone = index - self.base
        self.size -= sum(self._weights[:gone])
        del self._entries[:gone], self._weights[:gone]
        self._configs = [(at, config) for at, config in self._configs if at > index]
        self.base, self.base_term = index, term

    def reset(self, index: int, term: int, config: Config | None) -> None:
        """Discard all entries and continue after a snapshot."""
        self._entries.clear()
        self._weights.clear()
        self._configs.clear()
        self.base, self.base_term, self.base_config, self.size = index, term, config, 0


def _weight(entry: Entry) -> int:
    proposal = entry.proposal
    return ENTRY_BYTES if proposal is None else ENTRY_BYTES + len(proposal.value) + len(proposal.key)
