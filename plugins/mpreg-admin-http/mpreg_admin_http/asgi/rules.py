"""The rule of a route: what a role with grants needs for it. A built-in role needs only the route's `role`."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from mpreg_admin_http.asgi.call import Call
from mpreg_node import Action

AnyCall = Call[Any, Any]


@dataclass(frozen=True, slots=True)
class Rule:
    """`text` is for the reference. `check` raises `ForbiddenError`.

    It runs before the handler, and again after a reload while a stream or a long poll is open.
    """

    text: str
    check: Callable[[AnyCall], Awaitable[None]] | None = None


BUILT_IN_ONLY = Rule("none suffices")
NO_GRANT = Rule("none is needed")


def needs(action: Action, what: str, name_of: Callable[[AnyCall], str]) -> Rule:
    """Return the rule of a route that acts on one name."""

    async def check(call: AnyCall) -> None:
        call.access.require(action, name_of(call))

    return Rule(f"{'`call` or `serve`' if action == 'discover' else f'`{action}`'} for {what}", check)


def shows(what: str) -> Rule:
    """Return the rule of a route that any role may call. Its handler must filter."""
    return Rule(f"it shows only {what}")


SHOWS_SERVICES = shows("the services with `call` or `serve`")
