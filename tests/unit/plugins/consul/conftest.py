"""Tests run on each backend. Those that start nodes have one of them, in turn."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import httpx2
import pytest
from real_nodes import anyio_backend, node, plugins, pytest_generate_tests

__all__ = ["anyio_backend", "node", "plugins", "pytest_generate_tests"]


@pytest.fixture
def serving(node):
    @asynccontextmanager
    async def opened(name="g", tier="global", region="eu", options=None, **sections):
        options = {"consul": {"port": 0}, **(options or {})}
        runner = node(name, tier, region, services=True, monitoring={"metrics_port": 0}, options=options, **sections)
        async with runner as running:
            endpoint = runner.served["consul"]
            async with httpx2.AsyncClient(base_url=f"http://{endpoint}/v1/", trust_env=False, timeout=20) as http:

                async def get(path):
                    response = await http.get(path)
                    assert response.status_code == 200, response.text
                    return response.json()

                async def put(path, body=None):
                    response = await http.put(path, json=body)
                    assert response.status_code == 200, response.text

                async def ids(path):
                    return [each["Service"]["ID"] for each in await get(f"health/service/{path}")]

                yield SimpleNamespace(
                    node=running, runner=runner, port=endpoint.port, http=http, get=get, put=put, ids=ids
                )

    return opened
