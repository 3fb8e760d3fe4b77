"""A node on loopback behind nginx: with the file of `contrib/deploy`, and with a proxy that strips the path."""

import shutil
import socket
import ssl
import subprocess
from types import SimpleNamespace

import browser
import httpx2
import pytest
import trustme
from free_ports import free_ports
from manifests import DEPLOY

NGINX = shutil.which("nginx")
PUBLIC = "ops.example.com"

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.skipif(NGINX is None, reason="nginx is not installed (Debian: nginx-light)"),
]

MAIN = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{}}
http {{
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    {shipped}
    server {{
        listen 127.0.0.1:{plain};
        location /stripped/ {{ proxy_pass http://127.0.0.1:{node}/; }}
    }}
}}
"""
"""The second server has nginx's defaults: HTTP/1.0 to the node, buffering, and the node's address as `Host`."""


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture(scope="module")
def proxy(module_tools, tmp_path_factory):
    directory, ports, (secure, plain) = tmp_path_factory.mktemp("nginx"), module_tools.free_ports(), free_ports(2)
    shipped = (DEPLOY / "nginx" / "mpreg.conf").read_text()
    options = {"allowed_hosts": [PUBLIC], "path_prefix": "/mpreg", "proxy_authenticates": True}
    config = {"node": {"id": "hub", "hub_tier": "global"}, "plugins": {"options": {"admin-http": options}}}
    node = module_tools.node(directory, config, ports=ports).start()

    authority = trustme.CA()
    authority.cert_pem.write_to_path(directory / "ca.pem")
    certificate = authority.issue_cert("127.0.0.1")
    for suffix in ("pem", "key"):
        certificate.private_key_and_cert_chain_pem.write_to_path(directory / f"{PUBLIC}.{suffix}")
    shipped = shipped.replace("/etc/nginx/tls", str(directory)).replace(":8080", f":{ports['listen_port']}")
    shipped = shipped.replace("listen 443", f"listen 127.0.0.1:{secure}")
    (directory / "nginx.conf").write_text(MAIN.format(shipped=shipped, plain=plain, node=ports["listen_port"]))
    with subprocess.Popen((NGINX, "-p", directory, "-c", "nginx.conf", "-e", "stderr")) as process:
        try:
            module_tools.until(lambda: is_listening(secure) and node.answers("/readyz"), 30, "nginx and the node serve")
            urls = {"shipped": f"https://127.0.0.1:{secure}/mpreg", "stripped": f"http://127.0.0.1:{plain}/stripped"}
            yield SimpleNamespace(urls=urls, ca_file=str(directory / "ca.pem"), node=node)
        finally:
            process.kill()


def client_of(proxy, kind):
    verify = ssl.create_default_context(cafile=proxy.ca_file)
    return httpx2.Client(
        base_url=proxy.urls[kind], headers={"host": PUBLIC}, verify=verify, trust_env=False, timeout=20
    )


@pytest.mark.parametrize("kind", ["shipped", "stripped"])
def test_a_page_of_the_public_name_writes_and_sees_the_event_stream_without_delay(proxy, kind):
    with client_of(proxy, kind) as client, client.stream("GET", "/api/events") as events:
        origin = {"origin": f"https://{PUBLIC}"}
        put = client.put(f"/api/state/{kind}?consistency=linearizable", json={"value": 1}, headers=origin)
        assert put.status_code == 200
        assert any(kind in line for line in events.iter_lines())


def test_other_names_and_origins_are_still_refused(proxy):
    with client_of(proxy, "shipped") as client:
        refused = client.get("/api/status", headers={"host": "other.example.com"})
        assert (refused.status_code, "admin-http.allowed_hosts" in refused.text) == (421, True)
        for origin in ("https://other.example.com", f"https://{PUBLIC}:8443"):
            assert client.put("/api/state/k", json={"value": 1}, headers={"origin": origin}).status_code == 403


def test_a_key_arrives_unchanged(proxy):
    with client_of(proxy, "shipped") as client:
        assert client.put("/api/state/a//b%20c", json={"value": 1}).json()["key"] == "a//b c"


def test_the_prefix_without_a_slash_redirects(proxy):
    response = httpx2.get(proxy.node.address("listen_port") + "/mpreg", trust_env=False)
    assert (response.status_code, response.headers["location"]) == (308, "/mpreg/")


def test_the_command_line_takes_a_url_with_a_path(proxy, tools):
    code, out, error = tools.mpreg("status", "--api", proxy.urls["shipped"], env={"SSL_CERT_FILE": proxy.ca_file})
    assert (code, '"hub"' in out) == (0, True), error


@pytest.mark.skipif(not browser.is_installed(), reason="needs chromium and chromedriver")
@pytest.mark.timeout(180)
def test_the_dashboard_works_below_a_path(proxy):
    with browser.browser() as page:
        for url in (proxy.urls["stripped"], proxy.node.address("listen_port") + "/mpreg"):
            page.open(url)
            page.wait("document.querySelector('#tree b')?.textContent === 'hub'")
            loaded = page.run("return performance.getEntriesByType('resource').map((each) => each.name)")
            assert [name for name in loaded if not name.startswith(f"{url}/")] == []
        assert page.complaints() == []


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("allowed_hosts: ['https://ops.example.com']", "without a scheme"),
        ("path_prefix: mpreg", "a path such as /mpreg"),
        ("path_prefix: /api", "a path that the API does not use itself"),
    ],
)
def test_a_wrong_option_is_refused(tools, tmp_path, option, message):
    (tmp_path / "node.yaml").write_text("plugins: {options: {admin-http: {" + option + "}}}")
    code, out, error = tools.mpreg("validate", tmp_path / "node.yaml")
    assert (code, message in out + error) == (1, True), out + error
