"""Clients in queue groups: one member has a job until it says that it is done, or until it goes away."""

import pytest
from played import HELLO, ME, OTHER

from mpreg_client.wire.frames import (
    CancelCall,
    CancelRequest,
    Delivery,
    Done,
    Handled,
    Ping,
    Publish,
    QueueDelivery,
    Subscribe,
    Took,
)
from mpreg_core.api.identity import Identity
from mpreg_core.limits import UNREAD_S_MAX
from mpreg_node.features.messages import spool as kept
from mpreg_node.features.messages.records import Deliver, MessageRecord, message_item

LONG_S = UNREAD_S_MAX


@pytest.fixture
def shop(hub):
    """Both clients are in the queue group `w`, and nobody else is."""
    for client in (ME, OTHER):
        hub.hears(client, HELLO, Subscribe(1, "jobs.*", queue="w"))
    hub.fed.world.run(20)
    return hub


def jobs(sent):
    """Who gets which job."""
    return [(to, each.message.id) for to, each in sent if isinstance(each, QueueDelivery) and each.to_acknowledge]


def publish(shop):
    """Who gets the next job, who does not, and the job."""
    ((first, id),) = jobs(shop.hears(ME, Publish(9, "jobs.1", b"1", at_least_once=True)))
    return first, OTHER if first == ME else ME, id


@pytest.mark.slow
def test_the_clients_take_turns_and_a_job_that_is_not_done_in_time_goes_to_the_next_one(shop):
    first, second, job = publish(shop)
    shop.hears(first, Took(job, "w"))
    taker, _, next_job = publish(shop)
    assert taker == second
    shop.hears(first, Took(next_job, "w"))  # it has another one
    later = shop.passes(LONG_S / 2)
    for client in (ME, OTHER):
        shop.hears(client, Ping())  # it lives, and is still busy
    assert jobs(later + shop.passes(LONG_S / 2 - 1)) == []
    assert jobs(shop.passes(10)) == [(first, next_job)]
    shop.sent(shop.core.on_closed(shop.fed.world.now_ns, second))
    assert jobs(shop.passes(1)) == [], "it is not the second one's any more"
    shop.hears(first, Took(next_job, "w"))
    assert len(shop.core.messages.custody) == 0


def test_a_full_node_forgets_no_job_that_a_client_works_on(shop, monkeypatch):
    monkeypatch.setattr(kept, "CUSTODY_MESSAGES_MAX", 1)
    first, second, job = publish(shop)
    ((_, refused),) = shop.hears(ME, Publish(10, "jobs.2", b"1", at_least_once=True, wait_ms=0))
    assert refused.code == "overloaded"
    shop.sent(shop.core.on_closed(shop.fed.world.now_ns, first))
    assert jobs(shop.passes(0.1)) == [(second, job)]


@pytest.mark.slow
def test_who_publishes_what_nobody_takes_leaves_room_for_the_messages_of_others(shop, monkeypatch):
    monkeypatch.setattr(kept, "CUSTODY_MESSAGES_MAX", 12)
    shop.core.clients.sessions[ME].identity = Identity("ops", "operator")

    def is_refused(client):
        answers = shop.hears(client, Publish(9, f"jobs.{client.port}", b"1", at_least_once=True, wait_ms=0))
        return "overloaded" in [each.code for _, each in answers if isinstance(each, Done)]

    while not is_refused(ME):
        assert len(shop.core.messages.custody) < 12
    assert not is_refused(OTHER)
    assert is_refused(ME)
    for client in (ME, OTHER):
        for entry in shop.core.messages.custody.kept:
            shop.hears(client, Took(entry.kept.record.id, "w"))
    shop.passes(20)
    assert not shop.core.messages.custody.kept._shares
    assert not is_refused(ME)


@pytest.mark.slow
def test_a_job_goes_to_the_next_client_as_soon_as_the_first_one_goes_away(shop):
    first, second, job = publish(shop)
    shop.sent(shop.core.on_closed(shop.fed.world.now_ns, first))
    assert jobs(shop.passes(0.1)) == [(second, job)]
    assert shop.core.messages.custody.backlogs.is_awaited((job, "w"), str(second))


@pytest.mark.slow
def test_a_job_goes_to_the_next_client_if_the_first_one_leaves_the_group_and_not_if_it_leaves_another(shop):
    first, second, job = publish(shop)
    shop.hears(first, Subscribe(2, "bills.*", queue="x"), Subscribe(3, "bills.*", False, queue="x"))
    assert jobs(shop.passes(0.1)) == []
    shop.hears(first, Subscribe(4, "jobs.*", False, queue="w"))
    assert jobs(shop.passes(0.1)) == [(second, job)]


@pytest.mark.slow
def test_a_job_that_comes_again_by_another_way_stays_with_the_client_that_has_it(shop):
    """The word that this hub took it on was lost, and another node sends it to the same group."""
    first, _, job = publish(shop)
    item = message_item(MessageRecord(job, "jobs.1", b"1", "l-us-1", at_least_once=True), 5)
    shop.core.step(shop.fed.world.now_ns)
    shop.core.messages.on_deliver("r-us", Deliver("regional:us", item.key, item.payload, 5, group="w"))
    assert jobs(shop.sent(shop.core.finish())) == []
    shop.hears(first, Took(job, "w"))
    shop.sent(shop.core.on_closed(shop.fed.world.now_ns, first))
    assert jobs(shop.passes(3)) == []
    assert len(shop.core.messages.custody) == 0


@pytest.mark.slow
def test_a_client_that_is_in_a_group_and_also_subscribes_plainly_gets_a_message_once(shop):
    shop.hears(ME, Subscribe(2, "jobs.#"))
    for _ in range(2):
        sent = [(to, each) for to, each in shop.hears(OTHER, Publish(9, "jobs.1", b"1")) if not isinstance(each, Done)]
        if sent[0][0] == ME:
            ((_, both),) = sent
            assert (both.queues, both.plain, both.to_acknowledge) == (("w",), True, False)
        else:
            assert [(to, type(each)) for to, each in sent] == [(OTHER, QueueDelivery), (ME, Delivery)]
            assert not sent[0][1].plain


@pytest.mark.slow
def test_a_plain_subscriber_gets_a_job_once_whoever_of_the_group_has_it(shop):
    shop.hears(ME, Subscribe(2, "jobs.#"))
    for _ in range(2):
        sent = shop.hears(OTHER, Publish(9, "jobs.1", b"1", at_least_once=True))
        assert [to for to, each in sent if isinstance(each, Delivery)] == [ME]
        assert [each.plain for _, each in sent if isinstance(each, QueueDelivery)] == [False]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["says so", "goes away"])
def test_a_client_that_waits_no_longer_has_its_call_stopped(hub, how):
    hub.serves(OTHER, "slow")
    hub.hears(ME, HELLO)
    ((_, call),) = hub.ask(ME, "slow")
    if how == "says so":
        assert hub.hears(ME, CancelRequest(8)) == []
        told = hub.hears(ME, CancelRequest(7))
    else:
        told = hub.sent(hub.core.on_closed(hub.fed.world.now_ns, ME))
    assert told == [(OTHER, CancelCall(call.call))]
    assert hub.hears(OTHER, Handled(call.call, "", b"1")) == []
    assert len(hub.core.requests) == 0
