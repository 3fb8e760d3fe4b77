"""A hub keeps its data without being told to, and no change of its identity hides that data."""

import shutil
import socket

import pytest
import yaml

from mpreg_core import MpregError, NotFoundError, StorageError
from mpreg_node import Node
from mpreg_node.config.load import read_config

pytestmark = pytest.mark.anyio

PORTS = {f"{plane}_port": 0 for plane in ("listen", "gossip", "membership", "consensus", "routing")}


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def hub(tmp_path, plugins):
    def make(file="hub.yaml", federation="one", sets=(), **node):
        data = {
            "node": {"hub_tier": "global", **node},
            "federation": {"name": federation},
            "network": {"listen_host": "127.0.0.1", **PORTS},
            "consensus": {"starts_alone": True},
        }
        (tmp_path / file).write_text(yaml.safe_dump(data))
        config, problems = read_config(tmp_path / file, sets=sets, env={"XDG_STATE_HOME": str(tmp_path / "state")})
        assert not problems
        return Node(config, plugins=plugins, services=False)

    return make


@pytest.mark.parametrize(
    ("node", "env", "directory"),
    [
        ({"hub_tier": "local"}, {"HOME": "/home/a", "XDG_STATE_HOME": ""}, "/home/a/.local/state/mpreg"),
        ({"hub_tier": "global"}, {"XDG_STATE_HOME": "/state"}, "/state/mpreg"),
        ({"hub_tier": "global"}, {"XDG_STATE_HOME": "/state", "STATE_DIRECTORY": "/var/a:/var/b"}, "/var/a"),
        ({"hub_tier": "global", "data_dir": "/own"}, {"STATE_DIRECTORY": "/var/a"}, "/own"),
        ({"hub_tier": "global", "storage": "memory"}, {"STATE_DIRECTORY": "/var/a"}, None),
        ({"hub_tier": "leaf"}, {"STATE_DIRECTORY": "/var/a"}, None),
    ],
)
def test_where_a_node_stores(node, env, directory):
    config, _ = read_config(data={"node": node}, env=env)
    assert config.node.data_dir == directory


async def test_a_key_and_a_job_outlast_a_restart_under_another_host_name(hub, monkeypatch):
    monkeypatch.setattr("socket.gethostname", lambda: "first")
    async with hub() as running:
        await running.state.put("k", 1)
        await running.queue("mail").put("job")
    monkeypatch.setattr("socket.gethostname", lambda: "second")
    async with hub() as running:
        assert running.status().node.id == "first"
        assert (await running.state.get("k")).value == 1
        assert (await anext(running.queue("mail").work())).payload == "job"


async def test_two_hubs_of_one_user_share_nothing(hub):
    async with hub("us.yaml", id="us") as running:
        await running.state.put("k", 1)
    async with hub("eu.yaml", id="eu") as running:
        with pytest.raises(NotFoundError):
            await running.state.get("k")


@pytest.mark.parametrize(
    ("change", "advice"),
    [
        ({"region": "us"}, "set node.region and node.hub_tier back to eu and regional"),
        ({"hub_tier": "leaf"}, "set node.region and node.hub_tier back to eu and regional"),
        ({"federation": "two"}, "set federation.name back"),
    ],
)
async def test_a_change_that_would_hide_data_is_refused(hub, change, advice):
    identity = {"id": "a", "hub_tier": "regional", "region": "eu"}
    async with hub(**identity) as running:
        await running.state.put("k", 1, scope="region")
    with pytest.raises(StorageError, match=advice):
        async with hub(**identity | change):
            pass
    async with hub(**identity) as running:
        assert (await running.state.get("k", scope="region")).value == 1


async def test_a_directory_of_an_earlier_format_hides_no_data_either(hub, tmp_path):
    async with hub(id="a", hub_tier="regional", region="eu") as running:
        await running.state.put("k", 1, scope="region")
    (tmp_path / "state/mpreg/a/owner.json").unlink()
    with pytest.raises(StorageError, match="expected no data of pool regional:eu"):
        async with hub(id="a", hub_tier="regional", region="europe"):
            pass


async def test_one_file_runs_under_several_ids_but_its_own_id_cannot_change(hub):
    network = ["network.membership_port=" + str(free_port())]
    for sets in ([], ["node.id=b"], ["node.id=c"]):
        async with hub(id="a", sets=network + sets) as running:
            await running.state.put("k", 1, if_absent=True)
    with pytest.raises(StorageError, match="expected the data of node d, got that of a"):
        async with hub(id="d", sets=network):
            pass


async def test_hubs_without_an_id_are_told_apart_by_their_file_or_their_address(hub, monkeypatch):
    first, second = (["network.membership_port=" + str(free_port())] for _ in range(2))
    async with hub("release-1.yaml", sets=first) as running:
        await running.state.put("k", 1)
    with pytest.raises(StorageError, match="expected the data of this hub, got that of one at"):
        async with hub("other.yaml", sets=second):
            pass
    monkeypatch.setattr("socket.gethostname", lambda: "renamed")
    async with hub("release-2.yaml", sets=first) as running:
        assert (await running.state.get("k")).value == 1


async def test_a_hub_without_a_file_and_an_id_keeps_its_data_at_a_new_address(tmp_path, plugins, monkeypatch):
    for name in ("pod-a", "pod-b"):
        monkeypatch.setattr("socket.gethostname", lambda name=name: name)
        network = {"listen_host": "127.0.0.1", **PORTS, "membership_port": free_port()}
        data = {"node": {"hub_tier": "global"}, "network": network, "consensus": {"starts_alone": True}}
        config, _ = read_config(data=data, env={"XDG_STATE_HOME": str(tmp_path)})
        async with Node(config, plugins=plugins, services=False) as running:
            assert running.name == "pod-a"


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


async def test_a_removed_directory_takes_no_further_write(hub, tmp_path):
    async with hub(id="a") as running:
        await running.state.put("k", 1, consistency="eventual")
        shutil.rmtree(tmp_path / "state")
        for said in ("was not synced", "was removed"):
            with pytest.raises(MpregError, match=said):
                await running.state.put("k", 2, timeout=0.3)
