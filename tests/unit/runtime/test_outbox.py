"""The outbox: batches what comes together, drops what does not fit, never waits."""

import anyio
import pytest

from mpreg_core.errors import PayloadTooLargeError, TransportError
from mpreg_core.limits import OUTBOX_BYTES_MAX
from mpreg_core.names import Endpoint
from mpreg_node.runtime.outbox import BATCH_BYTES_MAX, Outbox

pytestmark = pytest.mark.anyio
PEER = Endpoint("peer", 1)


class Line:
    """A transport whose peer takes batches when it is told to."""

    def __init__(self):
        self.batches = []
        self.open = anyio.Event()
        self.open.set()
        self.dead = False
        self.error = TransportError("refused")
        self.sent = anyio.Event()

    async def send(self, to, plane, frames):
        await self.open.wait()
        if self.dead:
            raise self.error
        self.batches.append((to, plane, list(frames)))
        self.sent.set()


class Drops(list):
    def __call__(self, plane, reason, count):
        self.append((plane, reason, count))


async def flush(outbox):
    """Wait until nothing waits any more."""
    await outbox.flush(5)
    assert outbox.waiting_bytes == 0


async def test_frames_of_one_turn_go_in_one_batch_in_order():
    line, drops = Line(), Drops()
    async with anyio.create_task_group() as tasks:
        outbox = Outbox(line, tasks, drops)
        for number in range(50):
            outbox.put(PEER, "gossip", b"%d" % number)
        outbox.put(PEER, "routing", b"other plane")
        await flush(outbox)
        while len(line.batches) < 2:
            await anyio.lowlevel.checkpoint()
        tasks.cancel_scope.cancel()
    assert sorted(line.batches) == [  # the planes' writers are apart: who of them goes first is the scheduler's choice
        (PEER, "gossip", [b"%d" % number for number in range(50)]),
        (PEER, "routing", [b"other plane"]),
    ]
    assert drops == []


async def test_a_slow_peer_costs_bounded_memory_and_later_frames_are_dropped_and_counted():
    line, drops, unsent = Line(), Drops(), []
    line.open = anyio.Event()
    async with anyio.create_task_group() as tasks:
        outbox = Outbox(line, tasks, drops, lambda to, frame, why: unsent.append((to, frame)))
        frame = bytes(64 * 1024)
        for _ in range(2 * OUTBOX_BYTES_MAX // len(frame)):
            outbox.put(PEER, "gossip", frame)
        outbox.write()
        assert outbox.waiting_bytes <= OUTBOX_BYTES_MAX
        assert len(drops) == OUTBOX_BYTES_MAX // len(frame)
        assert set(drops) == {("gossip", "outbox_full", 1)}
        assert unsent == [(PEER, frame)] * len(drops)
        line.open.set()
        await flush(outbox)
        tasks.cancel_scope.cancel()
    assert all(sum(map(len, frames)) <= BATCH_BYTES_MAX for _, _, frames in line.batches)


@pytest.mark.parametrize("error", [TransportError("refused"), PayloadTooLargeError(""), UnicodeError("no such name")])
async def test_a_dead_peer_drops_what_waits_and_the_next_frame_tries_again(error, caplog):
    line, drops = Line(), Drops()
    line.dead, line.error = True, error
    async with anyio.create_task_group() as tasks:
        outbox = Outbox(line, tasks, drops)
        outbox.put(PEER, "gossip", b"1")
        outbox.put(PEER, "gossip", b"2")
        outbox.write()
        while not drops:
            await anyio.lowlevel.checkpoint()
        line.dead = False
        outbox.put(PEER, "gossip", b"3")
        outbox.write()
        await line.sent.wait()
        tasks.cancel_scope.cancel()
    assert drops == [("gossip", "unreachable", 2)]
    assert line.batches == [(PEER, "gossip", [b"3"])]
    is_bug = isinstance(error, UnicodeError)
    assert caplog.messages == (["the transport failed to send to peer:1"] if is_bug else [])


@pytest.mark.parametrize(
    ("plane", "definite", "told"),
    [("routing", True, [b"1", b"2", b"3"]), ("routing", False, [b"3"]), ("gossip", True, [])],
)
async def test_of_a_dead_peer_whoever_asked_hears_which_requests_never_left(plane, definite, told):
    line, drops, unsent = Line(), Drops(), []
    line.dead, line.error, line.open = True, TransportError("refused", definite=definite), anyio.Event()
    async with anyio.create_task_group() as tasks:
        outbox = Outbox(line, tasks, drops, lambda to, frame, why: unsent.append((to, frame, why)))
        outbox.put(PEER, plane, b"1")
        outbox.put(PEER, plane, b"2")
        outbox.write()
        await anyio.wait_all_tasks_blocked()
        outbox.put(PEER, plane, b"3")
        outbox.write()
        line.open.set()
        while not drops:
            await anyio.lowlevel.checkpoint()
        tasks.cancel_scope.cancel()
    assert unsent == [(PEER, frame, "refused") for frame in told]


async def test_frames_that_were_sent_or_lost_make_room_for_later_ones(monkeypatch):
    monkeypatch.setattr("mpreg_node.runtime.outbox.OUTBOX_BYTES_MAX", 200)
    line, drops = Line(), Drops()
    with anyio.fail_after(10):
        async with anyio.create_task_group() as tasks:
            outbox = Outbox(line, tasks, drops)

            def put(count):
                for _ in range(count):
                    outbox.put(PEER, "gossip", bytes(50))
                outbox.write()

            for line.dead in (False, True, False):
                line.open = anyio.Event()
                put(2)
                await anyio.wait_all_tasks_blocked()  # they are on their way, and still take room
                put(3)
                assert outbox.waiting_bytes == 200
                line.open.set()
                while outbox.waiting_bytes:
                    await anyio.lowlevel.checkpoint()
            tasks.cancel_scope.cancel()
    full = ("gossip", "outbox_full", 1)
    assert drops == [full, full, ("gossip", "unreachable", 4), full]
    assert [len(frames) for *_, frames in line.batches] == [2] * 4


async def test_a_peer_that_is_always_busy_makes_room_batch_by_batch(monkeypatch):
    monkeypatch.setattr("mpreg_node.runtime.outbox.OUTBOX_BYTES_MAX", 200)
    line, drops = Line(), Drops()
    line.open = anyio.Event()
    async with anyio.create_task_group() as tasks:
        outbox, waiting = Outbox(line, tasks, drops), []
        outbox.put(PEER, "gossip", bytes(100))
        outbox.write()
        await anyio.wait_all_tasks_blocked()
        for _ in range(5):
            outbox.put(PEER, "gossip", bytes(100))
            outbox.write()
            waiting.append(outbox.waiting_bytes)
            line.open.set()
            line.open = anyio.Event()  # the next batch waits again
            await anyio.wait_all_tasks_blocked()
        tasks.cancel_scope.cancel()
    assert (waiting, drops) == ([200] * 5, [])


async def test_a_frame_larger_than_a_batch_goes_alone():
    line, large = Line(), bytes(BATCH_BYTES_MAX + 1)
    async with anyio.create_task_group() as tasks:
        outbox = Outbox(line, tasks, Drops())
        for frame in (b"a", b"b", large, b"c"):
            outbox.put(PEER, "gossip", frame)
        await flush(outbox)
        tasks.cancel_scope.cancel()
    assert [frames for *_, frames in line.batches] == [[b"a", b"b"], [large], [b"c"]]


@pytest.mark.slow
async def test_a_node_that_stops_waits_until_its_last_frames_are_taken():
    line, events = Line(), []
    line.open = anyio.Event()
    async with anyio.create_task_group() as tasks:
        outbox = Outbox(line, tasks, Drops())
        outbox.put(PEER, "gossip", b"goodbye")

        async def stop():
            await flush(outbox)
            events.append("stopped")
            tasks.cancel_scope.cancel()

        tasks.start_soon(stop)
        await anyio.wait_all_tasks_blocked()
        assert events == []
        line.open.set()
    assert (line.batches, events) == ([(PEER, "gossip", [b"goodbye"])], ["stopped"])


async def test_frames_wait_for_so_many_peers_at_once_and_a_peer_that_has_all_makes_room(monkeypatch):
    monkeypatch.setattr("mpreg_node.runtime.outbox.OUTBOX_PEERS_MAX", 2)
    line, drops = Line(), Drops()
    line.open = anyio.Event()
    async with anyio.create_task_group() as tasks:
        outbox = Outbox(line, tasks, drops)
        for port in (1, 2, 2, 3, 3):
            outbox.put(Endpoint("peer", port), "gossip", b"frame")
        outbox.write()
        assert (outbox.waiting_bytes, outbox.fullest_bytes) == (15, 10)
        assert drops == [("gossip", "outbox_peers", 2)]
        line.open.set()  # the tasks end by themselves
    assert outbox.fullest_bytes == 0
    async with anyio.create_task_group() as tasks:
        outbox._tasks = tasks
        outbox.put(Endpoint("peer", 3), "gossip", b"again")
        outbox.write()
    assert line.batches[-1] == (Endpoint("peer", 3), "gossip", [b"again"])


class Prompt(Line):
    """One that writes at once while there is room for it."""

    def __init__(self, room):
        super().__init__()
        self.room = room
        self.at_once = []

    def send_now(self, to, plane, frames):
        if self.room < len(frames):
            return False
        self.room -= len(frames)
        self.at_once += frames
        return True


async def test_what_needs_no_waiting_is_written_at_the_end_of_the_step_and_leaves_no_queue():
    line, drops = Prompt(room=100), Drops()
    async with anyio.create_task_group() as tasks:
        outbox = Outbox(line, tasks, drops)
        for number in range(10):
            outbox.put(PEER, "gossip", b"%d" % number)
        assert line.at_once == []
        outbox.write()
        assert line.at_once == [b"%d" % number for number in range(10)]
        assert outbox.waiting_bytes == 0
        assert not tasks.cancel_scope.cancel_called
    assert line.batches == []


async def test_order_holds_when_some_has_to_wait_and_more_could_be_written_at_once():
    line, drops = Prompt(room=1), Drops()
    line.open = anyio.Event()
    async with anyio.create_task_group() as tasks:
        outbox = Outbox(line, tasks, drops)
        for number in range(4):
            outbox.put(PEER, "gossip", b"%d" % number)
            outbox.write()
            line.room += number  # none for the second one, enough for those after it
            await anyio.wait_all_tasks_blocked()
        assert line.at_once == [b"0"]
        line.open.set()
        await flush(outbox)
        await anyio.wait_all_tasks_blocked()
        outbox.put(PEER, "gossip", b"4")
        outbox.write()
    assert [frame for *_, frames in line.batches for frame in frames] == [b"1", b"2", b"3"]
    assert line.at_once == [b"0", b"4"]


async def test_what_a_failed_write_causes_comes_after_what_was_put_before():
    line, drops, other = Prompt(room=100), Drops(), Endpoint("other", 1)
    async with anyio.create_task_group() as tasks:
        outbox = Outbox(line, tasks, drops)
        take = line.send_now

        def fails_once(to, plane, frames):
            line.send_now = take
            outbox.put(other, "gossip", b"new")
            outbox.write()
            return take(to, plane, frames)

        line.send_now = fails_once
        outbox.put(PEER, "gossip", b"a")
        outbox.put(other, "gossip", b"old")
        outbox.write()
    assert line.at_once == [b"a", b"old", b"new"]
