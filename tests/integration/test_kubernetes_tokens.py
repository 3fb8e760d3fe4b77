"""A node accepts the service-account tokens of a real Kubernetes API server, whose keys it discovers."""

import shutil
import ssl
import subprocess
import time
from contextlib import suppress

import httpx2
import pytest
from etcd_servers import etcd
from free_ports import free_ports
from joserfc.jwk import RSAKey
from real_nodes import node, plugins

__all__ = ["etcd", "node", "plugins"]

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.slow,
    pytest.mark.timeout(180),
    pytest.mark.skipif(not shutil.which("kube-apiserver"), reason="needs kube-apiserver"),
]

ACCOUNTS = "/api/v1/namespaces/default/serviceaccounts"


@pytest.fixture
def anyio_backend():
    return "asyncio"


def wait_for(url, ca, server, headers=None):
    while True:
        assert server.poll() is None, "kube-apiserver has ended"
        with suppress(OSError, httpx2.TransportError):
            context = ssl.create_default_context(cafile=ca)
            if httpx2.get(url, verify=context, trust_env=False, headers=headers).is_success:
                return context
        time.sleep(0.2)


@pytest.fixture
def kubernetes(etcd, tmp_path, monkeypatch):
    """The issuer, and a token of the account `web` for each of two audiences."""
    (port,), key, ca = free_ports(1), tmp_path / "accounts.key", tmp_path / "apiserver.crt"
    url, admin = f"https://127.0.0.1:{port}", {"authorization": "Bearer root"}
    key.write_bytes(RSAKey.generate_key(2048).as_pem(private=True))
    (tmp_path / "users.csv").write_text("root,root,1,system:masters\n")
    flags = {
        "etcd-servers": etcd.endpoints[0],
        "bind-address": "127.0.0.1",
        "advertise-address": "127.0.0.1",
        "endpoint-reconciler-type": "none",
        "secure-port": port,
        "cert-dir": tmp_path,
        "authorization-mode": "RBAC",
        "token-auth-file": tmp_path / "users.csv",
        "service-account-issuer": url,
        "service-account-key-file": key,
        "service-account-signing-key-file": key,
    }
    discovery = {
        "metadata": {"name": "discovery"},
        "roleRef": {"kind": "ClusterRole", "name": "system:service-account-issuer-discovery"},
        "subjects": [{"kind": "Group", "name": "system:unauthenticated"}],
    }
    with subprocess.Popen(["kube-apiserver", *(f"--{name}={value}" for name, value in flags.items())]) as server:
        try:
            context = wait_for(f"{url}/api/v1/namespaces/default", ca, server, admin)

            def post(path, body):
                response = httpx2.post(
                    url + path, json=body, headers=admin, verify=context, trust_env=False, timeout=60
                )
                return response.raise_for_status().json()

            post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", discovery)
            post(ACCOUNTS, {"metadata": {"name": "web"}})
            wait_for(f"{url}/openid/v1/jwks", ca, server)
            monkeypatch.setenv("SSL_CERT_FILE", str(ca))
            issued = [post(f"{ACCOUNTS}/web/token", {"spec": {"audiences": [it]}}) for it in ("mpreg", "other")]
            yield url, [it["status"]["token"] for it in issued]
        finally:
            server.kill()


async def test_the_token_of_a_service_account_is_accepted_for_its_audience(kubernetes, node):
    issuer, tokens = kubernetes
    security = {
        "authentication": {"issuer": issuer, "audience": "mpreg"},
        "authorization": {"roles_claim": "sub", "operator_roles": ["system:serviceaccount:default:web"]},
    }
    hub = node("g", "global", "eu", services=True, security=security, monitoring={"metrics_port": 0})
    async with hub as api, httpx2.AsyncClient(base_url=f"http://{hub.served['http']}", trust_env=False) as http:
        found = [await http.get("/api/members", headers={"authorization": f"Bearer {it}"}) for it in tokens]
        assert [it.status_code for it in found] == [200, 401], api.health().checks["tokens"]
