"""Health checks of a program beside those of its node: `GET /health` shows all of them."""

from collections.abc import Callable, Mapping
from inspect import iscoroutinefunction
from typing import Any, TypeAlias

import msgspec

from mpreg.production.node import NodeCheck, running_node
from mpreg_core import Check, InvalidInputError

Answer: TypeAlias = Check | Mapping[str, Any] | bool
"""The result of a check: `{"status": "degraded", "details": {...}}`, or True for healthy and False for unhealthy."""


class HealthChecker:
    """Adds checks to those of the node that runs in this program, or of the node with this id."""

    def __init__(self, node_id: str | None = None) -> None:
        self._api = running_node(node_id).api

    def register_check(self, name: str, check: Callable[[], Answer]) -> None:
        """Show a check under a name from now on. The node calls it whenever its health is asked for: it must be quick.

        If it raises, it counts as unhealthy.
        """
        if iscoroutinefunction(check):
            raise InvalidInputError(
                f"{name}: expected a plain function, not an async one; it can return the latest result of a "
                "background task"
            )
        owner = getattr(check, "__self__", None)
        if isinstance(owner, NodeCheck):  # its own health is being asked for when this is called
            self._api.add_check(name, lambda checks: checks[owner.name])
        else:
            self._api.add_check(name, lambda checks: _as_check(check()))

    def check_health(self) -> dict[str, Any]:
        """Return the response of `GET /health`."""
        report: dict[str, Any] = msgspec.to_builtins(self._api.health())
        return report


def _as_check(answer: Answer) -> Check:
    """The answer as a page can show it. Raises what msgspec raises if it cannot."""
    if isinstance(answer, bool):
        return Check("healthy" if answer else "unhealthy", {})
    return msgspec.convert({"details": {}, **msgspec.to_builtins(answer)}, Check)
