"""Scheduled backups, across restarts, reloads, a full disk and a lost quorum."""

import time
from datetime import UTC, datetime

import pytest
from msgspec.structs import replace
from real_nodes import until

from mpreg_cli.operate.copyfile import check
from mpreg_core import Backoff
from mpreg_node.builtin.backup import folder, schedule
from mpreg_node.builtin.backup.api import BackupApi

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

HOUR = 3600


@pytest.fixture
def options(tmp_path, monkeypatch):
    monkeypatch.setattr(schedule, "LOOK_S", 0.02)
    monkeypatch.setattr(schedule, "RETRY_S", Backoff(0.05, 0.05))
    return {"backup": {"directory": str(tmp_path), "interval": "1h", "keep": 2}}


def earlier(place, *hours):
    place.mkdir(parents=True)
    files = [place / datetime.fromtimestamp(time.time() - it * HOUR, UTC).strftime(folder.NAME) for it in hours]
    for file in files:
        file.touch()
    return files


def gauge(node, name, pool="global"):
    return node.counters().get((f"mpreg_backup_{name}", (("pool", pool),)))


def reasons(node):
    return " ".join(node.health().checks["backup"].details.get("reasons", ()))


async def test_a_reload_starts_backups_of_both_pools_and_only_the_oldest_go(node, options, tmp_path):
    ahead, recent, oldest = earlier(tmp_path / "r/global", -99, 2, 3)
    (mine := recent.with_name("mine.backup")).touch()
    async with (top := node("g", "global", "eu")), (hub := node("r", "regional", "us", above=top)) as r:
        await until(r.ready)
        await r.state.put("k", 1, scope="region")
        assert "backup" not in r.health().checks
        hub.change(replace(r.plan.config, plugins=replace(r.plan.config.plugins, options=options)))
        await until(lambda: not oldest.exists() and gauge(r, "timestamp_seconds", "regional:us"), 30)
    (new,) = {*recent.parent.glob("*.backup")} ^ {ahead, recent, mine}
    (regional,) = tmp_path.glob("r/regional-us/*.backup")
    assert (check(new).complete, check(regional).total, new.stat().st_mode & 0o777) == (True, 1, 0o600)


async def test_a_restart_adds_no_backup(node, options, tmp_path, monkeypatch):
    files, looks, newest_s = earlier(tmp_path / "g/global", 0.5), [], folder.BackupFolder.newest_s
    async with node("g", "global", "eu", options=options) as g:
        await until(g.ready)
        monkeypatch.setattr(folder.BackupFolder, "newest_s", lambda it: looks.append(it) or newest_s(it))
        await until(lambda: len(looks) > 1)
        assert ([*tmp_path.glob("g/global/*")], reasons(g)) == (files, "")


@pytest.mark.parametrize("fault", ["MiB of this disk", "a member does not respond"])
async def test_a_failure_is_reported_costs_no_backup_and_heals(node, options, tmp_path, monkeypatch, fault):
    async def fails(*_):
        return False

    files = earlier(tmp_path / "g/global", 4, 3)
    with monkeypatch.context() as broken:
        if "disk" in fault:
            broken.setattr(folder, "JOURNAL_RESERVE_BYTES", 2**62)
        else:
            broken.setattr(BackupApi, "_catch_up", fails)
        async with node("g", "global", "eu", durable=True, options=options) as g:
            await until(lambda: fault in reasons(g))
            assert (g.ready(), g.health().status, gauge(g, "overdue")) == (True, "degraded", 1)
            assert any("the backup of global is too old" in it.what for it in g.findings())
            assert sorted(tmp_path.glob("g/global/*.backup")) == files
            broken.undo()
            await until(lambda: not reasons(g) and len([*files[0].parent.iterdir()]) == 2)
            assert (gauge(g, "overdue"), files[0].exists()) == (0, False)


async def test_the_last_backup_of_a_pool_that_has_lost_its_data_stays(node, options, tmp_path):
    options["backup"]["keep"] = 1
    last, older = earlier(tmp_path / "g/global", 7, 8)
    for file in (last, older):
        file.write_text('{"origin": 7}\n')
    async with node("g", "global", "eu", options=options):
        await until(lambda: not older.exists(), 30)
    assert last.exists()
