"""Roles and tokens of an embedded node."""

import time

import msgspec
from grant_model import EVERYTHING
from msgspec.structs import replace

from mpreg_node.config.model import AuthorizationSection


def security(roles, **more):
    return {"authentication": {"secret_key": "s" * 40}, "authorization": {"roles": roles, **more}}


def all_but(*verbs):
    """A role with every grant, but with these verbs only for `blog.#`."""
    return EVERYTHING | {verb: ["blog.#"] for verb in verbs}


def token(node, role, subject=None):
    return node.api.plan.authenticator.issue(subject or f"{role}-1", role, int(time.time()), 600)


def change_roles(node, roles, **more):
    config, section = node.api.plan.config, msgspec.convert({"roles": roles, **more}, AuthorizationSection)
    node.change(replace(config, security=replace(config.security, authorization=section)))
