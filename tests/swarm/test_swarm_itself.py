"""The swarm repeats a run exactly, finds planted bugs by its seeds, and shrinks what it finds."""

import json
import os
import shlex
import socket
import subprocess
import sys
from contextlib import nullcontext
from dataclasses import replace
from datetime import datetime
from math import inf
from pathlib import Path

import anyio
import pytest
import swarm
from msgspec import structs
from swarm import command
from swarm.federation import Violation
from swarm.plan import LIMITS, SETTINGS, Step, calm, draw
from swarm.restore import back_up
from swarm.run import Run
from swarm.trouble import Trouble
from swarm.workloads.versions import POLICY, Versions

from mpreg_client.locks import barriers, leases
from mpreg_client.wire import flows
from mpreg_client.wire.frames import Answer
from mpreg_client.wire.jobs import Kept
from mpreg_consensus_quorum.ledger import Slot
from mpreg_consensus_quorum.outbox import Outbox
from mpreg_consensus_quorum.state import PaxosState
from mpreg_consensus_raft.bootstrap import Bootstrap
from mpreg_consensus_raft.machine import Raft
from mpreg_core import Flow, limits
from mpreg_core.frames.scheduler import Scheduler
from mpreg_core.toolbox import compression
from mpreg_dns.responder import Responder
from mpreg_gateway import proxy as gateway_proxy
from mpreg_node import Access
from mpreg_node.api.access.key_access import PrefixView
from mpreg_node.api.access.service_access import ServiceAccess
from mpreg_node.api.access.team_claims import TeamClaims
from mpreg_node.api.commands import Commands
from mpreg_node.api.security.anti_entropy import AntiEntropy
from mpreg_node.api.state.restored_keys import RestoredKeys
from mpreg_node.builtin.backup.api import BackupApi
from mpreg_node.features.backup.feature import Backup
from mpreg_node.features.backup.markers import Markers
from mpreg_node.features.messages.bound_queues import BoundQueues
from mpreg_node.features.messages.store_and_forward import StoreAndForward
from mpreg_node.features.operations.findings import Findings
from mpreg_node.features.requests.capacity.service_queue import ServiceQueue
from mpreg_node.features.requests.lifecycle import flows as hub_flows
from mpreg_node.features.requests.routing.parking import ParkedRequests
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


@pytest.mark.slow
def test_a_run_with_an_overview_does_not_depend_on_the_hash_seed():
    program = (
        "from dataclasses import replace; from swarm.plan import draw; from swarm.run import Run\n"
        "run = Run(replace(draw(23).keeping(()), workloads=('requests',)))\n"
        "assert run.play() is None\n"
        "print(run.digest)"
    )
    digests = set()
    for hash_seed in "12":
        environment = os.environ | {"PYTHONPATH": str(Path(swarm.__file__).parents[1]), "PYTHONHASHSEED": hash_seed}
        digests.add(
            subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, check=True).stdout
        )
    assert len(digests) == 1


@pytest.mark.slow
def test_a_run_does_not_depend_on_the_host_or_the_process_id(monkeypatch):
    """A client's default name has both."""
    digests = set()
    for host, process in (("a", 99), ("another", 100_000)):
        monkeypatch.setattr(socket, "gethostname", lambda host=host: host)
        monkeypatch.setattr(os, "getpid", lambda process=process: process)
        run = Run(plan_with(("teams",), layout="hubs:1"))
        assert run.play() is None
        digests.add(run.digest)
    assert len(digests) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("engine", "layout"), [("quorum", "hubs:1")])
def test_a_backup_has_the_simulated_time(federation, tmp_path):
    back_up(federation.hubs[0], tmp_path / "backup")
    header = json.loads((tmp_path / "backup").read_bytes().splitlines()[0])
    assert abs(datetime.fromisoformat(header["taken"]).timestamp() - federation.hubs[0].process.wall_ns() / 1e9) < 1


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


def asks_only_once(self, *_):
    return not self._replica.is_known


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
    "unread messages count as read": (
        *(StoreAndForward, "_on_returned", lambda self, key, token: self._on_read(key), "groups"),
        (("groups",),),
    ),
    "no refusal": (Access, "require", lambda *_: None, "teams", (("teams",),)),
    "no review of claims": (TeamClaims, "_lost_claims", lambda *_: [], "claims", (("claims",), "partition")),
    "stale names": (Responder, "on_change", lambda *_: None, "dns", (("dns",),)),
    "repeated post": (gateway_proxy, "IDEMPOTENT", {b"POST"}, "gateway", (("gateway",),)),
    "party counts twice": (barriers.Barrier, "_earlier_rounds", forgets_who_passed, "barriers", (("barriers",),)),
    "renewal without a grant": (ServiceAccess, "_change", lambda *given: given[-1].unfiltered(), *LOST_GRANTS),
    "job without a grant": (ServiceAccess, "_queues", lambda _, it: it.unfiltered(), *LOST_GRANTS),
    "stale watch": (PrefixView, "of", lambda *_: PrefixView(), *LOST_GRANTS),
    "uncounted departure": (ServiceQueue, "remove", stays_counted, "scaling", (("scaling",),)),
    "no parking": (ParkedRequests, "park", lambda *_: None, "scaling", (("scaling",),)),
    "no anti-entropy": (AntiEntropy, "_is_behind", asks_only_once, "security", (("security",), "crash", "partition")),
    "silent doctor": (Findings, "known", lambda self: [], "doctor", ((), "crash")),
}


@pytest.mark.planted
@pytest.mark.slow
@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_is_found(monkeypatch, bug):
    owner, name, wrong, check, parts = PLANTED[bug]
    monkeypatch.setattr(owner, name, wrong)
    assert check in (getattr(Run(plan_with(*parts, seed=seed)).play(), "check", "") for seed in range(20))


def unordered(call, service, priority, caller):
    return Flow(call, caller, "request", call)


def takes_a_change_for_a_reply(message, flow_of=flows.flow_of):
    return Flow(message.number, message.number) if isinstance(message, Answer) else flow_of(message)


def reports_one_step(self, now_ns, replay=Raft._replay_decisions):
    replay(self, now_ns)
    self._replay.clear()


def recovers_blindly(self, is_receiving, force=Bootstrap.force_new_cluster):
    return force(self, is_receiving=True)


SMALL_KEYS, JOIN = ("late_hub", "small_keys"), ("interrupted_join",)

PLANTED_AT_A_DISTANCE = {
    "unordered at the client": (flows, "request_flow", unordered, "raft", ("order",), "began in the order"),
    "unordered at the hub": (hub_flows, "flow_of", takes_a_change_for_a_reply, "raft", ("order",), "watched key"),
    "late message": (Scheduler, "_overtaken_by", lambda *_: [], "raft", ("order",), "overtook a message"),
    "part of a snapshot": (Raft, "_replay_decisions", reports_one_step, "raft", SMALL_KEYS, "read missed"),
    "no compression": (compression, "MESSAGE_BYTES_MIN", inf, "quorum", SMALL_KEYS, "crossed its link"),
    "no read repair": (RestoredKeys, "may_lack", lambda *_: False, "quorum", JOIN, "late "),
    "silent recovery": (Backup, "lacks_restored_keys", lambda *_: False, "quorum", JOIN, "a recovery says only"),
    "split by a recovery": (BackupApi, "_has_quorum", BackupApi._can_read, "quorum", JOIN, "has a quorum"),
    "empty recovery": (Bootstrap, "force_new_cluster", recovers_blindly, "raft", JOIN, "without any decision"),
    "vote without a disk": (Outbox, "is_durable", lambda *_: True, "quorum", JOIN, "the disk of a newcomer"),
    "duel": (PaxosState, "patience_ns", PaxosState.backoff_ns, "quorum", ("contention",), "contention"),
    "no aging": (Slot, "losses", property(lambda _: 0, lambda *_: None), "quorum", ("contention",), "contention"),
}


@pytest.mark.planted
@pytest.mark.slow
def test_a_restore_that_only_gossip_spreads_is_found(monkeypatch):
    plans = (replace(calm(seed, "raft", "hubs:3", {}), distance=("missed_restore",)) for seed in range(20))
    plans = (replace(it, strategies=it.strategies | {"gossip": "plumtree"}) for it in plans)
    with monkeypatch.context() as planted:
        planted.setattr(Markers, "on_decided", lambda *_: None)
        failed = next((plan for plan in plans if "missed a restore" in str(Run(plan).play())), None)
    assert failed is not None
    assert Run(failed).play() is None


@pytest.mark.planted
@pytest.mark.slow
@pytest.mark.parametrize(
    "left_out", [("is_restored_after",), ("is_restored_after", "Copies._refuse_replaced")], ids=len
)
def test_a_replaced_restore_that_reports_success_is_found(monkeypatch, left_out):
    plans = (replace(calm(seed, "raft", "hubs:3", {}), distance=("two_restores",)) for seed in range(40))
    with monkeypatch.context() as planted:
        for name in left_out:
            planted.setattr(f"mpreg_node.crdt.copies.{name}", lambda *_: None)
        failed = next((plan for plan in plans if "reports success, but" in str(Run(plan).play())), None)
    assert failed is not None
    assert Run(failed).play() is None


@pytest.mark.planted
@pytest.mark.slow
@pytest.mark.parametrize("bug", PLANTED_AT_A_DISTANCE)
def test_a_planted_bug_is_found_at_a_distance(monkeypatch, bug):
    owner, name, wrong, engine, distance, text = PLANTED_AT_A_DISTANCE[bug]
    layout = "hubs:5" if "contention" in distance else "hubs:1"
    settings = {"raft.snapshot_after": 16} if (engine, distance) == ("raft", JOIN) else {}
    plans = (replace(calm(seed, engine, layout, settings), distance=distance) for seed in range(20))
    with monkeypatch.context() as planted:
        planted.setattr(owner, name, wrong)
        failed = next((plan for plan in plans if text in str(Run(plan).play())), None)
    assert failed is not None
    assert Run(failed).play() is None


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


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["quorum"])
def test_a_client_that_stops_for_its_restart_is_awaited(federation):
    async def stops_slowly(host):
        try:
            await anyio.sleep_forever()
        finally:
            with anyio.CancelScope(shield=True):
                await anyio.sleep(7)

    run, client = Run(federation.plan), federation.client("client", federation.hubs, stops_slowly)
    run.federation, run.trouble = federation, Trouble(federation, print)
    run._await_running([client])
    client.stop()
    client.start()
    run._await_running([client])
    assert (client.life, client.is_running) == (2, True)


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["quorum"])
@pytest.mark.parametrize(("far_s", "is_excused"), [(0.15, True), (0, False)])
def test_only_the_ejection_of_a_whole_version_excuses_a_missed_split(federation, far_s, is_excused):
    async def serve(host):
        async def handle(request):
            return host.name[0]

        await host.api.serve("cart", handle, tags={"version": host.name[0]})

    hub, workload = federation.hubs[0], Versions("versions", Trouble(federation, print))
    for name in ("1a", "1b", "2a"):
        federation.client(name, [hub], serve, far_s * (name == "2a"))
    federation.world.run(3)

    async def check(node):
        await node.state.put(POLICY, {"split": [{"tags": {"version": "2"}, "percent": 50}]}, scope="federation")
        for version in "1112" * 50:
            if not workload._ejected():
                await node.request("cart", [0, None], tags={"version": version})
        await workload.check_split(node, 100, {(hub.name, name): name[0] for name in ("1a", "1b", "2a")})
        await anyio.sleep(0.1)

    with nullcontext() if is_excused else pytest.raises(Violation, match="a split of 100 % has led to"):
        federation.call(hub, check)
    assert ("2a" in workload._ejected()) == is_excused
