"""Every endpoint of the API against a node in memory: what it asks of the node, and the shape of what it answers."""

from types import SimpleNamespace

import msgspec
import pytest

from mpreg_admin_http.routes.table import ROUTES
from mpreg_core import Candidate, Cluster, Coordinates, HubView, MemberView, NetworkCoordinates, NoQuorumError, Reply

SURFACE = [
    "GET /health",
    "GET /livez",
    "GET /readyz",
    "GET /api/status",
    "GET /api/members",
    "GET /api/doctor",
    "GET /api/federation",
    "GET /api/federation/events",
    "GET /api/federation/traffic",
    "GET /api/topology",
    "GET /api/plugins",
    "GET /api/config",
    "GET /api/config/settings",
    "GET /api/drain",
    "GET /api/events",
    "GET /api/gossip/stats",
    "POST /api/gossip/test-message",
    "GET /api/consensus/status",
    "GET /api/consensus/proposals",
    "GET /api/consensus/proposals/{id}",
    "GET /api/consensus/votes",
    "POST /api/consensus/proposals",
    "POST /api/consensus/proposals/{id}/votes",
    "GET /api/state/{key}",
    "PUT /api/state/{key}",
    "DELETE /api/state/{key}",
    "GET /api/state",
    "GET /api/state/{key}/watch",
    "GET /api/services",
    "GET /api/services/watch",
    "GET /api/services/{name}",
    "GET /api/services/{name}/watch",
    "GET /api/registry/status",
    "GET /api/registry/clusters",
    "POST /api/registry/clusters",
    "GET /api/registry/clusters/{id}",
    "DELETE /api/registry/clusters/{id}",
    "PUT /api/registry/clusters/{id}/heartbeat",
    "PUT /api/registry/clusters/{id}/maintenance",
    "DELETE /api/registry/clusters/{id}/maintenance",
    "GET /api/registry/discover",
    "POST /api/requests",
    "POST /api/messages",
    "GET /api/messages/stream",
    "GET /api/routes",
    "POST /admin/drain",
    "POST /admin/resume",
    "POST /admin/shutdown",
    "POST /admin/force-leave",
    "GET /admin/security",
    "POST /admin/security/revocations",
    "PUT /admin/security/roles",
    "PUT /admin/security/issuer",
    "POST /admin/security/rotation",
    "POST /admin/security/rotation/finish",
    "POST /admin/invitations",
    "GET /join",
    "POST /join",
    "GET /api/doctor/tolerance",
    "POST /admin/reload",
    "GET /api/backup",
    "GET /api/backup/differences",
    "POST /admin/restore",
    "GET /api/quorum",
    "POST /admin/recover",
    "GET /api/strategies",
    "GET /api/strategies/shadow",
    "PUT /admin/strategies",
    "DELETE /admin/strategies/shadow",
    "GET /admin/recording",
    "GET /openapi.json",
    "GET /",
    "GET /ui/{file}",
    "GET /api/traffic",
    "GET /api/traces",
    "POST /api/traces",
    "GET /api/queues",
    "GET /api/locks",
    *(f"GET /api/{kind}/{{name}}" for kind in ("locks", "leaders")),
    *(f"POST /api/{kind}/{{name}}/{verb}" for kind in ("locks", "leaders") for verb in ("acquire", "renew", "release")),
    *(f"POST /api/queues/{{name}}/{verb}" for verb in ("put", "fetch", "ack", "nak", "extend", "requeue", "purge")),
    *(f"POST /api/queues/{{name}}/{verb}" for verb in ("bind", "unbind")),
    "GET /api/queues/{name}/jobs",
    "GET /api/counters/{key}",
    "POST /api/counters/{key}",
    "GET /api/prometheus/nodes",
    "GET /api/prometheus/services",
]

# method, path, body, status, a part of the answer
CALLS = [
    ("GET", "/health", None, 200, {"status": "healthy"}),
    ("GET", "/livez", None, 200, {"status": "ok"}),
    ("GET", "/readyz", None, 200, {"ready": True, "state": "ready"}),
    ("GET", "/api/status", None, 200, {"parent_hub": "r", "children": ["c"]}),
    ("GET", "/api/doctor", None, 200, {"findings": [{
        "severity": "critical", "what": "hub r does not answer", "where": "r", "since": 5.0, "affects": "much",
        "do": "start it", "kind": "dead_hub"}]}),
    ("GET", "/api/federation/traffic", None, 200, {"window": 60, "flows": []}),
    ("GET", "/api/federation/events", None, 200, {"events": []}),
    ("GET", "/api/federation", None, 200, {"pools": [{
        "id": "local:a", "tier": "local", "seen_by": "a", "at": 5.0, "unlisted": 0, "strategies": {}, "members": [{
            "id": "a", "tier": "local", "region": "eu", "status": "alive", "parent": None, "version": "0.1.0",
            "since": 4.0}]}]}),
    ("GET", "/api/topology", None, 200, {"edges": [{"from": "a", "to": "b", "pool": "local:a", "rtt_ms": 2.5}]}),
    ("GET", "/api/config", None, 200, {"gossip": {"fanout": 3}}),
    ("GET", "/api/gossip/stats", None, 200, {"local:a": {"messages": 1}}),
    ("POST", "/api/gossip/test-message", None, 200, {"reached": 1, "of": 2}),
    ("GET", "/api/consensus/status", None, 200, {"local:a": {"strategy": "quorum"}}),
    ("POST", "/api/consensus/proposals", {"key": "k", "value": 0.8}, 200, {"status": "committed", "threshold": 0.6}),
    ("POST", "/api/consensus/proposals?wait=false", {"key": "k", "value": 1}, 202, {"status": "pending"}),
    ("GET", "/api/consensus/proposals/p0", None, 200, {"id": "p0", "votes": {"a": True, "c": False}}),
    ("POST", "/api/consensus/proposals/p0/votes", {"vote": "no"}, 200, {"votes": {"a": True, "b": False, "c": False}}),
    ("POST", "/api/consensus/proposals/p0/votes", {"vote": True}, 200, {"votes": {"a": True, "b": True, "c": False}}),
    ("GET", "/api/consensus/votes", None, 200, {"voters": {"a": {"yes": 1, "no": 0}, "c": {"yes": 0, "no": 1}}}),
    ("PUT", "/api/state/new", {"value": [1, None]}, 200, {"key": "new", "value": [1, None], "revision": 2}),
    ("GET", "/api/state/a/b", None, 200, {"key": "a/b", "value": 1, "version": "v1", "conflicts": []}),
    ("DELETE", "/api/state/a/b", None, 200, {"key": "a/b", "deleted": True, "revision": 2}),
    ("GET", "/api/state?prefix=a/", None, 200, {"revision": 1, "next": None}),
    ("GET", "/api/registry/status", None, 200, {"hub": "r", "clusters": 1, "services": ["s"], "regions": {"eu": 1}}),
    ("GET", "/api/registry/clusters/k", None, 200, {"id": "k", "hub": "a", "status": "healthy"}),
    ("POST", "/api/registry/clusters", {"id": "n", "services": ["s"]}, 201, {"id": "n", "hub": "a"}),
    ("PUT", "/api/registry/clusters/k/heartbeat", None, 200, {"id": "k", "load": 0.0}),
    ("PUT", "/api/registry/clusters/k/heartbeat", {"load": 0.5}, 200, {"load": 0.5}),
    ("PUT", "/api/registry/clusters/k/maintenance", None, 200, {"status": "unhealthy"}),
    ("DELETE", "/api/registry/clusters/k/maintenance", None, 200, {"status": "healthy"}),
    ("DELETE", "/api/registry/clusters/k", None, 200, {"id": "k", "deregistered": True}),
    ("GET", "/api/registry/discover?service=s", None, 200, {"service": "s"}),
    ("POST", "/api/requests", {"service": "s", "payload": {"x": 1}}, 200, {"payload": {"x": 1}, "path": ["a"]}),
    ("POST", "/api/requests", {"service": "s", "payload_base64": "iVBOR/8="}, 200, {"payload_base64": "iVBOR/8="}),
    ("POST", "/api/traces", {"service": "s"}, 200, {"service": "s", "outcome": "ok", "hops": [{
        "node": "a", "way_seconds": None, "here_seconds": 0.001, "requests": 2, "lag_seconds": 0.0}]}),
    ("POST", "/api/messages", {"topic": "t", "payload": 2}, 200, {"topic": "t", "origin": "a"}),
    ("POST", "/api/messages", {"topic": "t", "payload_base64": ""}, 200, {"payload_base64": ""}),
    ("GET", "/api/queues", None, 200, {"queues": [{
        "name": "mail", "pool": "local:a", "waiting": 2, "working": 0, "bytes": 9, "workers": 0, "oldest_s": 1.5,
        "delayed": 0, "bindings": []}]}),
    ("GET", "/api/locks", None, 200, {"locks": [{
        "name": "cron", "kind": "leader", "scope": "pool", "pool": "local:a", "holder": "till-1", "since": 5.0,
        "token": 9, "waiting": [{"program": "till-2", "since": 6.0}]}]}),
    ("GET", "/api/routes?to=x&policy=fastest", None, 200, {"path": ["a", "r"], "reason": "fastest"}),
    ("POST", "/admin/drain", None, 202, {"state": "draining"}),
    ("POST", "/admin/resume", None, 202, {"state": "ready"}),
    ("POST", "/admin/shutdown", None, 202, {"state": "stopped"}),
    ("GET", "/api/drain", None, 200, {"state": "ready", "left": {"requests": 2, "nodes": ["c"]}}),
    ("POST", "/admin/reload", None, 200, {"changed": ["gossip.fanout"], "waiting": {"node.region": "known by it"}}),
    ("GET", "/api/config/settings", None, 200, {"settings": [
        {"key": "gossip.fanout", "value": 3, "source": "hub.yaml:7"},
        {"key": "node.region", "value": "eu", "source": "default", "waits": "known by it"}]}),
]  # fmt: skip


@pytest.fixture
async def filled(node):
    """A key, a proposal and a cluster, to be read."""
    await node.state.put("a/b", 1)
    decision = await node.propose("k", 1)
    node.decisions[:] = [msgspec.structs.replace(decision, id="p0", votes={"a": True, "c": False})]
    await node.register(Cluster(id="k", services=("s",)))
    return node


def test_the_table_holds_every_route_of_the_surface_and_no_other():
    assert sorted(f"{route.method} {route.path.replace(':path}', '}')}" for route in ROUTES) == sorted(SURFACE)


@pytest.mark.slow_except_first
@pytest.mark.anyio
@pytest.mark.parametrize(("method", "path", "body", "status", "part"), CALLS)
async def test_an_endpoint_answers(filled, client, method, path, body, status, part):
    answer = client.request(method, path, json=body)
    assert answer.status_code == status
    assert answer.json() | part == answer.json()
    assert answer.headers["cache-control"] == "no-store"


@pytest.mark.anyio
@pytest.mark.parametrize(("method", "path", "body", "status", "part"), CALLS)
async def test_an_answer_has_the_shape_that_the_document_promises(filled, client, method, path, body, status, part):
    route = next(route for route in ROUTES if route.method == method and matches(route.path, path.partition("?")[0]))
    raw = client.request(method, path, json=body).content
    answer = msgspec.json.decode(raw, type=route.response)
    if isinstance(answer, msgspec.Struct):
        there = {name for name in answer.__struct_fields__ if getattr(answer, name) is not msgspec.UNSET}
        assert set(msgspec.json.decode(raw)) == there


def matches(template, path):
    parts, words = template.replace(":path}", "}").split("/"), path.split("/")
    if template.startswith("/api/state/"):
        return path.startswith("/api/state/") and not template.endswith("watch")
    pairs = zip(parts, words, strict=False)
    return len(parts) == len(words) and all(part.startswith("{") or part == word for part, word in pairs)


def test_a_member_is_shown_as_the_surface_says(client):
    first, second = client.get("/api/members").json()["members"]
    assert first["id"] == "a"
    assert first["rtt_ms"] is None
    assert second["rtt_ms"] == 2.5
    assert second["since"] == 2.5
    assert second["address"] == "10.0.0.1:8082"
    assert second["coordinates"] == {"latitude": 50.1, "longitude": 8.7}
    assert second.keys() >= {"pool", "status", "incarnation", "hub_tier", "region"}


@pytest.mark.parametrize(
    ("query", "ids"),
    [("?status=failed", ["b"]), ("?pool=local:a", ["a", "b"]), ("?pool=local:a&status=left", [])],
)
def test_members_are_filtered_by_pool_and_status(client, query, ids):
    assert [member["id"] for member in client.get(f"/api/members{query}").json()["members"]] == ids


def test_members_of_a_pool_without_this_node_are_not_found(client):
    answer = client.get("/api/members?pool=global")
    assert (answer.status_code, answer.json()["error"]["code"]) == (404, "not_found")
    assert answer.json()["error"]["message"] == "this node is not in pool global, but in local:a; ask a member of it"


def test_the_topology_has_each_node_once_as_its_best_record_says_with_what_its_hub_sums_up(node, client):
    def hub(id, status="alive", clusters=4):
        return HubView(id, "local", "eu", status, False, None, "r", clusters and 2, clusters, (), ("f",))

    def view(id, status="alive", pool="local:a", rtt_ms=0):
        return MemberView(pool, msgspec.structs.replace(known, id=id, status=status), rtt_ms * 1_000_000 or None, 1.5)

    known = node.views[0].member
    node.hubs = lambda: [hub("b"), hub("c"), hub("d", "failed"), hub("e", clusters=None), hub("gone", "left")]
    node.views = [
        view("a", "left", "regional:eu", 1),
        view("a"),
        view("b", "suspect", rtt_ms=2),
        view("x", "left", rtt_ms=3),
    ]
    tree = client.get("/api/topology").json()
    assert [(each["id"], each["status"], each["children"], each["clusters"]) for each in tree["nodes"]] == [
        ("a", "alive", 1, None),
        ("b", "suspect", 2, 4),
        ("c", "alive", 2, 4),
        ("d", "failed", None, None),
        ("e", "alive", None, None),
    ]
    assert [each["failed"] for each in tree["nodes"]] == [[], ["f"], ["f"], [], []]
    assert [(each["to"], each["rtt_ms"]) for each in tree["edges"]] == [("a", 1.0), ("b", 2.0)]


def test_a_pool_names_its_five_strategies(client):
    (pool,) = client.get("/api/status").json()["pools"]
    assert pool["strategies"]["failure_detector"] == "swim"
    assert len(pool["strategies"]) == 5


@pytest.mark.parametrize("status", ["unhealthy", "draining"])
def test_health_is_503_when_no_traffic_should_come(node, client, status):
    node.reports = msgspec.structs.replace(node.reports, status=status)
    answer = client.get("/health")
    assert answer.status_code == 503
    assert answer.json()["status"] == status


def test_a_degraded_node_still_answers_200(node, client):
    node.reports = msgspec.structs.replace(node.reports, status="degraded")
    assert client.get("/health").status_code == 200


@pytest.mark.slow
def test_a_node_that_joins_is_alive_but_not_ready(node, client):
    node.life = "joining"
    assert client.get("/readyz").status_code == 503
    assert client.get("/readyz").json() == {"ready": False, "state": "joining"}
    assert client.get("/livez").status_code == 200


@pytest.mark.slow
def test_a_node_that_is_not_ready_for_want_of_a_hub_does_not_say_that_it_is(node, client):
    node.ready = lambda: False
    assert client.get("/readyz").status_code == 503
    assert client.get("/readyz").json() == {"ready": False, "state": "no_hub"}


def test_a_request_hands_all_its_fields_to_the_node(node, client):
    body = {"service": "s", "payload": 1, "target": "k", "timeout": 2.5, "idempotent": True}
    client.post("/api/requests", json=body)
    assert node.asked == [("s", 1, "k", 2.5, True)]


def test_a_proposal_hands_all_its_fields_to_the_node(node, client):
    client.post("/api/consensus/proposals", json={"key": "k", "value": 1, "scope": "federation", "timeout": 3})
    assert node.asked == [("k", 1, "federation", 3.0, True)]


PUT = {"policy": "lww", "if_version": "v1", "if_absent": True, "ttl": 60.0, "ephemeral": True}


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize(
    ("method", "path", "body", "asked", "fields"),
    [
        ("PUT", "/api/state/k?scope=pool&consistency=linearizable", {"value": 1, **PUT}, "state.put",
         ("k", 1, {"scope": "pool", "consistency": "linearizable", **PUT})),
        ("GET", "/api/state/a%2Fb?scope=region&consistency=linearizable", None, "state.get",
         ("a/b", {"scope": "region", "consistency": "linearizable"})),
        ("DELETE", "/api/state/a/b?scope=pool&consistency=linearizable&if_version=v1", None, "state.delete",
         ("a/b", {"scope": "pool", "consistency": "linearizable", "if_version": "v1"})),
        ("POST", "/api/requests", {"service": "s", "payload_base64": "AA==", "idempotent": True, "hedge": 0.2},
         "request",
         ("s", b"\0",
          {"target": None, "timeout": 5.0, "idempotent": True, "hedge": 0.2, "trace": "", "identity": None,
           "headers": None, "tags": None, "key": None, "priority": 0, "wait_for_ready": False})),
        ("POST", "/api/messages", {"topic": "t", "at_least_once": True}, "publish",
         ("t", None, {"at_least_once": True, "allow_no_receivers": False, "headers": None, "identity": None})),
        ("POST", "/api/messages", {"topic": "t", "allow_no_receivers": True}, "publish",
         ("t", None, {"at_least_once": False, "allow_no_receivers": True, "headers": None, "identity": None})),
        ("DELETE", "/api/registry/clusters/k", None, "deregister", ("k", {})),
        ("PUT", "/api/registry/clusters/k/heartbeat", {"load": 0.5, "status": "degraded"}, "heartbeat",
         ("k", {"load": 0.5, "status": "degraded", "check": "", "output": ""})),
    ],
)  # fmt: skip
async def test_all_that_a_caller_says_gets_to_the_node(filled, client, monkeypatch, method, path, body, asked, fields):
    holder, name = (filled.state, asked.partition(".")[2]) if "." in asked else (filled, asked)
    calls, call = [], getattr(holder, name)

    async def note(*args, **options):
        calls.append((*args, options))
        return await call(*args, **options)

    monkeypatch.setattr(holder, name, note)
    client.request(method, path, json=body)
    assert calls == [fields]


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("candidate", "target"),
    [({}, "far"), ({"status": "unknown"}, "far"), ({"node": "c"}, "c"), ({"node": ""}, "a")],
    ids=["a node", "a service without a way", "a service of a node", "a service that an application of hub a serves"],
)
def test_a_way_that_this_node_does_not_know_is_asked_for_by_a_request_along_it(node, client, candidate, target):
    """A cluster node does not know what its hub serves. So it asks the hub."""
    way = node.route("far")
    known = Candidate("far", "k", "a", "eu", "", "healthy", 0.1, None, None, (), "")

    async def discover(service, limit):
        return [msgspec.structs.replace(known, **candidate)] if candidate else []

    node.discover = discover
    node.route = lambda to, policy: msgspec.structs.replace(way, is_known=False)
    asked = []

    async def request(service, payload, **options):
        asked.append((service, options["target"], options["idempotent"]))
        return Reply(None, "far", ("a", "r", "far"), 0.001)

    node.request = request
    assert client.get("/api/routes?to=far").json()["path"] == ["a", "r", "far"]
    assert asked == [("mpreg.echo", target, True)]
    node.route = lambda to, policy: msgspec.structs.replace(way, next_hop="a")
    assert client.get("/api/routes?to=a").json()["path"] == ["a"]


def test_network_coordinates_are_shown_in_milliseconds(node, client):
    (view, _) = node.views
    there = msgspec.structs.replace(view.member, network=NetworkCoordinates(1_500, -2_000, 0, 250, 300))
    node.views = [MemberView(view.pool, there, 2_500_400, 1.5, 1_234_567)]
    (member,) = client.get("/api/members").json()["members"]
    assert (member["rtt_ms"], member["rtt_estimate_ms"]) == (2.5, 1.235)
    assert list(member["network"].values()) == [[1.5, -2.0, 0.0], 0.25, 0.3]


def test_a_drain_that_goes_on_is_not_reported_as_undone(node, client):
    node.resume = node.drain
    assert client.post("/admin/resume").json()["error"]["code"] == "conflict"


def test_a_command_that_fails_at_once_is_an_error(node, client, caplog):
    node.fail_with = NoQuorumError("2 of 5")
    assert client.post("/admin/resume").json()["error"]["code"] == "no_quorum"
    assert caplog.text == "", "whoever asked was told"


def test_discover_near_a_place_hands_the_place_to_the_node(node, client):
    client.get("/api/registry/discover?service=s&near=40.7,-74.0&limit=3")
    assert node.asked == [("s", Coordinates(40.7, -74.0), 3)]


@pytest.mark.slow
def test_a_write_over_another_version_is_a_conflict(client):
    version = client.put("/api/state/k", json={"value": 1}).json()["version"]
    assert client.put("/api/state/k", json={"value": 2, "if_version": version}).status_code == 200
    answer = client.put("/api/state/k", json={"value": 3, "if_version": version})
    assert answer.status_code == 409
    assert answer.json()["error"]["definite"] is True
    assert client.get("/api/state/k").json()["value"] == 2


@pytest.mark.slow
def test_scopes_are_kept_apart(client):
    client.put("/api/state/k?scope=pool", json={"value": 1})
    assert client.get("/api/state/k").status_code == 404
    assert client.get("/api/state/k?scope=pool").json()["scope"] == "pool"


@pytest.mark.slow
def test_each_answer_about_a_key_names_its_pool(client):
    for query, place in (
        ("", {"scope": "federation", "pool": "global"}),
        ("?scope=region", {"scope": "region", "pool": "regional:eu"}),
    ):
        path = f"/api/state/k{query}"
        answers = [client.put(path, json={"value": 1}), client.get(path), client.delete(path)]
        assert [place.items() <= answer.json().items() for answer in answers] == [True] * 3


@pytest.mark.slow
def test_a_key_is_created_only_if_it_is_absent(client):
    assert client.put("/api/state/k", json={"value": 1, "if_absent": True}).status_code == 200
    refused = client.put("/api/state/k", json={"value": 2, "if_absent": True})
    assert (refused.status_code, refused.json()["error"]["code"]) == (409, "exists")


@pytest.mark.slow
def test_a_long_list_is_read_page_by_page(client):
    for name in ("a", "b", "b?scope=pool", "c"):
        client.put(f"/api/state/{name}", json={"value": 1})
    first = client.get("/api/state?limit=2").json()
    assert [entry["key"] for entry in first["entries"]] == ["a", "b", "b"]
    rest = client.get(f"/api/state?limit=2&after={first['next']}").json()
    assert [entry["key"] for entry in rest["entries"]] == ["c"]
    assert rest["next"] is None


@pytest.mark.slow
def test_a_page_of_a_list_has_a_bounded_size(client, monkeypatch):
    monkeypatch.setattr("mpreg_admin_http.routes.state.PAGE_BYTES_MAX", 2_500)
    for name in "abcd":
        client.put(f"/api/state/{name}", json={"value": "x" * 1_000})
    page = client.get("/api/state").json()
    assert [entry["key"] for entry in page["entries"]] == ["a", "b", "c"]
    assert [entry["key"] for entry in client.get(f"/api/state?after={page['next']}").json()["entries"]] == ["d"]


def test_a_drain_that_takes_long_is_answered_while_it_goes_on(node, client, monkeypatch):
    monkeypatch.setattr("mpreg_admin_http.backend.SETTLE_S", 0.01)
    node.hangs = True
    answer = client.post("/admin/drain")
    assert answer.status_code == 202
    assert answer.json() == {"state": "draining"}


@pytest.mark.slow
def test_a_head_request_has_the_headers_alone(client):
    answer = client.head("/api/status")
    assert answer.status_code == 200
    assert answer.content == b""
    assert client.head("/api/events").headers["content-type"] == "text/event-stream"


def test_a_node_that_drains_takes_no_new_request_over_http(node, client):
    node.life = "draining"
    answer = client.post("/api/requests", json={"service": "s"})
    assert (answer.status_code, answer.json()["error"]["code"]) == (503, "unavailable")
    assert "a is draining" in answer.json()["error"]["message"]
    assert node.asked == []


@pytest.mark.parametrize(("query", "services"), [("", ["x", "y"]), ("?service=y", ["y"]), ("?service=z", [])])
def test_slow_and_failed_requests_can_be_asked_for_by_service(client, query, services):
    answer = client.get(f"/api/traces{query}").json()
    assert [trace["service"] for trace in answer["traces"]] == services


@pytest.mark.parametrize(
    ("told", "trace"),
    [
        (f"00-{1:032x}-{2:016x}-01", f"00-{1:032x}-{2:016x}-01"),
        ("00-1-2-01", ""),
        (f"00-{1:032x}-{2:016x}-01" + "x" * 5_000, ""),
    ],
)
def test_a_request_continues_the_trace_of_its_caller(client, node, told, trace):
    client.post("/api/requests", json={"service": "s"}, headers={"traceparent": told})
    assert node.traced == trace


@pytest.mark.slow_except_first
@pytest.mark.parametrize("kind", ["locks", "queues"])
def test_locks_and_queues_are_filtered_by_prefix_and_paged_by_name(node, client, kind):
    node.feature = lambda _: named("b/3", "a", "b/1", "b/2", "b/2", "c")

    def page(**query):
        answer = client.get(f"/api/{kind}", params=query).json()
        return [each["name"] for each in answer[kind]], answer.get("next", "no field")

    assert page() == (["b/3", "a", "b/1", "b/2", "b/2", "c"], "no field")
    assert page(prefix="b/", limit=2) == (["b/1", "b/2", "b/2"], "b/2"), "the permits of a semaphore share a page"
    assert page(prefix="b/", limit=2, after="b/2") == (["b/3"], None)
    assert page(after="b/1", limit=1) == (["b/2", "b/2"], "b/2")
    assert client.get(f"/api/{kind}?limit=0").status_code == 400


def named(*names):
    async def all_of_them():
        return [msgspec.defstruct("Named", ["name"])(name) for name in names]

    return SimpleNamespace(all=all_of_them)
