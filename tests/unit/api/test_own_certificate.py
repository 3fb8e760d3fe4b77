"""A node watches its own certificate: it says in time that it ends, and takes a new one while it runs."""

import shutil
import ssl

import anyio
import pytest
from certificates import files
from real_nodes import until

from mpreg_client.connection.tls import tls_context
from mpreg_core.api.identity import node_uri
from mpreg_node.runtime import clock

__all__ = ["files"]

pytestmark = pytest.mark.anyio

DAY_MS = 86_400_000


@pytest.mark.slow
async def test_the_health_of_a_node_says_when_its_certificate_ends(node, files, monkeypatch):
    now_ms = clock.wall_ms()
    async with node("g", "global", "us", security=files.security("g")) as hub:
        ends_s = hub.counters()["mpreg_certificate_expiry_timestamp_seconds", ()]
        assert 29.9 * DAY_MS < ends_s * 1000 - now_ms <= 30 * DAY_MS
        told = []
        for day in (-1, 21, 26, 31):
            monkeypatch.setattr(clock, "wall_ms", lambda day=day: now_ms + day * DAY_MS)
            told.append(hub.health().checks["certificates"].status)
        assert told == ["unhealthy", "healthy", "degraded", "unhealthy"]


@pytest.mark.slow
async def test_a_node_without_tls_has_no_certificate_to_worry_about(node):
    async with node("g", "global", "us") as hub:
        assert hub.health().checks["certificates"].details == {}
        assert ("mpreg_certificate_expiry_timestamp_seconds", ()) not in hub.counters()


async def test_a_running_node_takes_a_renewed_certificate(node, files, tmp_path, caplog):
    own = {"cert_file": str(tmp_path / "g.pem"), "key_file": str(tmp_path / "g.key")}

    def write(pair):
        for source, target in zip(pair, own.values(), strict=True):
            shutil.copy(source, target)

    write(files.named("g-short", node_uri("mpreg", "g"), 90, age_days=85))
    runner = node("g", "global", "us", security=files.security("g", **own), monitoring={"health_check_interval": 0.01})
    async with runner as hub:
        assert "this node's certificate expires in 5.0 days: renew it" in caplog.text
        assert await days_shown(runner, files) == 5
        write(files.node("g"))
        await until(lambda: hub.health().status == "healthy")
        assert await days_shown(runner, files) == 30


async def days_shown(runner, files):
    """How long the certificate is good that the node shows to a client."""
    port, context = runner.endpoints["routing"].port, tls_context(files.ca)
    async with await anyio.connect_tcp("127.0.0.1", port, ssl_context=context, tls_standard_compatible=False) as stream:
        shown = stream.extra(anyio.streams.tls.TLSAttribute.peer_certificate)
    return round((ssl.cert_time_to_seconds(shown["notAfter"]) * 1000 - clock.wall_ms()) / DAY_MS)
