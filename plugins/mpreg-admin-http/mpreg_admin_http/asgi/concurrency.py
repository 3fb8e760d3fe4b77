"""Fair limit on concurrent requests. An event stream holds a permit as long as it is open.

Each caller may hold only as many permits as it leaves free: one alone gets half of them, two get a third each. A hub's
admission control shares its capacity for the requests of other nodes in the same way.

Requests to a service count apart, so one that hangs blocks neither the caller's leases nor its other services. With
them, a caller may hold four times what it leaves free.
"""

from mpreg_core import OverloadedError


class ConcurrencyLimiter:
    """At most `limit` requests at once."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._in_flight: dict[tuple[str, str], int] = {}

    def acquire(self, caller: str, service: str = "") -> Permit:
        """Return a permit for one request, without waiting. Raises `OverloadedError`."""
        own, free = self._in_flight.get((caller, service), 0), self._limit - sum(self._in_flight.values())
        if free <= 0:
            raise OverloadedError(f"{self._limit} requests are in flight at this node, which is the limit; retry later")
        held = sum(count for (name, _), count in self._in_flight.items() if name == caller) if service else own
        if own >= free or held >= 4 * free:
            why = f"{held} requests of {caller[:100]!r} are in flight at this node, which is one caller's share"
            raise OverloadedError(why)
        self._in_flight[caller, service] = own + 1
        return Permit(self._in_flight, (caller, service))


class Permit:
    """One permit of a caller. `in_flight` is the limiter's count for each caller and service."""

    __slots__ = ("_caller", "_in_flight")

    def __init__(self, in_flight: dict[tuple[str, str], int], caller: tuple[str, str]) -> None:
        self._in_flight = in_flight
        self._caller = caller

    def release(self) -> None:
        """Return the permit to the limiter."""
        self._in_flight[self._caller] -= 1
        if not self._in_flight[self._caller]:
            del self._in_flight[self._caller]

    def __enter__(self) -> None:
        pass

    def __exit__(self, *error: object) -> None:
        self.release()
