"""What a step of the demo measures."""

from types import SimpleNamespace

import anyio
import pytest

from mpreg.demo import tour
from mpreg.demo.shape import shape_of

pytestmark = pytest.mark.slow


def test_a_write_is_on_its_way_from_the_moment_when_it_is_made(monkeypatch):
    now_s, written = [0.0], []

    async def put(key, value, scope):
        now_s[0] += 0.25  # it is everywhere as soon as this returns
        written.append(SimpleNamespace(value=value))

    class Everywhere(dict):
        shape = shape_of("1x1x1")
        running = [(place, None) for place in shape.places]  # noqa: RUF012 - nothing changes it

        def __missing__(self, node):
            return SimpleNamespace(state=SimpleNamespace(put=put, list=lambda key, scope: (written, 0)))

    monkeypatch.setattr(tour, "perf_counter", lambda: now_s[0])
    steps = {step.name: step for step in tour.Tour(Everywhere(), 0.0).steps}
    assert anyio.run(steps["state"].play).endswith(" nodes after 250 ms")
