"""The places for requests, and who has taken them. Event streams take a place as long as they are open.

Each caller may take only as many places as it leaves free: one alone gets half of them, two get a third each. A hub
shares its places for requests of other nodes in the same way (`mpreg_core/features/requests/room.py`).
"""

from mpreg_core import OverloadedError


class Places:
    """At most `most` requests at once."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._taken: dict[str, int] = {}

    def take(self, caller: str) -> "Place":
        """A place for a request, until it is given back. Raises `OverloadedError`."""
        own, free = self._taken.get(caller, 0), self._most - sum(self._taken.values())
        if free <= 0:
            raise OverloadedError(f"{self._most} requests are open at this node, and it takes no more; try again soon")
        if own >= free:
            why = f"{own} requests of {caller[:100]!r} are open at this node, and the other places are for others"
            raise OverloadedError(why)
        self._taken[caller] = own + 1
        return Place(self._taken, caller)


class Place:
    """One place that a caller has taken. `taken` says how many each caller has."""

    __slots__ = ("_caller", "_taken")

    def __init__(self, taken: dict[str, int], caller: str) -> None:
        self._taken = taken
        self._caller = caller

    def give_back(self) -> None:
        """The request has ended."""
        self._taken[self._caller] -= 1
        if not self._taken[self._caller]:
            del self._taken[self._caller]

    def __enter__(self) -> None:
        pass

    def __exit__(self, *error: object) -> None:
        self.give_back()
