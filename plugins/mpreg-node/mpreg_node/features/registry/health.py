"""The status of a registration, from its checks. These functions keep no state."""

from collections.abc import Iterable

from msgspec.structs import replace

from mpreg_core.api.clusters import CLUSTER_STATUSES, MAINTENANCE, NODE_FAILED, Cluster, HealthCheck
from mpreg_core.api.models import MODEL_SCHEMES, models_in, with_models
from mpreg_core.ids import NodeId
from mpreg_core.limits import CHECK_OUTPUT_BYTES_MAX

ERROR_CHARACTERS_MAX = 200
OUTPUTS_BYTES_MAX = 16 * CHECK_OUTPUT_BYTES_MAX
"""Of all checks of one registration, which must fit into a frame."""

CUT = " ..."


def unrated(instance: Cluster) -> Cluster:
    """Return an instance with the status that it would have without its `checks`."""
    if instance.reported is None:
        return instance
    return replace(instance, status=instance.reported, reported=None, check_error="")


def rated(instance: Cluster) -> Cluster:
    """Return an instance whose status is no better than that of its worst check."""
    instance = unrated(instance)
    if not instance.checks:
        return instance
    bytes_max = min(CHECK_OUTPUT_BYTES_MAX, OUTPUTS_BYTES_MAX // len(instance.checks))
    checks = [replace(it, status=it.status or "unhealthy", output=_cut(it.output, bytes_max)) for it in instance.checks]
    worst = max(checks, key=lambda it: (CLUSTER_STATUSES.index(it.status), it.id in (NODE_FAILED, MAINTENANCE)))
    if CLUSTER_STATUSES.index(worst.status) > CLUSTER_STATUSES.index(instance.status):
        reason = _reason(worst)[:ERROR_CHARACTERS_MAX]
        instance = replace(instance, status=worst.status, reported=instance.status, check_error=reason)
    return replace(instance, checks=tuple(checks))


def _cut(text: str, bytes_max: int) -> str:
    data = text.encode(errors="replace")
    return data.decode() if len(data) <= bytes_max else data[: bytes_max - len(CUT)].decode(errors="ignore") + CUT


def _reason(check: HealthCheck) -> str:
    if check.id == NODE_FAILED:
        return check.output
    if check.id == MAINTENANCE:
        return f"{'its node is ' if check.of_node else ''}in maintenance: {check.notes}".removesuffix(": ")
    return f"{'node ' if check.of_node else ''}check {check.id}: {check.output or check.status}"


def own_checks(instance: Cluster) -> list[HealthCheck]:
    """Return the checks that are not copies of those of its owner."""
    return [it for it in instance.checks if not (it.of_node and instance.owner)]


def continuing(instance: Cluster, earlier: Cluster | None) -> Cluster:
    """Return a new registration with the maintenance of the earlier one, and the results that it leaves open."""
    known = {it.id: it for it in own_checks(earlier)} if earlier is not None else {}
    checks = [
        replace(it, status=known[it.id].status, output=known[it.id].output) if not it.status and it.id in known else it
        for it in own_checks(instance)
        if it.id != MAINTENANCE
    ]
    if earlier is not None and any(it.address.partition(":")[0] in MODEL_SCHEMES for it in checks):
        instance = replace(instance, tags=with_models(instance.tags, models_in(earlier.tags)))
    return replace(instance, checks=(*checks, *filter(None, [known.get(MAINTENANCE)])))


def dated(instance: Cluster, earlier: Cluster | None, now_ms: int) -> Cluster:
    """Return a team's registration with the time at which it last got a further endpoint or model."""
    if instance.registrant is None:
        return instance
    if earlier is not None and earlier.registrant is not None and _claims(instance) <= _claims(earlier):
        now_ms = earlier.registrant.since_ms
    return replace(instance, registrant=replace(instance.registrant, since_ms=now_ms))


def _claims(instance: Cluster) -> set[str]:
    return {*instance.endpoints, *models_in(instance.tags)}


def maintenance_of(instance: Cluster) -> str | None:
    """Return the reason for an instance's own maintenance, or None."""
    return next((it.notes for it in own_checks(instance) if it.id == MAINTENANCE), None)


def with_maintenance(instance: Cluster, reason: str | None) -> Cluster:
    """Return an instance in maintenance, or with None out of it."""
    checks = [it for it in own_checks(instance) if it.id != MAINTENANCE]
    if reason is not None:
        checks.append(HealthCheck(id=MAINTENANCE, notes=reason, status="unhealthy"))
    return replace(instance, checks=tuple(checks))


def with_node_checks(instance: Cluster, checks: Iterable[HealthCheck]) -> Cluster:
    """Return an instance with copies of these checks of its owner."""
    return replace(instance, checks=(*own_checks(instance), *(replace(it.redacted(), of_node=True) for it in checks)))


def node_failed(node: NodeId) -> HealthCheck:
    """Return the check of the instances whose owner has failed."""
    return HealthCheck(id=NODE_FAILED, of_node=True, status="unhealthy", output=f"its node {node} has failed")
