"""A client registers its applications again after a change of hub."""

from types import SimpleNamespace

import anyio
import pytest

from mpreg_client.catalog import registrations
from mpreg_core.api.clusters import Cluster

pytestmark = pytest.mark.anyio


async def test_what_the_program_deregisters_during_a_check_is_not_registered_again(monkeypatch):
    monkeypatch.setattr(registrations, "LOOK_S", 0)
    kept, registered, links = registrations.ClientRegistrations(), [], iter(["first"])
    kept.instances = {name: Cluster(id=name, services=(name,)) for name in ("checked", "next", "stays")}

    async def discover(service, limit):
        for name in ("checked", "next"):
            kept.instances.pop(name, None)
        return []

    async def register(cluster):
        registered.append(cluster.id)
        running.cancel()

    with anyio.CancelScope() as running:
        await kept.run(SimpleNamespace(discover=discover, register=register), lambda: next(links, "second"))
    assert registered == ["stays"]
