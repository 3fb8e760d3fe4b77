"""A stream is a call from its opening to its outcome. The hubs and clients are whole, as in the swarm."""

from collections import Counter
from functools import partial
from itertools import count
from random import Random

import anyio
import pytest
from swarm.federation import formed
from swarm.plan import calm
from swarm.slots import gauge, miscounts

from mpreg_client import DeclinedError, MpregError, UnavailableError
from mpreg_client.parts.channel import Sender

pytestmark = pytest.mark.slow


@pytest.fixture
def layout():
    return "hubs:1"


@pytest.fixture
def switched_off():
    return ""


@pytest.fixture
def federation(tmp_path, layout, switched_off, logged):
    plan = calm(0, "quorum", layout, dict.fromkeys(switched_off.split(), False))
    with formed(plan, tmp_path, lambda record: logged.append(record.getMessage())) as made:
        yield made
        assert not [it for hub in made.hubs if hub.is_running for it in hub.look(miscounts)]


def client_at(federation, *hubs):
    client = federation.client(f"client-{len(federation.clients)}", list(hubs or federation.hubs[:1]))
    assert federation.wait(lambda: client.is_running, 5)
    return client


def serve(host, handler, **options):
    host.federation.call(host, lambda api: api.serve("rows", handler, **options))
    host.federation.world.run(2)
    return host


def counted(hub, name):
    return sum(value for (each, _), value in hub.look(lambda node: node.counters()).items() if each == name)


class Reader:
    """Reads a stream after a delay. `end` is "ok" or the error's code."""

    def __init__(self, host, payload=None, after_s=0, **options):
        self.items, self.end, self.error = [], "", None
        host.process.spawn(partial(self._read, host.api, payload, after_s, options))

    async def _read(self, api, payload, after_s, options):
        await anyio.sleep(after_s)
        try:
            async for item in api.stream("rows", payload, **options):
                self.items.append(item)
            self.end = "ok"
        except MpregError as error:
            self.end, self.error = error.code, error


def ends(federation, readers):
    assert federation.wait(lambda: all(it.end for it in readers), 120)
    return Counter(it.end for it in readers)


class Ticks:
    started = ended = 0

    async def rows(self, request):
        self.started += 1
        try:
            for number in count():
                yield number
                await anyio.sleep(0.2)
        finally:
            self.ended += 1


@pytest.mark.parametrize("layout", ["redundant:2"])
@pytest.mark.parametrize("whose", ["caller", "between", "server"])
@pytest.mark.parametrize("fate", ["stop", "kill"])
def test_a_stream_outlasts_any_hub_on_its_path(federation, whose, fate):
    near, far = ([it for it in federation.hubs if it.region == top.region][::-1] for top in federation.hubs[:2])
    caller = client_at(federation, *near[: 1 if whose == "between" else 2])
    server = serve(client_at(federation, *far[:2]), (ticks := Ticks()).rows, concurrency=1)
    reader = Reader(caller)
    assert federation.wait(lambda: len(reader.items) > 3, 10)
    name = {"caller": caller.api.hub, "between": near[0].parent.name, "server": server.api.hub}[whose]
    (hub,) = (it for it in federation.hubs if it.name == name)
    assert any(it.state == "streaming" for it in hub.api._driver.core.itself.requests.admission)
    getattr(hub, fate)()
    assert federation.wait(lambda: not hub.is_alive, 20), "the drain waits for the stream"
    assert federation.wait(lambda: reader.end or len(reader.items) > 180, 60)
    assert (reader.error, reader.items, ticks.started) == (None, [*range(len(reader.items))], 1)
    assert sum(it.look(partial(gauge, service="rows")) for it in federation.hubs if it.is_running) == 1


@pytest.mark.parametrize("layout", ["region:2"])
@pytest.mark.parametrize("kind", ["client", "node"])
@pytest.mark.parametrize("victim", ["caller", "server"])
def test_the_death_of_one_end_is_known_at_once(federation, kind, victim):
    caller, server = (client_at(federation, it) if kind == "client" else it for it in federation.hubs[-2:])
    serve(server, (ticks := Ticks()).rows)
    reader = Reader(caller)
    assert federation.wait(lambda: reader.items, 5)
    if victim == "caller":
        caller.kill()
        assert federation.wait(lambda: ticks.ended, 1)
        assert not federation.hubs[-1].look(gauge)
    else:
        server.kill()
        assert federation.wait(lambda: reader.end, 2)
        assert (reader.end, reader.error.definite) == ("unavailable", False)


def test_streams_without_a_slot_wait_and_outlast_their_timeout(federation):
    async def rows(request):
        for number in range(8):
            yield number
            await anyio.sleep(0.5)

    client = serve(client_at(federation), rows, concurrency=2)
    readers = [Reader(client, timeout=6) for _ in range(6)]
    federation.world.run(2)
    assert (federation.hubs[0].look(gauge), counted(federation.hubs[0], "mpreg_service_requests_waiting")) == (2, 4)
    assert ends(federation, readers) == {"ok": 4, "overloaded": 2}


@pytest.mark.parametrize(
    ("error", "items", "idempotent", "moves"),
    [(DeclinedError, 0, False, True), (DeclinedError, 1, False, False)]
    + [(UnavailableError, items, it, it and not items) for items in (0, 1) for it in (True, False)],
)
def test_a_stream_without_items_moves_under_the_retry_rule(federation, error, items, idempotent, moves):
    runs = count()

    async def rows(request):
        run = next(runs)
        await anyio.sleep(1)
        if run or items:
            yield run
        if not run:
            raise error("not here")

    serve(client_at(federation), rows)
    reader = Reader(serve(client_at(federation), rows), idempotent=idempotent)
    ends(federation, [reader])
    assert (reader.end, reader.items) == (("ok", [1]) if moves else (error.code, [0] * items))
    assert moves or not reader.error.definite


@pytest.mark.parametrize("fault", ["breaks", "breaks late", "hangs", "starts slowly", "is long"])
def test_breakers_judge_the_first_item_and_the_outcome(federation, fault):
    async def rows(fault, request):
        await anyio.sleep({"starts slowly": 2, "hangs": 100}.get(fault, 0.1))
        for number in range({"is long": 8, "breaks late": 12}.get(fault, 1)):
            yield number
            await anyio.sleep(1)
        if fault.startswith("breaks"):
            raise UnavailableError("out of memory")

    for each in (fault, "", ""):
        client = serve(client_at(federation), partial(rows, each))
    ends(federation, [Reader(client, after_s=it / 5, timeout=3) for it in range(300)])
    assert bool(counted(federation.hubs[0], "mpreg_breaker_ejections_total")) == (fault != "is long")


@pytest.mark.parametrize("layout", ["planet:2"])
@pytest.mark.parametrize("first_item_s", [(0, 0), (3, 3), (0, 20), (60, 60), "broadcast"], ids=str)
def test_idle_streams_eject_nobody_and_stay_in_their_region(federation, first_item_s):
    rng, (near, far) = Random(0), (it for it in federation.hubs if it.tier == "regional")

    async def rows(request):
        period_s = 0.2 if request.payload < 4 else 5
        await anyio.sleep(-federation.now_s % period_s if first_item_s == "broadcast" else rng.uniform(*first_item_s))
        yield
        await anyio.sleep_forever()

    for hub in (far, near, near):
        client = serve(client_at(federation, hub), rows)
    readers = [Reader(client, at_s, at_s, timeout=None) for at_s in [rng.uniform(0, 20) for _ in range(400)]]
    federation.world.run(35)
    assert (near.look(gauge), far.look(gauge), {it.end for it in readers}) == (400, 0, {""})
    assert not counted(near, "mpreg_breaker_ejections_total")


@pytest.mark.parametrize("layout", ["planet:2"])
def test_streams_that_queue_inside_their_instance_spill_without_a_set_limit(federation):
    rng, (near, far) = Random(0), (it for it in federation.hubs if it.tier == "regional")

    async def rows(name, slots, request):
        async with slots:
            await anyio.sleep(rng.uniform(0.1, 0.3))
            yield name
            await anyio.sleep(rng.uniform(0.5, 3))

    for hub, slots in ((far, 100), (near, 4)):
        client = serve(client_at(federation, hub), partial(rows, hub.name, anyio.Semaphore(slots)))
    readers = [Reader(client, after_s=it / 3, timeout=15) for it in range(180)]
    assert ends(federation, readers) == {"ok": 180}
    assert 0.2 < sum(it.items == [far.name] for it in readers) / 180 < 0.5


@pytest.mark.parametrize("layout", ["planet:2"])
@pytest.mark.parametrize("first_item_s", [0.4, 1.5])
def test_slow_streams_stay_at_an_instance_that_can_run_them_all(federation, first_item_s):
    rng, (near, far) = Random(0), (it for it in federation.hubs if it.tier == "regional")

    async def rows(name, request):
        await anyio.sleep(first_item_s * rng.uniform(0.5, 1.5))
        yield name
        await anyio.sleep(rng.uniform(0.5, 2))

    for hub in (far, near):
        client = serve(client_at(federation, hub), partial(rows, hub.name))
    readers = [Reader(client, after_s=it) for it in sorted(rng.uniform(0, 22) for _ in range(330))]
    assert ends(federation, readers) == {"ok": 330}
    assert sum(it.items == [far.name] for it in readers[130:]) / 200 < 0.15


def test_an_instance_that_exceeds_its_credit_is_stopped_with_an_error(federation, monkeypatch):
    async def rows(request):
        for number in range(2_000):
            yield number
        await anyio.sleep_forever()

    monkeypatch.setattr(Sender, "has_credit", True)
    reader = Reader(serve(client_at(federation), rows))
    assert ends(federation, [reader]) == {"invalid": 1}
    assert "within a credit of" in reader.error.message
    assert federation.wait(lambda: not federation.hubs[0].look(gauge), 1)


@pytest.mark.parametrize("layout", ["hubs:3"])
def test_both_ends_leave_a_frozen_hub(federation):
    client = serve(client_at(federation, *federation.hubs), Ticks().rows)
    reader = Reader(client)
    assert federation.wait(lambda: reader.items, 5)
    next(it for it in federation.hubs if it.name == client.api.hub).process.pause()
    assert federation.wait(lambda: len(reader.items) > 50, 15)
    assert reader.items == [*range(len(reader.items))]


def test_quiet_streams_move_no_keys_and_break_as_one(federation):
    reloaded = anyio.Event()

    async def rows(name, request):
        yield name
        if request.payload:
            await reloaded.wait()
            raise UnavailableError("the worker reloads")

    old = serve(client_at(federation), partial(rows, "old"))
    subscribers = [Reader(old, True, timeout=None) for _ in range(100)]
    federation.world.run(1)
    serve(client_at(federation), partial(rows, "new"))
    federation.world.run(12)
    ends(federation, readers := [Reader(old, after_s=it / 10, key=str(it)) for it in range(40)])
    assert 10 < sum(it.items == ["old"] for it in readers) < 30
    old.look(lambda _: reloaded.set())
    assert ends(federation, subscribers) == {"unavailable": 100}
    ends(federation, readers := [Reader(old, after_s=it / 10) for it in range(20)])
    assert sum(it.items == ["old"] for it in readers) >= 9


@pytest.mark.parametrize("layout", ["hubs:3"])
def test_the_last_items_come_again_if_the_handler_has_ended_without_a_path(federation):
    async def rows(request):
        for number in range(5):
            yield number
            await anyio.sleep(0.2)

    serve(client_at(federation), rows)
    reader = Reader(client := client_at(federation, *federation.hubs[1:]))
    assert federation.wait(lambda: reader.items, 5)
    next(it for it in federation.hubs if it.name == client.api.hub).process.pause()
    assert (ends(federation, [reader]), reader.items) == ({"ok": 1}, [*range(5)])


@pytest.mark.parametrize("layout", ["planet:2"])
def test_streams_take_shortcuts_and_count_at_their_instance(federation):
    near, far = (it for it in federation.hubs if it.tier == "local")

    async def rows(request):
        yield len(request.path)
        await anyio.sleep(1)

    serve(client_at(federation, far), rows)
    client = client_at(federation, near)
    readers = [Reader(client, after_s=it / 30) for it in range(240)]
    federation.world.run(7)
    assert 25 < far.look(gauge) < 35
    assert (ends(federation, readers), readers[-1].items) == ({"ok": 240}, [1])


def test_streams_that_end_at_once_still_take_turns(federation):
    async def rows(request):
        yield 0

    client = serve(client_at(federation), rows, concurrency=1)
    assert ends(federation, [Reader(client) for _ in range(30)]) == {"ok": 30}


@pytest.mark.parametrize("layout", ["planet:2"])
@pytest.mark.parametrize("switched_off", ["", "hubs.detects_congestion"])
def test_a_rise_of_slow_calls_leaves_its_region_only_for_congestion_or_a_failure(federation, switched_off):
    near, far = (it for it in federation.hubs if it.tier == "regional")

    async def report(request):
        await anyio.sleep(3)

    async def served_by(callers, api):
        async def call(after_s):
            await anyio.sleep(after_s)
            hubs.update([(await api.request("rows", None, timeout=30)).served_by for _ in range(4)])

        hubs = set()
        async with anyio.create_task_group() as tasks:
            for number in range(callers):
                tasks.start_soon(call, number / 20)
        return hubs

    servers, caller = [serve(client_at(federation, it), report) for it in (near, far)], client_at(federation, near)
    assert federation.call(caller, partial(served_by, 2)) == {near.name}
    assert (far.name in federation.call(caller, partial(served_by, 40))) == (not switched_off)
    servers[0].kill()
    federation.world.run(1)
    assert federation.call(caller, partial(served_by, 1)) == {far.name}
