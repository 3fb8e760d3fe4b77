"""The head opens the sample of each format that `write.py` has written.

The nodes run on the swarm's simulated system, ten minutes after they stopped, and at the same addresses. So no
lease has ended, and nothing is sent to a real port that a journal remembers.
"""

import json
import lzma
import tarfile
from contextlib import contextmanager
from pathlib import Path

import pytest
import stored_jobs
from release_hubs import HOST
from stored_keys import LISTING, keys_in
from swarm.http_api import Served, ServingHost, serving
from swarm.plan import calm
from swarm.processes import Machine
from swarm.restore import restore

from mpreg_client import Client
from mpreg_core import NS_PER_S, ConflictError
from mpreg_node.config.load import read_config
from mpreg_node.storage.formats import FORMAT, read_format
from mpreg_testkit.sim.world import EPOCH_MS

HERE = Path(__file__).parent


def samples(*names):
    """Return the samples with these names, the latest format first."""
    found = (file for name in names for file in HERE.glob(f"format-*/{name}.json"))
    return sorted((f"{file.parent.name}/{file.stem}" for file in found), reverse=True)


class Sample(Served):
    """The nodes of a sample, on one machine. `expected` is its JSON file."""

    def __init__(self, name, folder):
        super().__init__(calm(0, "quorum", "hubs:1", {}), folder)
        self.name = name
        self.expected = json.loads((HERE / f"{name}.json").read_bytes())
        self.configs = {config["node"]["id"]: config for config in self.expected["configs"]}
        ahead_ns = (self.expected["stopped_s"] + 600 - EPOCH_MS // 1000) * NS_PER_S
        self.internet.machines[HOST] = machine = Machine(HOST, clock_error_ns=ahead_ns)
        self.hubs = [ServingHost(self, node, machine, None) for node in self.configs]

    def config_of(self, host):
        overrides = {"node.data_dir": str(self.folder), "recorder.minutes": 0}  # the recorder forks
        config, problems = read_config(data=self.configs[host.name], overrides=overrides, env={})
        assert not problems, problems
        return config

    def start(self, hubs):
        for hub in hubs:
            hub.start()
        self.world.run(15)

    def show(self, hub, path, port=None):
        task = hub.get(path, port or self.configs[hub.name]["network"]["listen_port"])
        assert self.wait(task.done, 60, 0.02)
        return json.loads(task.result())

    def keys_at(self, hub):
        return keys_in(self.show(hub, LISTING))

    def check_keys(self, hub):
        """Return the keys of a hub, which must be the stored ones, with their versions."""
        found, expected = self.keys_at(hub), self.expected["keys"]
        for key, entry in found.items():
            if self.name.startswith("format-1/") and entry["policy"] == "consensus":  # its hash covers a lease now
                expected[key]["version"] = entry["version"]
        assert found == expected
        return found

    def check_jobs(self, hub):
        async def work(_):
            async with Client(f"{HOST}:{self.configs[hub.name]['network']['routing_port']}") as client:
                return await stored_jobs.run(client, "work")

        found = self.call(hub, work)
        assert found["jobs"] == stored_jobs.JOBS
        assert found["token"] > self.expected["token"]


@contextmanager
def opened(name, folder):
    with tarfile.open(HERE / f"{name}.tar.xz") as archive:
        archive.extractall(folder)
    with serving(Sample(name, folder)) as sample:
        yield sample


def without_versions(keys):
    return {key: {**entry, "version": None} for key, entry in keys.items()}


def test_each_earlier_format_has_a_sample():
    assert {f"format-{number}/quorum" for number in range(1, FORMAT)} <= {*samples("quorum")}


@pytest.mark.slow_except_first
@pytest.mark.parametrize("name", samples("quorum", "raft", "swapped"))
def test_three_hubs_have_their_keys_versions_and_jobs(name, tmp_path):
    with opened(name, tmp_path) as sample:
        hubs = sample.hubs
        sample.start(hubs)
        keys, *_ = [sample.check_keys(hub) for hub in hubs]
        assert [read_format(hub.folder) for hub in hubs] == [FORMAT] * 3
        engine = "quorum" if name.endswith("quorum") else "raft"
        assert {hub.stack().consensus.part.strategy for hub in hubs} == {engine}
        for key, entry in keys.items():
            if entry["policy"] == "last_write_wins":
                how = {"scope": entry["scope"]}
                assert (
                    sample.call(hubs[2], lambda it, k=key, how=how: it.state.put(k, 1, **how)).policy == entry["policy"]
                )
                made = sample.call(hubs[2], lambda it, k=key, how=how: it.state.put(k, 2, policy="consensus", **how))
                entry.update(policy=made.policy, version=made.version)
                assert made.policy == "consensus"
            if entry["policy"] == "consensus":

                def put(node, key=key, entry=entry):
                    return node.state.put(key, "new", scope=entry["scope"], if_version=entry["version"])

                sample.call(hubs[2], put)
                with pytest.raises(ConflictError):
                    sample.call(hubs[2], put)
        if "token" in sample.expected:
            sample.check_jobs(hubs[1])


@pytest.mark.slow
@pytest.mark.parametrize("name", samples("quorum"))
def test_programs_keep_their_default_scope_over_later_restarts_and_at_a_new_hub(name, tmp_path):
    def add(node):
        return node.state.put("t/counter", 1, policy="counter")

    with opened(name, tmp_path) as sample:
        for count in (7, 8):
            sample.kill()
            sample.start(sample.hubs)
            assert sample.call(sample.hubs[0], add).value == count
            sample.world.run(1)
        (replaced := sample.hubs[2]).kill()
        replaced.wipe()
        sample.start([replaced])
        assert sample.call(replaced, add).value == 9


@pytest.mark.slow
@pytest.mark.parametrize("name", samples("quorum"))
def test_a_voter_that_is_only_remembered_stops_nothing_and_rejoins_later(name, tmp_path):
    def write(node):
        return node.state.put("probe", 1, consistency="linearizable")

    with opened(name, tmp_path) as sample:
        first, second, late = sample.hubs
        sample.start([first, second])
        sample.world.run(30)
        sample.call(second, write)
        sample.start([late])
        first.kill()
        sample.call(late, write)
        sample.check_keys(late)
        assert not second.stack().refused


@pytest.mark.slow
@pytest.mark.parametrize("name", samples("registry"))
def test_hubs_have_their_instances_and_nodes_adopt_their_services_of_consul(name, tmp_path):
    def steady(entries):
        """Return the services and their checks, without what changes by itself."""
        parts = (part for entry in entries for part in (entry["Service"], *entry["Checks"]))
        return [{key: value for key, value in part.items() if not key.endswith(("Index", "Output"))} for part in parts]

    with opened(name, tmp_path) as sample:
        *_, hub, agent = sample.hubs
        sample.start(sample.hubs)
        assert all(node.look(lambda api: api.ready()) for node in sample.hubs)
        records = sample.show(hub, "/api/registry/clusters")["clusters"]
        if instance := sample.expected.get("instance"):
            assert instance in [{field: record.get(field) for field in instance} for record in records]
        if services := sample.expected.get("consul"):
            port = sample.configs[hub.name]["plugins"]["options"]["consul"]["port"]
            assert steady(sample.show(hub, "/v1/health/service/web", port)) == steady(services)
            for node in (hub, agent):
                owned = [record for record in records if record.get("owner") == node.name]
                ttl, tcp = (check for record in owned for check in record["checks"])
                assert (len(owned), ttl["ttl"], ttl["deregister_after"], tcp["interval"]) == (3, 3600, 7200, 2)


@pytest.mark.slow
@pytest.mark.parametrize("folder", sorted(file.parent.name for file in HERE.glob("format-*/backup.xz")))
def test_a_backup_is_restored_into_empty_hubs(folder, tmp_path):
    (backup := tmp_path / "backup").write_bytes(lzma.decompress((HERE / folder / "backup.xz").read_bytes()))
    with serving(Sample(f"{folder}/quorum", tmp_path)) as sample:
        sample.start(sample.hubs)
        assert restore(sample.hubs[0], backup) == ""
        sample.world.run(2)
        assert without_versions(sample.keys_at(sample.hubs[1])) == without_versions(sample.expected["keys"])
        sample.check_jobs(sample.hubs[1])
