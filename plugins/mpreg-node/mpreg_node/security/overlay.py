"""Lays the security record over a configuration. So a replicated change takes effect as a reload does."""

from typing import Any

import msgspec
from msgspec.structs import replace

from mpreg_core.errors import ConfigError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_node.config.checks import check
from mpreg_node.config.model import AuthorizationSection, NodeConfig, SecuritySection
from mpreg_node.config.problems import ConfigProblems, Layer, Origin, problem_at
from mpreg_node.config.values import differing
from mpreg_node.security.keyring import in_force
from mpreg_node.security.record import EMPTY, RingName, SecurityRecord

ORIGIN = Origin(Layer.FLAG, "mpreg security")
ROLES = ("security", "authorization")


def secrets_of(security: SecuritySection, ring: RingName) -> tuple[str, ...]:
    """Return the secrets of one kind, the one in use first."""
    if ring == "gossip_keys":
        return security.gossip_keys
    tokens = security.authentication
    return (tokens.secret_key, *tokens.previous_secret_keys) if tokens and tokens.secret_key else ()


def overlay(written: NodeConfig, record: SecurityRecord, now_ms: int) -> NodeConfig:
    """Return the configuration in force. It never turns a defence on or off.

    Roles that are invalid for this node are left out with a warning, so that they cannot prevent a start.
    """
    if record == EMPTY:
        return written
    security, tokens, warnings = written.security, written.security.authentication, list(written.warnings)
    if tokens is not None:
        revoked = sorted(entry for entry, it in record.revoked.items() if it.is_revoked)
        tokens = replace(tokens, revoked=(*tokens.revoked, *revoked))
        if secrets := in_force(record.token_secrets, secrets_of(security, "token_secrets"), now_ms):
            tokens = replace(tokens, secret_key=secrets[0], previous_secret_keys=secrets[1:])
    keys = in_force(record.gossip_keys, security.gossip_keys, now_ms)
    config = replace(written, security=replace(security, gossip_keys=keys, authentication=tokens))
    if record.roles.section:
        try:
            config = with_roles(config, record.roles.section)
        except ConfigError as error:
            warnings.append(problem_at(ROLES, f"the federation's roles are not in force: {error}", {}))
        if security.authorization not in (None, config.security.authorization):
            why = "has no effect, because `mpreg security set-roles` has replaced it: run that again, or with --reset"
            warnings.append(problem_at(ROLES, why, written.origins))
    origins = {**written.origins, **dict.fromkeys(differing(written, config), ORIGIN)}
    return replace(config, origins=origins, warnings=tuple(warnings))


def _migrated(stored: dict[str, Any]) -> dict[str, Any]:
    """0.5.0 stored all its defaults, such as `admin_roles: [admin]`. Nobody has listed those for a provider."""
    if stored.get("rbac_enabled") is not True or stored.get("listed_roles_only"):
        return stored
    return {key: it for key, it in stored.items() if it != [key.removesuffix("_roles")]}


def with_roles(config: NodeConfig, section: str) -> NodeConfig:
    """Replace `security.authorization` by a section in JSON. Raises `ConfigError`."""
    try:
        roles = msgspec.convert(_migrated(msgspec.json.decode(section, type=dict[str, Any])), AuthorizationSection)
    except DECODE_ERRORS as error:
        raise ConfigError(str(error), where=".".join(ROLES)) from None
    config = replace(config, security=replace(config.security, authorization=roles))
    if problems := check(replace(config, origins={})):
        raise ConfigProblems(problems)
    return config
