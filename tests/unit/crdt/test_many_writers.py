"""Keys that ever new processes write stay small, and exact. A lower bound on their size makes few writers many."""

from itertools import count
from random import Random

import msgspec
import pytest
from seeds import seeds

from mpreg_core import limits
from mpreg_core.errors import PayloadTooLargeError
from mpreg_node.crdt.clock import DAY_MS
from mpreg_node.crdt.counter import LATE_DAYS
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.store import StateStore

KEY = full_key("federation", "", "k")
KEPT = 8


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setattr(limits, "ITEM_BYTES_MAX", KEPT * 1024)


class Days:
    """Stores under one wall clock."""

    def __init__(self):
        self.now_ms, self._numbers = 1_800_000_000_000, count()
        self.hub = self.start("hub")

    def start(self, name=""):
        return StateStore(name or f"pod-{next(self._numbers)}", self.now_ms, {"max": max})

    def put(self, store, value, policy="counter", off_days=0):
        self.now_ms += 1
        store.put(KEY, value, policy, wall_ms=self.now_ms + off_days * DAY_MS)
        return store

    def send(self, source, target):
        if source.payload(KEY):
            target.merge(KEY, source.payload(KEY), wall_ms=self.now_ms)
        return target

    def sync(self, store):
        self.send(store, self.hub)
        self.send(self.hub, store)
        assert store.payload(KEY) == self.hub.payload(KEY)

    def churn(self, days, value=1, policy="counter", *, a_day=5, is_informed=False, name=""):
        """Each pod writes once, and ends."""
        for _ in range(days * a_day):
            self.now_ms += DAY_MS // a_day
            pod = self.send(self.hub, self.start(name)) if is_informed else self.start(name)
            self.send(self.put(pod, value, policy), self.hub)
        return days * a_day

    @property
    def value(self):
        return self.hub.get(KEY).value

    @property
    def size(self):
        return len(self.hub.payload(KEY))


@pytest.fixture
def days():
    return Days()


class OldCounter:
    """The writer of a counter in format 3. It reads the named entries, and drops all other fields."""

    def __init__(self, days, name):
        self.name, self.totals = f"{name}~{days.now_ms:x}", {}

    def add(self):
        self.totals[self.name] = [self.totals.get(self.name, [0])[0] + 1, 0]
        return self

    def merge(self, key, payload, wall_ms):
        for name, sums in msgspec.msgpack.decode(payload)[1][1].items():
            self.totals[name] = max(sums, self.totals.get(name, sums))

    def payload(self, key):
        return msgspec.msgpack.encode([0, [4, self.totals]], order="deterministic") if self.totals else b""


@pytest.mark.slow
@pytest.mark.parametrize(
    "how", [{}, {"is_informed": True}, {"name": "restarted"}], ids=["blind", "informed", "one name"]
)
def test_a_counter_stops_growing(days, how):
    added = days.churn(50, **how)
    size = days.size
    added += days.churn(100, -2, **how) * -2
    assert days.value == added
    assert days.size < 1.1 * size


@pytest.mark.slow
def test_a_state_of_any_age_counts_nothing_twice_even_if_its_replica_adds_before_it_catches_up(days):
    added = days.churn(40)
    away = days.send(days.hub, days.start())
    added += days.churn(200)
    days.sync(days.put(away, 1000))
    assert days.value == added + 1000


@pytest.mark.slow
def test_an_addition_counts_if_it_is_late_by_the_stated_time(days):
    added = days.churn(40)
    late = days.put(days.start(), 1000)
    added += days.churn(LATE_DAYS)
    days.sync(late)
    added += days.churn(40)
    assert days.value == added + 1000


@pytest.mark.slow
def test_an_addition_counts_after_any_time_if_few_processes_began_meanwhile(days):
    added = days.churn(40)
    late = days.put(days.start(), 1000)
    days.now_ms += 1000 * DAY_MS
    added += days.churn(1, a_day=KEPT - 1)
    days.sync(late)
    assert days.value == added + 1000


@pytest.mark.slow
def test_a_process_that_lives_long_adds_again_after_its_entries_were_folded(days):
    added = 0
    for idle_days in (1, 1, 29, 70):
        days.put(days.hub, 1000)
        added += 1000 + days.churn(idle_days)
    assert days.put(days.hub, 1).get(KEY).value == added + 1


@pytest.mark.slow
@pytest.mark.parametrize("off_days", [-400, 400])
def test_a_writer_with_a_wrong_clock_loses_nothing_and_folds_nothing(days, off_days):
    added, late = days.churn(40), days.put(days.start(), 1000)
    wrong = StateStore("wrong", days.now_ms + off_days * DAY_MS, {})
    days.sync(days.put(days.send(days.hub, wrong), 100, off_days=off_days))
    added += days.churn(3)
    days.sync(late)
    assert days.value == added + 1100


@pytest.mark.slow
def test_a_counter_that_is_nearly_full_folds_sooner_and_takes_additions_a_day_late(days):
    added = 0
    for _ in range(10):
        late = days.put(days.start(), 1000)
        added += 1000 + days.churn(1, a_day=100)
        days.sync(late)
    assert days.value == added


@pytest.mark.slow
def test_too_many_writers_at_once_are_refused_until_their_entries_can_be_folded(days):
    with pytest.raises(PayloadTooLargeError):
        days.churn(1, a_day=1000)
    added = days.value
    days.now_ms += 4 * DAY_MS
    assert added + days.churn(1) == days.value


@pytest.mark.slow
def test_a_writer_goes_on_with_its_entry_after_that_was_packed(days):
    days.put(days.hub, 1000)
    days.now_ms += DAY_MS
    added = days.churn(1, a_day=300)
    assert b"hub~" not in days.hub.payload(KEY)
    before = days.send(days.hub, days.start())
    days.put(days.put(days.hub, 0), 1000)
    days.sync(before)
    assert days.value == added + 2000


def test_a_counter_that_is_full_of_entries_of_format_3_takes_additions_again(days):
    old = OldCounter(days, "old")
    while len(old.payload(KEY)) < limits.ITEM_BYTES_MAX - 30:
        old.totals[f"pod-{len(old.totals)}~{days.now_ms:x}"] = [1, 0]
    days.send(old, days.hub)
    assert len(old.totals) + days.churn(1) == days.value


@pytest.mark.slow
def test_an_entry_of_format_3_counts_whenever_its_last_additions_arrive(days):
    old, added = OldCounter(days, "old").add(), 1
    for _ in range(45):
        added += days.churn(1, a_day=3)
        days.send(days.hub, old)
        days.send(old, days.hub)
    assert b"old~" not in days.hub.payload(KEY)
    added += days.churn(1)
    days.send(days.hub, old.add())
    assert days.send(old, days.hub).get(KEY).value == added + 1 == sum(plus for plus, _ in old.totals.values())


@pytest.mark.slow
def test_a_counter_with_recent_entries_of_format_3_keeps_its_bytes(days):
    added = 0
    for day in range(10):
        days.send(OldCounter(days, f"old-{day}").add(), days.hub)
        added += 1 + days.churn(1)
    fresh = days.send(days.hub, OldCounter(days, "fresh"))
    assert sum(plus for plus, _ in fresh.totals.values()) == added
    assert fresh.payload(KEY) == days.hub.payload(KEY), "else anti-entropy would never end"


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, 50))
def test_hubs_that_are_cut_off_for_weeks_count_each_addition_once(days, seed):
    rng, added, stale = Random(seed), 0, []
    hubs = [days.hub, days.start(), days.start()]
    for day in range(1, 121):
        for _ in range(rng.randrange(8)):
            hub, amount = rng.choice(hubs), rng.randint(-5, 9)
            writer = rng.choice([hub, days.start(), days.send(hub, days.start())])
            days.send(days.put(writer, amount), hub)
            added += amount
            stale.append(days.send(writer, days.start()))
        if rng.random() < 0.1:
            days.send(*rng.sample(hubs, 2))
        if stale:
            days.send(rng.choice(stale), rng.choice(hubs))
        if day % LATE_DAYS == 0:
            for hub in (*hubs, *hubs):
                days.sync(hub)
            assert days.value == added
        days.now_ms += DAY_MS


CAUSAL = [("vector_clock", 1), ("custom:max", 1), ("set", {"add": [1]})]


@pytest.mark.slow
@pytest.mark.parametrize("is_informed", [False, True], ids=["blind", "informed"])
@pytest.mark.parametrize(("policy", "value"), CAUSAL)
def test_a_version_vector_stops_growing(days, policy, value, is_informed):
    days.churn(25, value, policy, is_informed=is_informed)
    size = days.size
    days.churn(60, value, policy, is_informed=is_informed)
    assert days.value in (1, [1])
    assert days.size < 1.1 * size


@pytest.mark.slow
@pytest.mark.parametrize(("policy", "value"), CAUSAL)
def test_a_version_vector_that_is_nearly_full_is_pruned_sooner(days, policy, value):
    days.churn(4, value, policy, a_day=110, is_informed=True)
    assert days.value in (1, [1])


@pytest.mark.slow
def test_an_element_that_comes_after_any_time_is_added_and_old_ones_stay(days):
    late = days.put(days.start(), {"add": ["late"]}, "set")
    days.sync(days.put(days.start(), {"add": ["old"]}, "set"))
    days.churn(60, {"add": ["new"]}, "set", is_informed=True)
    days.sync(late)
    assert days.value == ["late", "new", "old"]


@pytest.mark.slow
def test_a_concurrent_value_that_comes_after_any_time_is_a_conflict(days):
    late = days.put(days.start(), "late", "vector_clock")
    days.churn(60, "new", "vector_clock", is_informed=True)
    days.sync(late)
    assert (days.value, days.hub.get(KEY).conflicts) == ("new", ["late"])


@pytest.mark.slow
def test_the_removal_of_an_old_element_reaches_a_replica_that_is_away_for_a_day(days):
    days.sync(days.put(days.start(), {"add": ["old"]}, "set"))
    days.churn(20, {"add": ["new"]}, "set", is_informed=True)
    away = days.send(days.hub, days.start())
    days.put(days.hub, {"remove": ["old"]}, "set")
    days.churn(1, {"add": ["new"]}, "set", a_day=3 * KEPT, is_informed=True)
    days.sync(away)
    assert days.value == ["new"]


@pytest.mark.parametrize(("policy", "value", "fields"), [(*it, 4 if "max" in it[0] else 3) for it in CAUSAL])
def test_a_key_with_few_writers_has_the_short_encoding(days, policy, value, fields):
    days.churn(KEPT, value, policy, a_day=1, is_informed=True)
    assert len(msgspec.msgpack.decode(days.hub.payload(KEY))[1]) == fields
