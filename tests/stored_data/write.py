"""Writes the sample of a data directory's format with the release that has it.

    .venv/bin/python tests/stored_data/write.py 7 COMMIT

The folder `format-7` then has an archive of data directories for each scenario, and a backup. The JSON file of the same
name has the nodes' configurations, the time, and what the release showed before its nodes stopped.
"""

import json
import lzma
import signal
import socket
import sys
import tarfile
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "support"))

import httpx2
from free_ports import free_ports
from release_hubs import HOST, Hub, until
from releases import install
from stored_keys import run_jobs, start, store


def has(release, distribution):
    return (release.source / "plugins" / distribution).exists()


def write_keys(release, folder, sample, engine, stop, swap_to=""):
    """Three global hubs store keys, jobs and a lock. With `swap_to`, they then change their engine."""
    with ExitStack() as stack:
        hubs = [stack.enter_context(Hub(folder, f"hub-{number}")) for number in range(3)]
        for hub in hubs:
            hub.config["consensus"] = {"strategy": engine}
        for hub in hubs[1:]:
            hub.knows(hubs[0])  # in format 1, a hub may never get ready if all have each other as seeds
        start(hubs, release)
        expected = {"keys": store(hubs)}
        if has(release, "mpreg-queues"):
            expected["token"] = run_jobs(release, hubs[0], "store")["token"]
        if swap_to:
            release.run(
                release.mpreg, "strategy", "swap", f"consensus={swap_to}", "--pool", "global", "--api", hubs[0].api
            )
            until(lambda: len([*folder.glob("data/*/global%2Fengine/*.log")]) == len(hubs), "all hubs have swapped")
        elif engine == "quorum" and has(release, "mpreg-queues"):
            release.run(release.mpreg, "backup", folder / "backup", "--api", hubs[0].api)
            (sample.parent / "backup.xz").write_bytes(lzma.compress(anonymous(folder / "backup", folder)))
        time.sleep(3)  # a voter's log may lag, and a node writes down its peers a little later
        for hub in hubs:
            hub.process.send_signal(stop)
        for hub in hubs:
            hub.process.wait()
            hub.knows(*(other for other in hubs if other is not hub))
    save(sample, folder, hubs, expected)


def write_registry(release, folder, sample):
    """A local hub and its leaf have instances and services of Consul. They remember another leaf that has failed."""
    with (
        Hub(folder, "world") as world,
        Hub(folder, "top", "regional") as top,
        Hub(folder, "hub", "local") as hub,
        Hub(folder, "agent", "cluster") as agent,
        Hub(folder, "gone", "cluster") as gone,
    ):
        for child, parent in ((top, world), (hub, top), (agent, hub), (gone, hub)):
            child.config["node"]["parent_hub"] = parent.name
            child.config["federation"]["peers"] = {parent.name: {"host": HOST, **parent.ports}}
        agents = dict(zip((hub, agent), free_ports(2), strict=True)) if has(release, "mpreg-consul") else {}
        for node, port in agents.items():
            node.config["plugins"] = {"options": {"consul": {"port": port}}}
        for node in (world, top, hub, agent, gone):
            node.start(release)
            node.wait()
        expected = {}
        if has(release, "mpreg-applications"):
            shop = {"id": "shop", "services": ["pay"], "capacity": 200, "tags": {"zone": "a"}}
            hub.must("POST", "/api/registry/clusters", shop)
            expected["instance"] = shop
        if agents:
            expected["consul"] = register_services(agents)
        gone.stop(signal.SIGKILL)
        until(lambda: hub.must("GET", "/api/members?status=failed")["members"], "the leaf has failed")
        time.sleep(3)
    save(sample, folder, (world, top, hub, agent), expected)


def register_services(agents):
    """Register three services at each of these nodes. Return what the first one then shows."""

    def call(port, method, path, body=None):
        response = httpx2.request(method, f"http://{HOST}:{port}/v1/{path}", json=body, trust_env=False, timeout=30)
        assert response.status_code == 200, response.text
        return response.json() if response.content else None

    def shown():
        found = call(next(iter(agents.values())), "GET", "health/service/web?passing")
        # Until the release knows a node, it shows the node's address as that of each service without one.
        return len(found) == 6 and {entry["Node"]["Address"] for entry in found} == {HOST} and found

    beat = {"CheckID": "beat", "Name": "Beat", "Notes": "n", "TTL": "1h", "DeregisterCriticalServiceAfter": "2h"}
    for port in agents.values():
        until(lambda port=port: socket.create_connection((HOST, port)), "it serves Consul's API").close()
        for service in (
            {"ID": "a:1", "Tags": ["z", "k=2", "k=1"], "Meta": {"m": ""}, "Check": {**beat, "Status": "passing"}},
            {"ID": "b", "Address": "192.0.2.1", "Port": 81, "Check": {"TCP": f"{HOST}:{port}", "Interval": "2s"}},
            {"ID": "c", "Port": 82, "Weights": {"Passing": 3, "Warning": 2}},
        ):
            call(port, "PUT", "agent/service/register", {"Name": "web", **service})
    return until(shown, "all services are passing")


def anonymous(file, folder):
    """Return the bytes of a file. They must not name this machine."""
    data = file.read_bytes()
    for private in (folder.parent.name, socket.gethostname()):
        is_named = len(private) > 3 and private.encode() in data  # random keys contain a shorter name by chance
        assert not is_named, f"{file} names {private}"
    return data


def save(sample, folder, nodes, expected):
    def without_owner(entry):
        if entry.isfile():
            anonymous(folder / "data" / entry.name, folder)
        return entry.replace(uid=0, gid=0, uname="", gname="", mtime=0, deep=False)

    with tarfile.open(sample.with_suffix(".tar.xz"), "w:xz") as archive:
        for node in nodes:
            archive.add(folder / "data" / node.name, node.name, filter=without_owner)
            del node.config["node"]["data_dir"]
    described = {"stopped_s": int(time.time()), "configs": [node.config for node in nodes], **expected}
    lines = (f"{json.dumps(name)}: {json.dumps(value, ensure_ascii=False)}" for name, value in described.items())
    sample.with_suffix(".json").write_text("{\n" + ",\n".join(lines) + "\n}\n", encoding="utf-8")


def main(number, commit):
    samples = Path(__file__).with_name(f"format-{int(number)}")
    samples.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as temporary:
        release = install(commit, Path(temporary, "release"))

        def write(name, scenario, *arguments):
            (folder := Path(temporary, name)).mkdir()
            scenario(release, folder, samples / name, *arguments)

        write("quorum", write_keys, "quorum", signal.SIGKILL)
        write("raft", write_keys, "raft", signal.SIGTERM)
        write("registry", write_registry)
        if has(release, "mpreg-queues"):  # swaps and backups came with the queues
            write("swapped", write_keys, "quorum", signal.SIGKILL, "raft")


if __name__ == "__main__":
    main(*sys.argv[1:])
