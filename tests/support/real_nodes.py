"""Nodes on loopback inside the test, on each backend: fixtures for the folders that import them."""

import inspect
import os
from zlib import crc32

import anyio
import pytest
from free_ports import free_ports

from mpreg_core.units import NS_PER_MS

BACKENDS = {
    "asyncio": ("asyncio", {"use_uvloop": False}),
    "uvloop": ("asyncio", {"use_uvloop": True}),
    "trio": ("trio", {}),
}


@pytest.fixture(params=BACKENDS.values(), ids=BACKENDS)
def anyio_backend(request):
    if request.param[1].get("use_uvloop"):
        pytest.importorskip("uvloop")
    return request.param


@pytest.hookimpl(tryfirst=True)
def pytest_generate_tests(metafunc):
    """In folders that import this, a test that starts nodes has one backend, in turn, because nodes take time.

    With MPREG_BACKENDS=all it runs on each. So does always a test that has `anyio_backend_name` among its arguments.
    """
    definition = metafunc.definition
    is_chosen = (
        os.environ.get("MPREG_BACKENDS") == "all"
        or hasattr(metafunc.module, "anyio_backend")
        or not {"anyio_backend", "anyio_backend_name"}.isdisjoint(inspect.signature(metafunc.function).parameters)
        or any("anyio_backend" in mark.args[0] for mark in definition.iter_markers("parametrize"))
    )
    if {"anyio_backend", "node"} <= {*metafunc.fixturenames} and not is_chosen:
        name = [*BACKENDS][crc32(metafunc.function.__name__.encode()) % len(BACKENDS)]
        definition.add_marker(pytest.mark.parametrize("anyio_backend", [BACKENDS[name]], ids=[name], indirect=True))


@pytest.fixture(scope="session")
def plugins():
    from mpreg_node.plugins.discovery import load_plugins

    return load_plugins()


@pytest.fixture
def node(plugins, tmp_path, monkeypatch):
    """A node on loopback with free ports: `node("r", "regional", "us", above=g)`; `above` is a started `Node`.

    Its pools have their voters at once. Usually a new pool waits for a second, because others may be about to come.
    """
    from mpreg_cli.run.run import write_log
    from mpreg_node.api.node import Node
    from mpreg_node.config.load import read_config

    for pace in ("bootstrap.QUERY_INTERVAL_NS", "reconfiguration.CHANGE_DELAY_NS"):
        monkeypatch.setattr(f"mpreg_consensus_quorum.{pace}", 25 * NS_PER_MS)

    installed = plugins

    def make(
        name,
        tier,
        region,
        above=None,
        durable=False,
        specs=(),
        services=False,
        read=None,
        plugins=None,
        options=None,
        **sections,
    ):
        network = {f"{plane}_port": 0 for plane in ("gossip", "membership", "consensus", "routing")}
        network |= {"listen_host": "127.0.0.1", "listen_port": 0} | sections.pop("network", {})
        own = {"id": name, "hub_tier": tier, "region": region}
        federation = {}
        own |= {"data_dir": str(tmp_path / "data")} if durable else {"storage": "memory"}
        if above is not None:
            own["parent_hub"] = above.id
            ports = {f"{plane}_port": endpoint.port for plane, endpoint in above.endpoints.items()}
            federation = {"peers": {above.id: {"host": "127.0.0.1", **ports}}}
        consensus = {"retry_interval": 0.05}
        data = {"node": own, "network": network, "federation": federation, "consensus": consensus, **sections}
        if options:
            data["plugins"] = {"options": options}
        config, problems = read_config(data=data, env={})
        assert not problems
        made = Node(
            config,
            plugins=plugins or installed,
            specs=specs,
            services=services,
            read=read,
            write_log=write_log,
        )
        made.id = name
        return made

    return make


def lasting_ports():
    """The `network` of a node that stops and starts again. Meanwhile, another process could take a port chosen by 0."""
    return dict(zip(("gossip_port", "membership_port", "consensus_port", "routing_port"), free_ports(4), strict=True))


def port_of(node):
    return f"127.0.0.1:{node.endpoints['routing'].port}"


async def until(condition, timeout_s=10):
    with anyio.fail_after(timeout_s):
        while not condition():
            await anyio.sleep(0.01)
