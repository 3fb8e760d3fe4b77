"""The swarm repeats a run exactly, finds planted bugs by its seeds, and shrinks what it finds."""

import os
import shlex
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import swarm
from msgspec import structs
from swarm import command
from swarm.plan import LIMITS, SETTINGS, Step, draw
from swarm.run import Run

from mpreg_client.locks import barriers, leases
from mpreg_client.wire.jobs import Kept
from mpreg_core import limits
from mpreg_dns.responder import Responder
from mpreg_gateway import attempt
from mpreg_node import Access
from mpreg_node.api.commands import Commands
from mpreg_node.api.key_access import PrefixView
from mpreg_node.api.security.anti_entropy import AntiEntropy
from mpreg_node.api.service_access import ServiceAccess
from mpreg_node.features.messages.bound_queues import BoundQueues
from mpreg_node.features.operations.findings import Findings
from mpreg_node.features.requests.parking import ParkedRequests
from mpreg_node.features.requests.service_queue import ServiceQueue
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_queues import broker, deduplication

pytestmark = pytest.mark.timeout(300)


def plan_with(workloads, *kinds, layout="hubs:3", seed=0):
    steps = tuple(
        Step(kind, f"{kind}-{number}", 0, 1 + 18 * number / len(kinds), 30 if number == len(kinds) - 1 else 4)
        for number, kind in enumerate(kinds)
    )
    return replace(draw(seed).keeping(()), layout=layout, rounds=1, idle_s=0, workloads=workloads, steps=steps)


@pytest.mark.slow
def test_a_seed_gives_the_same_run_in_another_process():
    program = (
        "from swarm.plan import draw; from swarm.run import Run; run = Run(draw(33)); run.play(); print(run.digest)"
    )
    environment = os.environ | {"PYTHONPATH": str(Path(swarm.__file__).parents[1]), "PYTHONHASHSEED": "1"}
    there = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True)
    run = Run(draw(33))
    run.play()
    assert run.digest == there.stdout.strip()


def test_each_setting_is_in_the_manual_and_each_limit_in_the_code():
    pages = "".join(page.read_text() for page in Path(__file__).parents[2].glob("docs/reference/[co]*.md"))
    assert [name for name in SETTINGS if f"| `{name.rpartition('.')[2]}` |" not in pages] == []
    assert [name for name, values in LIMITS.items() if max(values) >= getattr(limits, name)] == []


async def believes_in_its_renewal(lease, keeping):
    lease._extend(lease._now())
    keeping.deadline = lease._ends_at


def acknowledges_at_once(self, call, answer, *more, put=broker.QueueBroker.put):
    put(self, call, lambda outcome: None, *more)
    answer(Kept())


async def decides_after_any_write(self, *arguments, decide=Commands.decide, **how):
    return await decide(self, *arguments, **how | {"exactly_next": False})


def ignores_the_keys(self, call, answer, *more, put=broker.QueueBroker.put):
    put(self, structs.replace(call, jobs=tuple(structs.replace(job, key="") for job in call.jobs)), answer, *more)


def forgets_who_passed(self, through, came):
    return []


def stays_counted(self, waiter, remove=ServiceQueue.remove):
    remove(self, waiter)
    waiter.wait.limiters[0].waiting += 1


def releases_before_the_commit(self, record, group, on_stored, enqueue=BoundQueues.enqueue):
    if is_begun := enqueue(self, record, group, lambda: None):
        on_stored()
    return is_begun


LOST_GRANTS = "lost_grants", (("lost_grants",),)

PLANTED = {
    "blind swap": (
        Commands,
        "decide",
        decides_after_any_write,
        "registers",
        (("registers",), "slow_link", "partition"),
    ),
    "no order": (broker.QueueBroker, "put", ignores_the_keys, "queues", (("queues",),)),
    "no renewal": (leases.Lease, "_renew", believes_in_its_renewal, "locks", (("locks",),)),
    "no deduplication": (
        *(deduplication.DeduplicationIndex, "verdict", lambda *_: "give", "queues"),
        (("queues",), *["pause"] * 8),
    ),
    "early put": (broker.QueueBroker, "put", acknowledges_at_once, "queues", (("queues",), "partition", "blackout")),
    "early release": (
        *(BoundQueues, "enqueue", releases_before_the_commit, "bindings"),
        (("bindings",), "partition", "blackout"),
    ),
    "no refusal": (Access, "require", lambda *_: None, "teams", (("teams",),)),
    "stale names": (Responder, "on_change", lambda *_: None, "dns", (("dns",),)),
    "repeated post": (attempt, "IDEMPOTENT", {b"POST"}, "gateway", (("gateway",),)),
    "party counts twice": (barriers.Barrier, "_earlier_rounds", forgets_who_passed, "barriers", (("barriers",),)),
    "renewal without a grant": (ServiceAccess, "_change", lambda *given: given[-1].unfiltered(), *LOST_GRANTS),
    "job without a grant": (ServiceAccess, "_queues", lambda _, it: it.unfiltered(), *LOST_GRANTS),
    "stale watch": (PrefixView, "of", lambda *_: PrefixView(), *LOST_GRANTS),
    "uncounted departure": (ServiceQueue, "remove", stays_counted, "scaling", (("scaling",),)),
    "no parking": (ParkedRequests, "park", lambda *_: None, "scaling", (("scaling",),)),
    "no anti-entropy": (AntiEntropy, "review", lambda *_: None, "security", (("security",), "crash", "partition")),
    "silent doctor": (Findings, "known", lambda self: [], "doctor", ((), "crash")),
}


@pytest.mark.planted
@pytest.mark.slow
@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_is_found(monkeypatch, bug):
    owner, name, wrong, check, parts = PLANTED[bug]
    monkeypatch.setattr(owner, name, wrong)
    assert check in (getattr(Run(plan_with(*parts, seed=seed)).play(), "check", "") for seed in range(20))


@pytest.mark.planted
@pytest.mark.slow
def test_a_table_that_keeps_what_is_gone_is_found(monkeypatch):
    forget = PoolStack.forget

    def keeps(stack, node):
        forget(stack, node)
        vars(stack).setdefault("planted", {})[node] = None

    monkeypatch.setattr(PoolStack, "forget", keeps)
    assert ".planted[] has ['pod-1'" in str(Run(plan_with((), "pods", layout="region:2")).play())


@pytest.mark.planted
@pytest.mark.slow
def test_a_failure_is_shrunk_and_its_command_replays_it(monkeypatch, capsys):
    monkeypatch.setattr(Findings, "known", lambda self: [])
    plans = (plan_with(("counters",), "reset", "wrong_clock", "crash", seed=seed) for seed in range(20))
    plan = next(plan for plan in plans if Run(plan).play())
    monkeypatch.setattr(command, "draw", lambda *_: plan)
    words = shlex.split(command.report(plan, shrinks=True).splitlines()[-1])
    assert words == ["tox", "-e", "swarm", "--", "--seed", str(plan.seed), "--engine", plan.engine, "--keep", "crash-2"]
    assert command.main(words[4:]) == 1
    assert "does not name" in capsys.readouterr().out
