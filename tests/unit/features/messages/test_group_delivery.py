"""How a node gives away the messages that it has in custody: when it sends them again, and whom it believes."""

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.contracts.events import Published
from mpreg_core.frames.codec import MessageDecoder, decode_frame
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.features.messages import spool as kept
from mpreg_node.features.messages.records import Deliver, MessageRecord, TookCustody, message_item
from mpreg_node.features.messages.store_and_forward import BACK_TRIES, JOIN_GRACE_NS
from mpreg_node.features.shared.journaled_store import CUSTODY_JOURNAL
from mpreg_node.kernel.actions import Transmit
from mpreg_node.wire.channels import CONTROL_CHANNEL
from mpreg_testkit.sim.world import address_of

CONTROL = MessageDecoder((Deliver, TookCustody))


def publish(core, topic, told=id):
    core.messages.publish_to_receivers(topic, b"1", told, allow_no_receivers=True, wait_ns=0)


class Giver:
    """A settled hub, with its neighbours played by the test: `a` below it wants `jobs.#`."""

    def __init__(self, desk):
        self.world, self.core = desk.fed.world, desk.core
        self.custody = self.core.messages.custody
        self.world.run(JOIN_GRACE_NS / NS_PER_S)
        self.hears_of("a", "jobs.#")

    def hears_of(self, node, pattern, queue=""):
        """A neighbour has a subscriber more."""
        self.world.command(node, lambda core: core.messages.subscribe(pattern, queue))
        self.world.run(1)
        self.now_ns = self.world.now_ns

    def does(self, act):
        """What the hub tells its neighbours: (to, message)."""
        self.core.step(self.now_ns)
        act()
        assert self.core.state.core_errors.last is None
        return [
            (action.to[0].host, CONTROL.decode(decode_frame(action.frame).body))
            for action in self.core.finish()
            if isinstance(action, Transmit) and decode_frame(action.frame).channel == CONTROL_CHANNEL
        ]

    def publishes(self, topic="jobs.1"):
        self.told = []
        return self.does(lambda: publish(self.core, topic, self.told.append))

    def gets(self, id="x", payload=b"1", group=""):
        """A message comes from the hub above."""
        item = message_item(MessageRecord(id, "jobs.1", payload, "r-us", at_least_once=True), 5)
        deliver = Deliver("regional:us", item.key, item.payload, 5, group=group)
        return self.does(lambda: self.core.messages.on_deliver("r-us", deliver))

    def learns(self, node, pool, status):
        """A member has another status."""
        stack = self.core.state.stacks[pool]
        changed = replace(stack.table.member(node), status=status)
        self.does(lambda: stack.take(changed, "test", spread=False, is_proven=True))

    def durable(self, token):
        """What the hub sends when a record of the journal is on the disk."""
        return self.does(lambda: [act() for act in self.core.state.journal(CUSTODY_JOURNAL).persisted(token)])

    def next(self):
        """What the hub sends when the next message is due."""
        self.now_ns = self.custody.due.due_ns
        return self.does(self.custody.on_deadline)


@pytest.fixture
def giver(desk):
    return Giver(desk)


@pytest.mark.slow
def test_a_message_is_sent_again_often_at_first_and_then_more_seldom(giver):
    begun_ns, times_s = giver.now_ns, []
    assert [to for to, _ in giver.publishes()] == ["a"]
    for _ in range(10):
        assert [to for to, _ in giver.next()] == ["a"]
        times_s.append((giver.now_ns - begun_ns) / NS_PER_S)
    assert times_s == [0.5, 1, 1.5, 2, 3, 5, 10, 20, 30, 40]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("since_s", "kept_s"),
    [
        ({}, 2),
        ({"entered_ns": 0}, 15),
        ({"entered_ns": 14}, 2),
        ({"changed_ns": 0}, 5),
        ({"entered_ns": 5, "changed_ns": 0}, 10),
    ],
)
def test_what_nobody_wants_is_kept_while_somebody_may_not_be_heard_of_yet(giver, since_s, kept_s):
    """So many seconds after the hub entered its pool above, and after members came or went there."""
    stack, begun_ns = giver.core.state.stacks["regional:us"], giver.now_ns
    for name, seconds in since_s.items():
        setattr(stack, name, begun_ns - seconds * NS_PER_S)
    assert giver.publishes("nobody.wants") == []
    while len(giver.custody):
        assert giver.next() == []
    assert (giver.now_ns - begun_ns) / NS_PER_S == kept_s


@pytest.mark.slow
def test_a_node_without_a_hub_keeps_its_messages_until_it_has_one_unless_it_needs_none(federation):
    """The hub above `l` does not answer; `g` leads the top; nobody is to be above `alone`."""
    fed = federation()
    fed.add("l", "local", "us", "nobody")
    fed.add("g", "global", "us", None, seeds=(address_of("nobody"),))
    fed.add("alone", "local", "us", None)
    fed.world.run(20)
    for node in fed.ids:
        fed.world.command(node, lambda core: publish(core, "t"))
    fed.world.run(20)
    kept = {node: len(fed.world.nodes[node].core.messages.custody) for node in fed.ids}
    assert kept == {"l": 1, "g": 0, "alone": 0}


@pytest.mark.slow
def test_only_who_was_asked_can_take_a_message_on(giver):
    ((_, given),) = giver.publishes()
    id = given.key.partition("/")[2]
    for source, took in (
        ("b", TookCustody(given.pool, id)),
        ("a", TookCustody("elsewhere", id)),
        ("a", TookCustody(given.pool, "another")),
        ("a", TookCustody(given.pool, id, "workers")),
    ):
        giver.does(lambda source=source, took=took: giver.custody.on_taken(source, took))
        assert [to for to, _ in giver.next()] == ["a"]
    giver.does(lambda: giver.custody.on_taken("a", TookCustody(given.pool, id)))
    while len(giver.custody):
        assert giver.next() == []
    assert giver.custody.due.due_ns == NEVER_NS
    assert giver.custody.kept._bytes == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("node", "pool", "status", "is_kept"),
    [
        ("a", "local:l-us-1", "left", False),
        ("a", "local:l-us-1", "failed", False),
        ("a", "local:l-us-1", "suspect", True),
        ("r-us", "regional:us", "failed", True),
        ("r-us", "regional:us", "left", False),
    ],
)
def test_a_message_is_kept_for_a_failed_hub_and_not_for_a_node_whose_subscribers_are_gone(
    giver, node, pool, status, is_kept
):
    giver.hears_of(node, "bills")
    assert [to for to, _ in giver.publishes("bills")] == [node]
    giver.learns(node, pool, status)
    end_ns = giver.now_ns + 20 * NS_PER_S
    while len(giver.custody) and giver.now_ns < end_ns:
        giver.next()
    assert len(giver.custody) == is_kept


@pytest.mark.slow
def test_a_message_is_acknowledged_once_it_is_durable_and_again_if_it_comes_again(giver):
    took = ("r-us", TookCustody("regional:us", "x"))
    assert [to for to, _ in giver.gets()] == ["a"]
    assert giver.durable(1) == [took]
    assert giver.gets() == [took]


@pytest.mark.slow
def test_a_message_of_another_node_is_forgotten_as_soon_as_the_next_one_has_taken_it_on(giver):
    """Only the first node keeps it a moment longer."""
    giver.gets()
    giver.does(lambda: giver.custody.on_taken("a", TookCustody("local:l-us-1", "x")))
    assert len(giver.custody) == 0


def test_a_message_for_a_pool_that_this_node_has_left_is_kept_no_longer(giver):
    giver.hears_of("r-us", "bills")
    assert [to for to, _ in giver.publishes("bills")] == ["r-us"]
    giver.core.state.set_stacks([stack for stack in giver.core.state.lowest_first() if stack.pool != "regional:us"])
    while len(giver.custody):
        assert giver.next() == []


@pytest.mark.slow
@pytest.mark.parametrize(("status", "places"), [("alive", {"a"}), ("failed", {"r-us"}), ("left", {"r-us"})])
def test_if_a_receiver_is_gone_its_subscribers_are_also_looked_for_where_the_message_came_from(giver, status, places):
    giver.hears_of("r-us", "jobs.#")
    assert [to for to, _ in giver.gets()] == ["a"]
    giver.learns("a", "local:l-us-1", status)
    assert {to for to, _ in giver.next() + giver.next()} == places


@pytest.mark.slow
def test_a_job_goes_back_to_where_it_came_from_if_nobody_else_takes_it_and_is_not_lost_if_it_comes_again(giver):
    """The hub above has a worker, too, and asked this hub first. The worker `a` does not answer."""
    for node in ("a", "r-us"):
        giver.hears_of(node, "jobs.#", "workers")
    assert [to for to, _ in giver.gets(group="workers")] == ["a"]
    giver.core.state.rng.choice = lambda places: places[-1]  # the highest pool that may be asked
    assert [giver.next()[0][0] for _ in range(BACK_TRIES)] == ["a"] * (BACK_TRIES - 1) + ["r-us"]
    giver.does(lambda: giver.custody.on_taken("r-us", TookCustody("regional:us", "x", "workers")))
    assert len(giver.custody) == 0
    assert [to for to, _ in giver.gets(group="workers")] == ["a"]
    assert len(giver.custody) == 1


@pytest.mark.slow
def test_a_message_of_its_own_that_comes_back_is_not_taken_for_a_new_one(giver):
    ((_, given),) = giver.publishes()
    back = Deliver("regional:us", given.key, given.payload, given.born_ms)
    id = given.key.partition("/")[2]
    assert giver.does(lambda: giver.core.messages.on_deliver("r-us", back)) == []  # its own record is not durable yet
    assert giver.durable(1) == [("r-us", TookCustody("regional:us", id))]
    assert len(giver.custody) == 1


@pytest.mark.slow
def test_a_job_that_comes_again_because_the_receipt_was_lost_is_taken_on_once(giver):
    giver.hears_of("a", "jobs.#", "workers")
    assert [to for to, _ in giver.gets(group="workers")] == ["a"]
    took = ("r-us", TookCustody("regional:us", "x", "workers"))
    assert giver.durable(1) == [took]
    giver.does(lambda: giver.custody.on_taken("a", TookCustody("local:l-us-1", "x", "workers")))
    assert giver.durable(2) == []
    assert giver.gets(group="workers") == [took]
    assert len(giver.custody) == 0


@pytest.mark.slow
def test_a_job_of_a_group_without_members_here_is_left_to_whoever_asked(giver):
    giver.hears_of("a", "jobs.#", "workers")
    assert giver.gets(group="strangers") == []
    assert len(giver.custody) == 0


@pytest.mark.slow
def test_a_full_node_acknowledges_nothing(giver, monkeypatch):
    monkeypatch.setattr(kept, "CUSTODY_BYTES_MAX", 3)
    giver.publishes()
    for id, payload, is_taken in (("x", b"12", False), ("y", b"1", True), ("z", b"1", False)):
        assert bool(giver.gets(id, payload)) == is_taken, id
    looked, look = [], giver.custody._is
    monkeypatch.setattr(giver.custody, "_is", lambda *place: looked.append(place) or look(*place))
    why = "subscribers have yet to read the earlier messages of the "
    for _ in range(3):
        assert giver.publishes() == []
        assert [(each.code, why in each.message) for each in giver.told] == [("overloaded", True)]
    assert looked == [], "to look through them for each new message would make a full node slow"
    giver.now_ns += NS_PER_S
    giver.publishes()
    assert [each.code for each in giver.told] == ["overloaded"]
    assert looked


@pytest.mark.slow
def test_a_job_goes_where_a_worker_is_and_not_to_a_failed_hub_that_had_some(federation):
    fed = formed(federation, regions=("us",), hubs=2, clusters=1)
    for node in ("r-us", "c-us-2-1"):
        fed.world.command(node, lambda core: core.messages.subscribe("jobs.#", "workers"))
    fed.world.run(1)
    for node in ("l-us-2", "c-us-2-1"):
        fed.world.crash(node)
    core = fed.world.nodes["l-us-1"].core
    assert fed.world.run_until(lambda: core.state.member("l-us-2").status == "failed", 10) < 10
    for _ in range(10):
        fed.world.command("l-us-1", lambda core: publish(core, "jobs.1"))
    fed.world.run(0.2)
    events = [occurrence.event for occurrence in fed.world.nodes["r-us"].events]
    assert sum(isinstance(event, Published) and len(event.chosen) for event in events) == 10
