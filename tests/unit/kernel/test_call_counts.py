"""The counts of recent calls: their steps, buckets and bounds."""

from mpreg_core.limits import CALL_GROUPS_MAX
from mpreg_node.kernel.call_counts import OTHERS, STEP_NS, STEPS, CallCounts


def key(service="pay", caller="till"):
    return service, ("", caller), "a", "pay-1", ""


def counted(keys):
    calls = CallCounts()
    for each in keys:
        calls.batch[each].append(1)
    calls.advance(STEP_NS, 0)
    return {service: [sum(it.values()) for _, it in calls.steps[0].groups(service)] for service in calls.steps[0].calls}


def test_steps_follow_the_wall_clock_and_are_forgotten():
    calls, offset_ns = CallCounts(), 8 * STEP_NS - 10
    calls.advance(0, offset_ns)
    assert calls.until_ns == 10
    calls.batch[key()] += (2_048_000, 0, 1_100_000, 1_024_000)
    calls.advance(10, offset_ns)
    assert calls.steps[7].groups("pay") == [(key(), {0: 1, 40: 2, 44: 1})]
    calls.advance((STEPS + 2) * STEP_NS, offset_ns)
    assert 7 not in calls.steps


def test_internal_calls_are_left_out():
    assert counted([key(), key("mpreg.put")]) == {"pay": [1]}


def test_internal_calls_take_no_room_from_services():
    puts = [key("mpreg.put", str(number)) for number in range(CALL_GROUPS_MAX)]
    assert counted([*puts, key(caller="a"), key(caller="b")]) == {"pay": [1, 1]}


def test_a_service_at_many_nodes_keeps_its_calls():
    groups = counted(("pay", ("", "till"), str(node), "", "") for node in range(2 * CALL_GROUPS_MAX))["pay"]
    assert len(groups) < CALL_GROUPS_MAX < sum(groups) == 2 * CALL_GROUPS_MAX


def test_too_many_names_are_summed_up_and_no_call_is_lost():
    names = [str(number) for number in range(2 * CALL_GROUPS_MAX)]
    groups = counted(key(caller=it) for it in names)["pay"]
    assert len(groups) < CALL_GROUPS_MAX < sum(groups) == len(names)
    assert counted(map(key, names))[OTHERS] == [CALL_GROUPS_MAX]
