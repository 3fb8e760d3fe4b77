"""A bound queue between real hubs, with the commands of an operator."""

import json
import signal

import pytest
from release_hubs import Hub, until
from releases import HEAD

from mpreg_client import NoReceiversError
from mpreg_client.sync import Client

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(240)]


def test_a_message_waits_for_the_killed_hub_of_its_queue(tmp_path_factory):
    with Hub(tmp_path_factory.mktemp("top"), "top") as top, Hub(tmp_path_factory.mktemp("eu"), "eu", "regional") as eu:

        def mpreg(*words, output="table"):
            return HEAD.run(HEAD.mpreg, "queues", *words, "--api", eu.api, "--output", output)

        eu.config["node"]["parent_hub"] = "top"
        eu.knows(top)
        for hub in (top, eu):
            hub.start(HEAD)
            hub.wait()
        eu.wait_for_quorum()
        eu.wait_for_quorum("region")
        with Client(eu.routing) as consumer:
            consumer.queue("billing", scope="region").bind("orders.#")
        assert "orders.#" in mpreg()
        for hub in (eu, top):
            hub.stop(signal.SIGKILL)
        top.start(HEAD)
        top.wait()
        with Client(top.routing) as publisher:
            publisher.publish("orders.paid", {"id": 7}, at_least_once=True)
            eu.start(HEAD)
            eu.wait()
            fetch = "POST", "/api/queues/billing/fetch", {"scope": "region"}
            (job,) = until(lambda: eu.call(*fetch)[1].get("jobs"), "the message is a job")
            assert (job["topic"], job["payload"]) == ("orders.paid", {"id": 7})
            eu.wait_for_quorum()
            assert "orders.# (regional:eu)" in mpreg("unbind", "billing", "orders.#")
            elsewhere = "queues", "unbind", "billing", "orders.#", "--api", top.api, "--output", "table"
            assert "in the pools that this node uses" in HEAD.run(HEAD.mpreg, *elsewhere)
            unbound = mpreg("unbind", "billing", "orders.#", "--scope", "region", output="json")
            assert json.loads(unbound) == {"removed": True, "bindings": []}
            with pytest.raises(NoReceiversError):
                until(lambda: publisher.publish("orders.paid", 8, at_least_once=True) and False, "no receivers")
