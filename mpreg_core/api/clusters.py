"""Registered instances, and the candidates for a request. `Cluster` is the old public name of an instance."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Literal, get_args

from msgspec import Meta, Struct
from msgspec.structs import force_setattr


class Coordinates(Struct, frozen=True, forbid_unknown_fields=True):
    """A latitude and a longitude, in degrees."""

    latitude: Annotated[float, Meta(ge=-90, le=90)]
    longitude: Annotated[float, Meta(ge=-180, le=180)]


ClusterStatus = Literal["healthy", "degraded", "unhealthy"]
CLUSTER_STATUSES: tuple[ClusterStatus, ...] = get_args(ClusterStatus)
"""Best first."""


class Cluster(Struct, frozen=True, kw_only=True):
    """An instance that is registered with a hub.

    - `endpoints`: URLs that take a request as a POST, if the instance is no member of the federation.
    - `capacity`: its weight in load balancing. It limits nothing.
    - `concurrency`: the most requests that its hub sends at once, to each endpoint for each service. None: the limit
      adapts.
    - `ttl`: how many seconds it lives without a heartbeat. None: until it is deregistered.
    - `check`: the health check that its hub runs every `check_interval` seconds. `http(s)://...` expects a
      status of 2xx, `tcp://host:port` a connection, `command:...` exit code 0. `grpc://host:port[/service]` calls
      grpc.health.v1, and `grpcs://...` does so with TLS. A passed check counts as a heartbeat.
    - `check_error`: what the last check found, if it failed.
    - `home`: the hub that it registered with, if that one is gone or drains, and another one serves it meanwhile.
    """

    id: str
    services: tuple[str, ...]
    endpoints: tuple[str, ...] = ()
    coordinates: Coordinates | None = None
    capacity: float = 1.0
    load: float = 0.0
    hub: str = ""
    region: str = ""
    status: ClusterStatus = "healthy"
    node: str = ""  # the member that serves it, when one does
    tags: dict[str, str] = {}
    ttl: float | None = None
    check: str = ""
    check_interval: float = 10.0
    check_error: str = ""
    home: str = ""
    concurrency: int | None = None

    if TYPE_CHECKING:  # any sequences will do

        def __init__(
            self,
            *,
            id: str,
            services: Sequence[str],
            endpoints: Sequence[str] = (),
            coordinates: Coordinates | None = None,
            capacity: float = 1.0,
            load: float = 0.0,
            hub: str = "",
            region: str = "",
            status: ClusterStatus = "healthy",
            node: str = "",
            tags: dict[str, str] = ...,
            ttl: float | None = None,
            check: str = "",
            check_interval: float = 10.0,
            check_error: str = "",
            home: str = "",
            concurrency: int | None = None,
        ) -> None: ...

    def __post_init__(self) -> None:
        for name in ("services", "endpoints"):
            given = getattr(self, name)
            if isinstance(given, list):
                force_setattr(self, name, tuple(given))


class Candidate(Struct, frozen=True):
    """An instance of a service. `discover` lists the best one first, and `why` gives the reason.

    `status` is the instance's status. It is `unknown` if no route leads there now: then the other fields have what was
    known last.

    `age_seconds` is the time since the last contact with the member that serves the instance, or the hub that reports
    it. It is 0 for the node's own instances, may be a second too high, and is None without a direct contact.

    `breaker` and `breaker_reason` are as in `Instance`.
    """

    service: str
    cluster: str
    hub: str
    region: str
    node: str
    status: str
    load: float
    distance_km: float | None
    rtt_ms: float | None
    endpoints: tuple[str, ...]
    why: str
    age_seconds: float | None = None
    breaker: str = "closed"
    breaker_reason: str = ""
