"""`mpreg serve --port` with a real gunicorn, a hub and its gateway."""

import os
import signal
import socket
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import httpx2
import pytest
from free_ports import free_ports

pytestmark = pytest.mark.integration

APPLICATION = """
import json, os, time

def application(environ, start_response):
    if environ["wsgi.input"].read() == b'"slow"':
        open(f"began-{time.time()}", "w").close()
        time.sleep(1.5)
    time.sleep(0.01)
    is_sick = environ["PATH_INFO"] == "/health" and os.path.exists("sick")
    if is_sick:
        open("probed", "w").close()
    start_response("503 Sick" if is_sick else "200 OK", [("Content-Type", "application/json")])
    return [json.dumps({"port": int(os.environ["PORT"]), "worker": os.getpid(), "master": os.getppid()}).encode()]
"""


def with_gateway(port):
    return {"network": {"listen_host": "127.0.0.1"}, "plugins": {"options": {"gateway": {"port": port}}}}


class Site:
    """A hub with a gateway, and the wrappers that serve `shop` at it."""

    def __init__(self, tools, folder):
        self.folder, self.until, self.wrappers = folder, tools.until, []
        (folder / "app.py").write_text(APPLICATION)
        (gateway,) = free_ports(1)
        sections = with_gateway(gateway)
        self.hub = tools.node(folder, tools.guide_config("hub", "global", "eu", **sections), ports=tools.free_ports())
        self.until(self.hub.start().answers, 40, "the hub serves")
        self.entry = self.hub
        self.gateway = httpx2.Client(
            base_url=f"http://127.0.0.1:{gateway}", headers={"Host": "shop.service.mpreg"}, trust_env=False, timeout=30
        )

    def call_from_another_region(self, tools):
        (gateway,) = free_ports(1)
        peers = {"peers": {"hub": tools.peer_of(self.hub.ports)}}
        config = tools.guide_config("far", "regional", "us", "hub", federation=peers, **with_gateway(gateway))
        self.entry = tools.node(self.folder, config, ports=tools.free_ports())
        self.until(self.entry.start().answers, 40, "the other hub serves")
        self.gateway.base_url = f"http://127.0.0.1:{gateway}"
        self.until(lambda: is_open(gateway) and self.gateway.get("/").is_success, 30, "its gateway finds the service")

    def start(self, *options, program=(), port=0, under=(), stdin=None):
        port = port or free_ports(1)[0]
        if not program:
            pytest.importorskip("gunicorn")
            program = sys.executable, "-m", "gunicorn", "--bind", f"127.0.0.1:{port}", "app"
        command = sys.executable, "-m", "mpreg_cli", "serve", "shop", "--port", str(port), *options, "--", *program
        env = {**os.environ, "MPREG_HUBS": f"127.0.0.1:{self.hub.ports['routing_port']}", "HOME": str(self.folder)}
        log = self.folder / f"{port}.log"
        with log.open("w") as file:
            wrapper = subprocess.Popen(
                (*under, *command), stdin=stdin, cwd=self.folder, env=env, stderr=file, process_group=0
            )
        wrapper.port, wrapper.log = port, log.read_text
        self.wrappers.append(wrapper)
        return wrapper

    def serve(self, *options, **more):
        wrapper = self.start(*options, **more)
        self.says(wrapper, "serving shop at hub")
        return wrapper

    def says(self, wrapper, text):
        self.until(lambda: text in wrapper.log(), 30, wrapper.log)

    def instances(self):
        return self.hub.get("/api/registry/clusters")["clusters"]

    def request(self, payload=1):
        status, answer = self.entry.ask("POST", "/api/requests", {"service": "shop", "payload": payload, "timeout": 14})
        assert status == 200, answer
        return answer["payload"]

    def post(self, payload=1):
        """The gateway does not repeat a POST."""
        response = self.gateway.post("/", json=payload)
        assert response.status_code == 200, response.text
        return response.json()


@pytest.fixture
def site(tools, tmp_path):
    site = Site(tools, tmp_path)
    with site.gateway:
        yield site
    for wrapper in site.wrappers:
        wrapper.kill()
        wrapper.wait()


def is_open(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def test_a_server_is_registered_until_it_exits_and_its_exit_code_is_kept(site):
    program = """
import http.server, os, signal
signal.signal(signal.SIGUSR1, lambda *_: os._exit(7))
http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), http.server.SimpleHTTPRequestHandler).serve_forever()
"""
    wrapper = site.serve("--tag", "version=2", program=(sys.executable, "-c", program))
    (instance,) = site.instances()
    assert (instance["tags"], f"-{wrapper.pid}" in instance["id"]) == ({"version": "2"}, True)
    assert site.gateway.get("/app.py").text == APPLICATION
    wrapper.send_signal(signal.SIGUSR1)
    assert (wrapper.wait(20), site.instances()) == (7, [])


@pytest.mark.slow
def test_gunicorn_listens_on_loopback_only_as_it_would_alone(site):
    pytest.importorskip("gunicorn")
    wrapper = site.serve(program=(sys.executable, "-m", "gunicorn", "app"))
    assert (site.post()["port"], f"Listening at: http://127.0.0.1:{wrapper.port} " in wrapper.log()) == (
        wrapper.port,
        True,
    )


@pytest.mark.slow
def test_the_bind_of_gunicorns_own_configuration_holds(site):
    pytest.importorskip("gunicorn")
    (site.folder / "gunicorn.conf.py").write_text("import os\nbind = f'0.0.0.0:{os.environ[\"PORT\"]}'\n")
    assert "Listening at: http://0.0.0.0:" in site.serve(program=(sys.executable, "-m", "gunicorn", "app")).log()


@pytest.mark.slow
def test_servers_are_replaced_under_load_and_no_request_fails(site, tools):
    first, done, ports = site.serve(), Event(), set()
    site.call_from_another_region(tools)

    def load(call):
        while not done.is_set():
            ports.add(call()["port"])

    with ThreadPoolExecutor(6) as threads:
        callers = [threads.submit(load, call) for call in (site.request, site.post) * 3]
        try:
            second = site.serve()
            first.terminate()
            assert first.wait(30) == 0
            third = site.serve()
            os.killpg(second.pid, signal.SIGINT)  # as a terminal sends Ctrl-C
            assert second.wait(30) == 0
        finally:
            done.set()
    assert [caller.exception() for caller in callers] == [None] * 6
    assert ports == {first.port, second.port, third.port}
    assert "Handling signal: int" not in second.log()
    assert len(site.instances()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("call", [Site.request, Site.post])
def test_requests_in_the_backlog_of_a_busy_server_are_answered(site, call):
    wrapper = site.serve()
    with ThreadPoolExecutor(4) as threads:
        calls = [threads.submit(call, site, "slow") for _ in range(4)]
        site.until(lambda: len(list(site.folder.glob("began-*"))) > 1, 20, "the second request runs")
        wrapper.terminate()
    assert [call.result()["port"] for call in calls] == [wrapper.port] * 4
    assert wrapper.wait(30) == 0


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_a_server_behind_a_shell_is_waited_for_until_a_second_signal(site):
    program = """
import http.server, os, signal
signal.signal(signal.SIGTERM, lambda *_: open("draining", "w").close())
server = http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), http.server.SimpleHTTPRequestHandler)
signal.alarm(60)
server.serve_forever()
"""
    wrapper = site.serve(program=("/bin/sh", "-c", '"$@"; true', "sh", sys.executable, "-c", program))
    wrapper.terminate()
    site.until((site.folder / "draining").exists, 30, wrapper.log)
    wrapper.terminate()
    assert wrapper.wait(20) == 137
    assert not is_open(wrapper.port)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs SO_PASSCRED")
def test_a_supervisor_hears_the_server_from_the_main_process_and_may_signal_twice(site, monkeypatch):
    program = """
import http.server, os, signal
from mpreg_cli.run.systemd import notify
notify("READY=1", "MAINPID=1", "STATUS=booted")
signal.signal(signal.SIGWINCH, lambda *_: notify("WATCHDOG=1"))
http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), http.server.SimpleHTTPRequestHandler).serve_forever()
"""

    def heard():
        text, ancillary, _, _ = manager.recvmsg(4096, 256)
        assert struct.unpack("3i", ancillary[0][2])[0] == wrapper.pid
        return text.decode()

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        manager.bind("")
        manager.settimeout(30)
        monkeypatch.setenv("NOTIFY_SOCKET", f"@{manager.getsockname()[1:].decode()}")
        wrapper = site.start(program=(sys.executable, "-c", program))
        assert (heard(), heard(), len(site.instances())) == ("STATUS=booted", "READY=1", 1)
        wrapper.send_signal(signal.SIGWINCH)
        assert heard() == "WATCHDOG=1"
        for number in (signal.SIGSTOP, signal.SIGINT, signal.SIGTERM, signal.SIGCONT):  # both arrive at once
            wrapper.send_signal(number)
        assert (heard(), wrapper.wait(30)) == ("STOPPING=1", 0)


@pytest.mark.slow
def test_a_socket_of_the_supervisor_reaches_the_server(site):
    program = """
import http.server, os, socket
assert os.environ["LISTEN_PID"] == str(os.getpid())
server = http.server.HTTPServer(("", 0), http.server.SimpleHTTPRequestHandler, bind_and_activate=False)
server.socket = socket.socket(fileno=3)
server.serve_forever()
"""
    supervisor = "sh", "-c", 'export LISTEN_FDS=1 LISTEN_PID=$$; exec "$@" 3<&0 </dev/null', "sh"
    with socket.create_server(("127.0.0.1", free_ports(1)[0])) as listener:
        port = listener.getsockname()[1]
        site.serve(program=(sys.executable, "-c", program), port=port, under=supervisor, stdin=listener)
    assert site.gateway.get("/app.py").text == APPLICATION


@pytest.mark.slow
def test_sighup_reloads_the_server_and_a_crash_leaves_no_worker(site):
    wrapper = site.serve()
    before = site.request()
    wrapper.send_signal(signal.SIGHUP)
    site.until(lambda: site.request()["worker"] != before["worker"], 20, "a new worker answers")
    os.kill(before["master"], signal.SIGKILL)
    assert (wrapper.wait(20), site.instances()) == (137, [])
    site.until(lambda: not is_open(wrapper.port), 10, "the worker has ended")


@pytest.mark.slow
def test_under_nohup_a_server_ignores_a_hangup_unless_it_has_a_handler(site):
    (port,) = free_ports(1)
    program = """
import http.server, os, signal, sys
print("began with", signal.signal(signal.SIGHUP, lambda *_: os._exit(7)).name, flush=True, file=sys.stderr)
http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), http.server.SimpleHTTPRequestHandler).serve_forever()
"""
    wrapper = site.serve(program=(sys.executable, "-c", program), port=port, under=("nohup",), stdin=subprocess.DEVNULL)
    assert "began with SIG_IGN" in wrapper.log()
    wrapper.send_signal(signal.SIGHUP)
    assert wrapper.wait(20) == 7


@pytest.mark.slow
def test_a_killed_wrapper_leaves_neither_a_server_nor_a_registration(site):
    wrapper = site.serve()
    wrapper.kill()
    site.until(lambda: not is_open(wrapper.port), 20, "the server has ended")
    site.until(lambda: not site.instances(), 30, "the registration has expired")


@pytest.mark.slow
def test_a_server_outlives_its_hub_registers_at_the_new_one_and_stops_without_one(site):
    wrapper = site.serve()
    before = site.request()
    site.hub.kill()
    site.says(wrapper, "cannot renew its registration")
    site.until(site.hub.start().answers, 40, "the hub serves")
    site.until(site.instances, 20, wrapper.log)
    assert site.request() == before
    site.hub.kill()
    wrapper.terminate()
    assert wrapper.wait(30) == 0
    assert "cannot deregister" in wrapper.log()


@pytest.mark.slow
def test_a_check_delays_the_registration_and_its_failure_is_reported(site):
    sick = site.folder / "sick"
    sick.touch()
    wrapper = site.start("--check", "/health")
    for _ in range(2):
        site.until((site.folder / "probed").exists, 30, wrapper.log)
        (site.folder / "probed").unlink()
    assert site.instances() == []
    sick.unlink()
    site.says(wrapper, "serving shop")
    sick.touch()
    site.says(wrapper, "unhealthy: HTTP GET")


@pytest.mark.slow
def test_a_port_or_a_name_that_is_taken_is_refused_and_its_holder_stays(site):
    first = site.serve("--name", "shop-1")
    same_port, same_name = site.start(port=first.port, program=("touch", "ran")), site.start("--name", "shop-1")
    assert (same_port.wait(30), same_name.wait(30)) == (1, 1)
    assert f"127.0.0.1:{first.port} is in use" in same_port.log()
    assert not (site.folder / "ran").exists()
    assert not is_open(same_name.port)
    assert site.request()["port"] == first.port


@pytest.mark.slow
def test_a_second_signal_kills_a_server_that_never_listened_and_ignores_sigterm(site):
    wrapper = site.start(program=("sh", "-c", "trap '' TERM; echo began >&2; sleep 50"))
    site.says(wrapper, "began")
    wrapper.terminate()
    site.says(wrapper, "draining")
    wrapper.terminate()
    assert wrapper.wait(20) == 137


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", ["--check /up", "--port 1 --check up", "--port 1 --host a:1", "--port 1 --bytes", "--tag version"]
)
def test_a_wrong_option_is_named(tools, options):
    code, _, err = tools.mpreg("serve", "shop", "--hub", "no-port", *options.split(), "--", "true")
    assert code == 2
    assert options.removeprefix("--port 1 ").split()[0] in err


@pytest.mark.slow
def test_the_weight_and_the_limits_are_registered(site):
    site.serve("--capacity", "2", "--concurrency", "5", "--streams", "3")
    assert [(it["capacity"], it["concurrency"], it["streams"]) for it in site.instances()] == [(2, 5, 3)]
