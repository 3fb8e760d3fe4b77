"""The distributions of release 0.1.0 that are now plugins of the node."""

import pytest

from mpreg_cli.run.validate import validate
from mpreg_core import PluginError
from mpreg_node.plugins.discovery import load_plugins, why_skipped
from mpreg_node.plugins.registry import Found

WARNING = "mpreg-locks is deprecated; it is now the plugin locks of mpreg-node"


@pytest.mark.slow
def test_the_old_name_blocks_its_feature_and_no_other():
    with pytest.warns(DeprecationWarning, match=WARNING):
        plugins = load_plugins(block=["mpreg_locks"], env={})
    assert [each.found.name for each in plugins.skipped] == ["locks"]


@pytest.mark.slow
def test_the_old_name_is_required_as_its_feature():
    with pytest.warns(DeprecationWarning, match=WARNING):
        load_plugins(require=["mpreg-locks>=0.1"], env={})
    with pytest.warns(DeprecationWarning, match=WARNING), pytest.raises(PluginError, match="not loaded: blocked"):
        load_plugins(require=["mpreg-locks"], block=["locks"], env={})


def test_an_old_distribution_that_an_upgrade_left_installed_is_not_loaded():
    left = Found("locks", "mpreg.v1", "mpreg-locks", "0.1.0", load=pytest.fail)
    assert why_skipped(left, env={}) == "mpreg-node has taken its place; uninstall mpreg-locks"


@pytest.mark.slow_except_first
@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # as Python does by default
@pytest.mark.parametrize("key", ["block", "require"])
def test_the_operator_is_warned_of_the_old_name_with_its_line(key, tmp_path, capsys):
    file = tmp_path / "hub.yaml"
    file.write_text(f"node: {{id: hub, hub_tier: global}}\nplugins:\n  {key}: [mpreg-locks]\n")
    assert validate(str(file))
    assert f"hub.yaml:3: plugins.{key}: the distribution {WARNING}" in capsys.readouterr().err
