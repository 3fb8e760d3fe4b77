"""A check of Consul as a `HealthCheck` of the registry, with Consul's defaults and minimums, and back."""

import re
from collections.abc import Mapping

from msgspec import structs

from mpreg_consul import format_3
from mpreg_consul.inputs import (
    INTERVAL_S_MIN,
    TIMEOUT_S,
    CheckDefinition,
    CheckStatus,
    ServiceDefinition,
    deregister_after,
    seconds,
)
from mpreg_consul.registration import service_id
from mpreg_core import HealthCheck, Instance, InvalidInputError
from mpreg_core.api.clusters import CLUSTER_STATUSES, MAINTENANCE, NODE_FAILED, NODE_SERVICE, ClusterStatus

NODE_MAINTENANCE, SERVICE_MAINTENANCE = "_node_maintenance", "_service_maintenance:"

STATUS_OF: Mapping[CheckStatus, ClusterStatus] = {"passing": "healthy", "warning": "degraded", "critical": "unhealthy"}


def checks_of_service(service: ServiceDefinition) -> list[HealthCheck]:
    """Return the checks in the definition of a service. Those without an id are numbered, if there are several."""
    given, own_id, found = [it for it in (service.check, *service.checks) if it], service.id or service.name, []
    for position, check in enumerate(given, 1):
        if check.service_id not in ("", own_id):
            raise InvalidInputError(f"expected {own_id!r:.80} or none, got {check.service_id!r:.80}", where="ServiceID")
        named = structs.replace(check, name=check.name or _default_name(service.name), service_id=own_id)
        found.append(health_check(named, f"service:{own_id}" + (f":{position}" if len(given) > 1 else "")))
    return found


def health_check(check: CheckDefinition, default_id: str) -> HealthCheck:
    """Return a check with its initial status. Raises `InvalidInputError`."""
    addresses, ttl_s, interval_s = _addresses(check), seconds(check.ttl, "TTL"), seconds(check.interval, "Interval")
    if len(addresses) + bool(ttl_s) != 1:
        raise InvalidInputError("expected one of TTL, HTTP, TCP and GRPC", where="Check")
    if bool(interval_s) == bool(ttl_s):
        raise InvalidInputError("expected an Interval with HTTP, TCP and GRPC, and none with TTL", where="Check")
    if (check.failures_before_warning or 0) > check.failures_before_critical:
        raise InvalidInputError("expected at most FailuresBeforeCritical", where="FailuresBeforeWarning")
    deregister_s = seconds(check.deregister_critical_service_after, "DeregisterCriticalServiceAfter")
    timeout_s = seconds(check.timeout, "Timeout")
    common = HealthCheck(
        id=valid_id(check.check_id or check.id or default_id),
        name=check.name,
        notes=check.notes,
        ttl=ttl_s or None,
        deregister_after=deregister_after(deregister_s) if check.service_id else None,
        status=STATUS_OF[check.status or "critical"],
    )
    if ttl_s:
        return common
    return structs.replace(
        common,
        address=addresses[0],
        interval=max(interval_s, INTERVAL_S_MIN),
        timeout=timeout_s or TIMEOUT_S,
        method=check.method.upper(),
        headers=tuple((name, value) for name, values in check.header.items() for value in values),
        body=check.body,
        follow_redirects=not check.disable_redirects,
        tls_skip_verify=check.tls_skip_verify,
        tls_server_name=check.tls_server_name,
        successes_before_healthy=check.success_before_passing,
        failures_before_degraded=check.failures_before_warning,
        failures_before_unhealthy=check.failures_before_critical,
    )


def valid_id(check_id: str) -> str:
    """Return the id of a new check. Raises `InvalidInputError` if it is empty or reserved."""
    if not check_id or check_id.startswith((MAINTENANCE, SERVICE_MAINTENANCE)):
        raise InvalidInputError(f"expected a Name or an ID that is not reserved, got {check_id!r:.80}", where="Check")
    return check_id


def _addresses(check: CheckDefinition) -> list[str]:
    """Go dials localhost for `:PORT`, and takes an IPv4 address in brackets, which fabio sends."""
    if check.http and not check.http.lower().startswith(("http://", "https://")):
        raise InvalidInputError(f"expected a URL with http:// or https://, got {check.http!r:.80}", where="HTTP")
    grpc = "grpcs://" if check.grpc_use_tls else "grpc://"
    http = re.sub(r"^\w+", lambda it: it[0].lower(), check.http)
    urls = [scheme + rest for scheme, rest in (("", http), ("tcp://", check.tcp), (grpc, check.grpc)) if rest]
    unusual_host = re.compile(r"^(\w+://)(?:\[([0-9.]+)\]|(?=:[0-9]+(?:[/?]|$)))")
    return [unusual_host.sub(lambda it: it[1] + (it[2] or "localhost"), url) for url in urls]


def _default_name(service: str) -> str:
    return f"Service '{service}' check"


def node_maintenance(reason: str) -> HealthCheck:
    """Return the check of a node in maintenance."""
    notes = reason or default_reason("node")
    return HealthCheck(id=NODE_MAINTENANCE, name="Node Maintenance Mode", notes=notes, status="unhealthy")


def default_reason(subject: str) -> str:
    """Return Consul's `Notes` for a node or a service in maintenance."""
    return f"Maintenance mode is enabled for this {subject}, but no reason was provided. This is a default message."


# from an instance of the catalog


def node_checks(instance: Instance) -> list[HealthCheck]:
    """Return the checks of an instance's node, without that of its liveness."""
    found = (it for it in instance.checks if (it.of_node or instance.service == NODE_SERVICE) and it.id != NODE_FAILED)
    return [node_maintenance(it.notes) if it.id == MAINTENANCE else it for it in found]


def service_checks(instance: Instance) -> list[HealthCheck]:
    """Return the checks of an instance. If they do not explain its status, as when it is ejected, another one does."""
    if instance.service == NODE_SERVICE:
        return []
    found = [_in_maintenance(instance, it) if it.id == MAINTENANCE else it for it in instance.checks if not it.of_node]
    has_single_check = instance.check or format_3.has_ttl_check(instance.tags)
    if has_single_check or not (instance.is_available or _is_explained(instance)):
        single = single_check(instance)
        is_taken = any(it.id == single.id for it in found)
        found.append(structs.replace(single, id=f"mpreg:{service_id(instance)}") if is_taken else single)
    return found


def single_check(instance: Instance) -> HealthCheck:
    """Return the status of a whole instance as one check. The catalog does not have its interval."""
    check = HealthCheck(
        id=f"service:{service_id(instance)}",
        name=_default_name(instance.service),
        address=instance.check,
        status=_status(instance),
        output=instance.output or instance.breaker_reason,
    )
    return format_3.with_stored_fields(check, instance.tags)


def type_of(check: HealthCheck) -> str:
    """Return the `Type`."""
    if check.address:
        kind = check.address.partition(":")[0].removesuffix("s")
        return "script" if kind == "command" else kind
    return "ttl" if check.ttl else "maintenance" if check.id.startswith((NODE_MAINTENANCE, SERVICE_MAINTENANCE)) else ""


def _in_maintenance(instance: Instance, check: HealthCheck) -> HealthCheck:
    check_id, notes = SERVICE_MAINTENANCE + service_id(instance), check.notes or default_reason("service")
    return HealthCheck(id=check_id, name="Service Maintenance Mode", notes=notes, status="unhealthy")


def _is_explained(instance: Instance) -> bool:
    as_bad = CLUSTER_STATUSES[CLUSTER_STATUSES.index(_status(instance)) :]
    return any(it.status in as_bad for it in instance.checks)


def _status(instance: Instance) -> ClusterStatus:
    if instance.is_available:
        return "healthy"
    return "degraded" if instance.status in ("healthy", "degraded") else "unhealthy"
