"""What the commands say of nodes in other pools, if hubs do not answer."""

import time
from types import SimpleNamespace

from mpreg_cli.inspect import members, topology


def pool(name, age_s, **members):
    listed = [{"id": id, "status": status, "since": 0.0} for id, status in members.items()]
    tier, at = name.partition(":")[0], time.time() - age_s
    return {"id": name, "tier": tier, "seen_by": "x", "at": at, "members": listed, "unlisted": 0}


def test_a_node_of_another_pool_is_unknown_unless_a_fresh_pool_tells_of_it():
    nodes = [{"id": id, "status": "alive", "is_member": id == "near"} for id in ("near", "fresh", "old", "untold")]
    pools = [pool("regional:eu", 0, fresh="failed"), pool("global", 60, old="alive")]
    answers = {"/api/topology": {"nodes": nodes}, "/api/federation": {"pools": pools}}
    said = {each["id"]: each["status"] for each in topology.read(SimpleNamespace(get=answers.get))["nodes"]}
    assert said == {"near": "alive", "fresh": "failed", "old": "unknown", "untold": "unknown"}


def test_a_node_that_moved_is_not_listed_in_the_pool_of_its_dead_hub():
    pools = [
        pool("regional:eu", 0, dead="failed", new="alive"),
        pool("local:dead", 60, dead="alive", moved="alive", lost="alive"),
        pool("local:new", 0, moved="alive", lost="left"),
    ]

    def rows(name):
        return [(each["id"], each["status"]) for each in members.everybody(pools, name, None)["members"]]

    assert rows("local:dead") == [("dead", "unknown"), ("lost", "unknown")]
    assert [status for id, status in rows(None) if id == "moved"] == ["alive"]
