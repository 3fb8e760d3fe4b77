"""The tickets and slots that a node keeps for its proxies, with the test as the hub that has the instance."""

import pytest
from played import ME
from played_requests import RequestHub

from mpreg_client.wire.frames import ClientRequest, RequestEnvelope
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.lifecycle.attempt import Attempt
from mpreg_node.features.requests.lifecycle.frames import FlowKey, RequestFrame
from mpreg_node.features.requests.proxies.attempts import ProxyAttempt
from mpreg_node.features.requests.proxies.loans import TRUSTED_NS
from mpreg_node.features.requests.proxies.messages import FAR_MS, Picked, Report, Ticket
from mpreg_node.features.requests.proxies.picks import Pick
from mpreg_node.features.requests.proxies.tickets import WARM_NS, WARM_TICKETS

RTT_MS = 100
ROUTE = RequestFrame.of("gateway", FlowKey("pay"), RequestEnvelope(b"", 0), ("l-us-1",), hops_left=6)


class Borrower(RequestHub):
    """`reports` and `picks` are what it has sent to other hubs. Reports arrive while it `is_heard`."""

    def __init__(self, federation):
        super().__init__(federation)
        parts, self.reports, self.picks, self.is_heard = self.core.proxies.parts, [], [], True
        self.loans, self.tickets = parts.loans, parts.tickets
        parts.hubs.report, parts.hubs.pick = self._report, self._pick

    def _pick(self, hub, call, then):
        self.picks.append((call, then))
        return ""

    def _report(self, node, report, then=None):
        self.reports.append(report)
        if then is not None:
            then(self.is_heard)

    def now(self, act):
        found = []
        self.does(lambda _: found.append(act()))
        return found[0]

    def borrows(self, lending="kept"):
        return self.now(lambda: self.loans.add(ticket(leases=(("far", "slot"),), lending=lending), "flow"))

    def keeps(self, lending="kept", keep_alive_ms=0):
        loan = self.borrows(lending)
        self.now(lambda: self.loans.release(loan, keep_alive_ms, may_keep=True))
        return loan

    def takes(self, wanted=None, flow="flow"):
        return self.now(lambda: self.loans.take("pay", wanted, flow))

    def has_returned(self, within_ms=RTT_MS // 2):
        self.passes(within_ms)
        return any("slot" in it.ended for it in self.reports)


def ticket(key="app", rtt_ms=RTT_MS, **more):
    return Ticket("pay", key, "http://app", "far", rtt_ms=rtt_ms, **more)


@pytest.fixture
def node(federation):
    return Borrower(federation)


def test_a_spare_slot_goes_to_one_request_of_its_flow_or_for_its_instance(node):
    loan = node.keeps()
    assert node.takes(ticket("other"), "another flow") is None
    assert (node.takes(), node.takes()) == (loan, None)
    assert not node.has_returned(10 * RTT_MS), "it is in use"
    node.now(lambda: node.loans.release(loan, may_keep=True))
    assert node.takes(ticket(), "another flow") is loan


@pytest.mark.parametrize(("lending", "kept_ms"), [("kept", 2 * RTT_MS), ("idle", 2000)])
def test_a_spare_slot_is_returned_after_two_round_trips_unless_it_may_stay_idle(node, lending, kept_ms):
    node.keeps(lending, keep_alive_ms=2000)
    assert (node.has_returned(kept_ms - 1), node.has_returned(), node.takes()) == (False, True, None)


def test_a_slot_that_is_lent_for_one_request_is_returned_with_it(node):
    node.keeps("once")
    assert (node.takes(), node.has_returned()) == (None, True)


def test_a_recalled_slot_is_returned_at_once_if_it_is_spare(node):
    node.keeps()
    node.now(lambda: node.loans.on_recall("far", ["unknown", "slot"]))
    assert (node.takes(), node.has_returned()) == (None, True)


def test_a_recalled_slot_in_use_is_returned_with_its_request(node):
    loan = node.borrows()
    node.now(lambda: node.loans.on_recall("far", ["slot"]))
    assert not node.has_returned()
    node.now(lambda: node.loans.release(loan, may_keep=True))
    assert (node.takes(), node.has_returned()) == (None, True)


@pytest.mark.parametrize("is_heard", [True, False])
def test_a_spare_slot_is_used_only_while_its_renewals_arrive(node, is_heard):
    node.is_heard = is_heard
    loan = node.keeps("idle", keep_alive_ms=60_000)
    node.passes(TRUSTED_NS // NS_PER_MS + 1)
    assert node.takes() is (loan if is_heard else None)


def test_a_hub_recalls_a_kept_slot_that_it_does_not_know(node):
    node.now(lambda: node.core.proxies.leases.on_report("a", "gateway", Report(kept=["forgotten"])))
    node.passes(1)
    assert node.reports == [Report(recalled=["forgotten"])]


@pytest.mark.parametrize(("rtt_ms", "counts"), [(FAR_MS, [1, WARM_TICKETS]), (FAR_MS - 1, [1])])
def test_only_from_a_far_hub_it_fetches_tickets_for_the_next_request_and_not_for_ever(node, rtt_ms, counts):
    stock, got = node.now(lambda: node.tickets.stock(Pick("pay", "far", True, to="far", route=ROUTE), ())), []
    assert node.now(lambda: node.tickets.take(stock)) is None
    stock.waiting[lambda picked: got.extend(picked.tickets)] = None
    node.now(lambda: node.picks[0][1](Picked([ticket(rtt_ms=rtt_ms)])))
    assert (got, [call.count for call, _ in node.picks]) == ([ticket(rtt_ms=rtt_ms)], counts)
    node.passes(WARM_NS // NS_PER_MS)
    for _, then in node.picks[1:]:
        node.now(lambda then=then: then(Picked([ticket(rtt_ms=rtt_ms)])))
    node.passes(5000)
    assert len(node.picks) == len(counts)


def test_the_head_of_a_response_frees_a_slot_at_its_instance_and_not_at_the_hub_between(node):
    breakers = node.core.requests.locator.planner.breakers
    node.ends(*node.says(ME, ClientRequest(1, "pay", b"1", 1000))[0])
    hub = breakers.find("pay", "a")
    instance = node.now(lambda: node.core.proxies.parts.instances.use("pay", "app", 4, 0))
    attempt = ProxyAttempt(node.core.requests.parts.attempts, Attempt("id", node.now_ns, hub, to="a"), None)
    node.now(lambda: (attempt.near.begin(), attempt.reach(instance, breakers, 1000), attempt.on_head()))
    assert (instance.active, hub.active) == (0, 1)
    node.now(attempt.on_body)
    assert (instance.streaming, hub.streaming) == (1, 1)


def test_a_slot_that_comes_after_its_request_has_ended_is_returned(node):
    given = ("gateway", "elsewhere", "caller", 5000, 5000, 0, b"", None, False, False, False, 0)
    call = node.now(lambda: node.core.proxies.open(*given))
    node.now(lambda: node.picks[0][1](Picked([ticket(needs_lease=True)])))
    (answer,) = [then for claim, then in node.picks if claim.wants_lease]
    node.now(lambda: node.core.proxies.end(call.request.id, None, "", None, 0))
    node.now(lambda: answer(Picked([ticket(leases=(("far", "slot"),))])))
    assert (call.outcome, node.has_returned()) == (None, True)
