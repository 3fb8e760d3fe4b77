"""Hubs that start apart or with an empty disk decide nothing twice, and pools that meet lose nothing in silence."""

import pytest
from msgspec import structs
from swarm.federation import Federation, formed
from swarm.plan import ENGINES, calm

from mpreg_core import MpregError

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), pytest.mark.parametrize("engine", ENGINES)]


def configured(monkeypatch, change):
    """Let `change` replace sections of each node's configuration."""
    config_of = Federation.config_of

    def changed(federation, host):
        config = config_of(federation, host)
        sections = change(host).items()
        return structs.replace(config, **{name: structs.replace(getattr(config, name), **it) for name, it in sections})

    monkeypatch.setattr(Federation, "config_of", changed)


def start(*hubs):
    for hub in hubs:
        hub.start()
    assert hubs[0].federation.wait(lambda: all(hub.is_running for hub in hubs), 60)


def claims(hub, key, value, scope="federation"):
    try:
        hub.federation.call(hub, lambda node: node.state.put(key, value, if_absent=True, scope=scope))
    except MpregError:
        return False
    return True


def value(hub, key, scope="federation"):
    try:
        return hub.federation.call(hub, lambda node: node.state.get(key, scope=scope)).value
    except MpregError:
        return None


def findings(hub, kind):
    return " ".join(it.what for it in hub.look(lambda node: node.findings()) if it.kind == kind)


def jobs(hub):
    async def work(node):
        got = []
        async for job in node.queue("mail").work(until_empty=True):
            got.append(job.payload)
            await job.ack()
        return sorted(got)

    return hub.federation.call(hub, work)


@pytest.mark.parametrize("storage", [{}, {"storage": "memory", "data_dir": None}], ids=["disk", "memory"])
@pytest.mark.parametrize("names", ["seeds", "peers"])
def test_global_hubs_that_start_apart_found_one_pool(engine, names, storage, tmp_path, monkeypatch):
    def change(host):
        federation = {"bootstrap_expect": 0}
        if names == "peers":
            federation |= {"seeds": (), "peers": {it.name: it.machine.name for it in host.federation.hubs}}
        return {"federation": federation, "node": storage}

    configured(monkeypatch, change)
    with formed(calm(1, engine, "hubs:3", {}), tmp_path) as federation:
        alone, *others = federation.hubs
        for hub in federation.hubs:
            hub.kill()
            hub.wipe()
        federation.world.network.partition([alone.machine.name])
        start(*federation.hubs)
        federation.world.run(30)
        with pytest.raises(MpregError, match="waits for") as caught:
            federation.call(alone, lambda node: node.state.put("owner", "ada", if_absent=True))
        assert all(hub.machine.name in caught.value.message for hub in others)
        assert claims(others[0], "owner", "bob")
        federation.world.network.heal()
        assert federation.wait(lambda: value(alone, "owner") == "bob", 120)


def test_a_second_hub_of_a_region_decides_nothing(engine, tmp_path):
    with formed(calm(1, engine, "region:2", {}), tmp_path) as federation:
        top, first = federation.hubs[:2]
        federation.newcomers.append(second := federation.node("second", "regional", first.region, top))
        start(second)
        federation.world.run(30)
        assert not claims(second, "owner", "bob", "region")
        assert claims(first, "owner", "ada", "region")
        assert "stands_by_for" in second.api._state.awaits or first.name in second.api._state.awaits


@pytest.mark.parametrize("seed", range(3))
def test_an_empty_hub_overwrites_nothing_that_the_other_voters_kept(engine, seed, tmp_path):
    with formed(calm(seed, engine, "planet:2", {}), tmp_path) as federation:
        top, eu, us = federation.deciders
        assert federation.wait(lambda: len(eu.voters()) == 3, 120)
        assert claims(eu, "owner", "ada")
        federation.call(eu, lambda node: node.queue("mail").put("old"))
        for hub in federation.hubs:
            hub.kill()
        top.wipe()
        start(top)
        federation.world.run(5 * seed)
        assert federation.wait(lambda: claims(top, "owner", "bob"), 60)
        assert claims(top, "only here", 1)
        federation.call(top, lambda node: node.queue("mail").put("new"))
        start(*federation.hubs[1:])
        federation.world.run(60)
        assert [value(hub, "owner") for hub in federation.hubs] == ["ada"] * len(federation.hubs)
        assert value(us, "only here") == 1
        assert "'owner' in global has lost to a conflicting one: \"bob\"" in findings(eu, "lost_value")
        assert jobs(us) == ["new", "old"]
        federation.call(eu, lambda node: node.state.delete("mpreg.lost/owner"))
        assert federation.wait(lambda: not any(findings(hub, "lost_value") for hub in federation.hubs), 60)


def test_a_hub_that_ran_alone_brings_its_jobs(engine, tmp_path, monkeypatch):
    alone = {"new"}
    configured(
        monkeypatch, lambda host: {"federation": {"seeds": (), "bootstrap_expect": 0}} if host.name in alone else {}
    )
    with formed(calm(1, engine, "hubs:3", {}), tmp_path) as federation:
        old = federation.hubs[0]
        federation.call(old, lambda node: node.queue("mail").put("old-1", "old-2"))
        federation.newcomers.append(new := federation.node("new", "global", old.region))
        start(new)
        assert federation.wait(lambda: claims(new, "probe", 1), 60)
        federation.call(new, lambda node: node.queue("mail").put("new-1", "new-2"))
        new.kill()
        alone.clear()
        start(new)
        federation.world.run(60)
        assert jobs(old) == ["new-1", "new-2", "old-1", "old-2"]
        assert (jobs(new), value(old, "probe")) == ([], 1)


def test_doctor_shows_an_eventual_write_that_lost_to_a_decision(engine, tmp_path):
    with formed(calm(1, engine, "hubs:3", {}), tmp_path) as federation:
        alone, other, _ = federation.hubs
        federation.world.network.partition([alone.machine.name])
        assert federation.wait(lambda: claims(other, "owner", "ada"), 60)
        with pytest.raises(MpregError, match='consistency="eventual"'):
            federation.call(alone, lambda node: node.state.put("other", 1))
        federation.call(alone, lambda node: node.state.put("mpreg.policy/shop", {"balancer": "nearest"}))
        federation.call(alone, lambda node: node.state.put("owner", "bob", consistency="eventual"))
        federation.world.network.heal()
        assert federation.wait(lambda: '"bob"' in findings(other, "lost_value"), 120)
        assert value(alone, "owner") == "ada"


def test_jobs_without_room_in_the_merged_pool_wait_and_are_reported(engine, tmp_path, monkeypatch):
    alone = {"new"}
    apart = {"federation": {"seeds": (), "bootstrap_expect": 0}, "plugins": {"options": {}}}
    configured(monkeypatch, lambda host: apart if host.name in alone else {})
    with formed(calm(1, engine, "hubs:3", {"plugins.options.queues.max_jobs": 2}), tmp_path) as federation:
        old = federation.hubs[0]
        federation.newcomers.append(new := federation.node("new", "global", old.region))
        start(new)
        assert federation.wait(lambda: claims(new, "probe", 1), 60)
        federation.call(new, lambda node: node.queue("mail").put(*range(12)))
        new.kill()
        alone.clear()
        start(new)
        assert federation.wait(lambda: "jobs wait at new for global" in findings(old, "jobs_not_merged"), 120)
        done = jobs(old)
        assert federation.wait(lambda: not findings(old, "jobs_not_merged"), 120)
        assert sorted(done + jobs(old)) == list(range(12))


@pytest.mark.parametrize("seed", range(3))
def test_the_first_write_of_the_established_pool_stays(engine, seed, tmp_path, monkeypatch):
    """Both writes are proposed before their engines are founded."""
    alone = {"new"}
    apart = {"federation": {"seeds": (), "bootstrap_expect": 0}}
    configured(monkeypatch, lambda host: apart if host.name in alone else {})
    with formed(calm(seed, engine, "hubs:3", {}), tmp_path) as federation:
        old = federation.hubs[0]
        for hub in federation.hubs:
            hub.kill()
            hub.wipe()
        start(*federation.hubs)
        assert claims(old, "owner", "ada")
        federation.newcomers.append(new := federation.node("new", "global", old.region))
        start(new)
        assert claims(new, "owner", "bob")
        new.kill()
        alone.clear()
        start(new)
        federation.world.run(150)
        assert {value(hub, "owner") for hub in (*federation.hubs, new)} == {"ada"}
        assert '"bob"' in findings(old, "lost_value")


@pytest.mark.parametrize("layout", ["region:2", "planet:2"])
def test_a_second_hub_with_a_stored_pool_of_the_region_becomes_a_standby(engine, layout, tmp_path, monkeypatch):
    alone = {"second"}
    apart = {"node": {"parent_hub": None}, "federation": {"seeds": (), "peers": {}}}
    configured(monkeypatch, lambda host: apart if host.name in alone else {})
    with formed(calm(1, engine, layout, {}), tmp_path) as federation:
        top, first = federation.hubs[:2]
        assert claims(first, "owner", "ada", "region")
        federation.newcomers.append(second := federation.node("second", "regional", first.region, top))
        start(second)
        assert federation.wait(lambda: claims(second, "owner", "bob", "region"), 60)
        for _ in range(2):
            second.kill()
            alone.clear()
            start(second)
            assert federation.wait(lambda: second.api._state.stands_by, 30)
        assert federation.wait(lambda: '"bob"' in findings(first, "lost_value"), 150)
        assert value(second, "owner", "region") == "ada"
        assert [claims(hub, "lock", 1, "region") for hub in (second, first)] == [True, False]
