"""Each verb does what it says against a real node."""

import json
import time
from base64 import b64decode

import pytest

from mpreg_cli.inspect.members import having
from mpreg_client.federation import LEADERS, LOCKS
from mpreg_client.locks.barriers import BARRIERS
from mpreg_client.locks.semaphores import SEMAPHORES
from mpreg_node.features.locks.views import KINDS

JSON = ("--output", "json")
TABLE = ("--output", "table")

READS = {
    "status": (("status",), "hub", ()),
    "health": (("health",), "hub", ()),
    "members": (("members",), "region", ()),
    "topology": (("topology",), "region", ()),
    "proposals": (("proposals",), "a-limit", ("propose", "a-limit", "1", "--scope", "pool")),
    "locks": (
        ("locks",),
        "a-lock",
        ("state", "put", f"{LOCKS}a-lock", '{"holder": "me"}', "--if-absent", "--ttl", "9"),
    ),
    "state": (("state", "list"), "a-rate", ("state", "put", "a-rate", "1")),
    "clusters": (("clusters", "list"), "a-shop", ("clusters", "register", "a-shop", "--service", "pay")),
}
"""Commands, what they are to show, and what is done for that before."""


def data(result):
    assert result.exit_code == 0, result.stderr
    assert result.stderr == ""
    return json.loads(result.stdout)


@pytest.mark.slow
@pytest.mark.parametrize("verb", READS)
def test_a_reading_verb_prints_a_table_when_told_to(ask, verb):
    command, word, before = READS[verb]
    if before:
        data(ask(*before, *JSON))
    result = ask(*command, *TABLE)
    assert result.exit_code == 0, result.stderr
    assert word in result.stdout
    assert not result.stdout.startswith("{")
    assert all(line == line.rstrip() for line in result.stdout.splitlines())


@pytest.mark.slow
def test_the_members_can_be_chosen_by_pool_and_status(ask):
    everyone = data(ask("members", *JSON))["members"]
    assert {(member["id"], member["pool"]) for member in everyone} == {
        ("hub", "local:hub"), ("hub", "regional:eu"), ("region", "regional:eu"),
    }  # fmt: skip
    assert data(ask("members", "--pool", "local:hub", *JSON))["members"] == [
        member for member in data(ask("members", *JSON))["members"] if member["pool"] == "local:hub"
    ]
    assert data(ask("members", "--status", "failed", *JSON)) == {"members": []}


@pytest.mark.parametrize(
    ("status", "names"), [(None, ["a", "b", "c"]), ("alive", ["a", "b"]), ("draining", ["b"]), ("failed", ["c"])]
)
def test_a_member_that_drains_is_found_by_that_word_and_is_also_alive(status, names):
    members = [
        {"id": "a", "status": "alive"},
        {"id": "b", "status": "alive", "draining": True},
        {"id": "c", "status": "failed"},
    ]
    assert [member["id"] for member in having(status, members)] == names


@pytest.mark.slow
def test_the_members_of_all_tiers_are_listed_with_who_saw_them(ask):
    everyone = data(ask("members", "--federation", *JSON))["members"]
    assert {(member["id"], member["pool"]) for member in everyone} == {
        ("hub", "local:hub"), ("hub", "regional:eu"), ("region", "regional:eu"), ("region", "global"),
        ("world", "global"),
    }  # fmt: skip
    assert {member["seen_by"] for member in everyone if member["pool"] == "global"} <= {"region", "world"}
    chosen = data(ask("members", "--federation", "--pool", "global", "--status", "alive", *JSON))["members"]
    assert {member["id"] for member in chosen} == {"region", "world"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("where", "why"),
    [
        ((), "this node is not in pool nopool, but in local:hub and regional:eu; ask a member of it"),
        (("--federation",), "this node knows no pool 'nopool'"),
    ],
)
def test_a_pool_that_is_not_there_is_no_pool_without_members(ask, where, why):
    answer = ask("members", "--pool", "nopool", *where, *JSON)
    assert (answer.exit_code, answer.stdout) == (1, "")
    assert answer.stderr.startswith(f"mpreg: not_found: {why}")


@pytest.mark.slow
def test_a_ready_node_is_healthy(ask):
    assert data(ask("health", *JSON))["status"] == "healthy"


def test_the_topology_is_drawn_as_a_tree(ask):
    drawn = ask("topology", *TABLE).stdout
    assert "└── hub  local, eu  alive" in drawn
    assert drawn.index("region  regional, eu") < drawn.index("hub  local, eu")


@pytest.mark.slow
def test_without_a_terminal_the_answer_is_json(ask):
    assert data(ask("status"))["node"]["id"] == "hub"


@pytest.mark.slow
def test_a_key_is_written_read_listed_and_deleted(ask):
    written = data(ask("state", "put", "rates/eu", '{"requests": 5}', *JSON))
    (listed,) = data(ask("state", "list", "rates/", *JSON))["entries"]
    assert data(ask("state", "get", "rates/eu", *JSON)) == listed
    assert (listed["value"], listed["version"]) == ({"requests": 5}, written["version"])
    assert 0 <= listed["revision"] - written["revision"] < 100, "both are revisions of this hub"
    assert data(ask("state", "list", "nothing/", *JSON))["entries"] == []
    assert data(ask("state", "delete", "rates/eu", *JSON))["deleted"] is True
    gone = ask("state", "get", "rates/eu", *JSON)
    assert (gone.exit_code, gone.stdout) == (1, "")
    assert "not_found" in gone.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("5", 5), ("0.5", 0.5), ("true", True), ("null", None),
        ("two words", "two words"), ('"5"', "5"), ("NaN", "NaN"),
    ],
)  # fmt: skip
def test_a_value_is_json_where_it_can_be_read_as_json(ask, text, value):
    assert data(ask("state", "put", "value", text))["value"] == value


@pytest.mark.slow
def test_a_value_that_begins_with_a_hyphen_follows_two(ask):
    assert data(ask("state", "put", "value", "--", "-5"))["value"] == -5


@pytest.mark.slow
@pytest.mark.parametrize("key", ["with space", "a/b/c", "..", "ключ", "a?b=c#d", "%2F"])
def test_any_key_can_be_named(ask, key):
    assert data(ask("state", "put", key, "1"))["key"] == key
    assert data(ask("state", "get", key))["key"] == key


def test_a_key_is_only_written_over_the_version_that_was_named(ask):
    first = data(ask("state", "put", "guarded", "1"))
    assert data(ask("state", "put", "guarded", "2", "--if-version", first["version"]))["value"] == 2
    refused = ask("state", "put", "guarded", "3", "--if-version", first["version"])
    assert refused.exit_code == 1
    assert refused.stderr.startswith("mpreg: conflict: ")


@pytest.mark.slow
def test_a_scope_has_keys_of_its_own(ask):
    assert data(ask("state", "put", "near", "1", "--scope", "pool"))["pool"] == "local:hub"
    missing = ask("state", "get", "near")
    assert missing.exit_code == 1
    assert "in scope federation (global); it exists in scope pool (local:hub)" in missing.stderr
    assert data(ask("state", "get", "near", "--scope", "pool"))["scope"] == "pool"


@pytest.mark.slow
def test_a_lock_is_taken_once(ask):
    taken = ask("state", "put", "leader", "me", "--if-absent", "--ttl", "60", *TABLE).stdout
    assert all(word in taken for word in ("index", "expires", "global", "consensus"))
    refused = ask("state", "put", "leader", "you", "--if-absent", "--ttl", "60")
    assert refused.exit_code == 1
    assert refused.stderr.startswith("mpreg: exists: ")


@pytest.mark.slow
def test_a_key_that_ends_in_watch_is_read_like_any_other(ask):
    ask("state", "put", "a/watch", "7")
    assert data(ask("state", "get", "a/watch", *JSON))["value"] == 7


@pytest.mark.slow
def test_a_proposal_is_committed_and_listed(ask):
    decided = data(ask("propose", "max_load", "0.8", "--scope", "pool", *JSON))
    assert (decided["status"], decided["value"]) == ("committed", 0.8)
    listed = data(ask("proposals", *JSON))["proposals"]
    assert decided["id"] in [proposal["id"] for proposal in listed]
    assert "1 yes, 0 no; quorum 1 of 1" in ask("proposals", *TABLE).stdout


@pytest.mark.slow
def test_a_vote_on_an_unknown_proposal_is_refused(ask):
    refused = ask("vote", "nobody-1", "yes")
    assert refused.exit_code == 1
    assert "not_found: no proposal 'nobody-1'" in refused.stderr


@pytest.mark.slow
def test_a_cluster_is_registered_found_heard_and_removed(ask):
    registered = data(
        ask(
            "clusters", "register", "shop", "--service", "pay,sail", "--service", "track",
            "--endpoint", "http://127.0.0.1:9", "--coordinates", "48.1,11.6", "--tag", "team=a", "--ttl", "60",
        )
    )  # fmt: skip
    assert registered["services"] == ["pay", "sail", "track"]
    assert registered["coordinates"] == {"latitude": 48.1, "longitude": 11.6}
    assert registered["tags"] == {"team": "a"}
    assert data(ask("clusters", "heartbeat", "shop", "--load", "0.5", "--status", "degraded"))["load"] == 0.5
    listed = {cluster["id"]: cluster["status"] for cluster in data(ask("clusters", "list"))["clusters"]}
    assert listed["shop"] == "degraded"
    assert [found["cluster"] for found in data(ask("discover", "sail"))["candidates"]] == ["shop"]
    assert {"pay", "sail", "track"} <= set(data(ask("discover"))["services"])
    assert {"SERVICE", "sail"} <= set(ask("discover", "--output", "table").stdout.split())
    near = data(ask("discover", "sail", "--near", "48.1,11.6"))["candidates"][0]
    assert near["distance_km"] < 1
    assert data(ask("routes", "shop"))["to"] == "shop"
    assert data(ask("clusters", "maintenance", "shop", "--reason", "disk"))["check_error"] == "in maintenance: disk"
    assert data(ask("clusters", "maintenance", "shop", "--end"))["status"] == "degraded"
    assert data(ask("clusters", "deregister", "shop")) == {"id": "shop", "deregistered": True}
    for verb in ("deregister", "heartbeat", "maintenance"):
        assert ask("clusters", verb, "shop").exit_code == 1


@pytest.mark.slow
def test_a_table_shortens_large_tags_and_says_so(ask):
    data(ask("clusters", "register", "tagged-1", "--service", "tagged", "--tag", f"rule={'z' * 9000}"))
    table, whole = (ask("services", "tagged", "--output", form).stdout for form in ("table", "json"))
    data(ask("clusters", "deregister", "tagged-1"))
    assert table.count("z") < 200
    assert "(all 1: --output json)" in table
    assert "z" * 9000 in whole


def test_a_hub_without_clusters_says_how_to_see_the_services_of_others(ask, monkeypatch):
    monkeypatch.setattr("mpreg_cli.services.instances.show", lambda *_: {"clusters": []})
    result = ask("clusters", "list")
    assert (result.exit_code, "`mpreg discover` lists the services" in result.stderr) == (0, True)


def test_a_service_that_is_nowhere_is_said_and_is_1(ask):
    result = ask("discover", "nowhere", *JSON)
    assert result.exit_code == 1
    assert json.loads(result.stdout)["candidates"] == []
    assert result.stderr == "mpreg: no known instance of 'nowhere'\n"


@pytest.mark.parametrize(("statuses", "code"), [(["unknown"], 1), (["degraded", "unknown"], 0)])
def test_a_service_that_no_way_leads_to_is_1(ask, monkeypatch, statuses, code):
    candidates = [{"status": status} for status in statuses]
    monkeypatch.setattr("mpreg_cli.services.discover.show", lambda *_: {"candidates": candidates})
    result = ask("discover", "pay")
    assert (result.exit_code, "no route to an instance of 'pay'" in result.stderr) == (code, bool(code))


@pytest.mark.slow
def test_a_request_is_answered_with_its_path(ask):
    answer = data(ask("request", "mpreg.echo", '{"hi": 1}', *JSON))
    assert (answer["payload"], answer["path"]) == ({"hi": 1}, ["hub"])
    assert data(ask("request", "mpreg.echo", "hi", "--target", "region", *JSON))["path"] == ["hub", "region"]


@pytest.mark.slow
def test_a_request_to_a_service_that_is_nowhere_is_refused(ask):
    refused = ask("request", "nowhere", "1")
    assert (refused.exit_code, refused.stdout) == (1, "")
    assert refused.stderr.startswith("mpreg: no_route: ")


@pytest.mark.slow
def test_a_route_is_drawn_and_there_is_none_to_what_nobody_knows(ask):
    assert data(ask("routes", "region"))["path"] == ["hub", "region"]
    assert "path          hub -> region" in ask("routes", "region", *TABLE).stdout
    refused = ask("routes", "nowhere")
    assert (refused.exit_code, refused.stdout) == (1, "")
    assert refused.stderr.startswith("mpreg: no_route: ")


def test_a_message_is_published(ask):
    message = data(ask("publish", "orders.eu", '{"id": 7}', *JSON))
    assert (message["topic"], message["payload"], message["origin"]) == ("orders.eu", {"id": 7}, "hub")


@pytest.mark.slow
def test_a_message_that_nobody_takes_is_refused_unless_that_is_allowed(ask):
    refused = ask("publish", "jobs.new", "1", "--at-least-once")
    assert (refused.exit_code, refused.stdout) == (1, "")
    assert refused.stderr.startswith("mpreg: no_receivers: no subscriber of 'jobs.new' is known here")
    assert data(ask("publish", "jobs.new", "1", "--at-least-once", "--allow-no-receivers", *JSON))["receivers"] == 0
    assert "receivers" not in data(ask("publish", "jobs.new", "1", *JSON))


PNG = b"\x89PNG\r\n\x1a\n\xff"


def test_the_bytes_of_a_file_arrive_as_they_are(ask, tmp_path):
    (tmp_path / "x.png").write_bytes(PNG)
    asked = ("request", "mpreg.echo", "--file", str(tmp_path / "x.png"))
    assert ask(*asked, "--raw").stdout_bytes == PNG
    assert b64decode(data(ask(*asked, *JSON))["payload_base64"]) == PNG
    assert "payload    9 bytes" in ask(*asked, *TABLE).stdout
    published = ask("publish", "images.new", "--file", str(tmp_path / "x.png"), *TABLE).stdout
    assert published.splitlines()[:2] == ["topic    images.new", "payload  9 bytes"]


@pytest.mark.slow_except_first
@pytest.mark.parametrize(("data", "printed"), [("a text", "a text\n"), ('{"a":1}', '{"a": 1}\n')])
def test_a_raw_answer_is_the_payload_alone(ask, data, printed):
    assert ask("request", "mpreg.echo", data, "--raw").stdout == printed


@pytest.mark.slow
def test_a_file_that_cannot_be_read_is_said(ask):
    refused = ask("publish", "t", "--file", "/no/such/file")
    assert (refused.exit_code, refused.stderr) == (
        1,
        "mpreg: /no/such/file cannot be read: No such file or directory\n",
    )


@pytest.mark.slow
def test_events_list_what_happened_oldest_first(ask):
    for value in (1, 2):
        data(ask("state", "put", "told", str(value), "--consistency", "eventual"))
    lines = [json.loads(line) for line in ask("events", *JSON).stdout.splitlines()]
    assert [event["at"] for event in lines] == sorted(event["at"] for event in lines)
    assert [event["event"]["key"] for event in lines if event["event"]["type"] == "StateChanged"][-2:] == ["told"] * 2
    assert "local:hub  StateChanged  key=told scope=federation" in ask("events", *TABLE).stdout


@pytest.mark.slow
def test_a_drained_node_is_unhealthy_until_it_resumes(ask):
    done = ask("drain")
    assert (done.exit_code, json.loads(done.stdout)) == (0, {"state": "draining", "left": {}})
    assert "request" not in done.stderr, "it only lends the clusters that other tests have registered"
    drained = ask("health")
    assert (drained.exit_code, json.loads(drained.stdout)["status"]) == (1, "draining")
    refused = ask("clusters", "register", "shop", "--service", "pay").stderr
    assert refused.startswith("mpreg: unavailable: hub is draining: it accepts no new work; use another node")
    assert ask("members", *TABLE).stdout.count("draining") == 2
    assert data(ask("resume"))["state"] == "ready"
    assert ask("health").exit_code == 0


@pytest.mark.slow
def test_a_request_is_followed_to_the_node_that_answers(ask):
    trace = data(ask("trace", "mpreg.echo", "--target", "world", *JSON))
    assert [hop["node"] for hop in trace["hops"]] == ["hub", "region", "world"]
    drawn = ask("trace", "mpreg.echo", "--target", "world", *TABLE)
    assert (drawn.exit_code, drawn.stderr) == (0, "")
    rows = [line.split() for line in drawn.stdout.splitlines()]
    assert [row[0] for row in rows[-3:]] == ["hub", "region", "world"]
    assert "answered by world" in drawn.stdout


def test_a_request_without_an_answer_is_shown_and_kept(ask):
    failed = ask("trace", "nobody-has-this", *TABLE)
    assert failed.exit_code == 1
    assert "no_route (world): no known instance of 'nobody-has-this'" in failed.stdout
    assert ask("trace", "a-quiet-service", "--past", *TABLE).stdout == "No recent slow or failed request matches.\n"
    failed = json.loads(ask("trace", "nor-this", "--timeout", "0.01", *JSON).stdout)["trace_id"]
    assert [each["service"] for each in data(ask("trace", failed, "--past", *JSON))["traces"]] == ["nor-this"]
    past = ask("trace", "nobody-has-this", "--past", *TABLE)
    assert past.exit_code == 0
    assert past.stdout.count("no_route (world)") == 1


@pytest.mark.slow
def test_without_a_service_there_is_nothing_to_follow(ask):
    refused = ask("trace")
    assert refused.exit_code == 2
    assert "name a service, or use --past" in refused.stderr


def test_the_queues_are_listed_with_what_waits(ask):
    found = data(ask("queues", *JSON))["queues"]  # another test may have made one
    assert all({"name", "pool", "waiting", "working"} <= each.keys() for each in found)


@pytest.mark.slow
def test_locks_are_found_where_programs_make_them(ask):
    made = {LOCKS: "lock", LEADERS: "leader", SEMAPHORES: "semaphore", BARRIERS: "barrier"}
    assert {f"{prefix}/": kind for prefix, kind in KINDS.items()} == made
    data(
        ask("state", "put", f"{LEADERS}cron", '{"holder": "till-1", "since": 1.5}', "--if-absent", "--ttl", "9", *JSON)
    )
    (found,) = [each for each in data(ask("locks", *JSON))["locks"] if each["name"] == "cron"]
    assert (found["kind"], found["holder"], found["scope"]) == ("leader", "till-1", "federation")
    assert time.time() - 9 < found["since"] <= time.time()
    assert found["token"] > 0
