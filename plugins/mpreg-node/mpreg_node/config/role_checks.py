"""Validation of roles with grants. A grant that cannot mean what its author wrote is refused."""

import re
from collections.abc import Iterator, Mapping

from mpreg_core.api.identity import ROLES
from mpreg_core.limits import NAME_CHARACTERS_MAX, STATE_KEY_BYTES_MAX
from mpreg_core.names import BODY, INTERNAL, PARTS, is_pattern
from mpreg_node.access.allowed_claims import parse_address
from mpreg_node.access.grants import PATTERN_VERBS, VERBS, Verb, intersection
from mpreg_node.config.decode import shown
from mpreg_node.config.model import AuthorizationSection, NodeConfig
from mpreg_node.config.problems import ROLES_PATH, Origins, Report, ToleratedProblem, problem_at

_NAME = re.compile(r"[\w.:/@ -]{1,63}", re.ASCII)
"""A role's name. An identity provider has names such as `/teams/pay` and `write:payments`."""

_QUOTES = "\"'[]\u2018\u2019\u201c\u201d\u201e"
"""At the edge of a grant, these are left over from a word processor, or from a list in an environment variable."""


def check_roles(config: NodeConfig, report: Report) -> None:
    """Report the errors in `security.authorization.roles`."""
    security, section = config.security, config.security.authorization
    if section is None or not section.roles:
        return
    if not section.rbac_enabled:
        report(ROLES_PATH, "rbac_enabled is false, so every token has full access: remove one of the two keys")
    elif security.authentication.method == "none" if security.authentication else not security.tls_enabled:
        report(ROLES_PATH, "callers without a token have full access: set security.authentication.method to jwt")
    spellings: dict[str, str] = {}
    for name, role in section.roles.items():
        first = spellings.setdefault(name.lower().replace("-", "_"), name)  # as an environment variable has it
        if why := _why_no_role(name, first, section):
            report((*ROLES_PATH, name), why)
        for verb in VERBS:
            for index, grant in enumerate(getattr(role, verb)):
                if why := _why_no_grant(verb, grant):
                    report((*ROLES_PATH, name, verb, index), why)
        for index, address in enumerate(role.addresses):
            try:
                parse_address(address)
            except ValueError:
                expected = "expected a network or a host, such as 10.0.5.0/24, 10.0.5.7:80 or *.blog.internal"
                report((*ROLES_PATH, name, "addresses", index), f"{expected}, got {shown(address, False)}")


def _why_no_role(name: str, first: str, section: AuthorizationSection) -> str:
    if not _NAME.fullmatch(name) or name != name.strip():
        form = "1 to 63 letters, digits, inner spaces or any of . _ - : / @"
        return f"expected {form} as the role's name, got {shown(name, False)}"
    if name in ROLES:
        return f"{name} is a built-in role, which takes no grants: choose another name"
    for key in ("admin_roles", "operator_roles"):
        if name in getattr(section, key):
            return f"{key} has this name too, so its grants would restrict nothing: remove it there"
    if name != first:
        return f"differs from the role {first!r} only by case, '-' or '_': use one spelling, or another name"
    return ""


def _why_no_grant(verb: Verb, grant: str) -> str:
    got, is_prefix = shown(grant, False), verb not in PATTERN_VERBS
    most = STATE_KEY_BYTES_MAX if is_prefix else NAME_CHARACTERS_MAX
    if len(grant) > most:
        return f"expected at most {most} characters, got {len(grant)}"
    if not grant.isprintable() or grant != grant.strip(f" {_QUOTES}"):
        return f"expected no invisible characters, and no spaces, quotes or brackets at either end, got {got}"
    if is_prefix:
        if "*" in grant or grant == "#" or grant.endswith((".#", "/#", ".>", "/>")):
            return f'expected a prefix without wildcards, such as "blog/", or "" for all names, got {got}'
        if verb in ("read", "write", "count") and grant.startswith(INTERNAL):
            return f"expected a prefix outside {INTERNAL}*, got {got}: grant `lock` for locks, and `serve` for policies"
    elif not is_pattern(grant) or "," in grant:
        return f'expected one pattern of words between dots, such as "pay.charge", "pay.*" or "pay.#", got {got}'
    elif verb in ("call", "serve", "prioritize") and grant.startswith((INTERNAL, BODY, PARTS)):
        return f"expected a name that is not reserved, got {got}: grant the service, key or queue itself"
    return ""


def empty_grants(tree: object, origins: Origins) -> Iterator[ToleratedProblem]:
    """Yield each verb without a value. It takes the data as written, because decoding makes that an empty list."""
    for key in ROLES_PATH:
        tree = tree.get(key) if isinstance(tree, Mapping) else None
    for name, role in tree.items() if isinstance(tree, Mapping) else ():
        for verb in VERBS:
            if isinstance(role, Mapping) and role.get(verb, ()) is None:
                everything = '["#"]' if verb in PATTERN_VERBS else '[""]'
                do = f"write {everything} for all names, or [] for none"
                message = f"expected a grant, got nothing (an unquoted # begins a comment): {do}"
                yield ToleratedProblem(*problem_at((*ROLES_PATH, name, verb), message, origins))


def advise_on_roles(config: NodeConfig, report: Report) -> None:
    """Warn of roles that may do more than their grants seem to say."""
    section = config.security.authorization
    if section is None:
        return
    if section.roles and config.security.tls_enabled and config.security.authentication is None:
        report(ROLES_PATH, "callers on this machine have full access without a role: set security.authentication")
    why = "may do all that operator may, and refusals are only logged: remove this key when there are none"
    if not section.enforce and any(role.enforce is None for role in section.roles.values()):
        report((*ROLES_PATH[:-1], "enforce"), f"roles with grants {why}")
    for name, role in section.roles.items():
        if role.enforce is False:
            report((*ROLES_PATH, name, "enforce"), f"this role {why}")
        for verb in VERBS:
            for index, grant in enumerate(getattr(role, verb)):
                if verb not in PATTERN_VERBS and grant[-1:].isalnum():
                    covers = f"the prefix {shown(grant, False)} also covers {shown(f'{grant}2', False)}"
                    report((*ROLES_PATH, name, verb, index), f"{covers}: end it with a separator, such as / or .")
        for index, grant in enumerate(role.serve):
            if grant != grant.lower() and (other := next(_same_but_for_case(section, name, grant), None)):
                where = "DNS, Consul's API and the gateway ignore case"
                report((*ROLES_PATH, name, "serve", index), f"{where}, so this overlaps services of the role {other}")


def _same_but_for_case(section: AuthorizationSection, own: str, grant: str) -> Iterator[str]:
    """Yield the other roles whose `serve` overlaps a grant only if case is ignored."""
    for name, role in section.roles.items():
        for theirs in role.serve if name != own else ():
            if intersection(grant.lower(), theirs.lower()) and not intersection(grant, theirs):
                yield name
