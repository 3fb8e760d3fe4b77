"""Real nodes with a gateway, and applications behind them. Each test has one backend, in turn."""

from gateway_sites import site
from real_nodes import anyio_backend, node, plugins, pytest_generate_tests

__all__ = ["anyio_backend", "node", "plugins", "pytest_generate_tests", "site"]
