"""Members and pools, as programs see them."""

from typing import Any, Literal

from msgspec import Struct

from mpreg_core.api.clusters import Coordinates
from mpreg_core.names import Name, Tier

Status = Literal["alive", "suspect", "failed", "left"]
"""A member that is `suspect` can still refute that. `failed`: considered dead. `left`: it left gracefully."""


class MemberSeen(Struct, frozen=True, omit_defaults=True):
    """A member of a pool. `since`: wall-clock seconds of the last change of its status.

    `pool` is empty inside a `PoolSeen`. `host` is its advertised address.
    """

    id: Name
    tier: Tier
    region: Name
    status: Status
    parent: Name | None
    version: Name
    since: float
    draining: bool = False
    coordinates: Coordinates | None = None
    pool: Name = ""
    host: Name = ""


class PoolSeen(Struct, frozen=True):
    """A pool anywhere in the federation, as the node `seen_by` saw it `at` a wall-clock time.

    `unlisted` is how many more members it has than are named here. `strategies` has the one in use for each family.
    """

    id: Name
    tier: Literal["global", "regional", "local"]
    seen_by: Name
    at: float
    members: list[MemberSeen]
    unlisted: int = 0
    strategies: dict[Name, Name] = {}


class Happening(Struct, frozen=True):
    """An event at a node, `at` a wall-clock time in seconds. `pool` is None if it concerns no pool.

    `event` has its `type`, such as `MemberChanged`, and its fields by name.
    """

    at: float
    node: str
    pool: str | None
    event: dict[str, Any]
