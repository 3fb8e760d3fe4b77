"""`mpreg strategy`: a pool changes what it runs."""

import io
import json
import signal
import time

import pytest
from rich.console import Console

from mpreg_cli.operate.strategy import draw

POOL = "local:hub"
DEADLINE_S = 10.0
INTERRUPTED = 130


@pytest.mark.slow
def test_a_pool_gets_another_strategy_and_the_old_one_back(ask, tmp_path):
    options = tmp_path / "options.yaml"
    options.write_text("threshold: 9.0\nprobe_timeout: 500ms\n")
    swap = ("strategy", "swap", "--pool", POOL)
    assert json.loads(ask(*swap, "membership=phi", "--dry-run").stdout)["done"] is False
    answer = json.loads(ask(*swap, "membership=phi", "--options", str(options)).stdout)
    assert (answer["strategy"], answer["done"], answer["members"]) == ("phi", True, 1)
    rows = json.loads(ask("strategy", "list").stdout)["strategies"]
    found = next(row for row in rows if (row["pool"], row["family"]) == (POOL, "failure_detector"))
    assert (found["strategy"], found["configured"]) == ("phi", "swim")
    settings = json.loads(ask("config").stdout)["settings"]
    source = next(each["source"] for each in settings if each["key"] == "tiers.local.membership.strategy")
    assert source == "the pool has decided it"
    assert ask(*swap, "failure_detector=swim").exit_code == 0


def text_of(picture):
    file = io.StringIO()
    Console(file=file, width=80).print(picture)
    return file.getvalue()


def test_members_that_are_away_are_named():
    answer = {"family": "gossip", "strategy": "plumtree", "pool": POOL, "members": 2, "done": True, "away": []}
    assert "unreachable" not in text_of(draw(answer))
    assert "a, b; they switch when they return" in text_of(draw({**answer, "away": ["a", "b"]}))


@pytest.mark.slow
def test_a_strategy_in_the_shadow_shows_what_it_would_do(ask):
    seen = ask("strategy", "swap", "--pool", "regional:eu", "membership=phi", "--shadow", "2s")
    members = json.loads(seen.stdout)["members"]
    assert [member["node"] for member in members] == ["hub", "region"]
    assert all(member["seconds"] >= 1 and member["shadow_bytes"] > 0 for member in members)
    assert [member["differences"] for member in members] == [[], []]
    assert is_alone(ask, "regional:eu")


def is_alone(ask, pool):
    """True as soon as `swim` works alone in a pool that was never changed."""
    until = time.monotonic() + DEADLINE_S
    while time.monotonic() < until:
        rows = json.loads(ask("strategy", "list").stdout)["strategies"]
        found = next(row for row in rows if (row["pool"], row["family"]) == (pool, "failure_detector"))
        assert (found["strategy"], found["epoch"]) == ("swim", 0)
        if not found["beside"]:
            return True
    return False


@pytest.fixture
def at_once(monkeypatch):
    """`at_once(act)`: a command that would let time pass calls `act` instead. Its signal handlers go afterwards.

    The command starts as from a shell, even if `nohup` runs the tests.
    """
    numbers = (signal.SIGTERM, signal.SIGHUP)
    before = [signal.signal(number, signal.SIG_DFL) for number in numbers]
    yield lambda act: monkeypatch.setattr("mpreg_cli.common.interruptible.sleep", lambda _: act())
    for number, handler in zip(numbers, before, strict=True):
        signal.signal(number, handler)


SHADOW = ("strategy", "swap", "--pool", "regional:eu", "membership=phi", "--shadow", "10m")


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_shadow_ends_with_the_command(ask, at_once, number):
    at_once(lambda: signal.raise_signal(number))
    assert ask(*SHADOW).exit_code == INTERRUPTED
    assert is_alone(ask, "regional:eu")


def test_who_watches_a_shadow_hears_that_another_swap_has_ended_it(ask, at_once):
    def other():
        at_once(lambda: None)
        assert ask(*SHADOW, "--timeout", "9").exit_code == 0

    at_once(other)
    seen = ask(*SHADOW)
    assert (seen.exit_code, seen.stdout) == (1, "")
    assert "another swap in regional:eu ended this shadow run early" in seen.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (("gossip",), "expected FAMILY=NAME"),
        (("gossip=plumtre",), "plumtree"),
        (("transport=nats",), "hub: nats needs security.gossip_keys"),
        (
            ("colour=blue",),
            "expected balancer, consensus, failure_detector, gossip, routing or transport, got 'colour'",
        ),
        (("gossip=plumtree", "--shadow", "10"), "expected a duration such as 30s, 10m or 2h, got '10'"),
        (("consensus=raft", "--shadow", "10m"), "cannot run side by side"),
    ],
)
def test_a_swap_that_cannot_be_says_why(ask, arguments, complaint):
    refused = ask("strategy", "swap", "--pool", POOL, *arguments)
    assert refused.exit_code != 0
    assert complaint in refused.stderr
