"""A pool changes its transport while it serves. The transport `bus` carries frames inside this process."""

from contextlib import AsyncExitStack
from functools import partial
from itertools import permutations

import anyio
import pytest
from bus import Bus, riding
from msgspec import structs
from real_nodes import lasting_ports, until

from mpreg_core import ConflictError, ForbiddenError, InvalidInputError, UnavailableError
from mpreg_node import ConfigProblems
from mpreg_node.config.model import Choice

__all__ = ["riding"]

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


class Three:
    """A global hub and two regional hubs, on disks. All are configured to use their sockets."""

    def __init__(self, riding):
        self._make, self._runners, self._stacks, self.nodes = partial(riding, durable=True), {}, {}, {}

    async def __aenter__(self):
        for name in "grs":
            await self.start(name)
        await until(self.is_whole)
        pools = [runner.driver.core.itself.state.stacks["global"] for runner in self._runners.values()]
        await until(lambda: all(len(pool.counted()) == 3 for pool in pools))  # else a hub may stay 35 s at its stop
        return self

    async def __aexit__(self, *error):
        for name in "srg":
            await self.stop(name)

    async def start(self, name, plugins=None, **more):
        """On the ports that it had before, with all plugins or with these."""
        known = self._runners[name].endpoints if name in self._runners else {}
        ports = {f"{plane}_port": endpoint.port for plane, endpoint in known.items()} or lasting_ports()
        place = ("g", "global", "g") if name == "g" else (name, "regional", name, self._runners["g"])
        self._runners[name] = self._make(*place, **{"tiers": {}, "network": ports, **more})
        self._runners[name]._plugins = plugins or self._runners[name]._plugins
        self._stacks[name] = AsyncExitStack()
        self.nodes[name] = await self._stacks[name].enter_async_context(self._runners[name])

    async def stop(self, name):
        if self.nodes.pop(name, None) is not None:
            await self._stacks[name].aclose()

    def is_whole(self):
        return all(in_global(node) == len(self.nodes) for node in self.nodes.values())

    def uses(self):
        """The transport of the global pool, as each node says."""
        pools = [pool for node in self.nodes.values() for pool in node.status().pools]
        return {pool.strategies["transport"] for pool in pools if pool.id == "global"}

    def ways(self):
        """What carries requests between any two of them."""
        pairs = permutations(self._runners.values(), 2)
        return {type(one.driver.transport.way(other.endpoints["routing"])).__name__ for one, other in pairs}

    async def swap(self, use, at="r", **how):
        return await self.nodes[at].feature("swap").swap("global", "transport", use, **how)

    async def ask(self, asker, asked):
        return (await self.nodes[asker].request("mpreg.echo", 1, target=asked)).payload


def in_global(node):
    return sum((seen.pool, seen.member.status) == ("global", "alive") for seen in node.members())


@pytest.fixture
async def three(riding, monkeypatch):
    monkeypatch.setattr("mpreg_node.builtin.swap.transport_swap.LINGER_S", 0.3)
    monkeypatch.setattr("mpreg_node.builtin.swap.preload.PAUSE_S", 0.0)
    async with Three(riding) as three:
        yield three


async def test_a_pool_changes_its_transport_and_changes_it_back_and_no_request_fails(three, caplog):
    answered = []

    async def ask(asker, asked):
        while True:
            answered.append(await three.ask(asker, asked))

    async with anyio.create_task_group() as tasks:
        for pair in ("gr", "rs", "sg"):
            tasks.start_soon(ask, *pair)
        for use, other in (("bus", "tcp"), ("tcp", "bus")) * 2:
            assert not (await three.swap(use, dry_run=True)).done
            assert three.uses() == {other}
            assert (await three.swap(use)).done
            await until(lambda: three.uses() == {use})  # noqa: B023
            before, carried = len(answered), Bus.total()
            await until(lambda: len(answered) > before + 100)  # noqa: B023
            assert three.ways() == {"Bus" if use == "bus" else "TcpTransport"}
            if use == "bus":
                assert Bus.total() > carried + 100
            else:
                await until(lambda: not Bus.stops)
        tasks.cancel_scope.cancel()
    assert {*answered} == {1}
    assert "raised" not in caplog.text, "the recorder keeps what a node calls, too"
    rows = [row for row in three.nodes["s"].feature("swap").all() if (row.pool, row.family) == ("global", "transport")]
    assert [(row.strategy, row.configured, row.epoch) for row in rows] == [("tcp", "tcp", 4)]


@pytest.mark.usefixtures("virtual_clock")
async def test_a_transport_by_which_a_member_is_not_reached_is_refused_and_the_answer_names_it(three, monkeypatch):
    monkeypatch.setattr("mpreg_node.builtin.swap.transport_swap.TRY_S", 1.0)
    deaf = three._runners["s"].endpoints["membership"]
    carry = Bus._carry
    monkeypatch.setattr(Bus, "_carry", lambda bus, to, *more: to != deaf and carry(bus, to, *more))
    with pytest.raises(ConflictError, match="g: does not reach s: nobody waits at this stop; r: does not reach s"):
        await three.swap("bus")
    assert three.uses() == {"tcp"}
    await until(lambda: not Bus.stops)


async def test_if_the_broker_is_down_a_retry_helps_and_the_answer_says_where_the_broker_should_be(three, monkeypatch):
    serve = Bus.serve

    async def serve_without_a_broker(bus, listen, sink, *, task_status):
        sink.on_link(False, "bus://station:7: connection refused")
        await serve(bus, listen, sink, task_status=task_status)

    with monkeypatch.context() as patch:
        patch.setattr(Bus, "serve", serve_without_a_broker)
        with pytest.raises(UnavailableError, match="g: bus://station:7: connection refused; r: bus") as refused:
            await three.swap("bus")
    assert refused.value.retryable
    await until(lambda: not Bus.stops)
    assert (await three.swap("bus")).done


async def test_all_members_load_a_strategy_before_the_pool_changes(three, monkeypatch):
    swaps, epochs = three.nodes["r"].feature("swap"), []

    def load(work):
        epochs.append({row.epoch for row in swaps.all()})
        work()

    monkeypatch.setattr("mpreg_node.builtin.swap.trial.run_throttled", load)
    assert (await swaps.swap("global", "failure_detector", "phi")).done
    assert epochs == [{0}] * 3


async def test_a_member_that_was_away_finds_its_pool_and_follows(three):
    await three.stop("s")
    await until(three.is_whole)
    await three.swap("bus")
    await three.start("s")
    await until(lambda: three.is_whole() and three.uses() == {"bus"})
    assert await three.ask("r", "s") == await three.ask("s", "g") == 1
    await three.stop("s")
    await three.swap("tcp")
    await three.start("s")  # its disk says that the pool uses the bus
    await until(lambda: three.is_whole() and three.uses() == {"tcp"})
    assert await three.ask("r", "s") == await three.ask("s", "g") == 1


async def test_a_member_that_lacks_the_new_transport_is_reached_by_its_sockets(three, plugins, caplog):
    await three.stop("s")
    await three.swap("bus")
    await three.start("s", plugins)  # without the bus
    await until(lambda: "this node cannot, so it uses its sockets" in caplog.text)
    await until(three.is_whole)
    assert await three.ask("r", "s") == await three.ask("s", "g") == 1
    assert three.uses() == {"bus", "tcp"}


async def test_a_pool_whose_broker_is_gone_for_good_can_leave_it(three, plugins, monkeypatch):
    await three.swap("bus")
    await until(lambda: three.uses() == {"bus"})
    for name in "srg":
        await three.stop(name)
    monkeypatch.setattr(Bus, "_carry", lambda *_: False)
    for name in "grs":
        await three.start(name, plugins)  # without the bus
    await until(three.is_whole)
    assert (await three.swap("tcp")).epoch == 2
    for name in "srg":
        await three.stop(name)
    for name in "grs":
        await three.start(name)
    await until(lambda: three.is_whole() and three.uses() == {"tcp"})
    assert await three.ask("r", "s") == 1


@pytest.mark.parametrize("ticket", ["", "g", "g/1", "r/1"])
async def test_only_a_swap_may_have_a_node_listen_by_another_transport(three, ticket):
    """Else an operator could have it connect to any server."""
    asked = {"pool": "global", "use": "bus", "options": {}}
    with pytest.raises(ForbiddenError, match="only an admin"):
        await three.nodes["r"].request("mpreg.swap.knock", asked | {"trial": ticket}, target="s")
    with pytest.raises(ForbiddenError, match="only an admin"):
        await three.nodes["r"].request("mpreg.swap.try", asked | {"ticket": ticket}, target="s")
    assert Bus.stops == {}


PHASES = {
    "tried": lambda three: Bus.stops,
    "decided": lambda three: any(row.epoch for row in three.nodes["g"].feature("swap").all()),
    "changed": lambda three: "bus" in three.uses(),
}


@pytest.mark.parametrize("phase", list(PHASES))
async def test_if_the_node_that_asked_is_gone_all_come_to_use_the_same(three, phase):
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(partial(three.swap, "bus", at="s"))
        await until(lambda: PHASES[phase](three))
        tasks.cancel_scope.cancel()
    await three.stop("s")
    await three.start("s")
    await until(three.is_whole)
    epoch = max(row.epoch for row in three.nodes["g"].feature("swap").all())
    await until(lambda: three.uses() == {"bus" if epoch else "tcp"})
    assert await three.ask("r", "s") == await three.ask("s", "g") == 1
    assert epoch or phase == "tried"


async def test_a_pool_of_which_all_members_start_again_uses_what_it_has_decided(three):
    await three.swap("bus")
    await until(lambda: three.uses() == {"bus"})
    for name in "srg":
        await three.stop(name)
    assert Bus.stops == {}
    for name in "grs":
        await three.start(name)
    await until(lambda: three.is_whole() and three.uses() == {"bus"})
    assert await three.ask("r", "s") == 1


async def test_the_transport_that_a_pool_has_decided_can_be_written_into_the_configuration_without_a_restart(three):
    await three.swap("bus")
    await until(lambda: three.uses() == {"bus"})
    runner = three._runners["r"]
    named = {"global": {"transport": Choice(strategy="bus", path=("tiers", "global", "transport"))}}
    runner.change(structs.replace(runner._config, tiers=named))
    await three.swap("tcp")
    await until(lambda: three.uses() == {"tcp"})
    with pytest.raises(ConfigProblems, match=r"tiers\.regional\.transport"):
        runner.change(structs.replace(runner._config, tiers={"regional": named["global"]}))


@pytest.mark.parametrize("options", [{"stations": ["bus://me:PLANTED@station"]}, {"ticket": "PLANTED"}])
async def test_a_secret_never_goes_into_a_decision_of_the_pool(three, options):
    with pytest.raises(InvalidInputError, match=r"contain a secret.*tiers\.global\.transport of each member") as raised:
        await three.swap("bus", options=options)
    assert ("PLANTED" in str(raised.value), three.uses(), Bus.stops) == (False, {"tcp"}, {})
    assert {row.epoch for row in three.nodes["r"].feature("swap").all()} == {0}


async def test_a_secret_comes_from_the_configuration_of_each_member_without_a_restart(three):
    options = {"stations": ["bus://me:PLANTED@station"]}
    named = Choice(strategy="bus", options=options, path=("tiers", "global", "transport"))
    for name, runner in three._runners.items():
        config = structs.replace(runner._config, tiers={"global": {"transport": named}})
        runner._read = lambda config=config: config
        assert "tiers.global.transport.strategy" in (await three.nodes[name].reload()).waiting
    assert three.uses() == {"tcp"}
    await three.swap("bus")
    await until(lambda: three.uses() == {"bus"})
    assert {bus.options.stations for bus in Bus.stops.values()} == {("bus://me:PLANTED@station",)}
    decided = three._runners["r"].driver.core.plugin_features["swap"].strategies("global")
    assert (decided.pick("transport").use, "PLANTED" in str(decided)) == ("bus", False)
    assert (await three.nodes["r"].reload()).waiting == {}
