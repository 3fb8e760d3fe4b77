"""Health checks of a program beside those of its node: `GET /health` shows all of them."""

from collections.abc import Callable, Mapping
from inspect import iscoroutinefunction
from typing import Any

import msgspec

from mpreg.production.node import NOT_RUNNING, NodeCheck, configure, is_running
from mpreg_core import Check, InvalidInputError, NodeApi

type Answer = Check | Mapping[str, Any] | bool
"""The result of a check: `{"status": "degraded", "details": {...}}`, or True for healthy and False for unhealthy."""


class HealthChecker:
    """Adds checks to those of the node that runs in this program, or of the node with this id.

    If the node does not run yet, it takes the checks when it starts.
    """

    def __init__(self, node_id: str | None = None) -> None:
        self._api: NodeApi | None = None
        self._checks: dict[str, Callable[[], Answer]] = {}
        configure(self, node_id, {}, self._attach)

    def _attach(self, api: NodeApi) -> None:
        self._api = api
        for name, check in self._checks.items():
            _add(api, name, check)

    def register_check(self, name: str, check: Callable[[], Answer]) -> None:
        """Show a check under a name from now on. The node calls it whenever its health is asked for: it must be quick.

        If it raises, it counts as unhealthy.
        """
        if iscoroutinefunction(check):
            raise InvalidInputError(
                f"{name}: expected a plain function, not an async one; it can return the latest result of a "
                "background task"
            )
        self._checks[name] = check
        if self._api is not None:
            _add(self._api, name, check)

    def check_health(self) -> dict[str, Any]:
        """Return the response of `GET /health`. Unless the node runs, the status is unhealthy."""
        if self._api is None or not is_running(self._api):
            checks = {"node": NOT_RUNNING} | {name: _tried(check) for name, check in self._checks.items()}
            return {"status": "unhealthy", "checks": msgspec.to_builtins(checks)}
        report: dict[str, Any] = msgspec.to_builtins(self._api.health())
        return report


def _add(api: NodeApi, name: str, check: Callable[[], Answer]) -> None:
    owner = getattr(check, "__self__", None)
    if isinstance(owner, NodeCheck):  # its own health is being asked for when this is called
        api.add_check(name, lambda checks: checks[owner.name])
    else:
        api.add_check(name, lambda checks: _as_check(check()))


def _tried(check: Callable[[], Answer]) -> Check:
    try:
        return _as_check(check())
    except Exception as error:  # the program's code
        return Check("unhealthy", {"reasons": [f"the check raised {type(error).__name__}"]})


def _as_check(answer: Answer) -> Check:
    """The answer as a page can show it. Raises what msgspec raises if it cannot."""
    if isinstance(answer, bool):
        return Check("healthy" if answer else "unhealthy", {})
    return msgspec.convert({"details": {}, **msgspec.to_builtins(answer)}, Check)
