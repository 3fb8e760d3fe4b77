"""Wire messages of the swap protocol. They are sent directly, because gossip itself may be what changes."""

from msgspec import Struct

from mpreg_core import Family, Item, Plane, PoolId
from mpreg_core.frames.numbers import Natural


class PreflightRequest(Struct, frozen=True, array_like=True, tag=1):
    """Asks whether a member could run a strategy. `options` is JSON text. The response repeats `token`."""

    token: Natural
    pool: PoolId
    family: Family
    use: str
    options: bytes


class PreflightResponse(Struct, frozen=True, array_like=True, tag=2):
    """`problem` says why the member cannot run it. If it is empty, the other fields give the protocol versions.

    `runs` is true if the strategy is already active there with the same options.
    """

    token: Natural
    problem: str
    protocol: str = ""
    wire_min: int = 0
    wire_max: int = 0
    runs: bool = False


class KnownIndex(Struct, frozen=True, array_like=True, tag=3):
    """The index of the newest decision about the pool's strategies that the sender knows. 0: none."""

    pool: PoolId
    index: Natural


class TransportProbe(Struct, frozen=True, array_like=True, tag=5):
    """Sent over a transport on trial, to prove that the sender reaches this plane of the receiver."""

    trial: str
    plane: Plane


class DecisionItem(Struct, frozen=True, array_like=True, tag=4):
    """The newest decision about a pool's strategies, as its gossip item."""

    pool: PoolId
    item: Item
