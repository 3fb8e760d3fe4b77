"""With `fail_open`, unhealthy instances get requests while no other is left."""

import pytest
from proxied import proxied
from services import Services

from mpreg_core.errors import InvalidInputError

pytestmark = pytest.mark.slow

KEY = "mpreg.policy/pay"


@pytest.fixture
def pay(federation):
    pay = Services(federation)
    put(pay, KEY, {"fail_open": True})
    return pay


def put(pay, key, value, scope="federation"):
    pay.world.command("g", lambda core: core.replication.put(key, value, scope, None, None))
    pay.world.run(2)


def unhealthy(pay, *hubs):
    names = pay.place(*hubs, check="tcp://app:80", check_interval=1.0)
    for name in names:
        pay.world.nodes[pay.at[name]].checks[name] = "it responded with 503"
    pay.world.run(4)
    return names


@pytest.mark.parametrize("at", ["l-eu-1", "c-1", "l-us-1", "r-us", "g"])
def test_unhealthy_instances_share_the_requests_while_the_policy_says_so(pay, at):
    names = unhealthy(pay, "l-us-1", "l-us-1", "l-us-2", "r-us")
    assert pay.stream(at, 3) == pytest.approx(dict.fromkeys(names, 0.25), abs=0.04)
    assert pay.outcomes == {"ok": 300}
    put(pay, KEY, {"fail_open": False})
    assert not pay.stream(at, 0.1)


def test_a_healthy_instance_comes_first_if_the_failover_policy_allows_it(pay):
    near, other = unhealthy(pay, "l-us-1", "l-ap-1")
    (far,) = pay.place("l-eu-1")
    for at in ("c-1", "l-us-2"):
        assert pay.stream(at, 0.2) == {far: 1}
    for groups, expected in ((["local", "eu"], far), (["local"], near), (["ap", "us"], other), (["ap"], other)):
        put(pay, "mpreg.failover/pay", {"groups": [{it: 1} for it in groups]})
        for at in ("c-1", "l-us-2", "r-us"):
            assert pay.stream(at, 0.2) == {expected: 1}, (groups, at)


def test_lost_and_deregistered_instances_get_nothing(pay):
    pay.place("l-us-3", ttl=1.0)
    gone, left = unhealthy(pay, "l-us-1", "l-us-2")
    pay.world.command("l-us-1", lambda core: core.registrations.deregister(gone))
    assert pay.stream("r-us", 1) == {left: 1}


def test_an_instance_that_is_really_down_is_ejected(pay):
    down, _ = unhealthy(pay, "l-us-1", "l-us-2")
    pay.codes[down] = "unavailable"
    pay.stream("r-us", 1)
    assert pay.stream("r-us", 2)[down] < 0.03


def test_the_gateway_gets_a_ticket(pay):
    (name,) = unhealthy(pay, "l-us-1")
    call = proxied(pay, "l-eu-1")
    pay.world.run_until(lambda: call.outcome is not None, 5)
    assert call.outcome.key == name


def test_an_invalid_policy_is_refused(pay):
    for value in (True, None, [], {"fail_open": "yes"}, {"fail_open": 1}, {"failopen": True}):
        with pytest.raises(InvalidInputError, match="expected a service policy"):
            put(pay, KEY, value)
    with pytest.raises(InvalidInputError, match="expected scope federation"):
        put(pay, KEY, {"fail_open": True}, "pool")


def test_an_instance_in_maintenance_gets_nothing(pay):
    withdrawn, left = unhealthy(pay, "l-us-1", "l-us-1")
    pay.world.command("l-us-1", lambda core: core.registrations.maintenance(withdrawn, ""))
    assert pay.stream("r-us", 1) == {left: 1}
