"""Registered instances, and the candidates for a request. `Cluster` is the old public name of an instance."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Literal, get_args

from msgspec import Meta, Struct
from msgspec.structs import force_setattr, replace

from mpreg_core.api.credentials import redacted_address


class Coordinates(Struct, frozen=True, forbid_unknown_fields=True):
    """A latitude and a longitude, in degrees."""

    latitude: Annotated[float, Meta(ge=-90, le=90)]
    longitude: Annotated[float, Meta(ge=-180, le=180)]


ClusterStatus = Literal["healthy", "degraded", "unhealthy"]
"""The health of a registered instance, or the result of a check."""

CLUSTER_STATUSES: tuple[ClusterStatus, ...] = get_args(ClusterStatus)
"""Best first."""

MAINTENANCE = "mpreg.maintenance"
"""The id of the check of an instance in maintenance. Its `notes` have the reason."""

NODE_FAILED = "mpreg.node"
"""The id of the check that a hub adds to an instance whose owner has failed."""

RAW_TUNNELS = "raw-tunnels"
"""With this tag set to `true`, an instance takes tunnels that the gateway cannot read, even with authentication."""

NODE_SERVICE = "mpreg-node"
"""The checks of a registration of this service count for all registrations of its owner."""


class HealthCheck(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One health check of a registered instance, with its last result.

    - `address`: what is polled every `interval` seconds, for `timeout` seconds at most; as `Cluster.check`. Over HTTP,
      2xx is healthy, 429 degraded, and all else unhealthy. `mpreg-openai://host:port/v1`, or `mpreg-openais://` with
      TLS, passes once that model server has loaded, and gives the instance a tag for each model that it lists.
    - `ttl`: without an `address`, heartbeats set the status. It is unhealthy after so many seconds without one.
    - `method`, `headers`, `body`, `follow_redirects`: the HTTP request. Listings hide `headers` and `body`.
    - `stays_at_address`: a redirect to another host or port is unhealthy. That always holds for a team's instance.
    - `tls_skip_verify`, `tls_server_name`: accept any certificate, or expect one for this name.
    - `successes_before_healthy`, `failures_before_degraded`, `failures_before_unhealthy`: the results in a row that
      change the status. None: failures do not make it degraded.
    - `deregister_after`: the instance is removed when the check has been unhealthy for so many seconds.
    - `of_node`: it is a check of the instance's node.
    - `status`, `output`: its result. Registered with None, it keeps its earlier result, or starts as unhealthy.
    """

    id: str
    name: str = ""
    notes: str = ""
    address: str = ""
    interval: float = 10.0
    timeout: float = 10.0
    ttl: float | None = None
    method: str = "GET"
    headers: tuple[tuple[str, str], ...] = ()
    body: str = ""
    follow_redirects: bool = True
    stays_at_address: bool = False
    tls_skip_verify: bool = False
    tls_server_name: str = ""
    successes_before_healthy: int = 1
    failures_before_degraded: int | None = None
    failures_before_unhealthy: int = 1
    deregister_after: float | None = None
    of_node: bool = False
    status: ClusterStatus | None = None
    output: str = ""

    def definition(self) -> HealthCheck:
        """Return it without its result."""
        return replace(self, status=None, output="")

    def redacted(self) -> HealthCheck:
        """Return it without what may hold credentials: the headers, the body, and those parts of its address."""
        address = redacted_address(self.address)
        is_plain = address == self.address and not (self.headers or self.body)
        return self if is_plain else replace(self, address=address, headers=(), body="")


class ProxyOptions(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How the HTTP gateway treats an instance.

    - `rewrite_host`: it gets the address of its endpoint as `Host`.
    - `response_timeout`: the seconds within which its response must begin, instead of the gateway's `timeout`. A
      response may pause for as long. One that ends in a longer pause is a fault, unless it is an event stream.
    - `busy_on_503`: its 503 says that it is full, as 429 does, also without `Retry-After`.
    """

    rewrite_host: bool = False
    response_timeout: float | None = None
    busy_on_503: bool = False


class Registrant(Struct, frozen=True, omit_defaults=True):
    """Who has registered an instance: a team with these `roles`, or without any an operator.

    `since_ms` is when a team's instance last got a further address or model. Of two teams, the earlier one keeps it.
    """

    roles: tuple[str, ...] = ()
    since_ms: int = 0


class Cluster(Struct, frozen=True, kw_only=True):
    """An instance that is registered with a hub.

    - `endpoints`: URLs that take a request as a POST, if the instance is no member of the federation. Listings hide
      their users, passwords and query values, and those of checks.
    - `capacity`: its weight in load balancing. It limits nothing.
    - `concurrency`: the most requests that its hub sends at once, to each endpoint for each service. None: the limit
      adapts. At the gateway, a request counts until the head of its response.
    - `streams`: the same for whole responses, WebSockets and tunnels, until they end. None: any number.
    - `ttl`: how many seconds it lives without a heartbeat. None: until it is deregistered.
    - `check`: the health check that its hub runs every `check_interval` seconds. `http(s)://...` expects a
      status of 2xx, `tcp://host:port` a connection, `command:...` exit code 0. `grpc://host:port[/service]` calls
      grpc.health.v1, and `grpcs://...` does so with TLS. A passed check counts as a heartbeat.
    - `check_error`: what the last check found, if it failed.
    - `home`: the hub that it registered with, if that one is gone or drains, and another one serves it meanwhile.
    - `owner`: the node to which it belongs, and at which it registers. That node runs its checks, and it fails with
      that node. Without one, it outlives its hub.
    - `checks`: further health checks. `status` is no better than the worst of them.
    - `reported`: the status that it would have without `checks`, while they make it worse. The registry sets it.
    - `proxy`: how the HTTP gateway treats it. None: as the gateway's own options say.
    - `registrant`: the team that has registered it, or None for an operator. The registry sets it.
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
    owner: str = ""
    checks: tuple[HealthCheck, ...] = ()
    reported: ClusterStatus | None = None
    streams: int | None = None
    proxy: ProxyOptions | None = None
    registrant: Registrant | None = None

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
            owner: str = "",
            checks: Sequence[HealthCheck] = (),
            reported: ClusterStatus | None = None,
            streams: int | None = None,
            proxy: ProxyOptions | None = None,
            registrant: Registrant | None = None,
        ) -> None: ...

    def __post_init__(self) -> None:
        for name in ("services", "endpoints", "checks"):
            given = getattr(self, name)
            if isinstance(given, list):
                force_setattr(self, name, tuple(given))

    def redacted(self) -> Cluster:
        """Return it as listings show it, without what may hold credentials."""
        endpoints, checks = tuple(map(redacted_address, self.endpoints)), tuple(it.redacted() for it in self.checks)
        return replace(self, endpoints=endpoints, check=redacted_address(self.check), checks=checks)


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
