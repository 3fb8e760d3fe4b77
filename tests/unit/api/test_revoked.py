"""A node whose certificate is revoked loses its connections to nodes that run, and cannot come back."""

import anyio
import pytest
from certificates import files
from real_nodes import until

from mpreg_core.errors import MpregError
from mpreg_node.api import shutdown

__all__ = ["files"]

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

QUICK = {"monitoring": {"health_check_interval": 0.01}, "network": {"connection_timeout": 0.4}}


async def ask_for_ever(asker):
    while True:
        await asker.request("mpreg.echo", 1, target="g", timeout=1)


@pytest.mark.usefixtures("virtual_clock")
async def test_a_revoked_node_is_cut_off_and_the_others_go_on(node, files, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(shutdown, "STAY_S", 0.1)  # the thief would vote, too, and nobody hears it
    crl = files.revoked(tmp_path)

    def secured(name, tier, above=None):
        return node(name, tier, name, above=above, security=files.security(name, crl_file=crl), **QUICK)

    above = secured("g", "global")
    async with (
        above as hub,
        secured("thief", "regional", above) as thief,
        secured("friend", "regional", above) as friend,
    ):
        await until(lambda: all(len({view.member.id for view in each.members()}) == 3 for each in (hub, thief, friend)))
        assert (await thief.request("mpreg.echo", 1, target="g")).payload == 1
        files.revoked(tmp_path, "thief")
        await until(lambda: "port: its certificate was revoked" in caplog.text)
        with anyio.fail_after(10), pytest.raises(MpregError):
            await ask_for_ever(thief)  # each node reads the list at its own time
        with pytest.raises(MpregError):  # and it does not come back
            await thief.request("mpreg.echo", 1, target="g", timeout=1)
        assert (await friend.request("mpreg.echo", 1, target="g")).payload == 1
