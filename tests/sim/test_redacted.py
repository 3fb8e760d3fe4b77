"""A copy of a recording without secrets explains an incident as the recording itself does."""

import msgspec
import pytest
from recorded import record

from mpreg_node.api.views import NodeViews
from mpreg_recorder.event_search import EventSearch
from mpreg_recorder.incident import seek
from mpreg_recorder.recording import Recording, head_of
from mpreg_recorder.redaction import redact
from mpreg_recorder.replay import Replay

pytestmark = pytest.mark.slow


@pytest.fixture
def recording(fleet, combination):
    """What a hub heard while one of its members died, from a snapshot in the middle of its life."""
    fed = fleet(combination=combination, loss=0.02)
    lives = record(fed.world)
    fed.grow(regions=("us",), hubs=1, clusters=2)
    fed.world.run_until(fed.complete, 15)
    hub = [life for life in lives if life.id == "l-us-1"][-1]
    for number in range(30):
        fed.world.command(
            "c-us-1-2", lambda core, n=number: core.replication.put(f"k{n}", "PLANTED", "pool", None, None)
        )
        fed.world.run(0.2)
    fed.propose("l-us-1", "decided", "PLANTED")
    hub.snap()
    fed.request("c-us-1-2", "mpreg.echo", node="l-us-1")
    fed.world.crash("c-us-1-1")
    fed.world.run(30)
    hub.log.flush()
    heard, frozen = hub.snapshots[-1]
    return Recording(head_of(hub.id), frozen, hub.segments[heard:])


def explained(recording):
    """Why the member failed, and which way a request then took to the others."""
    replay = Replay(recording.frozen)
    search = EventSearch("c-us-1-1 failed")
    rest = seek(replay, recording.segments, search, lambda step: None)
    ways = [msgspec.to_builtins(NodeViews(replay.core, "").route(name)) for name in ("c-us-1-2", "g", "mpreg.echo")]
    for _ in rest:
        continue
    assert (search.is_found, replay.differs_ns) == (True, None)
    return search.why(), ways


@pytest.mark.parametrize("combination", ["default", "mixed tiers"])
def test_a_copy_explains_a_death_and_a_route_as_the_recording_does(recording):
    copy, steps, others = redact(recording, b"a secret")
    assert (b"PLANTED" in recording.frozen, b"PLANTED" in copy.frozen) == (True, False)
    assert others < steps / 50
    assert explained(copy) == explained(recording)
