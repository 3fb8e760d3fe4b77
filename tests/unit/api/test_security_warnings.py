"""Whatever expires is reported in time, with its file and its remedy, and leaves the node healthy."""

import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding
from real_nodes import port_of, until

from mpreg_cli.operate.security.keys import new_key
from mpreg_client import Client, tls_context
from mpreg_client.connection.remedies import invalid_period
from mpreg_core import ConfigError, Identity, MpregError, client_uri, node_uri
from mpreg_node import tokens_of
from mpreg_node.api.security import callers, warnings
from mpreg_node.api.security.callers import ExpiringCallers
from mpreg_node.features.clients import clients
from mpreg_node.runtime import clock
from mpreg_node.security.authority import (
    Authority,
    certificate_pem,
    create_authority,
    create_intermediate,
    issue,
    key_pem,
)
from mpreg_node.security.keyring import fingerprint

pytestmark = pytest.mark.anyio

DAY_S = 86_400


def day(number):
    return datetime.now(UTC) + timedelta(days=number)


def until_day(ca, number, signer):
    old = ca.certificate
    builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), 7, day(-3_000), day(number))
    for it in old.extensions:
        builder = builder.add_extension(it.value, it.critical)
    return Authority(builder.sign(signer.key, hashes.SHA256()), ca.key)


@pytest.fixture
def secured(tmp_path):
    """`secured(root=10)` writes a hub's files, whose root has ten days left, and returns its section `security`."""

    def write(root=999, intermediate=999, crl=999):
        ca = create_authority("mpreg", day(root - 3_650), 3_650)
        middle = create_intermediate(ca, day(-3_000))
        for name, uri, age in (("g", node_uri("mpreg", "g"), 30), ("bill", client_uri("mpreg", "bill", "viewer"), 85)):
            certificate, key = issue(middle, uri, day(-age), 90)
            chain = certificate, until_day(middle, intermediate, ca).certificate
            (tmp_path / f"{name}.pem").write_bytes(b"".join(map(certificate_pem, chain)) + key_pem(key))
        (tmp_path / "ca.pem").write_bytes(certificate_pem(ca.certificate))
        builder = x509.CertificateRevocationListBuilder(ca.certificate.subject, day(-30), day(crl), [], [])
        (tmp_path / "crl.pem").write_bytes(builder.sign(ca.key, hashes.SHA256()).public_bytes(Encoding.PEM))
        names = {"cert_file": "g.pem", "key_file": "g.pem", "ca_file": "ca.pem", "crl_file": "crl.pem"}
        files = {key: str(tmp_path / name) for key, name in names.items()}
        return {"tls_enabled": True, "authentication": {"secret_key": new_key()}, **files}

    return write


def warned(hub):
    hub.examine()
    found = {it.kind: it.what for it in hub.findings() if it.kind in warnings.KINDS}
    gauges = {kind for kind in warnings.KINDS if hub.counters()["mpreg_security_warning", (("kind", kind),)]}
    assert gauges == found.keys()
    return found


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("days", "expected"),
    [
        ({"root": 80}, {"authority_expires": "ca.pem"}),
        ({"root": 100, "crl": 10}, {}),
        ({"root": 80, "crl": 80}, {"authority_expires": "ca.pem"}),
        ({"intermediate": 80}, {"authority_expires": "g.pem"}),
        ({"crl": 2}, {"crl_expires": "crl.pem"}),
        ({"crl": -1}, {"crl_expires": "crl.pem"}),
    ],
)
async def test_a_file_that_expires_is_named_while_the_node_is_healthy(node, secured, caplog, days, expected):
    async with node("g", "global", "us", security=secured(**days)) as hub:
        assert {kind: Path(what).name for kind, what in warned(hub).items()} == expected
        assert hub.examine().checks["certificates"].status == "healthy"
    assert [getattr(it, "event", "") for it in caplog.records].count("SecurityWarning") == len(expected)


@pytest.mark.slow
@pytest.mark.parametrize(("ca", "file"), [("root", "ca.pem"), ("intermediate", "g.pem")])
async def test_a_certificate_that_ends_with_its_ca_blames_that(node, secured, tmp_path, monkeypatch, ca, file):
    async with node("g", "global", "us", security=secured(**{ca: 1})) as hub:
        (reason,) = hub.health().checks["certificates"].details["reasons"]
        assert f"it ends with its CA in {tmp_path / file}, so replace the authority" in reason
    with pytest.raises(ConfigError, match=f"CA in {tmp_path / file} expired on "):
        await node("g", "global", "us", security=secured(**{ca: -1})).__aenter__()
    assert f"CA in {tmp_path / file} expired" in invalid_period(str(tmp_path / "g.pem"), str(tmp_path / "ca.pem"))


@pytest.mark.slow
async def test_a_client_names_its_expired_ca_file(node, secured, tmp_path, monkeypatch):
    security = secured()
    async with (runner := node("g", "global", "us", security=security)):
        root = x509.load_pem_x509_certificate(Path(security["ca_file"]).read_bytes())
        expired = until_day(Authority(root, None), -1, create_authority("other", day(0), 1))
        (file := tmp_path / "old.pem").write_bytes(certificate_pem(expired.certificate))
        monkeypatch.setenv("MPREG_CA_FILE", str(file))
        monkeypatch.setenv("MPREG_HUBS", port_of(runner))
        with pytest.raises(MpregError, match=f"the CA in {file} expired on .* replace the authority"):
            await Client(connect_timeout=1).__aenter__()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("age_days", "left_days", "shown"), [(85, 5, "certificate"), (85, 5, "token"), (60, 30, ""), (0.99, 0.01, "")]
)
async def test_a_connected_program_is_named_before_its_lasting_credential_ends(
    node, secured, tmp_path, age_days, left_days, shown
):
    async with (runner := node("g", "global", "us", security=secured())) as hub:
        issued_s, life_s = int(time.time() - age_days * DAY_S), int((age_days + left_days) * DAY_S)
        token = "" if shown == "certificate" else tokens_of(hub.plan.config).issue("bill", "viewer", issued_s, life_s)
        tls = tls_context(str(tmp_path / "ca.pem"), "" if token else str(tmp_path / "bill.pem"))
        async with Client(port_of(runner), token=token, tls=tls):
            found = [what.partition(" that expires on ")[0] for what in warned(hub).values()]
    assert found == ([f"'bill' calls g with a {shown}"] if shown else [])


async def test_a_program_that_has_left_before_the_next_review_is_named_too(node, secured, tmp_path, monkeypatch):
    monkeypatch.setattr(clients, "ARRIVALS_MAX", 1)
    async with (runner := node("g", "global", "us", security=secured())) as hub:
        ca, token = str(tmp_path / "ca.pem"), tokens_of(hub.plan.config).issue("ann", "viewer", int(time.time()), 600)
        async with Client(port_of(runner), tls=tls_context(ca, str(tmp_path / "bill.pem"))):
            pass
        async with Client(port_of(runner), token=token, tls=tls_context(ca)):
            pass
        await until(lambda: not hub._core.clients.sessions)
        assert "'bill' calls g with a certificate" in warned(hub)["caller_expires"]


@pytest.mark.slow
async def test_a_rotation_is_reported_until_it_is_finished_and_then_the_tokens_that_it_will_end(
    node, secured, monkeypatch
):
    async with node("g", "global", "us", None, True, security=secured()) as hub:
        token = tokens_of(hub.plan.config).issue("bill", "viewer", int(time.time()), 7_200)
        changes, now_ms = hub.feature("security").changes, clock.wall_ms
        secret = await changes.begin_rotation("token_secrets")
        monkeypatch.setattr(warnings, "ROTATION_MS", -1_000)
        assert warned(hub) == {"unfinished_rotation": "the rotation of the token secrets is not finished"}
        await changes.finish_rotation("token_secrets", fingerprint(secret), 3_600)
        assert warned(hub) == {}
        hub.access(hub.plan.authenticator.identify(token, now_ms()), "http")
        assert "'bill' calls g with a token of an old secret" in warned(hub)["caller_expires"]


def test_a_caller_is_forgotten_when_it_has_a_new_credential_or_stays_away_or_is_refused(monkeypatch):
    def named(connected, at_ms):
        return [it.subject for it in watched.review(connected, {}, at_ms)]

    def caller(name, ends_ms=10**9):
        return Identity(name, "viewer", ends_ms, overdue_ms=1)

    watched, renewed = ExpiringCallers(), Identity("a", "viewer", 10**12, overdue_ms=10**11)
    assert named([caller("a"), caller("b"), caller("c", 500)], 1) == ["c", "a", "b"]
    assert named([renewed], callers.REPLACED_MS) == ["a", "b"]
    assert named([], callers.REPLACED_MS + 1) == ["b"]
    assert named([], callers.IDLE_MS + 1) == []
    monkeypatch.setattr(callers, "CALLERS_MAX", 1)
    assert named([caller("a"), caller("b")], callers.IDLE_MS + 2) == ["a"]
