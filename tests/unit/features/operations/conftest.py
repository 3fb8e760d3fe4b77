"""Federations whose nodes have the feature `operations`, and real nodes on each backend in turn."""

from functools import partial
from unittest.mock import patch

import pytest
from real_nodes import anyio_backend, node, plugins, pytest_generate_tests

from mpreg_node.builtin.operations.plugin import mpreg_features
from mpreg_node.features.operations import advice, kinds

__all__ = ["anyio_backend", "node", "plugins", "pytest_generate_tests"]


@pytest.fixture(scope="session")
def federation(federation):
    """As in the tests of the core, with the feature."""
    return partial(federation, features=mpreg_features())


@pytest.fixture(autouse=True)
def _each_finding_has_advice():
    """Whatever the doctor finds in any of these tests, it has a remedy. `own_check` stands for a program's check."""
    asked = set()

    def kind_of(finding):
        asked.add(finding.kind)
        return kinds.kind_of(finding)

    with patch.object(advice, "kind_of", kind_of):
        yield
    assert asked - {*kinds.KINDS, "own_check"} == set(), "add it to `KINDS`"
