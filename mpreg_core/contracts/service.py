"""Services: async work of a plugin that runs as long as the node. The HTTP API is one."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from mpreg_core.api.messages import Json
from mpreg_core.api.node import NodeApi
from mpreg_core.contracts.access import Authenticator
from mpreg_core.contracts.transport import Tls
from mpreg_core.names import Endpoint

if TYPE_CHECKING:
    from anyio.abc import TaskStatus

    from mpreg_core.contracts.gateway_route import AnyGatewayRouteSpec
else:
    AnyGatewayRouteSpec = Any  # a spec has callables, with which a `ServicePlan` would have no JSON schema


@dataclass(frozen=True, slots=True, kw_only=True)
class ServicePlan:
    """The context of a service, for validation before a node exists.

    `http`, `metrics` and `config` are as in `ServiceContext`. `authenticated`: callers must show a token. `backend` is
    the event loop, `asyncio` or `trio`. `gateway_routes` are the installed ones, by name.
    """

    http: Endpoint | None
    metrics: Endpoint | None
    config: Mapping[str, Any]
    authenticated: bool
    backend: str
    gateway_routes: Mapping[str, AnyGatewayRouteSpec] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ServiceContext:
    """The context of a running service.

    - `node`: the running node.
    - `http`, `metrics`: where to listen. None if the configuration turns this off.
    - `config`: the configuration without its secrets.
    - `plugins`: what `mpreg plugins list --output json` prints.
    - `authenticator`: it checks tokens. None if callers need no token.
    - `tls`: the node's certificates. None if it does not encrypt.
    - `dual_stack`: no `network.listen_host` is configured, so `0.0.0.0` stands for the IPv6 addresses, too.
    - `takes_plain_callers`: callers on other machines may do without TLS. If not, take none of their tokens without it.
    """

    node: NodeApi
    http: Endpoint | None
    metrics: Endpoint | None
    config: Mapping[str, Any]
    plugins: Json
    authenticator: Authenticator | None = None
    tls: Tls | None = None
    dual_stack: bool = False
    takes_plain_callers: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceSpec[OptionsT: Struct]:
    """A service. It runs beside the node until it is cancelled, and then closes what it has open.

    - `options`: as those of a strategy. The configuration has them under `plugins.options.<name>`.
    - `run`: once it serves, it calls `task_status.started` with the endpoints that it has bound, by name. If it raises
      later, the node logs that and starts it again after a growing delay. If it raises before `started` (a port is in
      use), the node stops with that error.
    - `check`: raises `ConfigError` if the service cannot do this. The node asks before it binds a port, and
      `mpreg validate` asks, too.
    - `listens`: declares the service a listener, and returns True if these options switch its port on. A listener
      restarts alone if its options change. While it is down, the health check of its name says so.
    """

    name: str
    summary: str
    options: type[OptionsT]
    run: "Callable[[ServiceContext, OptionsT, TaskStatus[Mapping[str, Endpoint]]], Awaitable[None]]"
    check: Callable[[ServicePlan, OptionsT], None] | None = None
    listens: Callable[[OptionsT], bool] | None = None
