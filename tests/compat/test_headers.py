"""Hubs and programs of 0.2.0 know no headers. A call with headers fails there, and one with only baggage works."""

from contextlib import ExitStack, suppress
from pathlib import Path
from subprocess import PIPE

import pytest
from release_hubs import Hub, until
from releases import HEAD, install

from mpreg_client import NoReceiversError, NoRouteError, Response, WrongVersionError
from mpreg_client.sync import Client

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]

TENANT, BAGGAGE = {"tenant": "a"}, {"baggage": "a=1"}
SHAPE = (("top", "global", None), ("new", "regional", "top"), ("old", "regional", "top"), ("below", "local", "old"))


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return install("b37f0c74", tmp_path_factory.mktemp("old"))


@pytest.fixture(scope="module")
def hubs(old, tmp_path_factory):
    with ExitStack() as stack:
        made = {}
        for name, tier, parent in (*SHAPE, ("far", "local", "new")):
            hub = made[name] = Hub(tmp_path_factory.mktemp(name), name, tier)
            hub.config["node"] |= {"region": "eu" if name in ("old", "below") else "us", "parent_hub": parent}
            if parent:
                hub.knows(made[parent])
            stack.enter_context(hub).start(old if name == "old" else HEAD)
            hub.wait()
        yield made


def once_routed(call):
    def attempt():
        with suppress(NoRouteError, NoReceiversError):
            return call()

    return until(attempt, "a route")


def has_reported(hub):
    return any('"WIRE_VERSION"' in line and float(line.split()[-1]) for line in hub.scrape().splitlines())


@pytest.mark.parametrize(("source", "target"), [("old", "far"), ("far", "old"), ("far", "below"), ("below", "far")])
def test_a_request_or_a_reply_with_headers_fails_at_an_old_hub(hubs, source, target):
    name = f"{source}.{target}"
    with Client(hubs[source].routing) as caller, Client(hubs[target].routing) as server:
        server.serve(name, lambda request: Response(dict(request.headers), request.payload))
        assert once_routed(lambda: caller.request(name, {}, headers=BAGGAGE)).payload == {}
        with pytest.raises(WrongVersionError, match=r"old runs a release before 0\.3, which has no headers") as caught:
            caller.request(name, {}, headers=TENANT)
        assert caught.value.definite
        with pytest.raises(WrongVersionError, match="the handler has run and replied with headers") as caught:
            caller.request(name, TENANT)
        assert not caught.value.definite


def test_a_shortcut_to_an_old_hub_drops_no_headers(hubs):
    with Client(hubs["far"].routing) as caller, Client(hubs["old"].routing) as server:
        server.serve("steady", lambda request: None)
        once_routed(lambda: caller.request("steady", None))
        until(lambda: any("new" not in caller.request("steady", None).path for _ in range(50)), "a shortcut")
        with pytest.raises(WrongVersionError):
            caller.request("steady", None, headers=TENANT)


def test_a_message_is_refused_before_an_old_hub_or_else_reported(hubs):
    with Client(hubs["below"].routing) as subscriber, subscriber.subscribe("a") as messages:
        for source in ("old", "new"):
            with Client(hubs[source].routing) as publisher:
                once_routed(lambda: publisher.publish("a", 1, at_least_once=True, headers=BAGGAGE))
                assert next(messages).payload == 1
                with pytest.raises(WrongVersionError, match="old runs a release"):
                    publisher.publish("a", 2, headers=TENANT)
        assert not has_reported(hubs["new"])
        with Client(hubs["far"].routing) as publisher:
            once_routed(lambda: publisher.publish("a", 3, at_least_once=True, headers=TENANT))
        assert next(messages).payload == 3
        until(lambda: has_reported(hubs["new"]), "the report")


def test_an_old_program_gets_no_request_with_headers(hubs, old):
    address, program = hubs["top"].routing, Path(__file__).parent / "probes/old_server.py"
    with Client(address, name="new-server") as client:
        client.serve("stamped", lambda request: Response("hello", TENANT))
        with old.start(old.python, program, address, stdin=PIPE, stdout=PIPE) as process:
            assert process.stdout.readline() == "hello\n"
            client.publish("news", 7, headers=TENANT)
            assert process.stdout.readline() == "7\n"
            until(lambda: has_reported(hubs["top"]), "the report")
            assert client.request("echo", 1, headers=BAGGAGE).instance == "old-server"
            with pytest.raises(WrongVersionError, match="the instance old-server runs a release"):
                client.request("echo", 1, headers=TENANT)
            client.serve("echo", lambda request: request.payload)
            assert {client.request("echo", 1, headers=TENANT).instance for _ in range(20)} == {"new-server"}
