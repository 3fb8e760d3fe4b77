"""A hub of 0.3.0 refuses a binding, and routes messages to a bound queue of another pool."""

import pytest
from release_hubs import Hub
from releases import HEAD, install

from mpreg_client import WrongVersionError
from mpreg_client.sync import Client

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]


def test_an_older_hub_refuses_a_binding_and_routes_to_that_of_another_pool(tmp_path_factory):
    old = install("2ff06b13", tmp_path_factory.mktemp("old"))
    with Hub(tmp_path_factory.mktemp("top"), "top") as top, Hub(tmp_path_factory.mktemp("eu"), "eu", "regional") as eu:
        eu.config["node"]["parent_hub"] = "top"
        eu.knows(top)
        for hub, release in ((top, old), (eu, HEAD)):
            hub.start(release)
            hub.wait()
        eu.wait_for_quorum()
        eu.wait_for_quorum("region")
        with Client(top.routing) as at_old, Client(eu.routing) as at_new:
            for client in (at_old, at_new):
                with pytest.raises(WrongVersionError, match=r"too old (to|for) bind"):
                    client.queue("billing").bind("orders.#")
            at_new.queue("billing", scope="region").bind("orders.#")
            at_old.publish("orders.paid", 0)
            at_old.publish("orders.paid", 7, at_least_once=True)
            job = next(at_new.queue("billing", scope="region").work())
            assert (job.topic, job.payload) == ("orders.paid", 7)
            job.ack()
