"""Clients and a hub of 0.2.0, which know no concurrency limits, work beside new ones under overload."""

import signal
import subprocess
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import product
from pathlib import Path

import pytest
from applications import Application
from release_hubs import Hub, until
from releases import HEAD, install

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]

PROGRAM = Path(__file__).with_name("probes") / "overload_program.py"
AGES = ("old", "new")


class Mixed:
    """A global hub of the head, and below it an old and a new regional hub of one region."""

    def __init__(self, stack, folder, old, probe):
        self._probe, self._installed = probe, {"old": old, "new": HEAD}
        top = Hub(folder, "top")
        self.hubs = {"top": top} | {age: Hub(folder, age, "regional") for age in AGES}
        for name, hub in self.hubs.items():
            hub.config["node"]["data_dir"] += f"-{name}"
            if hub is not top:
                hub.config["node"]["parent_hub"] = top.name
                hub.knows(top)
            stack.enter_context(hub).start(self._installed.get(name, HEAD))
        for hub in self.hubs.values():
            hub.wait()

    def burst(self, caller, hub, service, count=1, payload=None, timeout=30):
        given = [self.hubs[hub].routing, service, payload, count, timeout]
        return self._probe(self._installed[caller], PROGRAM.stem, given)

    def until_served(self, service, at=AGES, payload=None):
        def is_served():
            return all(codes(self.burst("new", hub, service, 1, payload)) == {"ok"} for hub in at)

        until(is_served, f"{service} is served")

    @contextmanager
    def serving(self, server, hub, service):
        """Run an instance with two workers. A new one declares them as its concurrency."""
        it, limit = self._installed[server], [2] if server == "new" else []
        with it.start(it.python, PROGRAM, "serve", self.hubs[hub].routing, service, *limit, stdin=subprocess.PIPE):
            self.until_served(service)
            yield

    def register(self, application, **more):
        name = application.name
        cluster = {"id": name, "services": [name], "endpoints": [application.url], "concurrency": 2}
        self.hubs["new"].must("POST", "/api/registry/clusters", cluster | more)
        self.until_served(application.name)


def codes(outcomes):
    return {it["code"] for it in outcomes}


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return install("b37f0c74", tmp_path_factory.mktemp("old"))


@pytest.fixture(scope="module")
def mixed(tmp_path_factory, old, probe):
    with ExitStack() as stack:
        yield Mixed(stack, tmp_path_factory.mktemp("mixed"), old, probe)


@pytest.mark.parametrize(("server", "hub"), [*product(AGES, AGES)])
def test_an_overloaded_instance_keeps_its_limit_and_recovers(mixed, server, hub):
    service = f"{server}-at-{hub}"

    def overload(caller, at):
        """Check a burst, and return False if a new instance's burst had no refusal to check.

        A queue refuses a request just before its deadline. On a busy machine, the caller's timeout may come first.
        """
        outcomes = mixed.burst(caller, at, service, 150, timeout=1.5)
        assert {"ok"} < codes(outcomes) <= {"ok", "overloaded", "timeout"}
        if server == "new":
            assert max(it.get("payload", 0) for it in outcomes) == 2
            assert all(it["definite"] for it in outcomes if it["code"] == "overloaded")
        mixed.until_served(service, [at])
        return server == "old" or "overloaded" in codes(outcomes)

    with mixed.serving(server, hub, service):
        for caller, at in (("old", "new"), ("new", "old")):
            until(partial(overload, caller, at), f"the {caller} caller at the {at} hub is refused as overloaded")
        until(lambda: codes(mixed.burst("old", "old", service, 10)) == {"ok"}, "a small burst is served")


@pytest.mark.parametrize(("hub", "other"), [AGES, AGES[::-1]])
def test_a_decline_is_definite_and_moves_on_to_an_old_instance(mixed, hub, other):
    service = f"declines-at-{hub}"
    with mixed.serving("new", hub, service):
        for way in product(AGES, AGES):
            (outcome,) = mixed.burst(*way, service, payload="decline")
            assert outcome["definite"]
            # an old hub tries its parent next, and reports the last refusal
            assert outcome["code"] in (("overloaded", "no_route") if hub == "old" else ("overloaded",))
        with mixed.serving("old", other, service):
            mixed.until_served(service, payload="decline")
            for way in product(AGES, AGES):
                assert codes(mixed.burst(*way, service, 4, "decline")) == {"ok"}


@pytest.mark.parametrize(("status", "code"), [(404, "handler_failed"), (429, "overloaded")])
def test_a_4xx_passes_old_hubs_and_clients(mixed, status, code):
    with Application(f"web-{status}") as application:
        mixed.register(application, ttl=300)
        application.status = status
        for caller, hub in product(AGES, AGES):
            application.calls.clear()
            (outcome,) = mixed.burst(caller, hub, application.name)
            assert outcome["code"] == (code if caller == hub == "new" else "handler_failed")
            assert len(application.calls) == 1
            assert outcome["status"] == (status if caller == "new" else None)


def test_an_old_hub_takes_over_a_registration_with_a_concurrency(old, probe, tmp_path):
    with ExitStack() as stack, Application("web") as application:
        mixed = Mixed(stack, tmp_path, old, probe)
        mixed.register(application, check=application.url)
        mixed.hubs["top"].stop(signal.SIGKILL)
        mixed.hubs["new"].stop()
        mixed.until_served("web", ["old"])
