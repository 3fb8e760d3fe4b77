"""Queues in whole federations: jobs are kept by the pool, and workers get them, whatever fails."""

from contextlib import nullcontext, suppress
from functools import partial
from itertools import cycle
from unittest.mock import patch

import pytest

from mpreg_client.wire.jobs import End, Given, Kept, Look, NewJob, Put, Remove, Settle, StrictPut, Take
from mpreg_consensus_quorum.messages import Commit
from mpreg_core import Decided, OverloadedError
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.strategy_runner import StrategyRunner
from mpreg_queues import batcher, feature, job_index
from mpreg_queues.backup import QueueBackup
from mpreg_queues.broker import QueueBroker
from mpreg_queues.consensus import ConsensusClient
from mpreg_queues.dead_letters import MOVE_TIMEOUT_MS
from mpreg_queues.options import QueueOptions
from mpreg_queues.waiters import SlotChange

HUBS = ["r-us", "l-us-1", "l-us-2"]


def ask(fed, node, call, timeout_s=10.0):
    """Have a node do something with its queues: the outcome."""
    token = fed.world.ask(node, lambda core, answer: core.plugin_features["queues"].act(call, answer))
    results = fed.world.nodes[node].results
    fed.world.run_until(lambda: token in results, timeout_s)
    return results.get(token)


def region(fleet, clusters):
    """One region that decides."""
    fed = fleet(1, "raft")
    fed.grow(regions=("us",), clusters=clusters)
    fed.world.run_until(fed.complete, 30)
    fed.world.run(5)
    return fed


def put(*payloads, key=""):
    return Put("mail", "region", tuple(NewJob(hash(each), each, key) for each in payloads))


def take(most=10, within_ms=5_000, attempts=3, wait_ms=1_000):
    return Take("mail", "region", most, within_ms, attempts, wait_ms)


def done(given):
    return Settle("mail", "region", tuple(End(job.id, job.attempt) for job in given.jobs))


@pytest.mark.slow
def test_a_job_that_is_put_at_one_hub_is_done_at_another(fleet):
    fed = region(fleet, clusters=1)
    assert ask(fed, "l-us-1", put(b"a", b"b")) == Kept()
    given = ask(fed, "l-us-2", take())
    assert isinstance(given, Given), given
    assert [job.payload for job in given.jobs] == [b"a", b"b"]
    assert ask(fed, "r-us", take()) == Given(), "nobody else gets them"
    assert ask(fed, "r-us", done(given)) == Kept()
    fed.world.run(10)
    assert ask(fed, "l-us-2", take()) == Given()
    assert ask(fed, "l-us-1", Look("region")).queues == ()


@pytest.mark.slow_except_first
@pytest.mark.parametrize("is_decided", [True, False])
def test_a_hub_that_missed_what_became_of_a_job_finds_out_and_keeps_it_once(fleet, is_decided):
    """As after a restart: the engine tells a hub at once that it cannot know it."""
    fed = region(fleet, clusters=0)
    core = fed.world.nodes["l-us-1"].core
    broker = core.plugin_features["queues"].brokers["regional:us"]

    def put_and_miss(core, answer):
        with nullcontext() if is_decided else patch.object(StrategyRunner, "call"):
            core.plugin_features["queues"].act(put(b"a"), answer)
        (proposal,) = broker.consensus.open
        broker.on_decided(Decided(proposal, "", b"", "l-us-1", "timeout", {}))

    token = fed.world.ask("l-us-1", put_and_miss)
    results = fed.world.nodes["l-us-1"].results
    assert fed.world.run_until(lambda: token in results, 5) < 1
    assert results[token] == Kept()
    fed.world.run(5)
    assert [job.payload for job in ask(fed, "r-us", take()).jobs] == [b"a"]


@pytest.mark.slow
@pytest.mark.parametrize("status", ["rejected", "timeout"])
def test_jobs_of_one_key_keep_their_order_if_their_first_page_is_put_again(fleet, status):
    fed = region(fleet, clusters=0)
    broker = fed.world.nodes["l-us-1"].core.plugin_features["queues"].brokers["regional:us"]
    propose, lost = ConsensusClient.propose_untracked, []

    def lose_first(engine, key, *more):
        if engine is broker.consensus and not lost and key.startswith("queues.jobs."):
            lost.append("lost")
            return lost[0]
        return propose(engine, key, *more)

    pages = [letter * 100_000 for letter in (b"a", b"b", b"c")]
    with patch.object(ConsensusClient, "propose_untracked", lose_first):
        fed.world.ask("l-us-1", lambda core, answer: core.plugin_features["queues"].act(put(*pages, key="k"), answer))
        assert fed.world.run_until(lambda: lost, 5) < 5
        ended = Decided("lost", "", b"", "l-us-1", status, {}, int(status == "rejected"))
        fed.world.command("l-us-1", lambda core: broker.on_decided(ended))
        fed.world.run(5)
    for page in pages:
        given = ask(fed, "r-us", take(most=1))
        assert [job.payload for job in given.jobs] == [page]
        ask(fed, "r-us", done(given))


@pytest.mark.slow
def test_a_job_is_done_at_another_hub_though_the_one_that_gave_it_died_before_the_others_heard(fleet, monkeypatch):
    fed = fleet()
    fed.grow(regions=("us",))
    fed.world.run_until(fed.complete, 30)
    fed.world.run(5)
    hear = StrategyRunner.receive

    def miss(hosted, source, body):
        if not (source == "l-us-1" and isinstance(hosted.decoder.decode(body), Commit)):
            hear(hosted, source, body)

    with monkeypatch.context() as dying:
        dying.setattr(StrategyRunner, "receive", miss)
        assert ask(fed, "l-us-1", put(b"a")) == Kept()
        given = ask(fed, "l-us-1", take())
        fed.world.crash("l-us-1")
        fed.world.run(0.1)
    assert len(given.jobs) == 1
    token = fed.world.ask("l-us-2", lambda core, answer: core.plugin_features["queues"].act(done(given), answer))
    results = fed.world.nodes["l-us-2"].results
    assert fed.world.run_until(lambda: token in results, 5) < 1
    assert results[token] == Kept()


@pytest.mark.slow
def test_nobody_hears_that_a_job_is_done_before_it_is_decided(fleet):
    """Two say so at the same time: the second one waits for the decision, too."""
    fed = region(fleet, clusters=0)
    assert ask(fed, "r-us", put(b"a", b"b")) == Kept()
    first, second = ask(fed, "r-us", take()).jobs
    act = lambda job: fed.world.ask(  # noqa: E731
        "r-us", lambda core, answer: core.plugin_features["queues"].act(done(Given((job,))), answer)
    )
    _, one, other = act(first), act(second), act(second)  # the engine is busy with the first job
    results = fed.world.nodes["r-us"].results
    assert fed.world.run_until(lambda: {one, other} <= results.keys(), 10) < 10
    assert [(token, result) for token, result in results.items() if token in (one, other)] == [
        (one, Kept()),
        (other, Kept()),
    ]


@pytest.mark.slow
def test_a_hub_that_stands_still_does_not_say_that_the_queue_is_empty(fleet):
    fed = region(fleet, clusters=1)
    for moment_ms in range(0, 80, 4):
        assert ask(fed, "l-us-1", put(b"%d" % moment_ms)) == Kept()
        fed.world.later(moment_ms / 1000, lambda: fed.world.pause("l-us-2"))
        fed.world.later(moment_ms / 1000 + 0.2, lambda: fed.world.resume("l-us-2"))
        given = ask(fed, "l-us-2", take(wait_ms=0))
        assert [job.payload for job in given.jobs] == [b"%d" % moment_ms]
        assert ask(fed, "l-us-2", done(given)) == Kept()
        fed.world.run(0.5)


@pytest.mark.slow
def test_jobs_that_nobody_wants_become_dead_letters_and_those_are_forgotten(fleet, monkeypatch):
    monkeypatch.setattr(feature, "QueueOptions", partial(QueueOptions, max_age=20))
    fed = fleet(1, "raft")
    fed.grow(regions=("us",), clusters=0, cleanup_ns=10 * NS_PER_S)
    fed.world.run_until(fed.complete, 30)
    fed.world.run(5)
    assert ask(fed, "l-us-1", put(b"a")) == Kept()
    seen = []
    for _ in range(16):
        queues = [queue.name for queue in ask(fed, "r-us", Look("region")).queues]
        if queues != seen[-1:]:
            seen += queues
        fed.world.run(5)
    assert seen == ["mail", "mail.dead"]
    assert ask(fed, "r-us", Look("region")).queues == ()


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["default", "raft"])
@pytest.mark.parametrize("key", ["", "k"])
@pytest.mark.parametrize("is_done", [False, True])
def test_a_put_that_waited_at_a_frozen_hub_is_not_kept_again(fleet, engine, key, is_done):
    """The producer has put the job at another hub meanwhile. If that job is done, its page may be gone, too."""
    fed = fleet(1, engine)
    fed.grow(regions=("us",), clusters=0)
    fed.world.run(15)
    fed.world.pause("l-us-1")
    fed.world.run(2.5)
    assert ask(fed, "l-us-2", put(b"first", key=key)) == Kept()
    for number in range(40 * is_done):
        assert ask(fed, "l-us-2", done(ask(fed, "l-us-2", take()))) == Kept()
        assert ask(fed, "l-us-2", put(b"%d" % number, key=key)) == Kept()
    token = fed.world.ask(
        "l-us-1", lambda core, answer: core.plugin_features["queues"].act(put(b"first", key=key), answer)
    )
    fed.world.resume("l-us-1")
    fed.world.run(5)
    assert fed.world.nodes["l-us-1"].results[token] == Kept()
    assert [queue.waiting for queue in ask(fed, "r-us", Look("region")).queues] == [1]


@pytest.mark.slow
@pytest.mark.parametrize(("key", "may_fail", "counts"), [("", True, True), ("k", True, False), ("k", False, True)])
def test_a_late_ack_frees_no_job_of_a_key_while_another_worker_has_the_one_before(fleet, key, may_fail, counts):
    """A hub that has moved a job to the dead letters does not read a refusal of its acknowledgement."""
    fed = region(fleet, clusters=0)
    assert ask(fed, "r-us", put(b"a", key=key)) == Kept()
    late = End(ask(fed, "l-us-1", take(within_ms=500)).jobs[0].id, 1, may_fail=may_fail)
    second = ask(fed, "l-us-2", take(within_ms=60_000, wait_ms=2_000))
    assert ask(fed, "r-us", put(b"b", key=key)) == Kept()
    assert ask(fed, "l-us-1", Settle("mail", "region", (late,))) == Kept(taken=() if counts else (late,))
    if not counts:
        assert ask(fed, "l-us-1", take()) == Given()
        assert ask(fed, "l-us-2", done(second)) == Kept()
    assert [job.payload for job in ask(fed, "l-us-1", take()).jobs] == [b"b"]


@pytest.mark.slow
def test_a_hub_that_stood_still_may_be_behind_until_a_read_has_a_quorum(fleet):
    fed = region(fleet, clusters=0)
    engine = fed.world.nodes["l-us-1"].core.plugin_features["queues"].brokers["regional:us"].consensus
    for name in HUBS:
        fed.world.pause(name)
    fed.world.run(2.5)
    fed.world.resume("l-us-1")
    assert ask(fed, "l-us-1", put(b"a")).code == "no_quorum"
    assert engine.may_be_behind
    for name in ("r-us", "l-us-2"):
        fed.world.resume(name)
    fed.world.run(10)
    assert ask(fed, "l-us-1", put(b"a")) == Kept()
    assert not fed.world.nodes["l-us-1"].core.plugin_features["queues"].brokers["regional:us"].consensus.may_be_behind


@pytest.mark.slow
def test_a_change_that_is_tried_again_waits_for_the_marks_that_are_being_decided(fleet):
    fed = region(fleet, clusters=0)
    assert ask(fed, "r-us", put(b"a", b"b")) == Kept()
    first, second = (ask(fed, "l-us-1", take(most=1)) for _ in range(2))
    broker = fed.world.nodes["l-us-1"].core.plugin_features["queues"].brokers["regional:us"]
    fed.world.network.partition(["l-us-1"])
    assert ask(fed, "l-us-1", done(first), timeout_s=0.05) is None
    fed.world.command("l-us-1", lambda _: broker._retry(broker.job_index.slots[first.jobs[0].id.place], SlotChange()))
    assert ask(fed, "l-us-1", done(second), timeout_s=0.1) is None
    assert len(broker.consensus.open) == 1


@pytest.mark.slow
def test_a_job_whose_hub_fails_during_the_move_is_only_a_dead_letter(fleet):
    fed = region(fleet, clusters=0)
    ask(fed, "l-us-1", put(b"a"))
    assert ask(fed, "l-us-1", take(within_ms=100)).jobs
    with patch.object(QueueBroker, "settle"):
        assert ask(fed, "l-us-1", take(attempts=1)) == Given()
    broker = fed.world.nodes["r-us"].core.plugin_features["queues"].brokers["regional:us"]
    assert sorted(broker.job_index.queues) == ["mail", "mail.dead"]
    assert [job.queue for job in QueueBackup(broker._state, broker).held()] == ["mail.dead"]
    fed.world.run(MOVE_TIMEOUT_MS / 1000)
    assert ask(fed, "r-us", take(attempts=100)) == Given()
    assert backlog(fed) == {"mail.dead": 1}


def backlog(fed):
    return {queue.name: queue.waiting for queue in ask(fed, "r-us", Look("region")).queues}


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["bytes", "pages"])
def test_jobs_become_dead_letters_in_a_full_pool(fleet, monkeypatch, limit):
    if limit == "bytes":
        monkeypatch.setattr(feature, "QueueOptions", partial(QueueOptions, max_bytes=6))
    else:
        monkeypatch.setattr(job_index, "PLACES_MAX", 4)
    fed = region(fleet, clusters=0)
    for key in "abc":
        assert ask(fed, "l-us-1", put(key.encode(), key=key)) == Kept()
    with suppress(OverloadedError):
        assert isinstance(ask(fed, "l-us-1", put(b"d", key="d")), OverloadedError)
    assert ask(fed, "l-us-1", take(most=1, within_ms=100)).jobs
    fed.world.run(1)
    ask(fed, "l-us-1", take(most=1, attempts=1))
    fed.world.run(1)
    assert backlog(fed)["mail.dead"] == 1


@pytest.mark.slow
def test_a_backlog_of_jobs_with_keys_shares_pages_and_keeps_its_order(fleet, monkeypatch):
    monkeypatch.setattr(job_index, "PLACES_MAX", 8)
    monkeypatch.setattr(batcher, "BACKLOG_PAGES", 3)
    fed, payloads = region(fleet, clusters=0), [b"%d" % number for number in range(20)]
    for payload, hub in zip(payloads, cycle(HUBS)):
        assert ask(fed, hub, put(payload, key="k")) == Kept()
    for payload in payloads:
        given = ask(fed, "r-us", take())
        assert [job.payload for job in given.jobs] == [payload]
        ask(fed, "r-us", done(given))


@pytest.mark.slow
def test_a_slow_put_waits_for_the_job_of_its_key_that_has_begun(fleet):
    fed = region(fleet, clusters=0)
    with patch.object(ConsensusClient, "propose", autospec=True) as delayed:
        ask(fed, "l-us-1", put(b"slow", key="k"), 0.2)
    ask(fed, "l-us-2", put(b"quick", key="k"))
    given = ask(fed, "l-us-2", take())
    fed.world.command("l-us-1", lambda core: ConsensusClient.propose(*delayed.call_args.args))
    assert ask(fed, "r-us", take()) == Given()
    ask(fed, "l-us-2", done(given))
    assert [job.payload for job in ask(fed, "r-us", take()).jobs] == [b"slow"]


@pytest.mark.slow
def test_new_jobs_do_not_renew_the_age_of_older_ones(fleet, monkeypatch):
    monkeypatch.setattr(feature, "QueueOptions", partial(QueueOptions, max_age=20))
    fed = fleet(1, "raft")
    fed.grow(regions=("us",), clusters=0, cleanup_ns=NS_PER_S)
    fed.world.run(15)
    for payload in (b"a", b"b", b"c"):
        ask(fed, "l-us-1", put(payload))
        fed.world.run(8)
    assert backlog(fed) == {"mail": 2, "mail.dead": 1}


@pytest.mark.slow
def test_large_puts_that_compete_for_a_page_keep_their_order(fleet, monkeypatch):
    monkeypatch.setattr(batcher, "BACKLOG_PAGES", 0)
    fed = region(fleet, clusters=0)
    ask(fed, "r-us", put(*(b"%d" % number for number in range(200)), key="first"))
    for hub in HUBS:
        ask(fed, hub, put(*(f"{hub} {number}".encode() for number in range(200)), key=hub), 0)
    fed.world.run(2)
    heads = [ask(fed, "r-us", take(most=1)).jobs[0].payload for _ in range(4)]
    assert sorted(heads) == [b"0", b"l-us-1 0", b"l-us-2 0", b"r-us 0"]


@pytest.mark.slow
@pytest.mark.parametrize("are_acks_late", [False, True])
def test_a_job_that_stays_does_not_keep_the_finished_ones_of_its_page(fleet, are_acks_late):
    fed, payloads = region(fleet, clusters=0), [bytes([number]) * 1_000 for number in range(10)]
    broker = fed.world.nodes["r-us"].core.plugin_features["queues"].brokers["regional:us"]
    index = broker.job_index
    ask(fed, "l-us-1", put(*payloads))
    with patch.object(index, "learn_deliveries") if are_acks_late else nullcontext():
        ask(fed, "l-us-1", done(ask(fed, "l-us-1", take(most=9))))
        fed.world.run(10)
    assert [job.payload for slot in index.slots.values() for job in slot.page.jobs if job.payload] == payloads[9:]
    assert [job.payload for job in QueueBackup(broker._state, broker).held()] == payloads[9:]
    assert [job.payload for job in ask(fed, "l-us-2", take()).jobs] == payloads[9:]
    fed.world.run(1)
    assert index.bytes == 1_000


@pytest.mark.slow
def test_a_cleanup_frees_finished_jobs_whose_hub_died_before_it_did(fleet):
    fed, payloads = region(fleet, clusters=0), [bytes([number]) * 1_000 for number in range(10)]
    broker = fed.world.nodes["r-us"].core.plugin_features["queues"].brokers["regional:us"]

    def kept():
        return [job.payload for slot in broker.job_index.slots.values() for job in slot.page.jobs if job.payload]

    ask(fed, "l-us-1", put(*payloads))
    ask(fed, "l-us-1", done(ask(fed, "l-us-1", take(most=9))))
    fed.world.crash("l-us-1")
    fed.world.run(5)
    assert kept() == payloads
    fed.world.command("r-us", lambda _: broker.clean())
    fed.world.run(5)
    assert kept() == payloads[9:]


@pytest.mark.slow
def test_a_requeue_whose_ack_is_lost_is_repeated_at_another_hub_and_makes_one_job(fleet):
    fed, requeue = region(fleet, clusters=1), Remove("mail.dead", "region", requeues=True)
    ask(fed, "l-us-1", put(b"a"))
    assert ask(fed, "l-us-1", take(attempts=0)) == Given()
    with patch.object(QueueBroker, "settle"):
        assert ask(fed, "l-us-1", requeue, 2) is None
    assert ask(fed, "l-us-2", requeue).skipped == 1
    fed.world.run(MOVE_TIMEOUT_MS / 1000)
    assert ask(fed, "l-us-2", requeue).count == 1
    assert [(it.name, it.waiting) for it in ask(fed, "l-us-2", Look("region")).queues] == [("mail", 1)]


@pytest.mark.slow
def test_all_hubs_keep_a_delay_and_know_whether_a_queue_has_a_worker(fleet):
    def problems():
        return [it.kind for hub in HUBS for it in fed.world.nodes[hub].core.plugin_features["queues"].problems()]

    fed = region(fleet, clusters=1)
    ask(fed, "l-us-1", StrictPut("mail", "region", tuple(NewJob(id, b"a", delay_ms=20_000) for id in (1, 2))))
    assert ask(fed, "l-us-2", take(wait_ms=19_000), 20) == Given()
    fed.world.run(10)
    assert problems() == []
    fed.world.run(10)
    assert problems() == ["queue_without_worker"] * 3
    ask(fed, "l-us-2", done(ask(fed, "l-us-2", take(most=1))))
    fed.world.run(5)
    assert problems() == []
