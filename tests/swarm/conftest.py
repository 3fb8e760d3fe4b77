"""A federation of the swarm that has formed and has written `key`, for tests with a scenario of their own."""

from dataclasses import replace

import pytest
from swarm.federation import formed
from swarm.plan import draw


@pytest.fixture
def layout():
    return "hubs:3"


@pytest.fixture
def settings():
    return {}


@pytest.fixture
def logged():
    return []


@pytest.fixture
def federation(tmp_path, engine, layout, settings, logged):
    plan = replace(draw(0, engine), layout=layout, loss=0, settings=settings, has_domains=False)
    with formed(plan, tmp_path, lambda record: logged.append(record.getMessage())) as made:
        made.call(made.hubs[0], lambda node: node.state.put("key", 1, consistency="linearizable"))
        yield made
