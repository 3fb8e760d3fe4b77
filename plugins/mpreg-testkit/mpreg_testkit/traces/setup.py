"""The YAML file of `mpreg simulate --setup`: the columns of a trace, and the instances that serve it."""

from itertools import permutations
from math import ceil
from pathlib import Path
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct, structs

from mpreg_cli.program.text import clean
from mpreg_client.wire.selectors import tags_of
from mpreg_core import InvalidInputError
from mpreg_core.api.headers import check_headers
from mpreg_node.config.decode import Decoder
from mpreg_node.config.yaml import read_file
from mpreg_node.features.registry.policies import FAILOVER, SERVICE_POLICY
from mpreg_testkit.sim.latency import RTT_MS_MAX, LatencyMatrix, region_of
from mpreg_testkit.traces.formulas import differences_of, terms_of
from mpreg_testkit.traces.model import Instance

INSTANCES_MAX, HUBS_MAX = 2_000, 50
REGION = "main"

SIZED_LOAD = 0.85
"""A setup without instances gets enough of them to keep the load below this."""


class Columns(Struct, frozen=True, kw_only=True):
    """The names of a trace's columns. `cost`, `first_item` and `prefill` may be sums, such as `8ms * tokens + 20ms`.

    In those, the column of `prefixes` counts its blocks. `arrival` may be a difference, such as `end - duration`.
    `headers` and `tags` have a column for each name. Only a file with two readings needs `decimal` or `dates`.
    """

    arrival: str = "arrival"
    cost: str = "cost"
    first_item: str = ""
    region: str = ""
    priority: str = ""
    key: str = ""
    caller: str = ""
    headers: dict[str, str] = {}
    tags: dict[str, str] = {}
    prefixes: str = ""
    prefill: str = ""
    group: str = ""
    decimal: Literal["point", "comma"] | None = None
    dates: Literal["day-first", "month-first"] | None = None

    def __post_init__(self) -> None:
        differences_of(self.arrival)
        for formula in (self.cost, self.first_item or self.cost, self.prefill or self.cost):
            terms_of(formula)
        if unnamed := [name for name, column in (*self.headers.items(), *self.tags.items()) if not column]:
            raise ValueError(f"expected a column for {unnamed[0]!r:.80}, got none: write `{{NAME: COLUMN}}`")
        try:
            check_headers(dict.fromkeys(self.headers, ""))
            tags_of(dict.fromkeys(self.tags, ""))
        except InvalidInputError as error:
            raise ValueError(str(error)) from None


class InstanceGroup(Struct, frozen=True, kw_only=True):
    """Equal instances at one `hub` of a region. Each runs `slots` requests at once, and queues the others.

    A request takes its cost divided by `speed`. If `declared`, the node knows the slots as `concurrency`, or at
    the gateway as `streams`. `cache` is the size of each one's prefix cache, in blocks.
    """

    count: Annotated[int, Meta(ge=1, le=INSTANCES_MAX)] = 1
    slots: Annotated[int, Meta(ge=1, le=10_000)] = 4
    speed: Annotated[float, Meta(ge=0.001, le=1_000)] = 1.0
    region: str = REGION
    hub: Annotated[int, Meta(ge=1, le=HUBS_MAX)] = 1
    declared: bool = True
    weight: Annotated[float, Meta(ge=0.001, le=1_000)] = 1.0
    tags: dict[str, str] = {}
    cache: Annotated[int, Meta(ge=0)] = 0

    def __post_init__(self) -> None:
        structs.force_setattr(self, "region", region_of(self.region, "region"))
        try:
            tags_of(self.tags)
        except InvalidInputError as error:
            raise ValueError(str(error)) from None


class Setup(Struct, frozen=True, kw_only=True):
    """The keys of the file. The regions in `callers` take turns to send the requests that name no region.

    `round_trip` applies between any two regions. `policy` and `failover` are the values of the service's policy keys.
    With `gateway`, responses are streamed through the gateway. That is the default for a trace with `prefixes`.
    """

    columns: Columns = Columns()
    instances: tuple[InstanceGroup, ...] = ()
    callers: tuple[str, ...] = ()
    round_trip: Annotated[float, Meta(ge=0, le=RTT_MS_MAX / 1000, extra={"unit": "seconds"})] = 0.07
    timeout: Annotated[float, Meta(ge=0.001, le=3_600)] = 30.0
    policy: dict[str, Any] = {}
    failover: dict[str, Any] = {}
    gateway: bool | None = None

    def __post_init__(self) -> None:
        structs.force_setattr(self, "callers", tuple(region_of(it, "callers") for it in self.callers))
        if (count := sum(it.count for it in self.instances)) > INSTANCES_MAX:
            raise ValueError(f"expected at most {INSTANCES_MAX} instances, got {count}: use fewer with more slots")
        names = self.columns
        if self.has_caches and not (names.prefixes and (names.prefill or names.first_item)):
            got = "no time that it could save" if names.prefixes else "no prefixes"
            advice = "set `columns.prefixes`, and `columns.first_item` or `columns.prefill`"
            raise ValueError(f"expected a trace that can use a `cache`, got {got}: {advice}")

    @property
    def has_caches(self) -> bool:
        """True if some instance has a prefix cache."""
        return any(it.cache for it in self.instances)

    @property
    def uses_gateway(self) -> bool:
        """True if the requests go through the gateway, and not as unary calls."""
        return bool(self.columns.prefixes) if self.gateway is None else self.gateway

    @property
    def regions(self) -> tuple[str, ...]:
        """The regions of the instances, then those that have only callers."""
        return tuple(dict.fromkeys((*(it.region for it in self.instances), *self.callers))) or (REGION,)

    def each_instance(self) -> list[Instance]:
        """Return the instances of all groups, numbered from 1."""
        groups = (it for it in self.instances for _ in range(it.count))
        return [
            Instance(
                f"instance-{number}", it.region, it.hub, it.slots, it.speed, it.declared, it.weight, it.tags, it.cache
            )
            for number, it in enumerate(groups, 1)
        ]

    def sized_for(self, demand: float) -> Setup:
        """Return the setup with enough default instances in its first region for a `demand_of`."""
        count = min(INSTANCES_MAX, max(2, ceil(demand / SIZED_LOAD / InstanceGroup().slots)))
        return structs.replace(self, instances=(InstanceGroup(count=count, region=self.regions[0]),))

    def latency(self) -> LatencyMatrix:
        """Return the matrix that has `round_trip` between any two regions."""
        pairs = ((source, target) for source, target in permutations(self.regions, 2))
        return LatencyMatrix(self.regions, dict.fromkeys(pairs, 1000 * self.round_trip), {})


def read_setup(path: Path) -> Setup:
    """Return the setup in a file. Raises `ConfigError`, or `InvalidInputError` with the line of each problem."""
    data, origins = read_file(path)
    decoder = Decoder(origins)
    setup = decoder.struct(Setup, data, ())
    if setup is not None:
        for key, kind in (("policy", SERVICE_POLICY), ("failover", FAILOVER)):
            try:
                if value := getattr(setup, key):
                    kind.read(value, "")
            except InvalidInputError as error:
                decoder.problem((key,), str(error))
    if setup is None or decoder.problems:
        raise InvalidInputError("\n".join(clean(str(it)) for it in decoder.problems))
    return setup
