"""The fixtures for pytest: for tests of programs, and for those of strategies."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from mpreg_client.client import Client
    from mpreg_core import AnyGatewayRouteSpec, AnySpec
    from mpreg_testkit.conformance.report import Report


ASYNCIO_PLUGIN = "mpreg_testkit.pytest_asyncio_plugin"


def pytest_configure(config: pytest.Config) -> None:
    """Support pytest-asyncio if it is active and has loop scopes for tests, as from its version 0.26."""
    try:
        config.getini("asyncio_default_test_loop_scope")
    except ValueError:
        return
    config.pluginmanager.import_plugin(ASYNCIO_PLUGIN)


@pytest.fixture(scope="session")
def mpreg_conformance() -> "Callable[..., Report]":
    """Plays the kit on a spec and fails the test with the report card; takes what `check_strategy` takes."""

    def conforms(spec: "AnySpec | AnyGatewayRouteSpec", options: Any = None, **more: Any) -> "Report":
        from mpreg_testkit import check_strategy

        report = check_strategy(spec, options, **more)
        if not report.passed:
            pytest.fail(str(report), pytrace=False)
        return report

    return conforms


@pytest.fixture
def mpreg_hub(anyio_backend_name: str) -> Iterator[str]:
    """The address of a hub on free ports of 127.0.0.1, for `async` tests and for others.

    The hub runs in a thread of its own, so a test may block. The hub takes no configuration from the environment, and
    forgets everything when the test ends. The fixture uses `anyio_backend`, so pytest runs an `async` test with anyio,
    also without its mark, unless pytest-asyncio runs it.
    """
    from anyio.from_thread import start_blocking_portal

    with start_blocking_portal(anyio_backend_name) as portal, portal.wrap_async_context_manager(_hub()) as address:
        yield address


@asynccontextmanager
async def _hub() -> AsyncIterator[str]:
    from mpreg_node import Node, load_config

    ports = [f"network.{plane}_port=0" for plane in ("listen", "gossip", "membership", "consensus", "routing")]
    alone = ["node.id=hub", "node.hub_tier=global", "network.listen_host=127.0.0.1", "consensus.starts_alone=true"]
    config = load_config(sets=[*alone, *ports, "node.storage=memory"], env={})
    async with Node(config) as hub:
        yield hub.status().node.routing


@pytest.fixture
def mpreg_client(mpreg_hub: str, request: pytest.FixtureRequest) -> "Client":
    """A client of `mpreg_hub`, for `async` tests. Another test would pass without doing any of its calls."""
    test = getattr(request.function, "hypothesis", None)
    if not iscoroutinefunction(test.inner_test if test is not None else request.function):
        message = "mpreg_client: expected an `async` test; write `async def`, or use mpreg_hub and mpreg.sync.Client"
        pytest.fail(message, pytrace=False)
    loop = "anyio"
    if request.config.pluginmanager.has_plugin(ASYNCIO_PLUGIN) and (mark := request.node.get_closest_marker("asyncio")):
        loop = mark.kwargs.get("loop_scope") or request.config.getini("asyncio_default_test_loop_scope")
    client: Client = request.getfixturevalue(f"_mpreg_client_on_{loop}_loop")
    return client


@pytest.fixture
async def _mpreg_client_on_anyio_loop(mpreg_hub: str) -> "AsyncIterator[Client]":
    from mpreg_client.client import Client

    async with Client(mpreg_hub) as client:
        yield client
