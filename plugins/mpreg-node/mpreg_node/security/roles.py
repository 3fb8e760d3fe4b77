"""Builds a node's authorization from the configuration."""

from mpreg_core.api.identity import ROLES, Role
from mpreg_node.access.allowed_claims import Limits
from mpreg_node.access.authorization import BUILT_IN, Authorization
from mpreg_node.access.grants import VERBS, Grants
from mpreg_node.config.model import AuthorizationSection, NodeConfig


def authorization_of(config: NodeConfig) -> Authorization:
    """Return the roles of a configuration."""
    section = config.security.authorization
    if section is None:
        return BUILT_IN
    roles = {
        name: Grants(
            {verb: getattr(role, verb) for verb in VERBS},
            is_enforced=section.enforce if role.enforce is None else role.enforce,
            limits=Limits(role.addresses, role.models),
        )
        for name, role in section.roles.items()
    }
    own: dict[str, Role] = {} if section.listed_roles_only else {role: role for role in ROLES}
    aliases = aliases_of(section)
    return Authorization(roles, None if aliases is None else own | aliases)


def aliases_of(section: AuthorizationSection) -> dict[str, Role] | None:
    """Return the built-in role of each listed name. None if every token is an administrator's."""
    if not section.rbac_enabled:
        return None
    names = section.viewer_roles, section.operator_roles, section.admin_roles
    return {name: role for role, each in zip(ROLES, names, strict=True) for name in each}
