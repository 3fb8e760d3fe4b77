"""An application's 4xx is an answer at every hub."""

import pytest
from fleets import with_defaults
from services import Services

from mpreg_client.wire.error_details import ErrorDetails

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("rate", [3, 50], ids=["tree", "shortcut"])
def test_a_4xx_runs_once_and_ejects_nobody(rate):
    planet = Services(with_defaults)
    planet.place("l-eu-1", "l-eu-1", "l-eu-2")
    planet.stream("l-us-1", 2, rate=rate, idempotent=True)
    details, runs = ErrorDetails(status=404, body=b"1").encode(), []
    for hub in ("l-eu-1", "l-eu-2"):
        planet.world.nodes[hub].handlers["pay"] = lambda invoke: runs.append(invoke) or ("handler_failed", details)
    replies = planet.start("l-us-1", 3, rate=rate, idempotent=True)
    planet.world.run(5)
    assert len(runs) == len(replies) == 3 * rate
    assert {(it.payload, len(it.path)) for it in replies} == {(details, 4 if rate == 3 else 2)}
    assert not planet.breakers()
