"""A test that enters a network namespace leaves nothing there that a later test would use."""

import os

import pytest
import trio
from namespaces import inside
from network_hosts import network_of


def namespace():
    return os.readlink("/proc/thread-self/ns/net")


@pytest.mark.integration
@pytest.mark.namespaces
def test_a_worker_thread_of_trio_is_in_the_namespace_of_its_caller():
    def of_worker():
        return trio.run(trio.to_thread.run_sync, namespace)

    home = of_worker()
    with network_of(["host"]) as hosts, inside(hosts.of["host"]):
        assert of_worker() == namespace() != home
    assert of_worker() == namespace() == home
