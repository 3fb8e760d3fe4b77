"""What members tell each other about strategies, straight and not by gossip: the gossip itself may be what changes."""

from msgspec import Struct

from mpreg_core import Family, Item, Plane, PoolId
from mpreg_core.frames.numbers import Natural


class CanYou(Struct, frozen=True, array_like=True, tag=1):
    """Could you run this strategy in the pool? `options` is a JSON text. The answer repeats `token`."""

    token: Natural
    pool: PoolId
    family: Family
    use: str
    options: bytes


class ICan(Struct, frozen=True, array_like=True, tag=2):
    """`problem` says why not. If it is empty, the others say which messages the strategy understands here.

    `runs`: it leads here already, with the same options.
    """

    token: Natural
    problem: str
    protocol: str = ""
    wire_min: int = 0
    wire_max: int = 0
    runs: bool = False


class Known(Struct, frozen=True, array_like=True, tag=3):
    """The index of the newest decision about the pool's strategies that the sender knows. 0: none."""

    pool: PoolId
    index: Natural


class Knock(Struct, frozen=True, array_like=True, tag=5):
    """It comes by a transport that a pool tries, and shows that the sender reaches this plane of the receiver by it."""

    trial: str
    plane: Plane


class Decreed(Struct, frozen=True, array_like=True, tag=4):
    """The decision itself, as gossip brings it."""

    pool: PoolId
    item: Item
