"""Tests run on each backend. Those that start nodes have one of them, in turn."""

from unittest.mock import patch

import pytest
from certificates import files, others
from real_nodes import anyio_backend, node, plugins, pytest_generate_tests

__all__ = ["anyio_backend", "files", "node", "others", "plugins", "pytest_generate_tests"]


@pytest.fixture(autouse=True)
def _on_the_virtual_clock(virtual_clock):
    """Most of these tests have short timeouts, and so has the client itself."""


@pytest.fixture
def own_hooks():
    """What a test passes to `register_type` ends with it."""
    with patch.dict("mpreg_client.values.hooks.registered"):
        yield
