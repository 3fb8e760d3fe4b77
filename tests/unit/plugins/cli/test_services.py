"""`mpreg services`, and the verbs that take the id of an instance, at another hub than the one that has it."""

import json
import time

import httpx2
import msgspec
import pytest
from rich.console import Console

from mpreg_cli.common.http import Refused
from mpreg_cli.services import services
from mpreg_cli.services.service_versions import versions_of
from mpreg_core.api.catalog import Instance, traffic_of

JSON = ("--output", "json")


@pytest.fixture
def elsewhere(ask, federation):
    """The command line at `region`, while `hub` has three applications."""
    for name, service, *more in (
        ("cat-1", "cat.pay", "--tag", "v=1", "--tag", "gpu=a", "--ttl", "600"),
        ("cat-2", "cat.pay", "--tag", "v=2", "--status", "unhealthy"),
        ("cat-3", "watch", "--status", "unhealthy"),
    ):
        endpoint = f"http://127.0.0.1:9/{name}"
        assert ask("clusters", "register", name, "--service", service, "--endpoint", endpoint, *more).exit_code == 0

    def at_region(*args):
        return ask(*args, "--api", federation["region"])

    ends = time.monotonic() + 20
    while not all(name in at_region("services", *JSON).stdout for name in ("cat-1", "cat-2", "cat-3")):
        assert time.monotonic() < ends
        time.sleep(0.02)
    yield at_region
    for name in ("cat-1", "cat-2", "cat-3"):
        ask("clusters", "deregister", name)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("args", "code", "ids", "words"),
    [
        (("cat.pay",), 0, ["cat-1", "cat-2"], ""),
        (("cat.pay", "--tag", "v", "--tag", "gpu=a"), 0, ["cat-1"], ""),
        (("cat.pay", "--status", "unhealthy", "--region", "eu"), 0, ["cat-2"], ""),
        (("cat.pay", "--tag", "v=3"), 1, [], "matches the filters"),
        (("cat-1",), 0, ["cat-1"], ""),
        (("watch",), 1, ["cat-3"], "has no healthy instance"),
        (("cat.pey",), 1, None, "did you mean 'cat.pay'"),
        (("--region", "moon"), 1, None, "no region 'moon'"),
        (("--status", "sick"), 2, None, "sick"),
    ],
)
def test_instances_and_exit_codes(elsewhere, args, code, ids, words):
    result = elsewhere("services", *args, *JSON)
    found = [each["id"] for each in json.loads(result.stdout)["instances"]] if result.stdout else None
    assert (result.exit_code, found) == (code, ids)
    assert words in result.stderr


@pytest.mark.slow
def test_the_verbs_find_an_application_of_another_hub(elsewhere, federation):
    assert "cat.pay" in json.loads(elsewhere("discover", *JSON).stdout)["services"]
    assert "http://127.0.0.1:9/cat-1" in elsewhere("discover", "cat-1", "--output", "table").stdout
    assert json.loads(elsewhere("routes", "cat-1", *JSON).stdout)["path"] == ["region", "hub"]
    cluster = httpx2.get(f"{federation['region']}/api/registry/clusters/cat-1", trust_env=False).json()
    assert (cluster["hub"], cluster["ttl"]) == ("hub", 600)
    assert elsewhere("clusters", "deregister", "cat-1").exit_code == 0


def test_the_tables_fit_80_columns_and_say_what_is_wrong(elsewhere):
    def drawn(made):
        console = Console(width=80, color_system=None)
        with console.capture() as capture:
            console.print(made, crop=False)
        lines = [line.rstrip() for line in capture.get().splitlines()]
        assert max(map(len, lines)) <= 80
        return [line.split() for line in lines]

    answer = json.loads(elsewhere("services", "cat.pay", *JSON).stdout)
    traffic = {"rate": 1234.5, "error_rate": 2.0, "p50_ms": 1.5, "p99_ms": 250.0}
    answer["instances"][0] |= {"breaker": "half_open", "breaker_reason": "errors: boom", "traffic": traffic}
    answer["instances"][1] |= {"output": "got \x1b[31m500"}
    lines = drawn(services.draw_instances(answer))
    assert lines[3] == ["cat-1", "ejected", "eu", "http://127.0.0.1:9/cat-1", "1234.5", "2.0", "250", "ms"]
    assert " ".join(lines[-2]) == "cat-1: breaker half-open: errors: boom"
    assert "\x1b" not in "".join(lines[-1])
    lines = drawn(services.draw_services({"services": [answer | {"traffic": traffic}]}))
    assert lines[1] == ["cat.pay", "degraded", "1/2", "eu", "1234.5", "2.0", "1.50", "ms", "250", "ms", "-"]
    concurrency = {"kind": "adaptive", "limit": 6, "in_flight": 5, "waiting": 4, "queue_ms": 30.0}
    overload = {"refused_rate": 1.0, "moved_rate": 2.0, "cross_region_share": 0.25}
    answer["traffic"] = traffic | {"concurrency": concurrency, "overload": overload}
    lines = drawn(services.draw_services({"services": [answer]}))
    assert "cat.pay 6 adaptive 4 30 ms 1.0 2.0 25.0 %" in map(" ".join, lines)
    assert " ".join(drawn(services.draw_instances(answer))[1]).startswith("Overload: 1.0/s refused, 2.0/s moved on")
    assert "Waiting at all nodes: 4, queue time 30 ms" in map(" ".join, drawn(services.draw_instances(answer)))


def test_all_pages_are_read_and_silent_nodes_are_named(cli, canned):
    url, asked = canned(
        200,
        {"services": [{"name": "a"}], "next": "a", "unreachable": ["r-us"]},
        {"services": [{"name": "b"}], "next": None, "unreachable": []},
    )
    result = cli("services", "--api", url, *JSON)
    assert [each["name"] for each in json.loads(result.stdout)["services"]] == ["a", "b"]
    assert (asked[1].path, "r-us did not respond" in result.stderr) == ("/api/services?after=a", True)


def test_versions_are_compared_by_their_errors_and_latency():
    def instance(tags, rate, errors, bucket):
        where = dict.fromkeys(("service", "id", "node", "hub", "region"), "x")
        traffic = traffic_of(rate, errors, [(bucket, rate)])
        return msgspec.to_builtins(Instance(**where, kind="client", status="healthy", tags=tags, traffic=traffic))

    instances = [instance({}, 50, 0, 40), instance({"host": "b"}, 45, 0, 44), instance({"version": "2"}, 5, 1, 60)]
    split = [{"tags": {"version": "2"}, "percent": 5}, {"tags": {"version": "3"}, "percent": 1}]
    answer = {"name": "x", "status": "healthy", "available": 3, "total": 3, "instances": instances}
    console = Console(width=80, color_system=None)
    with console.capture() as capture:
        console.print(services.draw_instances(answer | {"versions": versions_of(instances, split)}))
    assert [" ".join(line.split()) for line in capture.get().splitlines() if "%" in line] == [
        "untagged 2/2 rest 95.0 % 95.0 0.0 % 1.12 ms 2.23 ms",
        "version=2 1/1 5 % 5.0 % 5.0 20.0 % 36 ms 36 ms",
        "version=3 0/0 1 % 0.0 % - - - -",
    ]
    assert (len(versions_of(instances, [])), versions_of(instances[:2], [])) == (2, [])


@pytest.mark.slow
def test_the_tags_of_a_split_decide_what_is_compared(elsewhere):
    key = ("mpreg.policy/cat.pay", "--scope", "federation")
    assert elsewhere("state", "put", *key, '{"split": [{"tags": {"v": "2"}, "percent": 5}]}').exit_code == 0
    versions = json.loads(elsewhere("services", "cat.pay", *JSON).stdout)["versions"]
    elsewhere("state", "delete", *key)
    found = [(it["tags"], it["percent"], it["available"]) for it in versions]
    assert found == [({"v": "1"}, None, 1), ({"v": "2"}, 5, 0)]


@pytest.mark.slow
def test_a_watch_outlives_its_service():
    class Node:
        def get(self, path):
            if not answers:
                raise Refused("not_found: there is no service")
            return answers.pop()

    answers, read = [{"instances": [{"service": "pay", "tags": {}}]}], services.Reader("pay", {})
    assert [len(read(Node())["instances"]) for _ in range(2)] == [1, 0]


@pytest.mark.slow
def test_an_instance_that_fails_all_its_requests_is_not_shown_as_healthy():
    failing = {"status": "healthy", "is_failing": True}
    assert services.state_of(failing) == "degraded"
    assert services.state_of(failing | {"breaker": "open"}) == "ejected"
    assert services.state_of(failing | {"status": "unhealthy"}) == "unhealthy"


@pytest.mark.slow
def test_a_request_waits_for_a_service_until_its_timeout(elsewhere):
    result = elsewhere("request", "absent", "1", "--wait-for-ready", "--priority", "-3", "--timeout", "0.5")
    assert (result.exit_code, "no route before the deadline" in " ".join(result.output.split())) == (1, True)
