"""Enforces the decision for one caller, and reports its refusals."""

from collections.abc import Callable, Hashable

from mpreg_core.api.identity import Identity, Principal, Role
from mpreg_core.contracts.access import ANYBODY
from mpreg_core.contracts.events import AccessRefused, Actor
from mpreg_core.errors import ForbiddenError
from mpreg_core.limits import NAME_CHARACTERS_MAX
from mpreg_core.names import is_pattern
from mpreg_node.access.authorization import RULES, Action, Authorization, Verdict, at_least

_DOING: dict[Action, str] = {
    "call": "calling",
    "serve": "serving",
    "publish": "publishing",
    "subscribe": "subscribing to",
    "read": "reading",
    "write": "writing",
    "lock": "locking",
    "count": "changing the counter",
    "enqueue": "putting jobs into",
    "dequeue": "taking jobs from",
    "prioritize": "a priority above 0 for",
    "discover": "looking up",
    "inspect": "inspecting the queue",
    "join": "subscribing with a queue to",
    "read_counter": "reading the counter",
}


class Access:
    """What one caller may do, from `Authentication.access`. It follows each reload of the node's roles.

    With `enforce: false`, it reports a refusal, and allows what an `operator` may do.
    """

    def __init__(
        self,
        identity: Identity,
        door: str,
        source: str,
        current: Callable[[], Authorization],
        report: Callable[[AccessRefused], None],
    ) -> None:
        self.identity = identity
        self._door = door
        self._source = source
        self._current = current
        self._report = report
        self._resolve()

    def _resolve(self) -> None:
        self._authorization = self._current()
        self._roles = self._authorization.roles_of(self.identity)
        self._unfiltered: tuple[Action, ...] = ()  # actions for which `may` has reported

    @property
    def roles(self) -> tuple[str, ...]:
        """The caller's built-in role, if it has one, and then its roles with grants."""
        if self._current() is not self._authorization:
            self._resolve()
        return self._roles

    @property
    def principal(self) -> Principal | None:
        """The caller as handlers see it. None without authentication."""
        return None if self.identity == ANYBODY else Principal(self.identity.subject, self.roles)

    @property
    def actor(self) -> Actor:
        """The caller as the audit log has it."""
        return Actor(self.identity.subject, self.roles, self.identity.token_id, self._door, self._source)

    @property
    def view(self) -> Hashable:
        """A key for caches: callers with equal ones see the same."""
        return "all" if self.has_role("viewer") else (self._roles, self._authorization.digest)

    def has_role(self, role: Role) -> bool:
        """True if the caller has this built-in role or a stronger one. A `viewer` needs no filtering."""
        return bool(at_least(self.roles, role))

    def decide(self, action: Action, name: str) -> Verdict:
        """Return the decision, without enforcing or reporting it."""
        return self._current().decide(self.roles, action, name)

    def may(self, action: Action, name: str) -> bool:
        """True if a list may show this item. With `enforce: false`, the first item that it would hide is reported."""
        verdict = self.decide(action, name)
        if verdict.is_allowed or self._is_enforced(verdict):
            return verdict.is_allowed
        if action not in self._unfiltered:
            self._unfiltered += (action,)
            self._refuse(verdict, f"{_doing(action, name)} as part of a result")
        return True

    def require(self, action: Action, name: str, what: str = "") -> None:
        """Raise `ForbiddenError`, which names the missing grant, unless the caller may do this.

        With `what`, the error says that instead, and only the report has `name`: the caller may not know it.
        """
        if not self.has_role(RULES[action][0]) and not (verdict := self.decide(action, name)).is_allowed:
            self._refuse(verdict, what or _doing(action, name), hides_name=bool(what))

    def require_role(self, role: Role, what: str) -> None:
        """Raise `ForbiddenError` unless the caller has a built-in role, for something that no grant covers."""
        if not self.has_role(role):
            self._refuse(Verdict(role), what)

    def require_any_role(self) -> None:
        """Raise `ForbiddenError` if the node knows none of the caller's roles."""
        if not self.roles:
            claimed = ", ".join(self.identity.claimed)[:200]
            who = f"{self.identity.subject[:100]!r} has the role {claimed!r}"
            raise ForbiddenError(f"{who}, which this node does not know; add it to security.authorization.roles")

    def topics(self, pattern: str) -> tuple[str, ...]:
        """Return the patterns to subscribe to in place of `pattern`: its granted parts, which may overlap."""
        parts = self._current().topics(self.roles, pattern) if is_pattern(pattern) else (pattern,)
        if parts == (pattern,) or self._authorization.is_enforced(self._roles):
            return parts
        if parts:  # else `require` has reported it
            self._refuse(Verdict("viewer", ("subscribe",), pattern), f"receiving all of {pattern!r}")
        return (pattern,)

    @property
    def authorization(self) -> Authorization:
        """The node's roles now.

        :meta private:
        """
        return self._current()

    def _is_enforced(self, verdict: Verdict) -> bool:
        return verdict.least == "admin" or self._authorization.is_enforced(self._roles)

    def _refuse(self, verdict: Verdict, what: str, *, hides_name: bool = False) -> None:
        roles = self._roles
        if roles and self._authorization.roles.keys().isdisjoint(roles):  # a built-in role takes no grants
            verdict = Verdict(verdict.least)
        needed, is_enforced = verdict.needed, self._is_enforced(verdict)
        self._report(AccessRefused(self.actor, what, needed, is_enforced))
        if is_enforced:
            if hides_name and verdict.verbs:
                needed = f"the grant {' or '.join(verdict.verbs)} for its service"
            held = f"the role{'s' * (len(roles) > 1)} {', '.join(roles)[:200]}" if roles else "no known role"
            raise ForbiddenError(f"{what} needs {needed}, and {self.identity.subject[:100]!r} has {held}")


def _doing(action: Action, name: str) -> str:
    return f"{_DOING[action]} {name!r:.{NAME_CHARACTERS_MAX}}"
