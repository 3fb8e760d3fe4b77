"""The decision: whether a set of roles may do an action to a name. Every door asks it."""

import re
from collections.abc import Collection, Iterable, Mapping
from hashlib import sha256
from typing import Literal, NamedTuple

from msgspec import json

from mpreg_core.api.identity import ROLES, Identity, Role
from mpreg_core.limits import NAME_CHARACTERS_MAX
from mpreg_core.names import INTERNAL, PARTS, Endpoint, is_pattern
from mpreg_node.access.grants import VERBS, Grants, Verb, intersection
from mpreg_node.access.reserved import (
    LOCK_KEYS,
    POLICY_KEYS,
    SHARED_LOCK_KEYS,
    lock_of,
    names_below,
    overlap,
    policy_of,
    service_of,
)

Action = Literal[Verb, "discover", "inspect", "join", "read_counter"]
"""A verb, or one of these: see a service, see a queue, subscribe in a queue group, read a counter."""

RULES: Mapping[Action, tuple[Role, tuple[Verb, ...]]] = {
    **{verb: ("operator", (verb,)) for verb in VERBS},
    "read": ("viewer", ("read",)),
    "subscribe": ("viewer", ("subscribe",)),
    "discover": ("viewer", ("call", "serve")),
    "inspect": ("viewer", ("enqueue", "dequeue")),
    "join": ("operator", ("subscribe",)),
    "read_counter": ("viewer", ("count", "read")),
}
"""Action -> the weakest built-in role that may do it, and the verbs of which another role needs one."""

_WILDCARDS = re.compile(r"\.?[*#].*")
"""A pattern from its first wildcard on."""


class Verdict(NamedTuple):
    """A decision. The action needs the built-in role `least`, or a grant of one of `verbs` for `name`.

    `role` is the role that allows it, or empty. `grant` is its deciding grant; a built-in role has none.
    """

    least: Role
    verbs: tuple[Verb, ...] = ()
    name: str = ""
    role: str = ""
    grant: tuple[Verb, str] | None = None

    @property
    def is_allowed(self) -> bool:
        """True if one of the roles allows it."""
        return bool(self.role)

    @property
    def needed(self) -> str:
        """What allows the action, in words, with a grant as the configuration has it."""
        name = json.encode(self.name[:NAME_CHARACTERS_MAX].encode(errors="replace").decode()).decode()
        grants = " or ".join(f"{verb}: [{name}]" for verb in self.verbs)
        return f"the grant {grants}" if grants else f"the role {self.least}"


class Authorization:
    """A node's `roles` with grants, by name. It never changes: a reload replaces it.

    `aliases` says as which built-in role a name in a token counts. With None, every token is an administrator's.
    `digest` is equal at nodes with the same grants, and empty without any role.
    """

    def __init__(self, roles: Mapping[str, Grants], aliases: Mapping[str, Role] | None) -> None:
        self.roles = dict(roles)
        self.aliases = None if aliases is None else dict(aliases)
        content = [self._content(name) for name in sorted(roles)]
        self.digest = sha256(json.encode(content)).hexdigest()[:16] if roles else ""

    def _content(self, name: str) -> tuple[object, ...]:
        """All that a name in a token stands for."""
        alias, grants = (self.aliases or {}).get(name), self.roles.get(name)
        if grants is None:
            return name, alias
        # An empty `prioritize` and empty limits are left out, because nodes of 0.5.0 compare their digests.
        granted = [each.all for verb, each in grants.by_verb.items() if each.all or verb != "prioritize"]
        limits = (grants.limits.addresses, grants.limits.models)
        return name, alias, grants.is_enforced, granted, *(limits if any(limits) else ())

    def changed_roles(self, before: Authorization) -> set[str]:
        """Return the role names that stand for something else than `before`.

        :meta private:
        """
        names = {*self.roles, *before.roles, *(self.aliases or ()), *(before.aliases or ())}
        return {name for name in names if self._content(name) != before._content(name)}

    def roles_of(self, identity: Identity) -> tuple[str, ...]:
        """Return a caller's built-in role, if it has one, and then its roles with grants."""
        built_in = identity.role if not identity.is_token else built_in_role(identity.claimed, self.aliases)
        own = sorted({name for name in identity.claimed if name in self.roles})
        if built_in == "none" and built_in_role(own, self.aliases) == "viewer":  # also for a certificate
            built_in = "viewer"
        return (*own,) if built_in == "none" else (built_in, *own)

    def decide(self, roles: Collection[str], action: Action, name: str) -> Verdict:
        """Decide by the grants alone, enforced or not. An unknown role allows nothing.

        For `subscribe`, `name` is a pattern, and one of its topics suffices. For `join`, one grant must cover all.
        """
        least = RULES[action][0]
        verbs, name = _needs(action, name)
        if built_in := at_least(roles, least):
            return Verdict(least, verbs, name, built_in)
        for role in roles:
            for verb in verbs if role in self.roles else ():
                grant = _find(self.roles[role], action, verb, name)
                if grant is not None:
                    return Verdict(least, verbs, name, role, (verb, grant))
        return Verdict(least, verbs, name)

    def is_within_limits(self, roles: Collection[str], services: Iterable[str], claim: Endpoint | str) -> bool:
        """True if each service may have an address or a model, by one of the roles that may serve it.

        :meta private:
        """
        for service in services:
            serving = [self.roles[it] for it in roles if it in self.roles and self.decide((it,), "serve", service).role]
            if serving and not any(it.limits.allows(claim) for it in serving):
                return False
        return True

    def topics(self, roles: Collection[str], pattern: str) -> tuple[str, ...]:
        """Return patterns for exactly those topics of `pattern` that the roles may receive. They may overlap."""
        if at_least(roles, "viewer"):
            return (pattern,)
        parts = {part for each in self._granted(roles, "subscribe") if (part := intersection(pattern, each))}
        return (pattern,) if pattern in parts else tuple(sorted(parts))

    def prefixes(self, roles: Collection[str], prefix: str) -> tuple[str, ...]:
        """Return the parts of a prefix for which the roles have the grant `read`. None is within another.

        :meta private:
        """
        if self.decide(roles, "read", prefix).is_allowed:
            return (prefix,)
        parts: list[str] = []
        for each in self._granted(roles, "read"):
            if each.startswith(prefix) and not each.startswith((INTERNAL, *parts[-1:])):
                parts.append(each)
        return tuple(parts)

    def reserved_grants(self, roles: Collection[str], prefix: str) -> tuple[list[str], list[str]]:
        """Return the granted locks, and the granted services, whose keys may have this prefix.

        :meta private:
        """
        lock, service = names_below(prefix, LOCK_KEYS + SHARED_LOCK_KEYS), names_below(prefix, POLICY_KEYS)
        locks = [it for it in self._granted(roles, "lock") if lock is not None and overlap(it, lock)]
        patterns = self._granted(roles, "call", "serve")
        return locks, [it for it in patterns if service is not None and overlap(_WILDCARDS.sub("", it), service)]

    def _granted(self, roles: Collection[str], *verbs: Verb) -> list[str]:
        held = [self.roles[role] for role in roles if role in self.roles]
        return sorted({each for grants in held for verb in verbs for each in grants.by_verb[verb].all})

    def is_enforced(self, roles: Iterable[str]) -> bool:
        """False if one of the roles has its refusals only reported."""
        return all(self.roles[role].is_enforced for role in roles if role in self.roles)


BUILT_IN = Authorization({}, {role: role for role in ROLES})
"""That of a node without `security.authorization`."""


def built_in_role(names: Iterable[str], aliases: Mapping[str, Role] | None) -> Role | Literal["none"]:
    """Return the strongest built-in role that the role names of a token give."""
    if aliases is None:
        return "admin"
    roles = [aliases[name] for name in names if name in aliases]
    return max(roles, key=ROLES.index) if roles else "none"


def at_least(roles: Collection[str], least: Role) -> str:
    """Return the built-in role among `roles` that includes `least`, or an empty string."""
    for role in ROLES[ROLES.index(least) :]:
        if role in roles:
            return role
    return ""


def _needs(action: Action, name: str) -> tuple[tuple[Verb, ...], str]:
    """Return the verbs that allow an action, and the name that they must be granted for."""
    verbs = RULES[action][1]
    if action in ("call", "serve", "discover", "prioritize"):
        service = service_of(name)
        if action == "call" and name.startswith(PARTS):  # a server calls its own parts, too
            return ("call", "serve"), service
        return () if service.startswith((INTERNAL, PARTS)) else verbs, service
    if action not in ("read", "write", "count", "read_counter") or not name.startswith(INTERNAL):
        return verbs, name
    if action != "count" and (lock := lock_of(name)) is not None:
        return ("lock",), lock
    if action != "count" and (owner := policy_of(name)) is not None:
        return _needs("serve" if action == "write" else "discover", owner)
    return (), name


def _find(grants: Grants, action: Action, verb: Verb, name: str) -> str | None:
    granted = grants.by_verb[verb]
    if verb == "subscribe" and ("*" in name or "#" in name) and is_pattern(name):
        parts = ((each, intersection(name, each)) for each in granted.all)
        return next((each for each, part in parts if part == name or (part and action != "join")), None)
    if action == "call" and name.startswith(PARTS):  # it names no service, and its random part protects it
        return next(iter(granted.all), None)
    return granted.find(name)
