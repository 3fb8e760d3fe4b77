"""Federations whose nodes have the feature `operations`, and real nodes on each backend in turn."""

from functools import partial
from unittest.mock import patch

import pytest
from real_nodes import anyio_backend, node, plugins, pytest_generate_tests

from mpreg_node.builtin.operations.plugin import mpreg_features
from mpreg_node.features.operations import advice

__all__ = ["anyio_backend", "node", "plugins", "pytest_generate_tests"]


@pytest.fixture(scope="session")
def federation(federation):
    """As in the tests of the core, with the feature."""
    return partial(federation, features=mpreg_features())


@pytest.fixture(autouse=True)
def _each_finding_has_advice():
    """Whatever the doctor finds in any of these tests, it has a remedy. `own_check` stands for a program's check."""
    asked = set()

    class Watched(dict):
        def get(self, kind, default):
            asked.add(kind)
            return super().get(kind, default)

    with patch.object(advice, "ADVICE", Watched(advice.ADVICE)):
        yield
    assert asked - {*advice.ADVICE, "own_check"} == set(), "add it to `ADVICE`"
