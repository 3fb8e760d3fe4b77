"""Support for the HTTP API of nodes of earlier releases, and for scripts that read their commands' output."""

from collections.abc import Callable

from mpreg_cli.common.http import Answer
from mpreg_cli.program.exits import USAGE, fail
from mpreg_cli.program.text import clean


def check_readable(key: str) -> None:
    """Exit if a key ends in `/watch`. A node of 0.1.0 would respond with a stream, even if the slash is encoded."""
    if key.endswith("/watch"):
        fail(f"a key that ends in /watch cannot be read alone; use: mpreg state list {clean(key)}", USAGE)


def names_without_catalog(get: Callable[[str], Answer]) -> list[str]:
    """Return the service names that a node without a catalog knows. `get` reads a path of its API."""
    return list(get("/api/registry/status")["services"])
