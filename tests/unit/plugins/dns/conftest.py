"""Tests run on each backend. Those that start nodes have one of them, in turn."""

from real_nodes import anyio_backend, node, plugins, pytest_generate_tests

__all__ = ["anyio_backend", "node", "plugins", "pytest_generate_tests"]
