"""`mpreg validate` refuses what `mpreg run` refuses before it binds a port, in the same words."""

import sys
from dataclasses import replace

import pytest

from mpreg_cli.program import exits
from mpreg_cli.run.run import run
from mpreg_cli.run.validate import validate
from mpreg_node.plan import NO_HTTP, NO_KEYS
from mpreg_transport_tcp import plugin as tcp

CERTIFICATES = "security: {tls_enabled: true, cert_file: no.pem, key_file: no.pem, ca_file: no.pem}"

REFUSED = {
    "a key that nobody knows": ("gossip: {fanuot: 3}", "gossip.fanuot: unknown key, did you mean 'fanout'?"),
    "a plugin that is missing": ("plugins: {require: [nosuch]}", "plugins.require: expected nosuch to be installed"),
    "a certificate that is missing": (
        CERTIFICATES,
        "node.yaml:2: security.ca_file: cannot load CA certificates from no.pem",
    ),
    "two transports": ("tiers: {local: {transport: {connection_timeout: 3}}}", "a hub has one transport over"),
    "an API for strangers": (
        "network: {listen_host: 0.0.0.0}",
        "expected a loopback address, because no authentication",
    ),
    "a node for strangers": (
        "network: {listen_host: 192.0.2.1}",
        "node.yaml:2: network.listen_host: expected a loopback address, because no keys are configured, got 192.0.2.1",
    ),
    "no data directory": ("", "node.yaml/a: cannot use the data directory: Not a directory"),
    "a data directory that nobody can make": ("", "/proc/nope/a: cannot use the data directory: "),
    "a host that is none": (
        "network: {listen_host: 'no-such-host.invalid'}",
        "node.yaml:2: network.listen_host: expected a host name or address of this machine, got 'no-such-",
    ),
    "a mistake in another tier": (
        "tiers: {global: {membership: {strategy: phi, bogus: 1}}}",
        "node.yaml:2: tiers.global.membership.bogus: unknown key",
    ),
    "a transport without TLS": (CERTIFICATES, "security.tls_enabled: the transport tcp does not encrypt"),
    "a transport for another event loop": (
        "transport: {strategy: nats}\nsecurity: {gossip_keys: [MTIzNDU2Nzg5MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTI=]}",
        "transport: nats runs on asyncio only, not on trio",
    ),
    "a transport without certificates": (
        f"transport: {{strategy: nats}}\n{CERTIFICATES}",
        "transport: nats does not support certificates: use security.gossip_keys without tls_enabled",
    ),
    "a backend without a server": ("", "the trio backend needs hypercorn"),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", REFUSED)
def test_validate_says_what_run_says(case, tmp_path, capsys, monkeypatch):
    text, reason = REFUSED[case]
    file = tmp_path / "node.yaml"
    file.write_text(f"node: {{id: a, region: b, hub_tier: local}}\n{text}\n")
    sets, backend = (), "asyncio"
    match case:
        case "no data directory":
            sets = (f"node.data_dir={file}",)
        case "a data directory that nobody can make":
            sets = ("node.data_dir=/proc/nope",)
        case "a transport without TLS":
            monkeypatch.setattr(tcp, "SPEC", replace(tcp.SPEC, encrypts=False))
        case "a transport for another event loop":
            backend = "trio"
        case "a backend without a server":
            monkeypatch.setitem(sys.modules, "mpreg_admin_http.server.trio_server", None)
            backend = "trio"
    monkeypatch.setattr("mpreg_cli.program.log.configure", lambda *how: None)  # it would outlive the test
    assert run(str(file), sets, backend=backend) == exits.REFUSED
    refused = [line.removeprefix("mpreg: ") for line in capsys.readouterr().err.splitlines()]
    assert not validate(str(file), sets=sets, backend=backend)
    said = capsys.readouterr().err
    assert reason in said
    assert [line for line in refused if line not in said] == []


@pytest.mark.slow
def test_a_missing_plugin_does_not_hide_the_problems_of_the_file(tmp_path, capsys):
    file = tmp_path / "node.yaml"
    file.write_text("node: {id: a, region: b, hub_tier: local}\ngossip: {fanuot: 3}\nplugins: {require: [nosuch]}\n")
    assert not validate(str(file))
    said = capsys.readouterr()
    assert "gossip.fanuot: unknown key, did you mean 'fanout'?" in said.err
    assert "plugins.require: expected nosuch to be installed" in said.err
    assert "2 problems" in said.out


@pytest.mark.slow
def test_a_machine_without_the_http_api_is_warned_of_what_will_not_work(tmp_path, capsys, monkeypatch):
    file = tmp_path / "node.yaml"
    file.write_text("node: {id: a, region: eu, hub_tier: global}\n")
    monkeypatch.setenv("MPREG_PLUGINS_BLOCK", "mpreg-admin-http")
    assert validate(str(file))
    assert capsys.readouterr().err == f"warning: {NO_KEYS}\nwarning: {NO_HTTP}\n"


def test_a_secret_that_is_missing_is_one_problem(tmp_path, capsys, monkeypatch):
    """Not also that the API would be open to everybody."""
    monkeypatch.delenv("JWT_SECRET_KEY", raising=False)
    file = tmp_path / "node.yaml"
    file.write_text('node: {id: a, hub_tier: global}\nsecurity: {authentication: {secret_key: "${JWT_SECRET_KEY}"}}\n')
    assert not validate(str(file))
    said = capsys.readouterr()
    assert said.out == f"{file}: 1 problem\n"
    assert "environment variable JWT_SECRET_KEY is not set" in said.err
