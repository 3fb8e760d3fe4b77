"""`mpreg drain` shows what is left until nothing is, and gives up on what has no other place."""

import json

import pytest

from mpreg_cli.operate import drain_wait as emptying

LEFT = [
    {"requests": 2, "clients": 1, "nodes": ["c1", "c2"], "leads": ["regional:eu"]},
    {"requests": 1, "clusters": ["shop"]},
    {"requests": 1, "clusters": ["shop"]},
    {},
]


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """The time, in a list, that sleeping moves on."""
    now = [100.0]
    monkeypatch.setattr(emptying.time, "monotonic", lambda: now[0])
    monkeypatch.setattr(emptying.time, "sleep", lambda seconds: now.__setitem__(0, now[0] + seconds))
    return now


def answers(*left):
    return [{"state": "draining"}, *({"state": "draining", "left": each} for each in left)]


def test_each_change_is_shown_until_nothing_is_left(cli, canned):
    url, asked = canned(200, *answers(*LEFT))
    done = cli("drain", "--api", url)
    assert (done.exit_code, json.loads(done.stdout)) == (0, {"state": "draining", "left": {}})
    assert done.stderr.splitlines() == [
        "mpreg: remaining: 2 requests, 1 client, nodes c1 c2, the leadership of regional:eu",
        "mpreg: remaining: 1 request, instances shop",
    ]
    assert [each.path for each in asked] == ["/admin/drain"] + ["/api/drain"] * 4


@pytest.mark.slow
@pytest.mark.parametrize(
    ("left", "args", "took_s"),
    [
        ({"clients": 1}, (), emptying.QUIET_S),
        ({"requests": 1}, (), 300),
        ({"requests": 1}, ("--timeout", "20"), 20),
    ],
)
def test_what_has_no_other_place_is_named(cli, canned, clock, left, args, took_s):
    url, _ = canned(200, *answers(left))
    done = cli("drain", "--api", url, *args)
    assert done.exit_code == 1
    assert done.stderr.splitlines()[-1].startswith(
        f"mpreg: drain incomplete: nothing took over 1 {next(iter(left))[:-1]};"
    )
    assert clock[0] - 100 == pytest.approx(took_s, abs=emptying.LOOK_S)


@pytest.mark.slow
def test_a_drain_need_not_be_waited_for(cli, canned):
    url, asked = canned(200, *answers({"requests": 1}))
    assert json.loads(cli("drain", "--no-wait", "--api", url).stdout) == {"state": "draining"}
    assert len(asked) == 1


def test_a_table_says_that_nothing_is_left(cli, canned):
    url, _ = canned(200, *answers({}))
    assert cli("drain", "--api", url, "--output", "table").stdout.split() == [
        "state",
        "draining",
        "remaining",
        "nothing",
    ]
