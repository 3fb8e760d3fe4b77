"""Makes the fixtures work in tests that pytest-asyncio runs. `pytest_plugin` loads this if that plugin is active."""

import asyncio
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Literal

import pytest
import pytest_asyncio

from mpreg_core.signatures import signature_of

if TYPE_CHECKING:
    from mpreg_client.client import Client


@pytest.hookimpl(tryfirst=True)
def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Remove the dependency of `mpreg_hub` on `anyio_backend`: anyio would run the test's fixtures on a second loop."""
    test, config = metafunc.definition, metafunc.config
    if not {"mpreg_hub", "anyio_backend", "anyio_backend_name"} <= set(metafunc.fixturenames):
        return
    is_auto = (config.getoption("asyncio_mode") or config.getini("asyncio_mode")) == "auto"
    asks_for_anyio = test.get_closest_marker("anyio") or "anyio_backend" in signature_of(metafunc.function).parameters
    if (is_auto or test.get_closest_marker("asyncio")) and not asks_for_anyio:
        metafunc.fixturenames.remove("anyio_backend")
        metafunc.parametrize("anyio_backend_name", ["asyncio"])


def _client_fixture(loop_scope: Literal["function", "class", "module", "package", "session"]) -> object:
    @pytest_asyncio.fixture(loop_scope=loop_scope)
    async def client_on_loop(mpreg_hub: str) -> "AsyncIterator[Client]":
        from mpreg_client.client import Client

        client, settled, finished = Client(mpreg_hub), asyncio.Event(), asyncio.Event()

        async def hold() -> None:
            """Setup and teardown run in different tasks, but a client must be closed by the task that opened it."""
            try:
                async with client:
                    settled.set()
                    await finished.wait()
            finally:
                settled.set()

        holder = asyncio.create_task(hold())
        await settled.wait()
        if not holder.done():
            yield client
        finished.set()
        await holder

    return client_on_loop


# A fixture's loop is fixed where it is defined, and the client must be on that of its test.
_mpreg_client_on_function_loop = _client_fixture("function")
_mpreg_client_on_class_loop = _client_fixture("class")
_mpreg_client_on_module_loop = _client_fixture("module")
_mpreg_client_on_package_loop = _client_fixture("package")
_mpreg_client_on_session_loop = _client_fixture("session")
