"""Three regions with up to 150 ms of round trip between them: hubs die one after the other while clients ask on.

Each cluster serves a service of its own and asks for all others'; what became of every request is written down. What
must hold: no handler runs twice for one request, no way is longer than six hops, and after the loss of any hub every
service that lives is reached by everybody again. The benchmark also bounds that time, and checks each deadline.
"""

import itertools
import signal
import threading
import time
from contextlib import contextmanager

import pytest
from network_hosts import ApiInside, regions_of
from slow_switch import Way

pytestmark = [pytest.mark.integration, pytest.mark.namespaces, pytest.mark.slow, pytest.mark.timeout(240)]

GLOBAL = "global-hub"
REGIONS = ("us-east", "eu-west", "ap-south")
ONE_WAY_MS = {("us-east", "eu-west"): 20, ("eu-west", "ap-south"): 60, ("us-east", "ap-south"): 75}
TIMEOUT_S = 2.0
PATIENT_S = 10.0
"""The timeout if no request may fail. A lost request times out however long it waits, and a slow one does not."""

LATE_S = 1.0
"""What the machine may add to a deadline: sixteen nodes share its two processors."""

HOPS_MOST = 6
"""One more than usual: over the global hub, until the news of a move has come across the ocean."""

AGAIN_S = 5.0
SHARE_LEAST = 95.0
DRAINED = ("us-east-1", "eu-west-hub")
LOST = (GLOBAL, "us-east-hub", "ap-south-2")


def places(tools):
    yield tools.Place(GLOBAL, "global", REGIONS[0])
    for region in REGIONS:
        yield tools.Place(f"{region}-hub", "regional", region, GLOBAL)
        for number in (1, 2):
            yield tools.Place(f"{region}-{number}", "local", region, f"{region}-hub")
            yield tools.Place(f"{region}-c{number}", "cluster", region, f"{region}-{number}")


class Record:
    """The outcomes of all clients. `last_good` is when a pair (who asks, whose service) last got its answer."""

    def __init__(self, timeout_s):
        self.timeout_s = timeout_s
        self.slowest_s = 0.0
        self._lock = threading.Lock()
        self.total = 0
        self.failures = []
        self.late = []
        self.longest = []
        self.twice = []
        self.last_good = {}

    def add(self, pair, took_s, status, answer):
        with self._lock:
            self.total += 1
            self.slowest_s = max(self.slowest_s, took_s)
            if took_s > self.timeout_s + LATE_S:
                self.late.append((pair, took_s))
            if status != 200:
                error = answer["error"]
                self.failures.append((pair, error["code"], f"{error['where']}: {error['message']}"))
                return
            self.last_good[pair] = time.monotonic()
            self.longest = max(self.longest, answer["path"], key=len)
            if answer["payload"]["runs"] != 1:
                self.twice.append((pair, answer))

    def answered_since(self, moment_s):
        """The pairs that were answered after a moment."""
        return {pair for pair, at_s in list(self.last_good.items()) if at_s > moment_s}


class Client(threading.Thread):
    """Asks for each service in turn at one node, without a pause."""

    def __init__(self, node, services, record):
        super().__init__(name=f"client-{node.id}", daemon=True)
        self._node = node
        self._services = services
        self._record = record
        self.stop = threading.Event()

    def run(self):
        for service in itertools.cycle(self._services):
            if self.stop.is_set():
                return
            body = {"service": f"of-{service}", "payload": 1, "timeout": self._record.timeout_s, "idempotent": True}
            begun = time.monotonic()
            status, answer = self._node.ask("POST", "/api/requests", body)
            self._record.add((self._node.id, service), time.monotonic() - begun, status, answer)


@pytest.fixture(scope="module")
def federation(module_tools, tmp_path_factory):
    tools, folder = module_tools, tmp_path_factory.mktemp("oceans")
    all_places = tuple(places(tools))
    regions = {region: [place.id for place in all_places if place.region == region] for region in REGIONS}
    with regions_of(regions, Way()) as hosts:
        for pair, delay_ms in ONE_WAY_MS.items():
            hosts.set_link(*pair, Way(delay_ms))
        made = tools.Federation(all_places)
        for node, tier, region, parent in all_places:
            config = tools.guide_config(node, tier, region, parent, security=tools.keys)
            command = "serving_node" if tier == "cluster" else "mpreg run"
            inside = {"namespace": hosts.of[node], "api": ApiInside(hosts.of[node])}
            made.nodes[node] = tools.node(folder, config, command=command, **inside)
        print(f"complete {made.start_all():.2f} s after the last node served")
        yield made
        tools.close()


@contextmanager
def clients_of(federation, record, until):
    """A client at each cluster while the body runs, which begins when each service has made itself known everywhere."""
    clusters = federation.tier("cluster")
    clients = [Client(node, [each.id for each in clusters], record) for node in clusters]
    pairs = {(one.id, other.id) for one in clusters for other in clusters}
    for client in clients:
        client.start()
    try:
        until(lambda: not pairs - record.answered_since(0), 30, lambda: record.failures[-5:])
        print(f"{record.total} requests before the first loss")
        record.failures[:], record.total = (), 0
        yield pairs
    finally:
        for client in clients:
            client.stop.set()
        for client in clients:
            client.join(30)


def back(federation, name, until):
    """Start a node that ended, and wait until all is as it was."""
    federation[name].start()
    until(federation[name].answers, 40, f"{name} serves")
    federation.until_whole()


@pytest.mark.parametrize("is_timed", [False, pytest.param(True, marks=pytest.mark.bench)], ids=["untimed", "timed"])
def test_every_service_is_reached_again_after_the_loss_of_any_hub(federation, module_tools, is_timed):
    until, record = module_tools.until, Record(TIMEOUT_S)
    with clients_of(federation, record, until) as pairs:

        def all_answered(since):
            until(lambda: not pairs - record.answered_since(since), 30, lambda: record.failures[-5:])
            return time.monotonic() - since

        for name in LOST:
            begun, before = time.monotonic(), len(record.failures)
            federation[name].kill()
            again_s = all_answered(begun)
            failed = len(record.failures) - before
            print(f"without {name} all were answered again after {again_s:.2f} s, {failed} failed")
            back(federation, name, until)
            all_answered(time.monotonic())
            assert again_s < AGAIN_S or not is_timed
    done = record.total - len(record.failures)
    share = 100 * done / record.total
    way = " ".join(record.longest)
    print(f"{done} of {record.total} requests answered, {share:.2f} %; the longest way was {way}")
    assert record.twice == []
    assert len(record.longest) - 1 <= HOPS_MOST
    if is_timed:
        assert record.late == []
        assert share > SHARE_LEAST  # a request that a hub had in its hands when it died is lost


def test_a_drained_hub_costs_no_request(federation, module_tools):
    record = Record(PATIENT_S)
    with clients_of(federation, record, module_tools.until) as pairs:
        for name in DRAINED:
            assert federation[name].ask("POST", "/admin/drain")[0] == 202
            begun = time.monotonic()
            module_tools.until(lambda begun=begun: not pairs - record.answered_since(begun), 30, "all are answered")
            federation[name].signal(signal.SIGTERM)
            assert federation[name].ended(10) == 0
            back(federation, name, module_tools.until)
    answered = record.total - len(record.failures)
    print(f"{answered} of {record.total} requests answered, in {record.slowest_s:.2f} s at most")
    assert (record.failures, record.late, record.twice) == ([], [], [])
