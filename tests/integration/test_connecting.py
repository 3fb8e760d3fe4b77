"""Commands and clients read the same variables, follow their files, and explain a refused certificate."""

import shutil
import socket
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path
from select import select

import pytest
from certificates import files, others
from joserfc import jwk, jwt
from typer import BadParameter

from mpreg_cli.common.http import NodeHttp, Refused, Unreachable
from mpreg_client import UnavailableError, sync
from mpreg_client.connection.environment import default_tls

__all__ = ["files", "others"]

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SECRET, LEEWAY_S = "0123456789abcdef" * 3, 30


@pytest.fixture(scope="module")
def hub(module_tools, files, tmp_path_factory):
    config = {
        "node": {"id": "hub", "region": "eu", "hub_tier": "global"},
        "network": {"listen_host": "127.0.0.1"},
        "security": files.security() | {"authentication": {"method": "jwt", "secret_key": SECRET}},
        "plugins": {"options": {"admin-http": {"tls": True}}},
    }
    return module_tools.node(tmp_path_factory.mktemp("hub"), config, ports=module_tools.free_ports()).start()


@pytest.fixture
def put(tmp_path, monkeypatch):
    """Copy files to those that the variables name."""

    def copy(**sources):
        for name, source in sources.items():
            monkeypatch.setenv(f"MPREG_{name.upper()}_FILE", str(shutil.copy(source, tmp_path / name)))

    return copy


@pytest.fixture
def url(hub, tools, files, put, monkeypatch):
    url, (cert, key) = f"https://127.0.0.1:{hub.ports['listen_port']}", files.client("ada", "admin")
    monkeypatch.setenv("MPREG_HUBS", f"127.0.0.1:{hub.ports['routing_port']}")
    put(ca=files.ca, cert=cert, key=key)
    with closing(NodeHttp(url, "")) as node:
        tools.until(lambda: not trouble(node), 40, lambda: trouble(node))
    return url


def trouble(node):
    try:
        node.get("/api/status")
    except (Refused, Unreachable) as error:
        return str(error)
    return ""


@pytest.mark.parametrize("fault", ["ca", "revoked", "other crl", "expired", "early", "foreign"])
def test_a_certificate_error_names_its_remedy_and_ends_with_the_right_files(url, files, others, put, tmp_path, fault):
    def pair(both):
        return dict(zip(("cert", "key"), both, strict=True))

    wrong, remedy = {
        "ca": lambda: ({"ca": others.ca}, "set MPREG_CA_FILE"),
        "revoked": lambda: ({"crl": files.revoked(tmp_path, "hub")}, "use another node"),
        "other crl": lambda: ({"crl": others.revoked(tmp_path)}, "into MPREG_CRL_FILE"),
        "expired": lambda: (pair(files.expired()), "renew the client's certificate"),
        "early": lambda: (pair(files.early()), "check the clocks"),
        "foreign": lambda: (pair(others.client("ada", "admin")), "come from a CA in the node's"),
    }[fault]()
    put(**wrong)
    with pytest.raises(UnavailableError, match=remedy), sync.Client(connect_timeout=3):
        pass
    client = sync.Client()
    with closing(NodeHttp(url, "")) as node:
        assert remedy in trouble(node)
        put(ca=files.ca, crl=files.revoked(tmp_path), **pair(files.client("ada", "admin")))
        assert not trouble(node)
    with client:
        assert client.request("mpreg.echo", 1).payload == 1


def test_a_hub_that_hangs_up_after_the_handshake_is_explained(url, files, put):
    cert, key = files.named("stranger", "spiffe://other/client/ada/admin")
    put(cert=cert, key=key)
    with pytest.raises(UnavailableError, match="of another federation"), sync.Client(connect_timeout=3):
        pass


def test_a_host_that_the_certificate_lacks_is_not_blamed_on_the_ca(url, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    with closing(NodeHttp(url.replace("127.0.0.1", "127.1"), "")) as node:
        assert "connect by a name in the node's certificate" in trouble(node)


def test_the_ca_of_ssl_cert_file_still_counts(url, files, others, put, monkeypatch, tmp_path):
    put(ca=others.ca, crl=others.revoked(tmp_path))
    monkeypatch.setenv("SSL_CERT_FILE", files.ca)
    with closing(NodeHttp(url, "")) as node:
        assert not trouble(node)


def test_a_new_certificate_is_used_once_its_key_is_there(url, files, put):
    tls, (cert, key) = default_tls(), files.client("eye", "viewer")
    first = tls.current()
    put(cert=cert)
    assert tls.current() is first
    put(key=key)
    assert tls.current() is not first


def test_a_stream_outlives_its_first_token(url, tools, tmp_path, monkeypatch):
    def rotate(ends):
        claims = {"iss": "mpreg-federation", "aud": "mpreg", "sub": "web", "role": "viewer", "exp": ends - LEEWAY_S}
        Path("token").write_text(jwt.encode({"alg": "HS256"}, claims, jwk.OctKey.import_key(SECRET)))

    def arrives(text):
        client.publish("news", text)
        return text in Path("out").read_text()

    monkeypatch.chdir(tmp_path)
    command = sys.executable, "-m", "mpreg_cli", "subscribe", "news", "--api", url
    with sync.Client() as client, open("out", "wb") as out:
        monkeypatch.setenv("MPREG_TOKEN_FILE", "token")
        rotate(ends := int(time.time()) + 12)
        with subprocess.Popen(command, stdout=out) as follower:
            try:
                tools.until(lambda: arrives("before"), 12, "the stream is open")
                rotate(ends + 600)
                tools.until(lambda: time.time() > ends + 1 and arrives("after"), 30, "the stream goes on")
                assert follower.poll() is None
            finally:
                follower.kill()


def test_a_certificate_in_the_options_overrides_the_token_file(url, files, tmp_path, monkeypatch):
    (tmp_path / "token").write_text("of-another-program")
    monkeypatch.setenv("MPREG_TOKEN_FILE", str(tmp_path / "token"))
    cert, key = files.client("worker", "operator")
    assert first_report_of_serve("--api", url, "--cert-file", cert, "--key-file", key).startswith("serving echo")


def first_report_of_serve(*options):
    command = sys.executable, "-m", "mpreg_cli", "serve", "echo", *options, "--", "cat"
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as server:
        try:
            return next(it for it in server.stderr if not it.startswith("warning"))
        finally:
            server.kill()


@pytest.mark.parametrize("name", ["TOKEN", "CERT", "KEY"])
@pytest.mark.parametrize("content", [None, b"not \xff yet"])
def test_an_unusable_file_fails_only_the_calls_that_need_it(url, tmp_path, monkeypatch, name, content):
    if content:
        (tmp_path / "unmounted").write_bytes(content)
    if name == "TOKEN":
        monkeypatch.delenv("MPREG_CERT_FILE")
        monkeypatch.delenv("MPREG_KEY_FILE")
    monkeypatch.setenv(f"MPREG_{name}_FILE", str(tmp_path / "unmounted"))
    with closing(NodeHttp(url, "")) as node, pytest.raises(BadParameter) as raised:
        node.get("/api/status")
    assert "unmounted" in raised.value.format_message()
    with closing(NodeHttp(url, "")) as node:
        assert node.get("/readyz", also=(503,))


@pytest.mark.parametrize("names", [["CA"], ["CRL"], ["CERT", "CRL"]])
def test_an_unusable_ca_or_revocation_list_fails_all_but_plain_http(url, files, tmp_path, monkeypatch, names):
    monkeypatch.setenv("SSL_CERT_FILE", files.ca)
    for name in names:
        monkeypatch.setenv(f"MPREG_{name}_FILE", str(tmp_path / "unmounted"))
    with pytest.raises(BadParameter, match="unmounted"):
        NodeHttp(url, "")
    NodeHttp(url.replace("https", "http"), "").close()


def test_a_missing_certificate_leaves_the_revocation_list_in_force(url, files, put, tmp_path, monkeypatch):
    put(crl=files.revoked(tmp_path, "hub"))
    monkeypatch.setenv("SSL_CERT_FILE", files.ca)
    (tmp_path / "cert").unlink()
    with closing(NodeHttp(url, "")) as node, pytest.raises(BadParameter):
        node.get("/readyz")


def test_serve_needs_the_token_file_only_without_a_certificate(url, tmp_path, monkeypatch):
    monkeypatch.setenv("MPREG_TOKEN_FILE", str(tmp_path / "unmounted"))
    assert first_report_of_serve().startswith("serving echo")
    (tmp_path / "cert").unlink()
    assert "unmounted" in first_report_of_serve()


@pytest.mark.parametrize(("name", "token"), [("CA", ""), ("CRL", ""), ("CERT", "secret")])
def test_serve_does_not_fall_back_to_plaintext(tmp_path, monkeypatch, name, token):
    monkeypatch.setenv(f"MPREG_{name}_FILE", str(tmp_path / "unmounted"))
    with socket.create_server(("127.0.0.1", 0)) as port:
        assert name in first_report_of_serve("--token", token, "--hub", f"127.0.0.1:{port.getsockname()[1]}")
        assert not select([port], [], [], 0)[0]
