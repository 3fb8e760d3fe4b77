"""A look visits the connections that have written, and a share of the idle ones."""

from collections import Counter
from unittest.mock import Mock

from mpreg_core import Endpoint
from mpreg_transport_tcp.watchdog import HOST_TESTS_MAX, IDLE_BATCH_MIN, LOOK_S, SWEEP_S, Watchdog

LOOKS = round(SWEEP_S / LOOK_S)


class Healthy:
    """A connection that misses nothing, and notes each visit."""

    is_in_use = False

    def __init__(self, visits):
        self._visits = visits

    def has_missed(self):
        self._visits.append(self)
        return False


def watched(count):
    visits = []
    connections = dict.fromkeys(Healthy(visits) for _ in range(count))
    return Watchdog(connections, None), connections, visits


def test_each_idle_connection_is_visited_once_a_sweep_and_no_look_visits_more_than_its_share():
    watchdog, connections, visits = watched(4000)
    for look in range(2 * LOOKS):
        before = len(visits)
        watchdog.look(look * LOOK_S)
        assert len(visits) - before == 4000 // LOOKS
    assert Counter(visits) == dict.fromkeys(connections, 2)


def test_a_connection_is_visited_at_each_look_until_its_peer_has_all():
    watchdog, connections, visits = watched(IDLE_BATCH_MIN)
    watchdog.look(0.0)
    visits.clear()
    busy = next(iter(connections))
    watchdog.in_use[busy] = None
    for look in range(1, LOOKS):
        busy.is_in_use = look < 3
        watchdog.look(look * LOOK_S)
    assert visits == [busy] * 3


def test_a_closed_connection_is_forgotten():
    watchdog, connections, visits = watched(1)
    closed, _ = connections.popitem()
    closed.is_in_use, watchdog.in_use[closed] = True, None
    watchdog.look(0.0)
    assert (visits, watchdog.in_use) == ([], {})


def test_a_host_of_many_nodes_that_connects_has_only_its_oldest_connections_tested():
    connections = [Mock(remote=Endpoint("host", port), has_missed=lambda: False) for port in range(1, 30)]
    watchdog = Watchdog(connections, tasks := Mock())
    watchdog.on_accepted("host")
    watchdog.look(0.0)
    assert [call.args[1] for call in tasks.start_soon.call_args_list] == connections[:HOST_TESTS_MAX]
