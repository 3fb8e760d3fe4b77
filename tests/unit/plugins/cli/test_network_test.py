"""`mpreg network-test`: the way to a node, seen by somebody who is no member."""

import json
import socket
import threading
from contextlib import contextmanager
from functools import partial

import anyio
import pytest
from certificates import files
from real_nodes import node, plugins

__all__ = ["files", "node", "plugins"]


@pytest.fixture
def ports(cli, api):
    """The ports of the node `hub`."""
    members = json.loads(cli("members", "--api", api).stdout)["members"]
    return next(member["ports"] for member in members if member["id"] == "hub")


@pytest.mark.slow
def test_it_finds_out_which_node_listens_and_reaches_all_its_planes(cli, ports):
    for plane in ("gossip", "membership"):
        result = cli("network-test", "--target", f"127.0.0.1:{ports[plane]}")
        assert result.exit_code == 0, result.stderr
        found = json.loads(result.stdout)
        assert (found["node"]["id"], found["node"]["hub_tier"], found["wire"], found["tls"]) == (
            "hub",
            "local",
            1,
            None,
        )
        assert {each["plane"]: each["port"] for each in found["planes"]} == {
            name: ports[name] for name in ("gossip", "membership", "consensus", "routing")
        }
        assert all(each["reachable"] and 0 < each["round_trip_ms"] < 1000 for each in found["planes"])
        assert [each["udp"] for each in found["planes"]] == [True, True, True, None]
        assert [each["speaks"] for each in found["planes"] if each["plane"] == "membership"] == ["swim/1"]


@pytest.mark.slow
def test_a_person_gets_a_table(cli, ports):
    shown = cli("network-test", "--target", f"127.0.0.1:{ports['gossip']}", "--output", "table").stdout
    assert "wire version  1" in shown
    assert "ROUND TRIP" in shown


@pytest.mark.slow
def test_an_http_port_is_told_apart(cli, api):
    result = cli("network-test", "--target", api.removeprefix("http://"))
    assert result.exit_code == 1
    assert "an HTTP server listens there: use the node's gossip or membership port" in result.stdout


@contextmanager
def listening(answer):
    """A port of a stranger, who answers so; None: not at all."""
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve():
            connections = []
            try:
                while True:
                    connections.append(server.accept()[0])
                    if answer is not None:
                        connections[-1].sendall(answer)
            except OSError:
                for connection in connections:
                    connection.close()

        thread = threading.Thread(target=serve)
        thread.start()
        yield f"127.0.0.1:{server.getsockname()[1]}"
        server.shutdown(socket.SHUT_RDWR)
        thread.join()


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("answer", "problem"),
    [(b"SSH-2.0-x\r\n", "its response is not that of an mpreg node"), (None, "no mpreg node responds there")],
)
def test_a_stranger_is_told_apart(cli, answer, problem):
    with listening(answer) as target:
        result = cli("network-test", "--target", target, "--timeout", "0.3")
    assert (result.exit_code, problem in result.stdout) == (1, True)


def test_a_port_without_a_listener_ends_with_3(cli):
    with socket.create_server(("127.0.0.1", 0)) as server:
        target = f"127.0.0.1:{server.getsockname()[1]}"
    result = cli("network-test", "--target", target)
    assert (result.exit_code, result.stderr) == (3, f"mpreg: cannot reach {target}: connection refused\n")


@pytest.mark.slow
@pytest.mark.parametrize("target", ["host", "host:", ":8081", "host:0", "host:http"])
def test_a_target_is_a_host_and_a_port(cli, target):
    result = cli("network-test", "--target", target)
    assert (result.exit_code, "expected HOST:PORT" in result.stderr) == (2, True)


def test_a_node_with_tls_answers_those_who_show_a_certificate(cli, node, files):
    results = []

    async def run():
        runner = node("hub", "global", "eu", security=files.security())
        async with runner:
            target = f"127.0.0.1:{runner.endpoints['membership'].port}"
            cert, key = files.node("probe")
            with_cert = ("--cert-file", cert, "--key-file", key, "--ca-file", files.ca)
            for options in ((), with_cert):
                call = lambda options=options: cli("network-test", "--target", target, *options)  # noqa: E731
                results.append(await anyio.to_thread.run_sync(call))

    anyio.run(run)
    stranger, member = (json.loads(result.stdout) for result in results)
    assert (stranger["tls"], stranger["node"], results[0].exit_code) == ("TLSv1.3", None, 1)
    assert "pass --config, or --cert-file and --key-file" in stranger["problem"]
    assert (member["tls"], member["node"]["id"], results[1].exit_code) == ("TLSv1.3", "hub", 0)


@pytest.mark.slow
def test_a_node_with_keys_answers_those_who_have_them(cli, node, tmp_path):
    security = {"gossip_keys": ["a" * 43 + "="]}
    config = tmp_path / "other.yaml"
    config.write_text(json.dumps({"node": {"id": "other"}, "security": security}))
    results = []

    async def run():
        async with (runner := node("hub", "global", "eu", security=security)):
            for options in ((), ("--config", str(config))):
                call = partial(cli, "network-test", "--target", str(runner.endpoints["gossip"]), *options)
                results.append(json.loads((await anyio.to_thread.run_sync(call)).stdout))

    anyio.run(run)
    stranger, member = results
    assert (stranger["node"], member["node"]["id"]) == (None, "hub")


@pytest.mark.slow
def test_it_reads_the_variables_of_other_commands(cli, node, files, tmp_path, monkeypatch):
    async def run():
        async with (runner := node("hub", "global", "eu", security=files.security())):
            call = partial(cli, "network-test", "--target", str(runner.endpoints["gossip"]))
            return json.loads((await anyio.to_thread.run_sync(call)).stdout)

    for name, file in zip(("CA", "CERT", "KEY"), (files.ca, *files.node("probe")), strict=True):
        monkeypatch.setenv(f"MPREG_{name}_FILE", file)
    assert anyio.run(run)["node"]["id"] == "hub"
    monkeypatch.setenv("MPREG_CRL_FILE", str(files.revoked(tmp_path, "hub")))
    assert "give this one a new certificate" in anyio.run(run)["problem"]
