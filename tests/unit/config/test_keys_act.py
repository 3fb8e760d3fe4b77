"""No key is accepted and does nothing: the table names the code that reads each one, and the code does."""

import inspect
import re
from importlib import import_module

import pytest
from msgspec.structs import fields

from mpreg_node.access.grants import VERBS
from mpreg_node.config.model import NodeConfig, Section
from mpreg_node.plugins.resolve import HANDED_ON

READ_BY = {
    "assembly:settings_of": """
        node.id node.region node.hub_tier node.stands_by_for federation.name federation.default_scope""",
    "assembly:changeable_settings": """
        node.coordinates node.parent_hub node.goes_home node.tags hubs.max_regional_hubs hubs.max_child_hubs
        hubs.max_clusters hubs.check_commands memory.cleanup_interval federation.bootstrap_expect network.shortcuts""",
    "assembly:assemble": """
        network.gossip_port network.membership_port network.consensus_port network.routing_port
        hubs.application_networks""",
    "assembly:_own_address": "network.listen_host network.advertise_host",
    "config.model:NodeConfig.peer": "federation.peers",
    "config.model:NodeConfig.seeds": "federation.seeds",
    "plan:plan_of": "node.data_dir",
    "plan:is_traced": "monitoring.tracing.enabled",
    "plan:_may_meet_others": "security.strangers_are_nodes",
    "plan:_service_plan": "network.listen_port monitoring.metrics_enabled monitoring.metrics_port",
    "api.node:Node.__init__": "node.drain_timeout plugins.block plugins.require",
    "api.node:Node._watch_health": "monitoring.health_check_interval",
    "observe.traces:exporting": "monitoring.tracing.endpoint monitoring.tracing.sample_ratio",
    "plugins.resolve:_Resolver.services": "plugins.options",
    "mpreg_cli.program.run:write_log": "logging.level logging.format",
    "security.certificates:certificates_of": "security.tls_enabled security.tls_optional",
    "security.certificates:_version_of": "security.cert_file security.key_file security.ca_file security.crl_file",
    "security.tokens:tokens_of": """
        security.authentication.method security.authentication.secret_key security.authentication.issuer
        security.authentication.audience security.authentication.keys_file security.authentication.revoked_file
        security.authorization.roles_claim
        security.authentication.keys_url security.authentication.keys_refresh_interval""",
    "security.roles:aliases_of": """
        security.authorization.rbac_enabled security.authorization.admin_roles security.authorization.operator_roles
        security.authorization.viewer_roles security.authorization.listed_roles_only""",
    "security.roles:authorization_of": "security.authorization.enforce security.authorization.roles.enforce",
    "access:grants": " ".join(f"security.authorization.roles.{verb}" for verb in VERBS),
    "mpreg_recorder.feature:watch": "recorder.minutes recorder.bytes_max",
    "mpreg_cli.token:issue": "security.authentication.token_expiry",
    "assembly:seals_of": "security.gossip_keys security.gossip_keys_optional",
}
"""Function -> the keys that it reads. The options of strategies are theirs: `config.resolve` hands them on."""


def keys(section, path=""):
    """Each key of the model that is no section itself."""
    for field in fields(section):
        kinds = re.findall(r"\w+Section", str(field.type))
        inner = [getattr(import_module("mpreg_node.config.model"), kind) for kind in kinds]
        if inner:
            yield from keys(inner[0], f"{path}{field.name}.")
        elif issubclass(section, Section) and path:
            yield path + field.name


def test_the_table_has_every_key():
    handed_on = {f"{section}.{key}" for section, key, _, _ in HANDED_ON}
    assert {key for read in READ_BY.values() for key in read.split()} | handed_on == set(keys(NodeConfig))


@pytest.mark.parametrize("reader", READ_BY)
def test_the_code_reads_the_key(reader):
    module, _, name = reader.partition(":")
    code = import_module(module if module.startswith("mpreg_") else f"mpreg_node.{module}")
    for part in name.split("."):
        code = getattr(code, part)
    source = inspect.getsource(code)
    unread = [key for key in READ_BY[reader].split() if not re.search(rf"[.\"]{key.rpartition('.')[2]}\b", source)]
    assert unread == []
