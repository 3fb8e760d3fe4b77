"""What `mpreg run` refuses is 78, with one line that says what to do."""

import pytest

NODE = "node: {id: a, region: eu, hub_tier: global}\n"
REFUSED = {
    "unknown key": (NODE + "gossip: {fanuot: 3}\n", (), "gossip.fanuot: unknown key, did you mean 'fanout'?"),
    "wrong type": (NODE + "network: {listen_port: many}\n", (), "network.listen_port: expected"),
    "no YAML": ("node: [\n", (), "file.yaml:"),
    "unknown strategy": (NODE, ("--plugins", "gossip=carrier-pigeon"), "carrier-pigeon"),
    "strategy in the file": (NODE + "membership: {strategy: swmi}\n", (), "did you mean 'swim'?"),
    "required plugin": (NODE + "plugins: {require: [mpreg-nosuch]}\n", (), "expected mpreg-nosuch to be installed"),
    "wrong --set": (NODE, ("--set", "network"), "--set"),
}


@pytest.mark.slow_except_first
@pytest.mark.parametrize("name", REFUSED)
def test_a_configuration_that_run_refuses_is_78(cli, tmp_path, name):
    text, args, expected = REFUSED[name]
    file = tmp_path / "file.yaml"
    file.write_text(text)
    result = cli("run", "--config", str(file), *args)
    assert (result.exit_code, result.stdout) == (78, "")
    assert expected in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", ["evil", "evil.py", "./evil", "../here/evil", "{here}/evil.py", "routing={here}/evil.py"]
)
def test_a_plugin_is_found_by_its_name_and_never_by_a_path(cli, tmp_path, monkeypatch, name):
    here = tmp_path / "here"
    here.mkdir()
    (here / "evil.py").write_text("open('imported', 'w')\n")
    (here / "node.yaml").write_text(NODE)
    monkeypatch.chdir(here)
    named = name.format(here=here)
    (here / "strategy.yaml").write_text(f"{NODE}routing: {{strategy: {named!r}}}\n")
    for args in (("node.yaml", "--plugins", named), ("strategy.yaml",)):
        result = cli("run", "--config", *args)
        assert (result.exit_code, result.stdout) == (78, "")
    assert cli("plugins", "show", named).exit_code == 1
    assert not (here / "imported").exists()


@pytest.mark.slow
def test_a_configuration_file_that_is_not_there_is_78(cli, tmp_path):
    result = cli("run", "--config", str(tmp_path / "none.yaml"))
    assert result.exit_code == 78
    assert "none.yaml" in result.stderr


def test_the_node_opens_as_many_files_as_it_may():
    resource = pytest.importorskip("resource")
    from mpreg_cli.run.run import raise_file_limit

    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, before[1]))
        raise_file_limit()
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (before[1], before[1])
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
