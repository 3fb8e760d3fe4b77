"""Admission control: connection slots, and memory for partly received frames.

Both classes are pure: they return the connection to evict, and the transport closes it.
"""

from collections import Counter
from typing import Protocol

PARTIAL_BYTES_MAX = 16 * 1024 * 1024  # of all half received frames


class Evictable(Protocol):
    """A connection that a peer opened."""

    @property
    def is_established(self) -> bool:
        """True if a whole frame came, or the certificate of a node."""


class Admission[InboundT: Evictable]:
    """Slots for inbound connections.

    While less than half of the slots are taken, any host is admitted. After that, a host gets at most its `share`.
    Connections that are not yet established are evicted: for the same host, or for any host if no slot is free. A
    quarter of the slots is reserved for nodes.
    """

    def __init__(self, slots: int, share: int) -> None:
        self._slots = slots
        self.share = share
        self._host_of: dict[InboundT, str] = {}
        self._by_host: Counter[str] = Counter()
        self._clients: set[InboundT] = set()
        self._silent: dict[str, dict[InboundT, None]] = {}  # by host, the oldest first; some have spoken meanwhile

    def enter(self, host: str, inbound: InboundT) -> InboundT | None:
        """Admit a connection. Return the one to close, if any, which may be the new one itself."""
        taken, of_host = len(self._host_of), self._by_host[host]
        victim: InboundT | None = None
        if taken >= self._slots or (taken >= self._slots // 2 and of_host >= self.share):
            victim = self._oldest_silent(host)
            while victim is None and of_host < self.share and self._silent:
                victim = self._oldest_silent(next(iter(self._silent)))
            if victim is None:
                return inbound
            self.leave(victim)
        self._host_of[inbound] = host
        self._by_host[host] += 1
        self._silent.setdefault(host, {})[inbound] = None
        return victim

    def _oldest_silent(self, host: str) -> InboundT | None:
        silent = self._silent.pop(host, {})
        while silent:
            inbound = next(iter(silent))
            if not inbound.is_established:
                self._silent[host] = silent
                return inbound
            del silent[inbound]
        return None

    def admit_client(self, inbound: InboundT) -> bool:
        """Count a connection as a client's. False if clients have used up their slots."""
        if len(self._clients) >= self._slots - self._slots // 4:
            return False
        self._clients.add(inbound)
        return True

    def leave(self, inbound: InboundT) -> None:
        """Release a connection's slot, if it has one."""
        self._clients.discard(inbound)
        host = self._host_of.pop(inbound, None)
        if host is None:
            return
        self._by_host[host] -= 1
        if not self._by_host[host]:
            del self._by_host[host]
        silent = self._silent.get(host, {})
        silent.pop(inbound, None)
        if not silent:
            self._silent.pop(host, None)


class PartialFrames[HolderT]:
    """Accounts for the memory of partly received frames. Over the limit, the host that holds most loses one."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._held: dict[HolderT, tuple[str, int]] = {}
        self.bytes = 0

    def hold(self, holder: HolderT, host: str, size: int) -> HolderT | None:
        """Set the bytes that a connection holds. Return the connection to evict if the total is too high."""
        self.bytes += size - self._held.pop(holder, (host, 0))[1]
        if size:
            self._held[holder] = host, size
        if self.bytes <= self._bytes_max:
            return None
        by_host: Counter[str] = Counter()
        for each, held in self._held.values():
            by_host[each] += held
        fullest = max(by_host, key=by_host.__getitem__)
        its_own = [each for each, (of, _) in self._held.items() if of == fullest]
        victim = max(its_own, key=lambda each: self._held[each][1])
        self.hold(victim, fullest, 0)
        return victim
