"""A federation of the release with tokens and without TLS follows the steps of `upgrade.md`, and no call fails."""

from contextlib import ExitStack, contextmanager
from pathlib import Path
from subprocess import PIPE

import pytest
from namespaces import inside
from network_hosts import network_of
from release_hubs import Hub, until
from releases import HEAD

pytestmark = [pytest.mark.compat, pytest.mark.namespaces, pytest.mark.timeout(400)]

SECURITY = {
    "gossip_keys": ["a" * 43 + "="],
    "authentication": {"method": "jwt", "secret_key": "s3" * 20},
    "authorization": {"operator_roles": ["ops"], "roles": {"blog": {"read": ["blog/"]}}},
}
ENCRYPTED = {"MPREG_NETWORK_IS_ENCRYPTED": "true"}


@contextmanager
def steady(installation, env):
    words = installation.python, Path(__file__).with_name("probes") / "steady_program.py"
    with installation.start(*words, env=env, stdin=PIPE, stdout=PIPE) as program:
        assert program.stdout.readline() == "working\n"
        yield
        assert program.communicate()[0] == "[]\n"


def test_callers_without_tls_move_to_it_without_downtime(release, tmp_path):
    with network_of(["machine"]) as hosts, inside(hosts.of["machine"]), ExitStack() as stack:
        address, hubs = hosts.address("machine"), [stack.enter_context(Hub(tmp_path, name)) for name in "abc"]

        def until_healthy():
            until(lambda: all(it.call("GET", "/health")[1]["status"] == "healthy" for it in hubs), "all are healthy")

        def restart_all(env, security):
            for hub in hubs:
                hub.stop()
                hub.config["security"] = SECURITY | security(hub.name)
                hub.start(HEAD, env)
                until_healthy()
                if hub is hubs[0] and "tls_enabled" not in hub.config["security"]:  # the releases compare their roles
                    status = HEAD.run(
                        HEAD.mpreg, "security", "status", env={"MPREG_TOKEN": token, "MPREG_API": hub.api}
                    )
                    assert "behind" not in status

        def files(name):
            return {"tls_enabled": True, "cert_file": f"{name}.pem", "key_file": f"{name}.key", "ca_file": "ca.pem"}

        HEAD.run(HEAD.mpreg, "tls", "ca", "create", cwd=tmp_path)
        for hub in hubs:
            HEAD.run(HEAD.mpreg, "tls", "cert", "create", "--node", hub.name, cwd=tmp_path)
            hub.config["network"]["listen_host"], hub.config["security"] = "0.0.0.0", SECURITY
            seeds = [f"{address}:{it.ports['membership_port']}" for it in hubs]
            hub.config["federation"] = {"seeds": seeds, "bootstrap_expect": len(hubs)}
            hub.start(release)
        until_healthy()

        token = HEAD.run(HEAD.mpreg, "token", "issue", "--role", "admin", "--config", tmp_path / "a.yaml").strip()
        plain = {"MPREG_TOKEN": token, "MPREG_HUBS": ",".join(f"{address}:{it.ports['routing_port']}" for it in hubs)}
        with steady(release, plain):
            restart_all(ENCRYPTED, lambda _: {"ca_file": "ca.pem"})
        with steady(HEAD, plain | ENCRYPTED):
            restart_all(ENCRYPTED, lambda name: files(name) | {"tls_optional": True})
        with steady(HEAD, plain | {"MPREG_CA_FILE": tmp_path / "ca.pem"}):
            restart_all({}, files)
