"""What a person sees at 80 columns, for fixed answers; names from the network cannot steer the terminal."""

import io
import json
import sys

import pytest
from rich.console import Console

from mpreg_cli.common import output, render
from mpreg_cli.common.render import duration
from mpreg_cli.inspect import doctor, events, health, members, routes, status, topology
from mpreg_cli.program.text import clean, to_json
from mpreg_cli.services import discover, instances
from mpreg_cli.state import locks, proposals, queues, state

NOW = 1_000_000.0


@pytest.fixture(autouse=True)
def _at(monkeypatch):
    monkeypatch.setattr(render.time, "time", lambda: NOW)


def drawn(picture):
    """The picture's lines at 80 columns, without colours."""
    file = io.StringIO()
    Console(file=file, width=80, highlight=False, markup=False, emoji=False).print(picture)
    lines = file.getvalue().splitlines()
    assert all(len(line) <= 80 for line in lines)
    return "\n".join(line.rstrip() for line in lines) + "\n"


def member(id, pool, status, **fields):
    return {
        "id": id, "pool": pool, "status": status, "since": NOW - 75, "hub_tier": "local", "region": "eu-west",
        "address": "10.0.0.7:8082", "rtt_ms": 1.234, "draining": False,
    } | fields  # fmt: skip


ROUTE = {
    "to": "pay", "path": ["us", "eu"], "pool": "global", "cost_ms": 1.0, "alternatives": [], "reason": "",
    "shortcuts": [], "no_shortcut": "", "clients": {},
}  # fmt: skip

PICTURES = {
    "status": (
        status.draw,
        {
            "node": {
                "id": "hub-a", "state": "ready", "hub_tier": "local", "region": "eu", "federation": "shop",
                "uptime_seconds": 93_784.2, "incarnation": 3, "version": "0.1.0", "stands_by_for": None,
            },
            "parent_hub": "hub-eu",
            "children": ["n1", "n2"],
            "hub_trouble": [],
            "pools": [
                {
                    "id": "local:hub-a", "hub": "hub-a", "members": 4, "alive": 2, "suspect": 1, "failed": 1, "left": 0,
                    "strategies": {"gossip": "hybrid", "failure_detector": "swim", "consensus": "quorum",
                                   "routing": "hub", "transport": "tcp"},
                }
            ],
        },
    ),
    "health": (
        health.draw,
        {
            "status": "degraded",
            "checks": {
                "gossip_protocol": {"status": "healthy", "details": {"local:hub-a": {"alive": 2, "failed": 1}}},
                "storage": {"status": "healthy", "details": {}},
                "hub": {"status": "degraded", "details": {"parent": None, "children": 2}},
            },
        },
    ),
    "doctor": (
        doctor.draw_causes,
        {
            "findings": [
                {"severity": "critical", "what": "regional hub hub-eu of region eu does not answer", "since": NOW - 75,
                 "where": "hub-eu", "affects": "The nodes below it look for another hub. Without one, they stay alone.",
                 "do": "Start it again.", "kind": "dead_hub"},
                {"severity": "warning", "what": "node n1 takes no new requests", "since": NOW - 75, "where": "n1",
                 "affects": "Little.", "do": "Stop it.", "kind": "draining"},
            ]
        },
    ),
    "doctor with many": (
        doctor.draw_causes,
        {
            "findings": [
                {"severity": "warning", "what": f"{where} is ill", "since": NOW - 5, "where": where, "affects": "Much.",
                 "do": do, "kind": kind}
                for where, kind, do in (("a", "dead_hub", "Start."), ("b", "dead_hub", "Start."), ("c", "hub", "Look."))
            ]
        },
    ),
    "doctor without any": (doctor.draw_causes, {"findings": []}),
    "members": (
        members.draw,
        {
            "members": [
                member("hub-a", "local:hub-a", "alive"),
                member("n1", "local:hub-a", "suspect", rtt_ms=None),
                member("n2", "local:hub-a", "alive", draining=True, rtt_ms=87.6),
            ]
        },
    ),
    "members without any": (members.draw, {"members": []}),
    "members with long names": (
        members.draw,
        {
            "members": [
                member("regional-hub-us-east", "regional:us-east", "alive", address="10.87.0.112:8082"),
                member("local-hub-nyc-01", "regional:us-east", "failed", address="10.87.0.7:8082"),
            ]
        },
    ),
    "members of all pools": (
        lambda pools: members.draw_federation(members.everybody(pools, None, None)),
        [
            {"id": "regional:us", "tier": "regional", "seen_by": "hub-us", "at": NOW, "unlisted": 7, "members": [
                {"id": "hub-us", "parent": "world", "tier": "regional", "region": "us", "status": "alive",
                 "since": NOW},
                {"id": "hub-b", "parent": "hub-us", "tier": "local", "region": "us", "status": "failed",
                 "since": NOW - 80},
            ]},
            {"id": "local:hub-b", "tier": "local", "seen_by": "hub-b", "at": NOW - 75, "unlisted": 0, "members": [
                {"id": "n9", "parent": "hub-b", "tier": "cluster", "region": "us", "status": "alive",
                 "since": NOW - 99},
            ]},
        ],
    ),
    "topology": (
        topology.draw,
        {
            "nodes": [
                {"id": "n1", "parent": "hub-a", "tier": "cluster", "region": "eu", "status": "failed"},
                {"id": "hub-a", "parent": "hub-eu", "tier": "local", "region": "eu", "status": "alive",
                 "draining": True},
                {"id": "hub-eu", "parent": None, "tier": "regional", "region": "eu", "status": "alive", "children": 3,
                 "clusters": 2, "failed": ["n2"]},
            ],
            "edges": [{"from": "hub-a", "to": "hub-eu", "rtt_ms": 12.5}],
            "federation": [
                {"id": "regional:us", "seen_by": "hub-us", "at": NOW, "members": [
                    {"id": "hub-us", "parent": None, "tier": "regional", "region": "us", "status": "alive"},
                    {"id": "hub-b", "parent": "hub-us", "tier": "local", "region": "us", "status": "failed"},
                    {"id": "gone", "parent": "hub-us", "tier": "local", "region": "us", "status": "left"},
                ]},
                {"id": "local:hub-b", "seen_by": "hub-b", "at": NOW - 75, "unlisted": 0, "members": [
                    {"id": "hub-b", "parent": "hub-us", "tier": "local", "region": "us", "status": "alive"},
                    {"id": "n9", "parent": "hub-b", "tier": "cluster", "region": "us", "status": "alive"},
                ]},
            ],
            "clusters": [
                {"id": "shop", "hub": "hub-a", "node": "", "services": ["pay", "ship"], "status": "healthy"},
                {"id": "hub-us", "hub": "hub-us", "node": "hub-us", "services": ["greet"], "status": "healthy"},
            ],
        },
    ),
    "topology in a circle": (
        topology.draw,
        {
            "nodes": [
                {"id": "a", "parent": "b", "tier": "local", "region": "eu", "status": "alive"},
                {"id": "b", "parent": "a", "tier": "local", "region": "eu", "status": "alive"},
            ],
            "edges": [],
            "federation": [],
            "clusters": [{"id": "lost", "hub": "gone", "node": "", "services": [], "status": "unhealthy"}],
        },
    ),
    "routes": (
        routes.draw,
        ROUTE | {
            "to": "shop", "path": ["n1", "hub-a"], "pool": "local:hub-a", "cost_ms": 3.25,
            "alternatives": ["hub-b"], "reason": "the hub knows the way",
        },
    ),
    "discover": (
        discover.draw,
        {
            "candidates": [
                {
                    "cluster": "shop-eu", "node": "", "status": "healthy", "region": "eu", "hub": "hub-a", "load": 0.25,
                    "distance_km": 341.4, "rtt_ms": None, "why": "healthy, load 0.25, 341 km away", "age_seconds": 4.2,
                },
                {
                    "cluster": "shop-us", "node": "", "status": "healthy", "region": "us", "hub": "hub-b", "load": 0.0,
                    "why": "breaker open", "breaker": "open", "endpoints": ["http://a/", "http://b/"],
                },
            ]
        },
    ),
    "locks": (
        locks.draw,
        {
            "locks": [
                {
                    "name": "reports/2026-12", "kind": "lock", "holder": "billing-1", "since": NOW - 4, "token": 1766,
                    "scope": "federation", "pool": "global", "waiting": [{"program": "billing-2", "since": NOW - 2}],
                }
            ]
        },
    ),
    "queues": (
        queues.draw,
        {
            "queues": [
                {
                    "name": "mail", "pool": "global", "waiting": 12, "working": 3, "bytes": 4096, "workers": 0,
                    "oldest_s": 64.2, "delayed": 0,
                }
            ]
        },
    ),
    "proposals": (
        proposals.draw,
        {
            "proposals": [
                {
                    "id": "hub-a-1", "key": "max_load", "value": 0.8, "status": "pending", "proposer": "hub-a",
                    "votes": {"hub-a": True, "n1": False}, "needed": 2, "voters": 3, "created": NOW - 4,
                    "pool": "regional:eu",
                }
            ]
        },
    ),
    "state list": (
        state.draw_entries,
        {
            "entries": [
                {
                    "key": "limits/eu", "value": {"requests": 5}, "scope": "pool", "pool": "local:hub-a",
                    "policy": "map", "revision": 12,
                },
                {
                    "key": "name", "value": "a name", "scope": "federation", "pool": "global",
                    "policy": "last_write_wins", "revision": 7,
                },
            ]
        },
    ),
    "instances list": (
        instances.draw,
        {
            "clusters": [
                {
                    "id": "shop", "status": "degraded", "services": ["pay", "ship"], "hub": "hub-a", "region": "eu",
                    "load": 0.5, "capacity": 100.0,
                }
            ]
        },
    ),
    "instances list with a failed check": (
        instances.draw,
        {
            "clusters": [
                {
                    "id": "shop", "status": "unhealthy", "check_error": "ConnectError: All connection attempts failed",
                    "services": ["pay"], "hub": "local-hub-nyc-01", "region": "us-east", "load": 0.5, "capacity": 100.0,
                }
            ]
        },
    ),
}  # fmt: skip

GOLDEN = {
    "status": """\
node         hub-a
state        ready
tier         local
region       eu
federation   shop
parent hub   hub-eu
children     n1, n2
up           1d 2h
incarnation  3
version      0.1.0

POOL         HUB    MEMBERS  ALIVE  SUSPECT  FAILED  LEFT
local:hub-a  hub-a        4      2        1       1     0

POOL         GOSSIP  DETECTOR  CONSENSUS  ROUTING  TRANSPORT
local:hub-a  hybrid  swim      quorum     hub      tcp
""",
    "health": """\
status  degraded

CHECK            STATUS    DETAILS
gossip_protocol  healthy   local:hub-a: alive 2, failed 1
storage          healthy   -
hub              degraded  parent -, children 2
""",
    "members": """\
ID     POOL         STATUS    FOR     TIER   REGION   ADDRESS            RTT
hub-a  local:hub-a  alive     1m 15s  local  eu-west  10.0.0.7:8082  1.23 ms
n1     local:hub-a  suspect   1m 15s  local  eu-west  10.0.0.7:8082        -
n2     local:hub-a  draining  1m 15s  local  eu-west  10.0.0.7:8082    88 ms
""",
    "doctor": """\
critical  regional hub hub-eu of region eu does not answer (for 1m 15s)
          The nodes below it look for another hub. Without one, they stay alone.
          What to do: Start it again.

warning  node n1 takes no new requests (for 1m 15s)
         Little.
         What to do: Stop it.
""",
    "doctor with many": """\
3 findings. No response from a, b.

warning  a is ill (for 5s)
warning  b is ill (for 5s)
         Much.
         What to do: Start.

warning  c is ill (for 5s)
         Much.
         What to do: Look.
""",
    "doctor without any": """\
No problems found, as far as this node knows.
""",
    "members without any": """\
no such member in the pools of this node; `mpreg topology` shows all pools of
the federation
""",
    "members with long names": """\
ID                    POOL              STATUS  ADDRESS               RTT
regional-hub-us-east  regional:us-east  alive   10.87.0.112:8082  1.23 ms
local-hub-nyc-01      regional:us-east  failed  10.87.0.7:8082    1.23 ms
(too narrow for REGION, TIER, FOR)
""",
    "members of all pools": """\
ID      POOL         STATUS   FOR     TIER      REGION  HUB     SEEN
hub-us  regional:us  alive    0s      regional  us      world   0s ago
hub-b   regional:us  failed   1m 20s  local     us      hub-us  0s ago
n9      local:hub-b  unknown  1m 15s  cluster   us      hub-b   1m 15s ago

and 7 more
""",
    "topology": """\
federation: 6 nodes, 1 instance
├── hub-eu  regional, eu  alive  12 ms  2 more children  2 instances  failed
│   below it: n2
│   └── hub-a  local, eu  draining
│       ├── instance shop  pay, ship  healthy
│       └── n1  cluster, eu  failed
├── hub-us  regional, us  alive
│   ├── serves greet
│   └── hub-b  local, us  failed
│       └── n9  cluster, us  unknown
└── pool local:hub-b as hub-b reported it 1m 15s ago
""",
    "topology in a circle": """\
federation: 2 nodes, 1 instance
├── a  local, eu  alive
│   └── b  local, eu  alive
└── instance lost    unhealthy
""",
    "routes": """\
to            shop
path          n1 -> hub-a
pool          local:hub-a
cost          3.25 ms
alternatives  hub-b
why           the hub knows the way
""",
    "discover": """\
INSTANCE  STATUS   REGION  HUB    ENDPOINTS     LOAD  RTT  AGE  WHY
shop-eu   healthy  eu      hub-a  -             0.25    -   4s  healthy, load
                                                                0.25, 341 km
                                                                away
shop-us   ejected  us      hub-b  http://a/ +1  0.00    -    -  breaker open
(too narrow for DISTANCE)
""",
    "locks": """\
NAME             KIND  HOLDER     TOKEN  SINCE  WAITING         POOL
reports/2026-12  lock  billing-1  1766   4s     billing-2 (2s)  global
""",
    "queues": """\
NAME  WAITING  WORKING  DELAYED  BYTES  WORKERS  OLDEST  POOL
mail       12        3        0   4096        0   1m 4s  global
""",
    "proposals": """\
ID       KEY       VALUE  STATUS   POOL         VOTES              PROPOSER  AGE
hub-a-1  max_load  0.8    pending  regional:eu  1 yes, 1 no;       hub-a     4s
                                                quorum 2 of 3
""",
    "state list": """\
KEY        VALUE            SCOPE       POOL         POLICY           REVISION
limits/eu  {"requests": 5}  pool        local:hub-a  map                    12
name       a name           federation  global       last_write_wins         7
""",
    "instances list": """\
INSTANCE  STATUS    SERVICES   HUB    REGION  LOAD  CAPACITY
shop      degraded  pay, ship  hub-a  eu      0.50       100
""",
    "instances list with a failed check": """\
INSTANCE  STATUS             SERVICES  HUB               REGION   LOAD  CAPACITY
shop      unhealthy:         pay       local-hub-nyc-01  us-east  0.50       100
          ConnectError: All
          connection
          attempts failed
""",
}


@pytest.mark.parametrize("name", PICTURES)
def test_a_picture_is_as_it_was(name):
    draw, answer = PICTURES[name]
    assert drawn(draw(answer)) == GOLDEN[name]


def test_an_id_that_is_wider_than_the_terminal_does_not_break(capsys, monkeypatch):
    monkeypatch.setattr(output, "console", lambda: Console(width=40, file=sys.stdout))
    long = "local-hub-" + "x" * 50
    output.print_drawn(members.draw({"members": [member(long, f"local:{long}", "alive")]}))
    assert f"{long}  local:{long}  alive" in capsys.readouterr().out


def test_an_event_is_one_line():
    happened = {
        "at": 0.0,
        "node": "hub-a",
        "pool": "local:hub-a",
        "event": {
            "type": "MemberChanged",
            "change": "failed",
            "member": {"id": "n1", "region": "eu"},
            "previous": None,
            "cause": "probe",
            "by": "",
        },
    }
    assert events.line(happened).partition("  ")[2] == "local:hub-a  MemberChanged  change=failed member=n1 cause=probe"


@pytest.mark.parametrize(
    ("seconds", "words"), [(0.4, "0s"), (59, "59s"), (185, "3m 5s"), (19_800, "5h 30m"), (187_200, "2d 4h"), (-3, "0s")]
)
def test_a_duration_has_its_two_largest_units(seconds, words):
    assert duration(seconds) == words


STEERING = "a\x1b[2Jb\rc\u202ed\ud800"


def test_what_could_steer_a_terminal_is_shown_and_not_obeyed():
    assert clean(STEERING) == "a\\x1b[2Jb\\x0dc\\u202ed\\ud800"
    assert "\x1b" not in drawn(members.draw({"members": [member(STEERING, STEERING, "alive")]}))
    assert to_json(STEERING).isascii()
    assert json.loads(to_json(STEERING)) == STEERING


def test_a_hostile_answer_of_a_node_cannot_steer_either():
    assert "\x1b" not in state.line({"revision": 1, "key": STEERING, "value": STEERING})


def test_the_reasons_of_a_failing_check_come_first():
    found = {"global": {"needed": 2, "reachable": 1}, "reasons": ["no quorum", "reads fail"]}
    assert health.details(found) == "no quorum; reads fail; global: needed 2, reachable 1"


def test_a_shortcut_that_equals_the_tree_is_not_compared_with_it():
    shortcuts = [{"share": 0.5, "path": ["us", tree[-1]], "tree": tree} for tree in (["us", "eu"], ["us", "eu", "e1"])]
    answer = ROUTE | {"shortcuts": shortcuts}
    assert "50% us -> eu; 50% us -> e1, instead of us -> eu -> e1" in "".join(drawn(routes.draw(answer)))


@pytest.mark.parametrize(("severity", "is_said"), [("warning", True), ("critical", False)])
def test_doctor_does_not_call_a_federation_with_an_outage_safe(severity, is_said):
    finding = dict.fromkeys(("what", "where", "affects", "do", "kind"), "x") | {"severity": severity, "since": NOW}
    answer = {"findings": [finding], "tolerance": {"tolerated": {}, "losses": [], "unchecked": []}}
    assert ("No loss of one node" in drawn(doctor.draw(answer))) == is_said
