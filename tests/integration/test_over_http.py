"""Locks, queues and counters over HTTP beside the client library, the examples in JavaScript, and Prometheus."""

import json
import re
import shutil
import socket
import subprocess
from base64 import urlsafe_b64decode, urlsafe_b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx2
import pytest
from free_ports import free_ports

from mpreg_client.sync import Client
from mpreg_core import ExistsError

pytestmark = [pytest.mark.integration, pytest.mark.timeout(120), pytest.mark.slow]

ROOT = Path(__file__).parents[2]
TREE = (("g", "global", "us", None), ("eu", "regional", "eu", "g"), ("eu-1", "local", "eu", "eu"))


@pytest.fixture(scope="module")
def hubs(module_tools, tmp_path_factory):
    tools, folder = module_tools, tmp_path_factory.mktemp("over-http")
    federation = tools.Federation([tools.Place(*place) for place in TREE])
    ports = {name: tools.free_ports() for name, *_ in TREE}
    for name, tier, region, parent in TREE:
        node = {"id": name, "hub_tier": tier, "region": region, "parent_hub": parent, "tags": {"rack.id": name}}
        config = {"node": node, "network": {"listen_host": "127.0.0.1"}}
        if parent:
            config["federation"] = {"peers": {parent: tools.peer_of(ports[parent])}}
        federation.nodes[name] = tools.node(folder, config, ports=ports[name])
    federation.start_all()
    tools.until(lambda: post(federation["eu-1"], "locks/first/acquire", id="x")[0] == 200, 30, "the pool decides")
    return federation


@pytest.fixture
def client(hubs):
    with Client(at(hubs["eu"], "routing_port"), name="python") as made:
        yield made


def at(node, port):
    return f"127.0.0.1:{node.ports[port]}"


def post(node, path, **body):
    return node.ask("POST", f"/api/{path}", body)


def code_of(response):
    return response[0], response[1]["error"]["code"]


@contextmanager
def abandoned(node, path, **body):
    """A request whose caller hangs up when the body ends."""
    content = json.dumps(body).encode()
    with socket.create_connection(("127.0.0.1", node.ports["listen_port"])) as connection:
        head = f"POST /api/{path} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: {len(content)}\r\n\r\n"
        connection.sendall(head.encode() + content)
        yield


@contextmanager
def running(*command, log):
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=subprocess.STDOUT) as process:
        try:
            yield process
        finally:
            process.kill()


def waiting_for(node, name):
    return [each["program"] for it in node.get("/api/locks")["locks"] if it["name"] == name for each in it["waiting"]]


@pytest.mark.parametrize(("path", "method"), [("locks", "lock"), ("leaders", "lead")])
def test_a_lease_excludes_the_client_library_and_any_node_renews_and_releases_it(hubs, client, path, method):
    url = f"{path}/a/b"
    status, lease = post(hubs["eu-1"], f"{url}/acquire", holder="js", id="1", ttl=60)
    assert (status, lease["ttl"], lease["valid_for"]) == (200, 60, pytest.approx(54, abs=1))
    assert post(hubs["g"], f"{url}/acquire", holder="js", id="1", ttl=60)[1]["token"] == lease["token"]
    assert code_of(post(hubs["g"], f"{url}/acquire", holder="js")) == (409, "exists")
    with pytest.raises(ExistsError, match="js holds it"), getattr(client, method)("a/b", timeout=0):
        pass
    assert hubs["eu"].get(f"/api/{url}") == {"holder": "js", "token": lease["token"]}
    assert post(hubs["eu"], f"{url}/renew", token=lease["token"]) == (200, {})
    assert post(hubs["g"], f"{url}/release", token=lease["token"] + 1) == (200, {"released": False})
    assert post(hubs["g"], f"{url}/release", token=lease["token"]) == (200, {"released": True})
    assert code_of(hubs["eu"].ask("GET", f"/api/{url}")) == (404, "not_found")
    with getattr(client, method)("a/b", timeout=30) as later:
        assert later.token > lease["token"]
        assert code_of(post(hubs["eu"], f"{url}/renew", token=lease["token"])) == (409, "conflict")
        assert post(hubs["eu"], f"{url}/release", token=lease["token"]) == (200, {"released": False})


def test_a_waiter_gets_a_released_lock_and_one_that_hung_up_does_not(hubs, module_tools):
    hub, until = hubs["eu-1"], module_tools.until
    token = post(hub, "locks/line/acquire", ttl=60)[1]["token"]
    with abandoned(hub, "locks/line/acquire", holder="gone", ttl=60, wait=60):
        until(lambda: waiting_for(hub, "line") == ["gone"], 20, "it waits")
    until(lambda: not waiting_for(hub, "line"), 20, "it has left the queue")
    with ThreadPoolExecutor() as threads:
        waiter = threads.submit(post, hubs["g"], "locks/line/acquire", holder="next", ttl=60, wait=30)
        until(lambda: waiting_for(hub, "line") == ["next"], 20, "it waits")
        post(hub, "locks/line/release", token=token)
        assert waiter.result()[1]["token"] > token


def test_a_lease_without_renewals_ends(hubs):
    first = post(hubs["eu"], "locks/short/acquire", ttl=1)[1]["token"]
    status, second = post(hubs["eu-1"], "locks/short/acquire", wait=30)
    assert (status, second["token"] > first) == (200, True)


def test_a_retry_with_a_longer_ttl_is_not_promised_more_than_its_lease(hubs):
    assert post(hubs["eu"], "locks/longer/acquire", id="1", ttl=60)[0] == 200
    assert code_of(post(hubs["g"], "locks/longer/acquire", id="1", ttl=600)) == (409, "exists")
    assert post(hubs["g"], "locks/longer/acquire", id="1", ttl=60.0)[0] == 200


def test_a_damaged_receipt_or_one_of_another_pool_settles_nothing(hubs):
    hub = hubs["eu-1"]
    assert post(hub, "queues/own/put", jobs=[{"payload": 1}, {"payload": 2}], scope="pool")[0] == 200
    (job,) = post(hub, "queues/own/fetch", wait=20, visibility_timeout=600, scope="pool")[1]["jobs"]
    for verb in ("ack", "nak", "extend"):
        status, refusal = post(hubs["eu"], f"queues/own/{verb}", receipt=job["receipt"])
        assert (status, "got one of local:eu-1" in refusal["error"]["message"]) == (400, True)
    data = urlsafe_b64decode(job["receipt"])
    for at in range(len(data)):
        damaged = urlsafe_b64encode(data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]).decode()
        assert code_of(post(hub, "queues/own/ack", receipt=damaged)) == (400, "invalid")
    assert post(hub, "queues/own/ack", receipt=job["receipt"]) == (200, {})
    assert [it["payload"] for it in post(hub, "queues/own/fetch", wait=20, scope="pool")[1]["jobs"]] == [2]


def test_jobs_pass_between_http_and_the_client_library(hubs, client):
    jobs = [{"payload": {"n": 1}, "id": "once", "key": "k"}, {"payload_base64": "/w==", "id": "bytes", "key": "k"}]
    for hub in ("eu-1", "g"):
        assert post(hubs[hub], "queues/a/b/put", jobs=jobs) == (200, {})
    found = []
    for job in client.queue("a/b").work(until_empty=True):
        found.append(job.payload)
        job.ack()
    assert found == [{"n": 1}, b"\xff"]
    client.queue("a/b").put(b"\xff")
    (job,) = post(hubs["eu-1"], "queues/a/b/fetch", wait=20)[1]["jobs"]
    assert (job["payload_base64"], job["attempt"]) == ("/w==", 1)
    assert post(hubs["g"], "queues/a/b/ack", receipt=job["receipt"]) == (200, {})
    assert [it for it in hubs["g"].get("/api/queues")["queues"] if it["name"] == "a/b"] == []


def test_a_job_comes_again_after_a_nak_or_its_timeout_and_then_is_a_dead_letter(hubs):
    def fetched(queue="retry", **how):
        (job,) = post(hubs["eu"], f"queues/{queue}/fetch", wait=20, attempts=3, **how)[1]["jobs"]
        return job

    post(hubs["eu"], "queues/retry/put", jobs=[{"payload": 7}])
    first = fetched(visibility_timeout=0.2)
    second = fetched()
    assert (first["attempt"], second["attempt"]) == (1, 2)
    assert code_of(post(hubs["g"], "queues/retry/extend", receipt=first["receipt"])) == (409, "conflict")
    assert post(hubs["g"], "queues/retry/extend", receipt=second["receipt"]) == (200, {})
    assert post(hubs["g"], "queues/retry/fetch")[1] == {"jobs": []}
    post(hubs["g"], "queues/retry/nak", receipt=second["receipt"])
    post(hubs["g"], "queues/retry/nak", receipt=fetched()["receipt"])
    assert post(hubs["g"], "queues/retry/fetch", attempts=3)[1] == {"jobs": []}
    assert fetched("retry.dead")["payload"] == 7
    for receipt in ("", "nonsense", "é", second["receipt"]):
        assert code_of(post(hubs["g"], "queues/other/ack", receipt=receipt)) == (400, "invalid")


def test_a_worker_that_hung_up_gets_no_job(hubs, module_tools):
    def workers():
        return sum(it["workers"] for it in hubs["g"].get("/api/queues")["queues"] if it["name"] == "idle")

    with abandoned(hubs["g"], "queues/idle/fetch", wait=60, visibility_timeout=600):
        module_tools.until(workers, 20, "it waits")
    module_tools.until(lambda: not workers(), 20, "it is gone")
    post(hubs["g"], "queues/idle/put", jobs=[{"payload": 1}])
    assert [job["attempt"] for job in post(hubs["g"], "queues/idle/fetch", wait=20)[1]["jobs"]] == [1]


def test_additions_to_a_counter_at_all_nodes_count(hubs, client, module_tools):
    assert hubs["g"].get("/api/counters/hits/today") == {"value": 0}
    post(hubs["g"], "counters/hits/today")
    post(hubs["eu-1"], "counters/hits/today", amount=-3)
    client.counter("hits/today").add(10)
    module_tools.until(lambda: hubs["g"].get("/api/counters/hits/today") == {"value": 8}, 20, "all have merged")


needs_node = pytest.mark.skipif(shutil.which("node") is None, reason="needs Node.js 26")


def example(name, hubs, log):
    """The first of its nodes is down."""
    urls = f"http://127.0.0.1:{free_ports(1)[0]}", hubs["eu-1"].address("listen_port")
    return running("node", ROOT / "contrib/examples" / name, *urls, log=log)


@needs_node
def test_the_worker_in_javascript(hubs, client, tmp_path, module_tools):
    log = tmp_path / "log"
    client.queue("mail").put({"to": "ada@example.org"}, {})
    with example("worker.mjs", hubs, log):
        module_tools.until(lambda: "attempt 2 failed" in log.read_text(), 30, log.read_text)
    assert log.read_text().count("sending to ada@example.org") == 1


@needs_node
def test_the_leader_in_javascript(hubs, tmp_path, module_tools):
    logs = tmp_path / "first", tmp_path / "second"

    def token(log):
        module_tools.until(lambda: "leading with" in log.read_text(), 30, log.read_text)
        return int(re.search(r"token (\d+)", log.read_text())[1])

    with example("leader.mjs", hubs, logs[0]) as first:
        earlier = token(logs[0])
        with example("leader.mjs", hubs, logs[1]):
            module_tools.until(lambda: waiting_for(hubs["g"], "scheduler"), 30, "the second one waits")
            assert logs[1].read_text() == ""
            first.kill()
            assert token(logs[1]) > earlier


def test_nodes_are_listed_for_prometheus(hubs):
    groups = hubs["eu-1"].get("/api/prometheus/nodes")
    assert {it["labels"]["node"]: it["targets"] for it in groups} == {
        name: [at(hubs[name], "metrics_port")] for name, *_ in TREE
    }
    assert groups[0]["labels"] == {
        "node": "eu", "region": "eu", "hub_tier": "regional", "tag_rack_id": "eu", "__scheme__": "http",
        "__meta_mpreg_status": "alive",
    }  # fmt: skip
    assert hubs["g"].get("/api/prometheus/services?name=not-yet") == []


@pytest.mark.skipif(shutil.which("prometheus") is None, reason="needs Prometheus: apt-get install prometheus")
def test_prometheus_follows_nodes_and_instances(hubs, tmp_path, module_tools):
    page = (ROOT / "docs/MONITORING.md").read_text()
    jobs = next(block for block in re.findall(r"```text\n(.*?)```", page, re.DOTALL) if "http_sd_configs" in block)
    jobs = jobs.replace("127.0.0.1:8080", at(hubs["g"], "listen_port")).replace("15s", "1s")
    (tmp_path / "config").write_text("global: {scrape_interval: 1s}\n" + jobs)
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def targets(job):
        with suppress(httpx2.HTTPError):
            response = httpx2.get(f"http://{address}/api/v1/targets", trust_env=False).raise_for_status()
            found = response.json()["data"]["activeTargets"]
            return [it["labels"] for it in found if it["labels"]["job"] == job and it["health"] == "up"]

    def services():
        return [(it["service"], it["region"], it["tag_v"]) for it in targets("services") or ()]

    shop = {"id": "shop", "services": ["orders"], "tags": {"v": "2"}}
    post(hubs["eu-1"], "registry/clusters", endpoints=[hubs["eu"].address("metrics_port")], **shop)
    flags = (
        f"--config.file={tmp_path}/config",
        f"--storage.tsdb.path={tmp_path}/data",
        f"--web.listen-address={address}",
    )
    with running("prometheus", *flags, log=tmp_path / "log"):
        module_tools.until(lambda: len(targets("mpreg") or ()) == len(TREE), 40, "all nodes are up")
        module_tools.until(lambda: services() == [("orders", "eu", "2")], 40, lambda: str(targets("services")))
        hubs["eu-1"].ask("DELETE", "/api/registry/clusters/shop")
        module_tools.until(lambda: targets("services") == [], 30, "the instance is gone")
