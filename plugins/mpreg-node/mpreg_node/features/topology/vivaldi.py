"""Vivaldi network coordinates, from which the round trip between any two nodes can be estimated.

Dabek, Cox, Kaashoek, Morris: "Vivaldi: A Decentralized Network Coordinate System" (SIGCOMM 2004): section 3.4 for the
adaptive time step, 5.4 for the height, which models the access link that all paths of a node share.

A node starts where its place on the earth would have it, so that estimates are of use before anything was measured.
"""

from collections.abc import Callable
from math import cos, hypot, radians, sin

from mpreg_core.api.clusters import Coordinates
from mpreg_core.contracts.events import RoundTrip
from mpreg_core.contracts.members import NetworkCoordinates
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState

ERROR_GAIN = 0.25
"""The paper's c_e: the weight of one sample in the error estimate."""

STEP = 0.25
"""The paper's c_c: the part of the error that one sample may correct."""

ERROR_MAX = 1.5
ERROR_SEEDED = 0.5
"""Initial error of coordinates that are derived from a geographic position."""

FAR_US = 10_000.0
"""Floor of the divisor of the relative error, so that near neighbours do not destabilize the coordinates."""

HEIGHT_US_MIN = 50.0
EARTH_US = 63_757.0
"""The earth's radius as a round trip in fibre, µs."""

MOVED_US = 5_000.0
"""Smallest move that is published."""

PUBLISH_NS = 60 * NS_PER_S
"""Minimum interval between publications."""

RTT_NS_MAX = 10 * NS_PER_S
"""A longer one is a broken measurement."""

PUSH_US_MAX = 100_000.0
"""Largest move for one sample, so that forged coordinates cannot move a node far."""

_BOUND = 100_000_000
_Vector = tuple[float, float, float]
_EPSILON_US = 1.0


class Vivaldi:
    """One node's own coordinates. `uniform` draws a number between two others."""

    def __init__(self, place: Coordinates | None, uniform: Callable[[float, float], float]) -> None:
        self._uniform = uniform
        self._position: _Vector = _on_earth(place) if place is not None else (0.0, 0.0, 0.0)
        self._height = HEIGHT_US_MIN
        self._error = ERROR_SEEDED if place is not None else ERROR_MAX
        self._publish_ns = 0
        self.published = self.current()

    def current(self) -> NetworkCoordinates:
        """Return the current coordinates."""
        x, y, z = (round(min(max(-_BOUND, each), _BOUND)) for each in self._position)
        return NetworkCoordinates(x, y, z, round(self._height), round(self._error * 1000))

    def sample(self, rtt_ns: int, peer: NetworkCoordinates) -> None:
        """Update the coordinates from a measured round trip to a peer."""
        if not 0 < rtt_ns <= RTT_NS_MAX:
            return
        rtt_us = max(rtt_ns / 1000, _EPSILON_US)
        x, y, z = self._position
        away = (x - peer.x_us, y - peer.y_us, z - peer.z_us)
        apart_us = hypot(*away)
        estimate_us = apart_us + self._height + peer.height_us
        weight = self._error / max(self._error + peer.error_permille / 1000, 1e-3)
        wrong = abs(estimate_us - rtt_us) / max(rtt_us, FAR_US)
        self._error = min(ERROR_MAX, wrong * ERROR_GAIN * weight + self._error * (1 - ERROR_GAIN * weight))
        force_us = min(max(-PUSH_US_MAX, STEP * weight * (rtt_us - estimate_us)), PUSH_US_MAX)
        # two nodes in one place have to part in some direction
        direction = (
            away if apart_us > _EPSILON_US else (self._uniform(-1, 1), self._uniform(-1, 1), self._uniform(-1, 1))
        )
        length = hypot(*direction)
        dx, dy, dz = (each / length for each in direction)
        self._position = (x + dx * force_us, y + dy * force_us, z + dz * force_us)
        if apart_us > _EPSILON_US:
            height = self._height + (self._height + peer.height_us) * force_us / apart_us
            self._height = min(max(HEIGHT_US_MIN, height), rtt_us)

    def should_publish(self, now_ns: int) -> bool:
        """True if the node has moved enough for a publication. It then updates `published`."""
        if now_ns < self._publish_ns:
            return False
        current, published = self.current(), self.published
        moved_us = current.apart_us(published) + abs(current.height_us - published.height_us)
        if moved_us < MOVED_US:
            return False
        self._publish_ns = now_ns + PUBLISH_NS
        self.published = current
        return True


class RoundTrips(Feature):
    """Feeds measured round trips to `Vivaldi`, and announces the node's coordinates when they have moved."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self.vivaldi = Vivaldi(state.settings.coordinates, state.stream("vivaldi").uniform)
        state.network = self.vivaldi.published
        self.events = {RoundTrip: self._on_round_trip}

    def _on_round_trip(self, stack: PoolStack, event: RoundTrip) -> None:
        state, entry = self._state, stack.table.get(event.peer)
        if entry is None or entry.rtt_before_ns is None or entry.member.network is None:
            return
        shorter_ns = min(entry.rtt_before_ns, event.rtt_ns)  # one alone may have met a queue
        self.vivaldi.sample(shorter_ns, entry.member.network)
        if state.phase == "ready" and self.vivaldi.should_publish(state.now_ns):
            state.network = self.vivaldi.published
            state.announce()


def _on_earth(place: Coordinates) -> _Vector:
    """Map a geographic position to 3D. For most pairs, the chord estimates no worse than the great circle."""
    latitude, longitude = radians(place.latitude), radians(place.longitude)
    level = EARTH_US * cos(latitude)
    return (level * cos(longitude), level * sin(longitude), EARTH_US * sin(latitude))
