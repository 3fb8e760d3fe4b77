"""A global hub reports one of 0.4.0 that it names only in `federation.peers`, and a reload applies each remedy."""

import json
import signal

import pytest
from release_hubs import HOST, Hub, until
from releases import HEAD, install

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]


def test_an_old_hub_in_a_pool_of_its_own_is_reported(tmp_path):
    def kinds(hub):
        return [it["kind"] for it in hub.must("GET", "/api/doctor")["findings"]]

    def members(hub):
        return {it["id"] for it in hub.must("GET", "/api/members")["members"]}

    def reload(**federation):
        new.config["federation"] |= federation
        (tmp_path / "new.yaml").write_text(json.dumps(new.config))
        new.process.send_signal(signal.SIGHUP)

    with Hub(tmp_path, "old") as old, Hub(tmp_path, "new") as new:
        new.config["node"]["data_dir"] += "-new"
        new.config["federation"]["peers"] = {"old": {"host": HOST, **old.ports}}
        old.start(install("6acfb0e5", tmp_path / "installed"))
        new.start(HEAD)
        until(lambda: "separate_pools" in kinds(new), "the finding")
        assert (members(old), members(new)) == ({"old"}, {"new"})
        reload(separate_from=["old"])
        until(lambda: "separate_pools" not in kinds(new), "the finding is silenced")
        new.knows(old)
        reload(separate_from=[])
        until(lambda: members(old) == members(new) == {"old", "new"}, "the seed joins the pools")
        until(lambda: "separate_pools" not in kinds(new), "the finding ends")
