"""What the demo tells of its fleet."""

import anyio
import pytest

from mpreg.demo import home
from mpreg.demo.fleet import Fleet
from mpreg.demo.load import SERVICE, serve_in
from mpreg.demo.shape import shape_of
from mpreg_node.plugins.discovery import load_plugins

pytestmark = pytest.mark.slow


def test_it_names_the_nodes_that_are_missing_and_tells_a_broken_strategy_once(tmp_path, monkeypatch):
    monkeypatch.setattr(home.Home, "choose", lambda *_: {}["x"])
    problems = []

    async def main():
        async with anyio.create_task_group() as tasks:
            fleet = Fleet(shape_of("1x1x1"), load_plugins(extra=[("home", home)]), ("home",), tmp_path, 0, tasks)
            fleet.on_problem = problems.append
            assert fleet.unsettled() == ["global-1", "us-east", "us-east-1", "us-east-1-app"]
            await fleet.start_all()
            await serve_in(fleet, "us-east")
            await fleet["global-1"].request(SERVICE, "", wait_for_ready=True, timeout=30)
            await fleet.stop_all()

    anyio.run(main)
    (problem,) = problems
    assert problem.startswith("balancer strategy home failed at ")
    assert "KeyError" in problem
