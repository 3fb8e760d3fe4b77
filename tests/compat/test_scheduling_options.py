"""Priorities, `wait_for_ready` and reported load, between real hubs of which one runs 0.3.0."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from release_hubs import Hub, until
from releases import HEAD, install

from mpreg_client.sync import Client
from mpreg_core import RequestTimeoutError

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def at(tmp_path_factory):
    releases = {"old": install("2ff06b13", tmp_path_factory.mktemp("release")), "new": HEAD}
    hubs = {name: Hub(tmp_path_factory.mktemp(name), name) for name in releases}
    hubs["new"].knows(hubs["old"])
    with ExitStack() as stack:
        for name, hub in hubs.items():
            stack.enter_context(hub).start(releases[name])
            hub.wait()
        yield {name: stack.enter_context(Client(hub.routing)) for name, hub in hubs.items()}


@pytest.mark.parametrize(("caller", "server"), [("old", "new"), ("new", "old")])
def test_a_request_waits_at_either_hub_and_the_older_one_drops_the_rest(at, caller, server):
    service = f"at-{server}"
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(at[caller].request, service, None, priority=3, wait_for_ready=True, timeout=30)
        with pytest.raises(RequestTimeoutError, match="no route before the deadline") as raised:
            at[caller].request(service, None, wait_for_ready=True, timeout=2.5)
        assert raised.value.definite
        at[server].serve(service, lambda request: request.priority)
        at[server].report_load(service, {"queue": 1})
        assert waiting.result().payload == 0
    expected = {"queue": 1} if server == "new" else {}
    until(lambda: at["new"].services(service)[0].instances[0].reported_load == expected, "the load is listed")
    assert at[caller].request(service, None).payload == 0
