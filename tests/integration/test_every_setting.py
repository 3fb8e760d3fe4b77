"""Each setting of the schema works at other values: hubs with keys, TLS and tokens run a small workload.

Many values share a federation. With MPREG_DEEP=1, each has its own, so that the test's name is that of the guilty one:

    MPREG_DEEP=1 pytest tests/integration/test_every_setting.py -k raft
"""

import base64
import json
import re
import shutil
import signal
import socket
import ssl
import struct
from contextlib import ExitStack
from functools import reduce
from itertools import count

import anyio
import httpx2
import pytest
from applications import Application
from certificates import Files
from command_line import cli, own_environment
from etcd_servers import Etcd
from free_ports import free_ports
from issuers import Issuer, issuing
from nats_servers import NatsServer
from seeds import IS_DEEP
from setting_values import AUTHN, AUTHZ, EXAMPLES, IN_EACH, OPTIONS, cases, packed, schema, values_of
from span_collector import collecting

from mpreg_cli.operate.security.issuance import ensure_issuer
from mpreg_client import Client, tls_context
from mpreg_core import Cluster, MpregError

__all__ = ["cli", "own_environment"]

pytestmark = pytest.mark.integration

HUBS = {
    "top": {"node.hub_tier": "global", "federation.bootstrap_expect": 1},
    "middle": {"node.hub_tier": "regional", "node.parent_hub": "top"},
    "spare": {"node.hub_tier": "global", "node.stands_by_for": "top"},
    "edge": {"node.hub_tier": "local", "node.parent_hub": "middle"},
}
START_S = 60
CLEAN_ROUNDS, WITHIN_S, STEP_S = (3, 600, 130) if IS_DEEP else (3, 60, 10)
"""The workload must pass so many times in a row. The first rounds may fail while the federation forms."""

RUNS = {str(case): case.keys for case in cases()} if IS_DEEP else dict(enumerate(packed(cases())))


def test_each_setting_has_other_values():
    assert [name for name in schema() if name not in IN_EACH and not values_of(name)] == [], "add them to EXAMPLES"
    assert {*EXAMPLES, *IN_EACH} <= schema().keys()


@pytest.mark.slow
@pytest.mark.parametrize("section", ["network", "transport"])
@pytest.mark.parametrize(
    ("timeout", "hub", "code", "said"),
    [
        ("1ms", "edge", 1, "expected enough time for a TLS handshake, got 0.001 s"),
        ("1ms", "top", 0, "with 0.001 s, one lost packet"),
        (0.5, "edge", 0, "with 0.5 s, one lost packet"),
    ],
)
def test_validate_objects_to_a_short_connection_timeout(cli, tmp_path, section, timeout, hub, code, said):
    keys = HUBS[hub] | {"node.id": hub, f"{section}.connection_timeout": timeout}
    file = tmp_path / "hub.yaml"
    file.write_text(json.dumps(nested(keys) | {"security": Files(tmp_path / "tls").security(hub)}))
    checked = cli("validate", str(file))
    assert bool(checked.exit_code) == code
    assert f"{section}.connection_timeout: {said}" in checked.stderr


@pytest.mark.slow
@pytest.mark.timeout(240)
@pytest.mark.parametrize("run", RUNS)
def test_the_workload_runs_with_other_values(run, tools, tmp_path, cli, monkeypatch):
    keys, files = RUNS[run], Files(tmp_path / "tls", "planet")
    print(keys)
    with ExitStack() as stack:
        for name in set(re.findall(r"\$\{(\w+)", str(keys))):
            monkeypatch.setenv(name, provide(name, tmp_path, files, stack))
        ports = {name: tools.free_ports() for name in HUBS}
        peers = {name: tools.peer_of(each) for name, each in ports.items()}
        own = {name: keys_of(name, ports[name], peers, tmp_path, files) | keys for name in HUBS}
        assert set().union(*own.values()) >= IN_EACH
        hubs = [tools.node(tmp_path, nested(own[name]), ports=ports[name]) for name in HUBS]
        checked = cli("validate", *(str(hub.file) for hub in hubs))
        assert checked.exit_code == 0, checked.stderr
        assert ("queues time out" in checked.stderr) == (keys.get("consensus.voting") == "manual")
        token = ""
        if keys.get(f"{AUTHN}.method") != "none":
            role = keys.get(f"{AUTHZ}.admin_roles", ["admin"])[0]
            issued = cli("token", "issue", "--role", role, "--subject", "test", "--config", str(hubs[0].file))
            assert issued.exit_code == 0, issued.stderr
            token = issued.stdout.strip()
        for hub in hubs:
            hub.start()
        anyio.run(Workload(own, files.ca, token, stack.enter_context(Application("web"))).run)
        hubs[-1].signal(signal.SIGTERM)
        assert hubs[-1].ended(40) == 0
        for hub in hubs[:-1]:
            assert hub.process.poll() is None
            hub.kill()
        assert [hub.id for hub in hubs if "Traceback" in hub.log()] == []


def keys_of(name, ports, peers, folder, files):
    return {
        **HUBS[name],
        **{f"{'monitoring' if key == 'metrics_port' else 'network'}.{key}": port for key, port in ports.items()},
        **{f"security.{key}": it for key, it in files.security(name, gossip_keys=["a" * 43 + "="]).items()},
        **{f"{OPTIONS}.{service}.port": free_ports(1)[0] for service in ("consul", "dns", "gateway") if name == "edge"},
        "security.issuer_file": str(ensure_issuer(files.folder)) if name == "top" else None,
        "node.id": name,
        "node.region": "eu",
        "node.storage": "disk",
        "node.data_dir": str(folder / name),
        "network.listen_host": "127.0.0.1",
        "federation.name": "planet",
        "federation.peers": peers,
        "federation.seeds": [f"127.0.0.1:{peers['top']['membership_port']}"] if name == "spare" else [],
        f"{AUTHN}.secret_key": base64.b64encode(bytes(range(32))).decode(),
    }


def nested(keys):
    config = {}
    for path, value in keys.items():
        *sections, key = path.split(".")
        if value is not None:
            reduce(lambda above, section: above.setdefault(section, {}), sections, config)[key] = value
    return config


def provide(name, folder, files, stack):
    """Start the server, or write the files, that a variable stands for. Return its value."""
    cert, key = files.node("server")
    if name.startswith("ETCD") and shutil.which("etcd") is None:
        pytest.skip("etcd is not installed (Debian: etcd-server)")
    match name:
        case "FOLDER":
            files.revoked(folder, "former")
            (folder / "revoked.txt").write_text("sub former\n")
            (folder / "keys.json").write_text(json.dumps(Issuer("").documents["/keys"]))
            return str(folder)
        case "ISSUER":
            return stack.enter_context(issuing()).url
        case "COLLECTOR":
            pytest.importorskip("opentelemetry.sdk")
            return stack.enter_context(collecting())[0]
        case "ETCD_TLS":
            flags = ["--cert-file", cert, "--key-file", key, "--client-cert-auth", "--trusted-ca-file", files.ca]
            return stack.enter_context(Etcd(folder, options=flags, scheme="https")).endpoints[0]
        case "ETCD_LOGIN":
            etcd = stack.enter_context(Etcd(folder))
            etcd.wait()
            (folder / "password").write_text("secret\n")
            etcd.call("/v3/auth/user/add", name="root", password="secret")
            etcd.call("/v3/auth/role/add", name="root")
            etcd.call("/v3/auth/user/grant", user="root", role="root")
            etcd.call("/v3/auth/enable")
            return etcd.endpoints[0]
        case "NATS_TLS":
            flags = ["--tlsverify", "--tlscert", cert, "--tlskey", key, "--tlscacert", files.ca, "--auth", "secret"]
            return stack.enter_context(NatsServer(*flags)).url
        case "NATS_NKEY" | "NATS_ACCOUNTS":
            (folder / "nats.conf").write_text(nats_users(folder)[name])
            return stack.enter_context(NatsServer("--config", str(folder / "nats.conf"))).url
    return {"CA": files.ca, "CERT": cert, "KEY": key}[name]


def nats_users(folder):
    """Write a user's nkey and credentials. Return the server's configuration for each."""
    nkeys = pytest.importorskip("nkeys")
    kinds = nkeys.PREFIX_BYTE_OPERATOR, nkeys.PREFIX_BYTE_ACCOUNT, nkeys.PREFIX_BYTE_USER
    operator, account, user = (nkeys.from_seed(nkeys.encode_seed(bytes([kind] * 32), kind)) for kind in kinds)
    unlimited = dict.fromkeys(("subs", "data", "payload", "conn"), -1)

    def coded(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    def jwt(subject, signer, **nats):
        claims = {"sub": subject.public_key.decode(), "iss": signer.public_key.decode(), "nats": {"version": 2, **nats}}
        text = b".".join(coded(json.dumps(part).encode()) for part in ({"typ": "JWT", "alg": "ed25519-nkey"}, claims))
        return (text + b"." + coded(signer.sign(text))).decode()

    blocks = {"NATS USER JWT": jwt(user, account, type="user", **unlimited), "USER NKEY SEED": user.seed.decode()}
    creds = "".join(f"-----BEGIN {title}-----\n{text}\n------END {title}------\n" for title, text in blocks.items())
    (folder / "node.creds").write_text(creds)
    (folder / "node.nk").write_bytes(user.seed)
    known = {account.public_key.decode(): jwt(account, operator, type="account", limits=unlimited)}
    accounts = {"operator": jwt(operator, operator, type="operator"), "resolver": "MEMORY", "resolver_preload": known}
    users = {"authorization": {"users": [{"nkey": user.public_key.decode()}]}}
    return {"NATS_NKEY": json.dumps(users, indent=1), "NATS_ACCOUNTS": json.dumps(accounts, indent=1)}


class Workload:
    """A server at the top of the tree, and a caller at its edge."""

    def __init__(self, own, ca, token, application):
        self.own, self.keys, self.ca, self.token, self.application = own, own["edge"], ca, token, application

    def client(self, hub):
        at = f"127.0.0.1:{self.own[hub]['network.routing_port']}"
        tls = tls_context(self.ca) if self.keys["security.tls_enabled"] else None
        return Client(at, tls=tls, token=self.token, connect_timeout=WITHIN_S, drain_timeout=1)

    async def run(self):
        async def echo(request):
            return request.payload

        trusting = ssl.create_default_context(cafile=self.ca)
        headers = dict.fromkeys(("authorization", "proxy-authorization") if self.token else (), f"Bearer {self.token}")
        async with httpx2.AsyncClient(verify=trusting, trust_env=False, headers=headers, timeout=30) as self.http:
            await self.repeat([self.ready], 1, START_S)
            async with self.client("top") as self.server, self.client("edge") as self.caller:
                await self.server.serve("echo", echo)
                steps = [self.request, self.message, self.watch, self.write, self.lock, self.job, self.discover]
                async with anyio.create_task_group() as operators:
                    if self.keys.get("consensus.voting") == "manual":
                        steps.remove(self.job)  # as `validate` has warned
                        for hub in HUBS:
                            operators.start_soon(self.vote, hub)
                    await self.repeat(steps, CLEAN_ROUNDS, WITHIN_S)
                    operators.cancel_scope.cancel()

    async def vote(self, hub):
        while True:
            with anyio.CancelScope(shield=True):
                listed = await self.get("network.listen_port", "/api/consensus/proposals", hub)
                for proposal in listed.json()["proposals"]:
                    if proposal["decided"] is None:
                        await self.http.post(f"{listed.url}/{proposal['id']}/votes", json={"vote": "yes"})
            await anyio.sleep(0.1)

    async def repeat(self, steps, times, within_s):
        clean, failures, deadline = 0, [], anyio.current_time() + within_s
        for number in count():
            clean += 1
            for step in steps:
                try:
                    with anyio.fail_after(STEP_S):
                        await step(f"{step.__name__}-{number}")
                except (MpregError, OSError, httpx2.HTTPError) as error:
                    clean = 0
                    failures.append(f"{step.__name__}: {error!r}")
                    print(number, failures[-1])
                    assert anyio.current_time() < deadline, "\n".join(failures[-6:])
                    await anyio.sleep(0.2)
            if clean == times:
                return

    async def get(self, port, path, hub="edge", **headers):
        scheme = "https" if self.keys.get(f"{OPTIONS}.admin-http.tls") else "http"
        response = await self.http.get(f"{scheme}://127.0.0.1:{self.own[hub][port]}{path}", headers=headers)
        if not response.is_success:
            raise ConnectionError(f"{hub}{path}: {response.status_code} {response.text[:300]}")
        return response

    async def ready(self, name):
        prefix = self.keys.get(f"{OPTIONS}.admin-http.path_prefix", "").rstrip("/")
        for hub in HUBS:
            await self.get("network.listen_port", f"{prefix}/readyz", hub)
        if self.keys.get("monitoring.metrics_enabled", True):
            assert "mpreg_" in (await self.get("monitoring.metrics_port", "/metrics")).text

    async def request(self, name):
        assert (await self.caller.request("echo", name * 10_000)).payload == name * 10_000

    async def message(self, name):
        async with self.server.subscribe(name) as messages:
            while True:  # the subscription takes a moment to spread
                await self.caller.publish(name, name * 1000)
                with anyio.move_on_after(0.2):
                    assert (await anext(messages)).payload == name * 1000
                    return

    async def watch(self, name):
        await self.caller.state.put(name, 1, scope="federation")
        async for value in self.server.state.watch(name, int, default=0, scope="federation"):
            if value == 1:
                return

    async def write(self, name):
        await self.caller.state.put(name, 0, consistency="linearizable")
        await self.caller.state.put(name, 1, consistency="linearizable", scope="federation")
        assert (await self.server.state.get(name, consistency="linearizable", scope="federation")).value == 1

    async def lock(self, name):
        async with self.caller.lock(name, scope="federation") as first:
            pass
        async with self.server.lock(name, scope="federation") as second:
            assert second.token > first.token

    async def job(self, name):
        await self.caller.queue(name, scope="federation").put(name)
        async with self.server.queue(name, scope="federation").work() as jobs:
            job = await anext(jobs)
            assert job.payload == name
            await job.ack()

    async def discover(self, name):
        await self.server.register(Cluster(id="web-1", services=("web",), endpoints=(self.application.url,)))
        assert (await self.caller.request("web", 1)).payload == "web"
        assert (await self.get(f"{OPTIONS}.gateway.port", "/", host="web.service.mpreg")).json() == "web"
        if "web" not in (await self.get(f"{OPTIONS}.consul.port", "/v1/catalog/services")).json():
            raise ConnectionError("the catalog lacks the application")
        labels = f"web.service.{self.keys.get(f'{OPTIONS}.dns.domain', 'mpreg')}.".encode().split(b".")
        query = struct.pack(">6H", 1, 0, 1, 0, 0, 0) + b"".join(bytes([len(it)]) + it for it in labels) + b"\0\1\0\1"
        async with await anyio.create_connected_udp_socket("127.0.0.1", self.keys[f"{OPTIONS}.dns.port"]) as udp:
            await udp.send(query)
            if socket.inet_aton("127.0.0.1") not in await udp.receive():
                raise ConnectionError("DNS lacks the application")
