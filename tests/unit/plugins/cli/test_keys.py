"""`mpreg keys`: what it prints is a part of a configuration, and a key changes in steps that leave nobody out."""

import pytest
import yaml

from mpreg_node.config.load import read_config


def keys_in(text):
    config, problems = read_config(data=yaml.safe_load(text), env={})
    assert not problems
    return config.security.gossip_keys


@pytest.mark.slow
def test_a_new_key_is_printed_as_the_configuration_has_it(cli):
    first, second = (keys_in(cli("keys", "generate").stdout) for _ in range(2))
    assert (len(first), len(second)) == (1, 1)
    assert first != second


def test_each_step_of_a_change_accepts_the_key_that_others_still_use(cli, tmp_path):
    file = tmp_path / "hub.yaml"
    file.write_text(cli("keys", "generate").stdout)
    (old,) = keys_in(file.read_text())
    printed = cli("keys", "rotate", "--config", str(file)).stdout
    steps = [keys_in(f"security:{text}") for text in printed.split("security:")[1:]]
    new = steps[-1][0]
    assert steps == [(old, new), (new, old), (new,)]


@pytest.mark.slow
def test_nodes_are_compared_by_fingerprints_that_tell_no_key(cli, tmp_path):
    files = [tmp_path / name for name in ("a.yaml", "b.yaml")]
    files[0].write_text(cli("keys", "generate").stdout)
    files[1].write_text(f"node: {{id: b}}\n{files[0].read_text()}")
    first, second = (cli("keys", "list", "--config", str(file)).stdout for file in files)
    assert first == second
    assert keys_in(files[0].read_text())[0][:8] not in first


@pytest.mark.parametrize(
    ("verb", "text", "why"),
    [
        ("list", "node: {id: a}", "has no security.gossip_keys: generate one with `mpreg keys generate`"),
        ("rotate", f"security: {{gossip_keys: [{'A' * 43}=, {'B' * 42}A=]}}", "finish the current rotation"),
    ],
)
def test_what_cannot_be_done_is_said(cli, tmp_path, verb, text, why):
    file = tmp_path / "hub.yaml"
    file.write_text(text)
    result = cli("keys", verb, "--config", str(file))
    assert result.exit_code == 78
    assert why in result.stderr
