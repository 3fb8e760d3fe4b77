"""A federation of the swarm that has formed and has written `key`, for tests with a scenario of their own."""

from dataclasses import replace

import pytest
from swarm import system
from swarm.federation import Federation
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
    made = Federation(plan, tmp_path)
    with system.replaced(made.internet, {}, lambda record: logged.append(record.getMessage())):
        for hub in made.hubs:
            hub.start()
        made.world.run(15)
        made.call(made.hubs[0], lambda node: node.state.put("key", 1, consistency="linearizable"))
        yield made
        for host in made.hosts:
            host.kill()
