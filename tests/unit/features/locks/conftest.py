"""Federations whose nodes have the feature `locks`, and real nodes on each backend in turn."""

from functools import partial

import pytest
from real_nodes import anyio_backend, node, plugins, pytest_generate_tests

from mpreg_node.builtin.locks.plugin import mpreg_features

__all__ = ["anyio_backend", "node", "plugins", "pytest_generate_tests"]


@pytest.fixture(scope="session")
def federation(federation):
    """As in the tests of the core, with the feature."""
    return partial(federation, features=mpreg_features())
