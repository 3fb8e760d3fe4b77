"""The driver tells the node what happens, does what the node asks for, and sleeps until the node wants to act."""

from contextlib import asynccontextmanager, suppress
from itertools import count
from types import SimpleNamespace

import anyio
import pytest

from mpreg_applications.plugin import mpreg_callers
from mpreg_core.contracts.events import Occurrence, StorageFailed
from mpreg_core.errors import InvalidInputError, TransportError, UnavailableError
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.actions import Abandon, CheckHealth, Invoke, Transmit, WriteRecord
from mpreg_node.kernel.core_errors import CoreErrors
from mpreg_node.runtime import clock
from mpreg_node.runtime.callers import Callers
from mpreg_node.runtime.driver import Driver
from mpreg_node.storage import group_commit as module
from mpreg_node.storage.group_commit import JournalWriter

pytestmark = pytest.mark.anyio
PEER, OTHER = Endpoint("peer", 1), Endpoint("other", 1)


def occurrence(event):
    """What a node says of an event."""
    return Occurrence(0, "n", "", event)


class Quiet:
    """A transport on which nothing happens."""

    async def serve(self, listen, sink, *, task_status):
        task_status.started({})
        await anyio.sleep_forever()

    async def close(self):
        pass


class Core:
    """A node that has nothing to do for an hour."""

    def __init__(self):
        self.itself, self.state = self, SimpleNamespace(phase="ready", id="a", system_offset_ns=0, lag_ns=0)
        self.state.core_errors, self.balancers = CoreErrors(self.state), SimpleNamespace()
        self.state.members_at = lambda endpoint: [(None, SimpleNamespace(status="alive"))]
        self.deadline = clock.now_ns() + 3600 * NS_PER_S
        self.woken, self.puts = anyio.Event(), SimpleNamespace(disk_failure="")

    def start(self, now_ns, wall_offset_ns):
        return []

    def next_deadline(self):
        return self.deadline

    def on_deadline(self, now_ns):
        self.deadline = now_ns + 3600 * NS_PER_S
        self.woken.set()
        return []


async def test_the_node_gets_no_frame_before_it_has_started():
    core, inputs = Core(), []

    class Busy(Quiet):
        async def serve(self, listen, sink, *, task_status):
            task_status.started({})
            while True:
                sink.on_frames("routing", PEER, [b"hello"])
                await anyio.lowlevel.checkpoint()

    def on_frames(*arguments):
        inputs.append("frames")
        core.woken.set()
        return []

    core.start, core.on_frames, core.was_refused = lambda *times: inputs.append("start") or [], on_frames, True
    driver = Driver(lambda bound: core, Busy(), JournalWriter(None), lambda occurrence: None)
    async with anyio.create_task_group() as tasks:
        await tasks.start(driver.run, {})
        await core.woken.wait()
        tasks.cancel_scope.cancel()
    assert inputs[:2] == ["start", "frames"]


@pytest.mark.slow
async def test_the_node_acts_in_its_time_though_nothing_happens():
    core = Core()

    def start(now_ns, wall_offset_ns):
        core.deadline = now_ns + NS_PER_S // 20
        return []

    core.start = start
    driver = Driver(lambda bound: core, Quiet(), JournalWriter(None), lambda occurrence: None)
    async with anyio.create_task_group() as tasks:
        await tasks.start(driver.run, {})
        with anyio.fail_after(5):
            await core.woken.wait()
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize("after_ns", [0, NS_PER_S // 20])
async def test_a_timer_that_is_set_while_the_node_sleeps_for_longer_ends_in_its_time(after_ns):
    core = Core()
    driver = Driver(lambda bound: core, Quiet(), JournalWriter(None), lambda occurrence: None)
    async with anyio.create_task_group() as tasks:
        await tasks.start(driver.run, {})
        await anyio.wait_all_tasks_blocked()
        core.deadline = due_ns = clock.now_ns() + after_ns
        driver.carry_out([])  # the end of the step that set the timer
        with anyio.fail_after(5):
            await core.woken.wait()
            assert clock.now_ns() >= due_ns
            await anyio.wait_all_tasks_blocked()  # and then it sleeps again
        tasks.cancel_scope.cancel()


async def test_only_an_earlier_deadline_takes_a_callback_and_a_stopped_node_is_not_asked_for_it():
    core, asked = Core(), []
    driver = Driver(lambda bound: core, Quiet(), JournalWriter(None), lambda occurrence: None)
    async with anyio.create_task_group() as tasks:
        await tasks.start(driver.run, {})
        await anyio.wait_all_tasks_blocked()
        core.next_deadline = lambda: asked.append(core.state.phase) or core.deadline
        later, callbacks = driver.later, []
        driver.later = lambda call: callbacks.append(later(call))
        for earlier_ns in (0, 1):
            for _ in range(10):
                core.deadline -= earlier_ns
                driver.carry_out([])
            await anyio.wait_all_tasks_blocked()
            assert len(callbacks) == earlier_ns
        tasks.cancel_scope.cancel()
        driver.carry_out([])
    await anyio.wait_all_tasks_blocked()
    assert "stopped" not in asked


@pytest.mark.parametrize(("peers", "writes"), [(2, 5), (100, 2)])
async def test_frames_that_fan_out_share_their_writes_and_others_leave_in_bursts(peers, writes):
    core, transport, written = Core(), Quiet(), []
    to, frames = tuple(Endpoint("peer", port) for port in range(peers)), [b"%d" % it for it in range(160)]
    core.on_frames = lambda now_ns, plane, source, burst, *_: [Transmit(to, plane, "stream", it) for it in burst]
    transport.send_now = lambda peer, plane, batch: peer != PEER or not written.append(batch)
    driver = Driver(lambda bound: core, transport, JournalWriter(None), lambda occurrence: None)
    async with anyio.create_task_group() as tasks:
        await tasks.start(driver.run, {})
        driver.on_frames("routing", OTHER, frames)
        tasks.cancel_scope.cancel()
    assert len(written) == writes
    assert [frame for batch in written for frame in batch] == frames


async def test_a_node_that_always_has_something_to_do_leaves_others_their_turn():
    core = Core()
    core.deadline, core.on_deadline = 0, lambda now_ns: []
    driver = Driver(lambda bound: core, Quiet(), JournalWriter(None), lambda occurrence: None)
    async with anyio.create_task_group() as tasks:
        await tasks.start(driver.run, {})
        for _ in range(10):
            await anyio.lowlevel.checkpoint()
        tasks.cancel_scope.cancel()


async def test_a_journal_that_refused_a_record_is_written_anew_and_the_node_says_why(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "JOURNAL_WAITING_BYTES_MAX", 2 * len(b"four"))
    core, done = Core(), []
    core.start = lambda now_ns, offset_ns: [WriteRecord("state", token, b"four", False) for token in range(4)]
    core.step = lambda now_ns: SimpleNamespace(emit=lambda pool, event: done.append(event))
    core.finish = lambda: [occurrence("shown")]
    core.on_refused = lambda now_ns, name: [WriteRecord(name, 4, b"all that there is", True)]

    def on_persisted(now_ns, name, token):
        done.append((token, core.state.disk_failure))
        if token == 4:
            core.woken.set()
        return []

    core.on_persisted = on_persisted
    journal = JournalWriter(tmp_path)
    journal.load()
    driver = Driver(lambda bound: core, Quiet(), journal, lambda shown: done.extend(it.event for it in shown))
    async with anyio.create_task_group() as tasks:
        await tasks.start(driver.run, {})
        with anyio.fail_after(5):
            await core.woken.wait()
        tasks.cancel_scope.cancel()
    why = f"the disk is too slow, so a record was refused; journals to be rewritten: state ({tmp_path})"
    assert done == [(1, why), StorageFailed(why), "shown", (4, "")]


class Told(Core):
    """A node that notes what it is told, and wants everybody to know each time."""

    def __init__(self):
        super().__init__()
        self.heard = []
        self.asked = []
        self.state.count = lambda name, by, **labels: self.heard.append((name, by, labels))

    def __getattr__(self, name):
        def hear(now_ns, *what, **more):
            self.heard.append((name, *what, *more.values()))
            return [occurrence(name)]

        if not name.startswith("on_"):
            raise AttributeError(name)
        return hear

    def step(self, now_ns):
        """A command begins."""
        self.now_ns = now_ns

    def finish(self):
        asked, self.asked = self.asked, []
        return asked


class Line(Quiet):
    """A transport that notes what it is given; nobody can be reached by stream."""

    def __init__(self, events):
        self.events = events

    def cast(self, to, plane, frame):
        self.events.append((to, plane, frame))

    def send_now(self, to, plane, frames):
        self.events.append((to, plane, *frames))
        return to == PEER

    async def send(self, to, plane, frames):
        raise TransportError("refused")

    async def close(self):
        self.events.append("closed")


@asynccontextmanager
async def running(events, journal=None):
    """A driver that runs; `events` has what it sent and showed, in order."""
    driver = Driver(
        lambda bound: Told(),
        Line(events),
        journal or JournalWriter(None),
        lambda shown: events.extend(it.event for it in shown),
        callers=Callers(mpreg_callers()),
    )
    async with anyio.create_task_group() as tasks:
        await tasks.start(driver.run, {})
        yield driver
        tasks.cancel_scope.cancel()


async def until(true):
    with anyio.fail_after(10):
        while not true():
            await anyio.lowlevel.checkpoint()


async def test_the_node_learns_what_the_transport_reports_and_traffic_is_counted():
    reports = [
        ("on_evidence", PEER, "refused"),
        ("on_closed", PEER, "routing"),
        ("on_dropped", "gossip", "certificate", PEER, 3, "its certificate has expired"),
        ("on_frames", "gossip", PEER, [b"one"], "datagram", None),
    ]
    many = [b"%02d" % number for number in range(40)]
    early, events = Driver(lambda bound: Told(), Quiet(), JournalWriter(None), None), []
    async with running(events) as driver:
        for name, *what in reports:
            getattr(early, name)(*what)  # before the node is there, nobody listens
            getattr(driver, name)(*what)
            await anyio.wait_all_tasks_blocked()  # evidence comes after the requests that never left
        assert driver.core.heard == reports
        assert events == [name for name, *_ in reports]
        driver.on_frames("gossip", PEER, many)
        bursts = [frames for *_, frames, _, _ in driver.core.heard[len(reports) :]]
        assert [frame for frames in bursts for frame in frames] == many
        assert max(map(len, bursts)) == 32  # what these cause is written before the next are looked at
        counted = {(name, labels[0][1]): value for (name, labels), value in driver.traffic.counters()}
        assert counted["mpreg_frames_in_total", "gossip"] == 41
        assert counted["mpreg_bytes_in_total", "gossip"] == 3 + 2 * 40
        assert {value for (_, plane), value in counted.items() if plane != "gossip"} == {0}


async def test_the_node_and_the_log_learn_why_nobody_is_reached(caplog):
    caplog.set_level("INFO", "mpreg.node")
    async with running([]) as driver:
        state = driver.core.state
        for up, reason in ((False, "no server"), (False, "no server"), (True, ""), (True, "")):
            driver.on_link(up, reason, ("global",))
            assert state.cut_off == ({} if up else {"global": "no server"})
        driver.outbox.put(OTHER, "gossip", b"frame")
        driver.outbox.write()
        await driver.outbox.flush(10)
        assert state.troubles == {OTHER: "refused"}
    assert caplog.messages == [
        "the transport of the global pool reaches no peer: no server",
        "the transport of the global pool is connected again",
    ]


async def test_what_the_node_asks_for_is_done_in_order_and_observers_see_an_event_after_its_frames():
    events = []
    async with running(events) as driver:
        driver.carry_out(
            [
                occurrence("first"),
                WriteRecord("state", 7, b"", False),  # in memory it is durable at once
                Transmit((PEER, OTHER), "gossip", "datagram", b"cast"),
                Transmit((PEER, OTHER), "gossip", "stream", b"sent"),
                occurrence("last"),
            ]
        )
        assert events == [
            (PEER, "gossip", b"cast"),
            (OTHER, "gossip", b"cast"),
            (PEER, "gossip", b"sent"),
            (OTHER, "gossip", b"sent"),
            "first",
            "last",
            "on_persisted",
        ]
        assert (driver.outbox.waiting_bytes, driver.outbox.fullest_bytes) == (4, 4)
        await driver.outbox.flush(10)
        dropped = ("mpreg_frames_out_dropped_total", 1, {"plane": "gossip", "reason": "unreachable"})
        assert driver.core.heard == [("on_persisted", "state", 7), dropped]
        assert driver.outbox.waiting_bytes == 0
        counted = {(name, labels[0][1]): value for (name, labels), value in driver.traffic.counters()}
        assert (counted["mpreg_frames_out_total", "gossip"], counted["mpreg_bytes_out_total", "gossip"]) == (4, 16)
    driver.carry_out([occurrence("too late")])
    assert events[-2:] == ["on_persisted", "closed"]


async def test_whoever_asked_goes_on_before_the_other_members_and_observers_hear_of_it(anyio_backend_name):
    if anyio_backend_name == "trio":
        pytest.skip("trio runs the tasks of a turn in any order")
    events, answers = [], []

    async def ask():
        events.append(await driver.perform(lambda core, answer: answers.append(answer)))

    async with running(events) as driver, anyio.create_task_group() as tasks:
        tasks.start_soon(ask)
        await until(lambda: answers)
        with driver.step() as core:
            core.asked += [Transmit((PEER,), "consensus", "stream", b"told"), occurrence("shown")]
            answers[0]("answered")
        assert events == []
        await until(lambda: len(events) == 3)
        assert events == ["answered", (PEER, "consensus", b"told"), "shown"]


async def test_all_that_a_step_asks_for_is_done_however_much_it_is():
    async with running([]) as driver:
        driver.carry_out([WriteRecord("state", token, b"", False) for token in range(2_000)])  # durable at once
        assert driver.core.heard == [("on_persisted", "state", token) for token in range(2_000)]


async def test_an_action_or_an_observer_that_raises_keeps_neither_the_node_nor_the_others_from_going_on():
    shown, bugs = [], []

    def show(occurrences):
        shown.extend(occurrences)
        return 1 // occurrences[0].event

    core, line = Told(), Line([])
    core.state.core_errors.add = lambda work, error: bugs.append((work, type(error)))
    line.cast = lambda to, plane, frame: frame.index(b"a")
    driver = Driver(lambda bound: core, line, JournalWriter(None), show)
    occurrences = [occurrence(number) for number in (0, 1)]
    async with anyio.create_task_group() as tasks:
        await tasks.start(driver.run, {})
        driver.carry_out([Transmit((PEER,), "gossip", "datagram", b"b"), occurrences[0]])
        driver.carry_out(occurrences[1:])
        core.deadline = clock.now_ns()
        driver.carry_out([])
        with anyio.fail_after(5):
            await core.woken.wait()
        tasks.cancel_scope.cancel()
    assert shown[:2] == occurrences
    assert bugs[:2] == [("the action Transmit", ValueError), ("showing events", ZeroDivisionError)]


@pytest.mark.slow
async def test_handlers_and_health_checks_tell_the_node_their_outcome():
    ended = []

    async def waits(request):
        try:
            await anyio.sleep_forever()
        finally:
            ended.append(request.id)

    async with running([]) as driver:
        heard, later_ns = driver.core.heard, clock.now_ns() + 3600 * NS_PER_S
        driver.handlers.add("waits", waits)
        driver.carry_out([Invoke("c1", "waits", b"1", ("a",), later_ns), Invoke("c2", "waits", b"1", ("a",), 0)])
        await anyio.wait_all_tasks_blocked()
        driver.carry_out([Abandon("c1"), CheckHealth("shop", "tcp://127.0.0.1:0", NS_PER_S)])
        await until(lambda: len(heard) == 2)
        await anyio.wait_all_tasks_blocked()
        assert "c1" in ended
        (handled,) = [what for what in heard if what[0] == "on_handled"]
        assert handled[1:4] == ("c2", "timeout", b""), "nobody waits for c1"
        (checked,) = [what for what in heard if what[0] == "on_checked"]
        assert checked[1] == "shop"
        assert checked[2]


async def test_a_command_ends_with_its_outcome_its_error_or_the_node():
    outcomes, core = [], None

    async def ask(command):
        try:
            outcomes.append(await driver.perform(command))
        except (InvalidInputError, UnavailableError) as error:
            outcomes.append(error.message)

    def refuse(core, answer):
        raise InvalidInputError("no such pool")

    async with anyio.create_task_group() as others:
        async with running([]) as driver:
            core, begun_ns = driver.core, clock.now_ns()
            await ask(lambda core, answer: answer("done"))
            assert begun_ns <= core.now_ns <= clock.now_ns()
            await ask(lambda core, answer: answer(InvalidInputError("no quorum")))
            await ask(refuse)
            core.requests = ()
            assert driver.under_way == 0
            others.start_soon(ask, lambda core, answer: None)
            await anyio.wait_all_tasks_blocked()
            assert driver.under_way == 1
            assert outcomes == ["done", "no quorum", "no such pool"]
        await until(lambda: len(outcomes) == 4)
        await ask(lambda core, answer: None)
    assert outcomes[3:] == ["the program's own node stopped before the answer came", "the node is stopping"]


async def test_a_program_whose_commands_end_at_once_leaves_others_their_turn():
    async with running([]) as driver:
        with anyio.move_on_after(0.01) as scope:
            for _ in range(10_000):
                await driver.perform(lambda core, answer: answer("done"))
        assert scope.cancelled_caught


@pytest.mark.slow
async def test_a_node_that_stops_lets_go_of_the_connections_to_clusters():
    ended = anyio.Event()

    async def answer(stream):
        async with stream:
            while not (await stream.receive()).endswith(b"1"):
                """The headers may come before the content."""
            await stream.send(b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 1\r\n\r\n7")
            with suppress(anyio.EndOfStream, anyio.BrokenResourceError):
                await stream.receive()
            ended.set()

    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, answer)
        url = f"http://127.0.0.1:{listener.extra(anyio.abc.SocketAttribute.local_port)}/"
        async with running([]) as driver:
            driver.carry_out([Invoke("c", "shop", b"1", ("a",), clock.now_ns() + 60 * NS_PER_S, url)])
            await until(lambda: driver.core.heard)
            assert driver.core.heard[0][:4] == ("on_handled", "c", "", b"7")
            assert not ended.is_set()
        with anyio.fail_after(5):
            await ended.wait()
        tasks.cancel_scope.cancel()


async def test_the_node_hears_of_a_frame_that_found_no_room(monkeypatch):
    monkeypatch.setattr("mpreg_node.runtime.outbox.OUTBOX_BYTES_MAX", 10)
    async with running([]) as driver:
        driver.carry_out([Transmit((OTHER,), "gossip", "stream", frame) for frame in (b"short", b"too long")])
        assert ("on_unsent", OTHER, b"too long", "") in driver.core.heard


@pytest.mark.slow
async def test_a_node_that_is_cancelled_still_writes_what_waits_for_the_disk(tmp_path):
    journal = JournalWriter(tmp_path)
    journal.load()
    async with running([], journal) as driver:
        driver.carry_out([WriteRecord("state", 1, b"record", False)])
    again = JournalWriter(tmp_path)
    assert again.load() == {"state": (b"record",)}
    await again.close()


@pytest.mark.slow_except_first
@pytest.mark.parametrize(("step_s", "lag_s"), [(5, 5 - 0.01), (0, 0)])
@pytest.mark.usefixtures("virtual_clock")
async def test_the_event_loops_lag_and_the_wall_clock_are_looked_at_again_and_again(monkeypatch, caplog, step_s, lag_s):
    monkeypatch.setattr("mpreg_node.runtime.driver.LAG_EVERY_S", 0.01)
    steps = count(0, step_s * NS_PER_S)
    monkeypatch.setattr(clock, "now_ns", lambda: next(steps))
    async with running([]) as driver:
        driver.lag_s = 100
        await until(lambda: driver.lag_s == pytest.approx(lag_s))
        assert ("this node was paused for 5 s" in caplog.text) is bool(step_s)
        await until(lambda: driver.core.state.system_offset_ns)


async def test_what_a_command_asks_for_is_done_at_its_end_also_if_it_raises():
    events = []
    async with running(events) as driver:
        for name in ("well", "badly"):
            with suppress(KeyError), driver.step() as core:
                core.asked.append(occurrence(name))
                assert name not in events
                if name == "badly":
                    raise KeyError
            assert events[-1] == name


async def test_a_transport_may_report_until_it_is_closed():
    async with running([]) as driver:
        pass
    driver.on_evidence(PEER, "reset")


@pytest.mark.parametrize("statuses", [(), ("failed",), ("left",)])
async def test_frames_to_a_stale_seed_or_a_dead_member_do_not_count_as_dropped(statuses):
    async with running([]) as driver:
        driver.core.state.members_at = lambda endpoint: [(None, SimpleNamespace(status=it)) for it in statuses]
        driver.carry_out([Transmit((OTHER,), "membership", "stream", b"hello")])
        await driver.outbox.flush(10)
        assert (driver.outbox.troubles, driver.core.heard) == ({OTHER: "refused"}, [])
