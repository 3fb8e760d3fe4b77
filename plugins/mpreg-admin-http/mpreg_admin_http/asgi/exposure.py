"""Keeps an API without authentication on loopback, unless the operator allows more."""

from collections.abc import Mapping

from mpreg_admin_http.asgi.reverse_proxy import ReverseProxy
from mpreg_admin_http.options import AdminHttpOptions
from mpreg_core import ConfigError, Endpoint, Json, ServicePlan, is_address
from mpreg_core.names import is_loopback

SETTINGS = {"http": "network.listen_port", "metrics": "monitoring.metrics_port"}
"""Port name -> the configuration key that sets it."""

LOCAL_NAMES = frozenset({"localhost", "127.0.0.1", "[::1]"})


def serves_anybody(config: Mapping[str, Json], options: AdminHttpOptions) -> bool:
    """True if the operator has set the option `insecure`, or `security.authentication.method: none`."""
    return options.insecure or _method(config) == "none"


def refuse_plan(plan: ServicePlan, options: AdminHttpOptions) -> None:
    """Raise `ConfigError` if others could reach it, or if the option `tls` or `path_prefix` cannot work.

    A host name is checked later, by the address that is bound.
    """
    if options.tls and not plan.config["security"]["tls_enabled"]:
        why = "expected security.tls_enabled to be true: the API has the same certificate as the node"
        raise ConfigError(why, where="plugins.options.admin-http.tls")
    if options.path_prefix:
        from mpreg_admin_http.routes.table import ROUTES  # slow to import, and `mpreg validate` needs it only here

        ReverseProxy(options).check(["/metrics", *(route.path for route in ROUTES)])
    if plan.authenticated or serves_anybody(plan.config, options):
        return
    if options.allowed_hosts and not options.proxy_authenticates:
        raise ConfigError(
            "expected security.authentication, because every client of the proxy would be an administrator: configure "
            "it, or set proxy_authenticates: true if the proxy admits only administrators",
            where="plugins.options.admin-http.allowed_hosts",
        )
    for name, endpoint in (("http", plan.http), ("metrics", plan.metrics)):
        if endpoint is not None and is_address(endpoint.host):
            refuse_exposure(endpoint, SETTINGS[name])


def refuse_exposure(bound: Endpoint, setting: str) -> None:
    """Raise `ConfigError` for an address that others can reach."""
    if not is_loopback(bound.host):
        raise ConfigError(
            f"expected a loopback address, because no authentication is configured, got {bound}: listen on 127.0.0.1, "
            "configure security.authentication, or set its method to none if the network is trusted",
            where=setting,
        )


def _method(config: Mapping[str, Json]) -> Json:
    security = config.get("security")
    authentication = security.get("authentication") if isinstance(security, dict) else None
    return authentication.get("method") if isinstance(authentication, dict) else None


def allowed_hosts(bound: Endpoint, *names: str) -> frozenset[str] | None:
    """Return the host names allowed for a loopback address, `names` among them. For other addresses None: any."""
    if not is_loopback(bound.host):
        return None
    address = f"[{bound.host}]" if ":" in bound.host else bound.host
    return LOCAL_NAMES | {address, *map(str.lower, names)}
