"""Hubs and workers of 0.2.0 know neither the headers nor the delays of jobs. Neither is dropped in silence."""

import pytest
from release_hubs import Hub, until
from releases import HEAD, install

from mpreg_client.sync import Client
from mpreg_core.errors import WrongVersionError

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]

WORKER = """
import sys
from mpreg_client import MpregError, sync
try:
    for job in sync.Client(sys.argv[1]).queue("tenants").work(until_empty=True):
        print(job.payload)
        job.ack()
except MpregError as error:
    print(error)
"""


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return install("b37f0c74", tmp_path_factory.mktemp("old"))


def test_an_older_hub_or_replica_refuses_headers_and_delays(old, tmp_path_factory):
    with Hub(tmp_path_factory.mktemp("top"), "top") as top, Hub(tmp_path_factory.mktemp("eu"), "eu", "regional") as eu:
        eu.config["node"]["parent_hub"] = "top"
        eu.knows(top)
        for hub, release in ((top, old), (eu, HEAD)):
            hub.start(release)
            hub.wait()
        eu.wait_for_quorum()
        for hub in (top, eu):
            with Client(hub.routing) as client:
                for how in ({"headers": {"tenant": "acme"}}, {"delay": 5}):
                    with pytest.raises(WrongVersionError, match="too old for jobs with headers or a delay"):
                        client.queue("mail").put("refused", **how)
                client.queue("mail").put("kept", id="7", headers={"baggage": "a=b"})
        with Client(top.routing) as client:
            for job in client.queue("mail").work(attempts=1, until_empty=True):
                job.nak(reason="no route")
            until(lambda: eu.must("POST", "/api/queues/mail/requeue", {})["count"], "the dead letter is requeued")
            assert [job.payload for job in client.queue("mail").work(until_empty=True)] == ["kept"]


def test_an_older_worker_is_refused_a_job_with_headers(old, new_hub):
    with Client(new_hub.routing) as client:
        client.queue("tenants").put("traced", headers={"baggage": "a=b"})
        client.queue("tenants").put("of acme", headers={"tenant": "acme"})
        done, refusal = old.run(old.python, "-c", WORKER, new_hub.routing).splitlines()
        assert (done, "has headers: update this worker" in refusal) == ("traced", True)
        job = next(client.queue("tenants").work())
        assert (job.attempt, job.headers) == (1, {"tenant": "acme"})
        job.ack()
