"""Real nodes with the certificate of another node. They start only because the test keeps them from looking at it."""

import pytest
from certificates import files
from real_nodes import until

from mpreg_node.security import certificates

__all__ = ["files"]

pytestmark = pytest.mark.anyio


@pytest.fixture(autouse=True)
def unchecked(monkeypatch):
    monkeypatch.setattr(certificates, "check_own", lambda *shown: None)


@pytest.mark.slow
async def test_a_node_cannot_join_with_the_certificate_of_another_and_both_sides_say_so(node, files, caplog):
    why = "expected the certificate of node 'r', got that of node 'l'"
    above = node("g", "global", "us", security=files.security("g"))
    async with above as hub, node("r", "regional", "us", above=above, security=files.security("l")):
        await until(lambda: f"cannot join g: certificate: {why}" in caplog.text)
        assert f": impostor: {why}" in caplog.text
        assert [view.member.id for view in hub.members()] == ["g"]


async def test_a_node_does_not_follow_a_hub_with_the_certificate_of_another(node, files, caplog):
    thief = node("g", "global", "us", security=files.security("l"))
    async with thief, node("r", "regional", "us", above=thief, security=files.security("r")) as below:
        await until(lambda: "impostor: expected the certificate of node 'g', got that of node 'l'" in caplog.text)
        assert [view.member.id for view in below.members()] == ["r"]
