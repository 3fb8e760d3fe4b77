"""A node reads its configuration again: what can change does, and the answer names the rest."""

import json
import logging
from contextlib import nullcontext
from functools import partial
from secrets import token_hex
from unittest.mock import Mock

import pytest
from free_ports import free_ports
from msgspec import structs
from real_nodes import until

from mpreg_core import ConfigError, Identity, InvalidInputError, StorageError
from mpreg_core.api.node import Reloaded
from mpreg_node import ConfigProblems, Node, load_config
from mpreg_node.api.reload import FIXED, require_defences
from mpreg_node.config.model import SECTIONS, NodeConfig, Peer

pytestmark = pytest.mark.anyio


class File:
    """What a node reads: its own configuration, with other keys laid over it."""

    def __init__(self, node, *place, **how):
        self.sections = {}
        self.runner = node(*place, read=self.read, **how)
        self.first = self.runner._config

    def read(self):
        config = self.first
        for section, keys in self.sections.items():
            config = structs.replace(config, **{section: structs.replace(getattr(config, section), **keys)})
        return config


@pytest.fixture(autouse=True)
def log():
    """The log of this process stays that of the tests."""
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    root.handlers[:] = handlers
    root.setLevel(level)


async def test_what_can_change_takes_effect_and_the_answer_names_the_rest(node):
    file = File(node, "g", "global", "us")
    async with file.runner as g:
        file.sections = {
            "node": {"region": "eu", "tags": {"zone": "a"}, "drain_timeout": 7.0},
            "hubs": {"max_regional_hubs": 3},
            "consensus": {"options": {"threshold": 0.9, "retry_interval": 0.05}},
            "gossip": {"options": {"fanout": 7}},
            "logging": {"level": "WARNING"},
        }
        done = await g.reload()
        assert sorted(done.changed) == [
            "gossip.fanout", "hubs.max_regional_hubs", "logging.level", "node.drain_timeout", "node.tags.zone",
        ]  # fmt: skip
        assert done.waiting == {
            "node.region": "other nodes know this node by it",
            "consensus.threshold": "the consensus engine must keep its promises to the other voters",
        }
        (me,) = g.members()
        assert (me.member.region, me.member.tags) == ("us", {"zone": "a"})
        assert file.runner.grace_s == 7.0
        assert logging.getLogger().level == logging.WARNING
        waits = {each.key: each.value for each in g.settings() if each.waits}
        assert waits == {"node.region": "us", "consensus.threshold": 0.6}

        file.sections = {}
        assert (await g.reload()).waiting == {}
        assert not any(each.waits for each in g.settings())


@pytest.mark.slow
@pytest.mark.parametrize("tier", ["regional", "local", "cluster"])
async def test_another_tier_waits_with_all_that_the_running_pools_cannot_change(node, tier):
    file = File(node, "g", "global", "us")
    async with file.runner as g:
        file.sections = {
            "node": {"hub_tier": tier},
            "consensus": {"options": {"threshold": 0.9, "retry_interval": 0.05}},
            "gossip": {"options": {"fanout": 7}},
        }
        done = await g.reload()
        assert ("gossip.fanout" in done.changed, {*done.waiting}) == (True, {"node.hub_tier", "consensus.threshold"})


@pytest.mark.slow
async def test_a_parent_waits_with_the_tier_that_it_needs(node):
    file = File(node, "g", "global", "us")
    async with file.runner as g:
        file.sections = {"node": {"hub_tier": "regional", "parent_hub": "top", "drain_timeout": 7.0}}
        done = await g.reload()
        assert (done.changed, {*done.waiting}) == (["node.drain_timeout"], {"node.hub_tier", "node.parent_hub"})


@pytest.mark.slow
async def test_a_limit_of_proposals_above_that_of_the_engine_is_reported(node):
    file = File(node, "g", "global", "us", memory={"max_consensus_proposals": 5})
    reported = {"memory.max_consensus_proposals": "the consensus engine has started with at most 5"}
    async with file.runner as g:
        for limit, waits in ((2, {}), (5, {}), (6, reported), (None, reported), (5, {})):
            file.sections = {"memory": {"max_consensus_proposals": limit}}
            assert await g.reload() == Reloaded(["memory.max_consensus_proposals"], waits)


@pytest.mark.slow
async def test_a_reload_applies_at_a_node_that_cannot_write(node, monkeypatch):
    file = File(node, "g", "global", "us")
    async with file.runner as g:
        monkeypatch.setattr("mpreg_node.plan.JournalWriter.check", Mock(side_effect=StorageError("read-only")))
        file.sections = {"node": {"drain_timeout": 7.0}}
        assert (await g.reload()).changed == ["node.drain_timeout"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("content", "stays"),
    [(bytes(8), True), (b"sub an", True), (b"", True), (b"sub Doe, John\n", False), (b"\n", False)],
)
async def test_a_reload_keeps_only_the_revocations_of_a_damaged_file(node, tmp_path, content, stays):
    (revoked := tmp_path / "revoked").write_text("sub ann\n")
    file = File(
        node,
        "g",
        "global",
        "us",
        security={"authentication": {"secret_key": token_hex(32), "revoked_file": str(revoked)}},
    )
    async with file.runner as g:
        revoked.write_bytes(content)
        with pytest.raises(ConfigError, match="NUL bytes") if b"\0" in content else nullcontext():
            await g.reload()
        assert (Identity("ann", "viewer") in g.plan.authenticator.revoked) == stays


@pytest.mark.slow
@pytest.mark.parametrize(
    "last", ["network", "secret_key", "audience", "revoked_file", "admin_roles", "serve", "sub bob"]
)
async def test_a_reload_refuses_a_file_that_was_cut_off_before_a_defence(tmp_path, last):
    (revoked := tmp_path / "revoked").write_text("sub ann\n")
    ports = ", ".join(f"{plane}_port: 0" for plane in ("gossip", "membership", "consensus", "routing"))
    text = f"""
node: {{id: g, hub_tier: global, storage: memory}}
network: {{listen_host: 127.0.0.1, {ports}}}
security:
  authentication:
    secret_key: "{token_hex(32)}"
    audience: production
    revoked_file: {revoked}
    revoked:
      - sub bob
      - sub eve
  authorization:
    admin_roles: [boss]
    listed_roles_only: true
    roles:
      blog:
        serve: [blog]
        addresses: [10.0.5.0/24]
"""
    (file := tmp_path / "g.yaml").write_text(text)
    read = partial(load_config, file, env={})
    async with Node(read(), services=False, read=read) as g:
        before = g.plan.config.security
        file.write_text(text[: text.index("\n", text.index(last)) + 1])
        with pytest.raises(ConfigError, match="may be cut off"):
            await g.reload()
        assert g.plan.config.security == before


@pytest.mark.slow
async def test_the_health_of_a_node_says_that_its_new_configuration_is_wrong(node):
    file = File(node, "g", "global", "us")
    async with file.runner as g:
        assert "configuration" not in g.health().checks
        file.sections = {"gossip": {"options": {"fanout": 0}}}
        with pytest.raises(ConfigProblems) as wrong:
            await g.reload()
        check = g.health().checks["configuration"]
        assert (g.health().status, check.status) == ("degraded", "degraded")
        assert check.details["reasons"] == [f"the new configuration is invalid, and is not applied: {wrong.value}"]
        assert [each.kind for each in g.findings()] == ["configuration"]
        file.sections = {}
        await g.reload()
        assert g.health().status == "healthy"


@pytest.mark.slow
async def test_after_a_reload_the_log_still_names_the_node(node, capsys):
    file = File(node, "g", "global", "us")
    async with file.runner as g:
        file.sections = {"logging": {"format": "json"}}
        await g.reload()
        logging.getLogger("shop").warning("sold out")
        (line,) = [line for line in capsys.readouterr().err.splitlines() if "sold out" in line]
        assert json.loads(line)["node"] == "g"


@pytest.mark.slow
@pytest.mark.parametrize(
    "wrong", [{"gossip": {"options": {"fanout": 0}}}, {"security": {"tls_enabled": True}}], ids=["bound", "no files"]
)
async def test_a_wrong_configuration_changes_nothing(node, wrong, caplog):
    file = File(node, "g", "global", "us")
    async with file.runner as g:
        before = g.settings()
        file.sections = {"memory": {"cleanup_interval": 1.0}, **wrong}
        with pytest.raises(ConfigProblems):
            await g.reload()
        assert g.settings() == before
        assert g._driver.core.state.settings.cleanup_ns == 300e9
    assert "configuration reload failed, keeping the old one" in caplog.text


async def test_what_stays_and_what_changes_must_go_together(node):
    """The file gives the metrics the port that the gossip has until the next start."""
    (port,) = free_ports(1)
    file = File(node, "g", "global", "us", network={"gossip_port": port})
    async with file.runner as g:
        file.sections = {"network": {"gossip_port": 0}, "monitoring": {"metrics_port": port}}
        with pytest.raises(
            ConfigProblems, match=rf"expected an unused port, got {port}, which network\.gossip_port has"
        ):
            await g.reload()


@pytest.mark.slow
async def test_a_node_with_another_parent_hub_moves_there(node):
    top = node("g", "global", "us")
    async with top:
        above = node("r", "regional", "us", top)
        async with above:
            await move_to_another_hub(node, above)


async def move_to_another_hub(node, above):
    one, other = (node(name, "local", "us", above) for name in ("one", "other"))
    async with one as first, other as second:
        file = File(node, "c", "cluster", "us", one)
        async with file.runner as c:
            await until(lambda: first.status().children == ["c"] and c.ready())
            ports = {f"{plane}_port": endpoint.port for plane, endpoint in other.endpoints.items()}
            file.sections = {
                "node": {"parent_hub": "other"},
                "federation": {"peers": {"other": Peer(host="127.0.0.1", **ports)}},
            }
            assert (await c.reload()).waiting == {}
            await until(lambda: second.status().children == ["c"] and first.status().children == [])
            assert c.ready()


@pytest.mark.slow
async def test_the_settings_say_where_each_value_comes_from(node, tmp_path):
    text = """
node: {id: g, hub_tier: global, tags: {zone: a}}
network: {listen_host: 127.0.0.1, gossip_port: 0, membership_port: 0, consensus_port: 0, routing_port: 0}
memory: {max_gossip_messages: 500}
security: {authentication: {method: jwt, secret_key: "${SECRET}"}}
tiers:
  global:
    gossip: {fanout: 5}
"""
    file = tmp_path / "hub.yaml"
    file.write_text(text)
    env = {"SECRET": "s" * 32, "MPREG_REGION": "eu"}
    config = load_config(file, sets=["membership.probe_interval=2", 'node.tags={"rack": "7"}'], env=env)
    async with Node(config, specs=("global:graph",)) as g:
        told = {each.key: (each.value, each.source.replace(str(file), "file")) for each in g.settings()}
    expected = {
        "node.id": ("g", "file:2"),
        "node.region": ("eu", "environment variable MPREG_REGION"),
        "node.tags.rack": ("7", "--set"),
        "node.goes_home": (True, "default"),
        "routing.strategy": ("graph", "--plugins"),
        "gossip.fanout": (5, "file:8"),
        "gossip.max_gossip_messages": (500, "file:4"),
        "membership.probe_interval": (2.0, "--set"),
        "membership.strategy": ("swim", "default"),
        "security.authentication.secret_key": ("***", "file:5"),
        "security.authentication.issuer": ("mpreg-federation", "default"),
    }
    assert {key: told.get(key) for key in expected} == expected


@pytest.mark.slow
async def test_a_program_decides_about_the_configuration_of_its_node(node):
    runner = node("g", "global", "us")
    async with runner as g:
        with pytest.raises(InvalidInputError, match=r"Node\.change"):
            await g.reload()
        logs = structs.replace(runner._config.logging, level="ERROR")
        with pytest.raises(ConfigProblems, match="the program that embeds this node configures logging"):
            runner.change(structs.replace(runner._config, logging=logs))


def test_each_fixed_key_is_one_of_the_configuration():
    config = NodeConfig()
    sections = {name: getattr(config, name) for name in SECTIONS if name != "tiers"}
    known = {f"{name}.{key}" for name, section in sections.items() for key in section.__struct_fields__}
    assert FIXED.keys() - known == set()


@pytest.mark.parametrize(("form", "is_refused"), [("\n      - {}", True), (" [{}]", False)])
def test_the_last_revocation_of_a_file_is_lifted_only_in_a_list_that_is_seen_to_be_whole(tmp_path, form, is_refused):
    def read(*entries):
        listed = form.format((", " if "[" in form else form.format("")).join(entries))
        (file := tmp_path / "g.yaml").write_text(
            f"security:\n  authentication:\n    secret_key: {'ab' * 20}\n    revoked:{listed}\n"
        )
        return load_config(file, env={})

    with pytest.raises(ConfigError, match="has lost its last entries") if is_refused else nullcontext():
        require_defences(read("sub bob", "sub eve"), read("sub bob"))
