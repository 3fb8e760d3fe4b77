"""A member of a pool: the record that every node of the pool holds of it."""

from math import asin, cos, radians, sin, sqrt
from typing import Annotated, Literal

from msgspec import Meta, Struct

from mpreg_core.api.clusters import Coordinates
from mpreg_core.api.members import Status
from mpreg_core.frames.numbers import Load, Natural
from mpreg_core.ids import Family, NodeId, Plane, PoolTier, Region, Tier
from mpreg_core.limits import INCARNATION_STEP_MAX

GRAVITY: dict[Status, int] = {"alive": 0, "suspect": 1, "failed": 2, "left": 3}
"""Within one incarnation the more severe status wins (SWIM, Das et al. 2002, section 4.2)."""


def incarnation_limit(wall_ms: int) -> int:
    """The highest incarnation that is believed at a time: the milliseconds since 1970.

    Members count up from 1, less than once a millisecond, so no true record is above the limit. A false record cannot
    shut its victim out: the victim raises its incarnation by one, and a millisecond later the limit is there, too. This
    holds for ids that nobody knew before. A clock that is wrong still allows `INCARNATION_STEP_MAX`.
    """
    return max(INCARNATION_STEP_MAX, wall_ms)


EARTH_RADIUS_KM = 6371.0088
"""The mean radius, (2a + b) / 3 of WGS 84."""


def great_circle_km(a: Coordinates, b: Coordinates) -> float:
    """Return the great-circle distance by the haversine formula (Sinnott 1984); within 0.6 % of the ellipsoid."""
    lat_a, lat_b = radians(a.latitude), radians(b.latitude)
    half_lat, half_lon = (lat_b - lat_a) / 2, radians(b.longitude - a.longitude) / 2
    h = sin(half_lat) ** 2 + cos(lat_a) * cos(lat_b) * sin(half_lon) ** 2
    return 2 * EARTH_RADIUS_KM * asin(min(1.0, sqrt(h)))


Micros = Annotated[int, Meta(ge=-100_000_000, le=100_000_000)]
"""A network coordinate in µs of round-trip time. 100 s in either direction is beyond any network."""


class NetworkCoordinates(Struct, frozen=True, array_like=True):
    """The Vivaldi coordinates of a node: a point, and a height that every path to the node adds.

    The round-trip time between two nodes is the distance of their points plus both heights. `error_permille` is the
    relative error of the latest estimates.
    """

    x_us: Micros
    y_us: Micros
    z_us: Micros
    height_us: Annotated[int, Meta(ge=0, le=100_000_000)]
    error_permille: Annotated[int, Meta(ge=0, le=1500)]

    def apart_us(self, other: NetworkCoordinates) -> float:
        """The distance of the two points."""
        return sqrt((self.x_us - other.x_us) ** 2 + (self.y_us - other.y_us) ** 2 + (self.z_us - other.z_us) ** 2)

    def round_trip_ns(self, other: NetworkCoordinates) -> int:
        """The round trip between the two nodes, as an estimate."""
        return round((self.apart_us(other) + self.height_us + other.height_us) * 1000)


class Address(Struct, frozen=True, array_like=True, cache_hash=True):
    """The listen address of a node: one host, and a port for each plane (0 = unknown)."""

    host: str
    gossip: int = 0
    membership: int = 0
    consensus: int = 0
    routing: int = 0
    http: int = 0

    def port(self, plane: Plane) -> int:
        """The port of a plane; 0 when it is not known."""
        port: int = getattr(self, plane)
        return port


class Speaks(Struct, frozen=True, array_like=True):
    """The strategy that a member runs for a family in this pool, and the first and last wire version it understands."""

    family: Family
    strategy: str
    wire_min: int
    wire_max: int


type Founding = Literal["", "waits", "ready"]
"""A hub `waits` while another hub may found the same pool, and is `ready` once that is ruled out."""


class Member(Struct, frozen=True, array_like=True, kw_only=True):
    """One member as one pool knows it.

    If there are two records of one id, the one with the higher `incarnation` wins. If the incarnations are equal, the
    more severe status wins: `alive` < `suspect` < `failed` < `left` (SWIM, Das et al. 2002, section 4.2). Only the
    member itself raises its incarnation. New fields come last, with defaults.
    """

    id: NodeId
    incarnation: Natural
    status: Status
    tier: Tier
    region: Region
    address: Address
    started_ms: Natural  # when the process started; tells two processes with one id apart
    coordinates: Coordinates | None = None
    parent: NodeId | None = None  # the hub above it now
    speaks: tuple[Speaks, ...] = ()
    version: str = ""
    draining: bool = False
    load: Load = 0.0  # its use of the configured limits: 0 is empty, 1 is full
    tags: dict[str, str] = {}
    network: NetworkCoordinates | None = None  # its last advertised network coordinates
    home: NodeId | None = None  # the hub in its configuration; it may be under another one now
    stands_by_for: NodeId | None = None  # if that hub fails, this one leads its pool; until then it leads none
    proof: bytes = b""  # shows that the member itself says that it drains or leaves (`kernel/record_trust.py`)
    founding: Founding = ""  # set while the pool that this hub leads has never had voters
    acts_for: NodeId | None = None  # this standby has taken that hub's pool over

    def leads(self, tier: PoolTier) -> bool:
        """True if this member leads a pool of this tier. A hub that only stands by leads none."""
        return self.tier == tier and self.stands_by_for is None
