"""The status of a service in the catalog."""

import pytest

from mpreg_client.wire.catalog import CatalogCall
from mpreg_core.api.catalog import Instance
from mpreg_node.api.catalog.catalog import catalog_of
from mpreg_node.api.catalog.instance_fetch import Gathered
from mpreg_node.features.registry.selection import CallerLocation


@pytest.mark.parametrize(
    ("instances", "status"),
    [
        ([("healthy", "half_open")], "unhealthy"),
        ([("healthy", "open"), ("unhealthy", "closed")], "unhealthy"),
        ([("healthy", "open"), ("unknown", "closed")], "unknown"),
        ([("healthy", "open"), ("degraded", "closed")], "degraded"),
        ([("healthy", "open"), ("healthy", "recovering")], "degraded"),
    ],
)
def test_an_ejected_instance_counts_as_unhealthy(instances, status):
    found = [
        Instance(service="x", id=f"x-{n}", kind="client", node="h", hub="h", region="eu", status=it, breaker=breaker)
        for n, (it, breaker) in enumerate(instances)
    ]
    (service,) = catalog_of(
        CatalogCall(name="x"), Gathered(found, [], [], ""), CallerLocation(None, "eu"), {"eu"}
    ).services
    assert service.status == status
