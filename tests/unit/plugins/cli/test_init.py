"""`mpreg init`: what it writes, what a second run adds, and what it refuses. `test_game_day.py` runs the result."""

import errno
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from mpreg_cli.operate.init import operator, output
from mpreg_node import load_config

THREE = "regions:\n  us: [10.0.1.1]\n  eu: [10.0.2.1]\n  ap: [10.0.3.1]\n"
OUT = Path("federation")


@pytest.fixture
def init(cli, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def run(text):
        Path("hosts.yaml").write_text(text)
        return cli("init", "hosts.yaml")

    return run


def files():
    return {str(it.relative_to(OUT)): it.read_bytes() for it in OUT.rglob("*") if it.is_file()}


def config_of(node):
    return load_config(OUT / node / "node.yaml", env={})


@pytest.mark.slow
def test_three_hosts_become_three_global_hubs_that_wait_for_each_other(init):
    printed = init(THREE).stdout
    for number, region in enumerate(("us", "eu", "ap"), 1):
        assert f"10.0.{number}.1  mpreg run --config federation/{region}-global/node.yaml" in printed
        config = config_of(f"{region}-global")
        assert (config.node.hub_tier, config.federation.bootstrap_expect, len(config.seeds())) == ("global", 3, 2)


@pytest.mark.slow
def test_all_nodes_get_the_same_engine(init):
    init(THREE + "consensus: raft")
    assert "consensus: expected raft, as ap-global has, got quorum" in init(THREE + "  sa: [10.0.4.1]").stderr
    init(THREE + "  sa: [10.0.4.1]\nconsensus: raft")
    assert {config_of(f"{region}-global").consensus.strategy for region in ("us", "sa")} == {"raft"}


@pytest.mark.slow
def test_the_directory_of_each_role_is_valid_at_any_path(init, cli):
    hosts = "Hub.example.com., 'fd00::0002', {host: 10.0.1.3, zone: b}, 10.0.1.4, db_5"
    assert init(THREE.replace("10.0.1.1", hosts) + "dns_allow: [10.0.0.0/8]").exit_code == 0
    assert config_of("us-standby").node.tags == {"zone": "b"}
    assert config_of("us-standby").federation.peers == {"us-global": "hub.example.com", "us-regional": "fd00::2"}
    for role in ("global", "regional", "standby", "local-1", "local-2"):
        moved = (OUT / f"us-{role}").rename(f"another {role}")
        checked = cli("validate", str(moved / "node.yaml"))
        assert (checked.exit_code, "warning" in checked.stderr) == (0, False), checked.stderr
        assert load_config(moved / "node.yaml").node.data_dir == str(moved.absolute() / "data")


@pytest.mark.slow
def test_only_the_owner_reads_secrets_and_none_is_printed(init):
    printed, security = init(THREE).output, config_of("us-global").security
    secrets = ("PRIVATE KEY", security.gossip_keys[0], security.authentication.secret_key)
    holders = [name for name, data in files().items() if any(secret.encode() in data for secret in secrets)]
    assert [(OUT / name).stat().st_mode & 0o777 for name in holders] == [0o600] * 14
    assert not any(secret in printed for secret in secrets)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "added"),
    [(THREE.replace("[10.0.1.1", "[10.0.1.9, 10.0.1.1"), "us-regional"), (THREE + "  sa: [10.0.4.1]", "sa-global")],
)
def test_a_second_run_adds_only_the_new_host(init, cli, text, added):
    init(THREE)
    with (OUT / "us-global/node.yaml").open("a") as edited:
        edited.write("logging: {level: '${LEVEL}'}\n")
    before = files()
    assert "nothing to add" in init(THREE).stderr
    assert files() == before
    assert init(text).stdout.count("mpreg run") == 1
    after = files()
    assert after.pop("ca/issued.txt").startswith(before.pop("ca/issued.txt"))
    assert {name.partition("/")[0] for name, _ in after.items() ^ before.items()} == {added}
    assert config_of(added).security.gossip_keys == config_of("eu-global").security.gossip_keys
    assert cli("tls", "cert", "revoke", "--node", added, "--dir", "federation/ca").exit_code == 0


@pytest.mark.slow
def test_a_new_host_takes_the_role_of_one_that_is_gone(init):
    init(THREE.replace("10.0.1.1", "10.0.1.1, 10.0.1.2"))
    shutil.rmtree(OUT / "us-global")
    init(THREE.replace("10.0.1.1", "10.0.1.2, 10.0.1.3"))
    assert config_of("us-global").network.advertise_host == "10.0.1.3"


@pytest.mark.slow
def test_a_region_gets_a_standby_only_with_a_third_voter_to_elect_it(init):
    init(THREE.replace("10.0.1.1", "10.0.1.1, 10.0.1.2, 10.0.1.3"))
    assert sorted(it.name for it in OUT.glob("us-*")) == ["us-global", "us-local-1", "us-regional"]
    init(THREE.replace("10.0.1.1", "10.0.1.1, 10.0.1.2, 10.0.1.3, 10.0.1.4"))
    assert config_of("us-standby").network.advertise_host == "10.0.1.4"


@pytest.mark.slow
def test_a_new_host_gets_the_rotated_keys(init):
    init(THREE)
    secrets = yaml.safe_load((OUT / "ca/secrets.yaml").read_text())
    secrets["security"]["gossip_keys"] = ["${KEY}"]
    (OUT / "ca/secrets.yaml").write_text(yaml.safe_dump(secrets))
    init(THREE + "  sa: [10.0.4.1]")
    assert yaml.safe_load(files()["sa-global/node.yaml"])["security"]["gossip_keys"] == ["${KEY}"]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["no", "1e3", "007", "1.10"])
def test_a_region_that_looks_like_a_number_or_a_boolean_keeps_its_name(init, name):
    assert init(THREE.replace("eu:", f"{name}:")).exit_code == 0
    assert config_of(f"{name}-global").node.region == name


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("  ap: [10.0.3.1]\n", "", "1: regions: expected at least 3 regions, got 2"),
        ("10.0.2.1", "", "3: regions.eu: expected at least one host"),
        ("10.0.3.1", "10.0.1.1", "4: regions.ap[0]: expected each host once, got '10.0.1.1', which us lists"),
        ("10.0.2.1", "localhost", "3: regions.eu[0]: expected an address that the other hosts can reach"),
        ("eu:", "US:", "3: regions.US: expected each region once"),
        ("eu:", "../eu:", "3: regions.../eu: expected a name"),
        ("10.0.2.1", "{host: a, zone: b c}", "3: regions.eu[0].zone: expected a name"),
        ("10.0.2.1", "{host: a, zon: b}", "3: regions.eu[0].zon: unknown key"),
        ("regions", "dns_allow: [10.0.0.1/8]\nregions", "1: dns_allow[0]: expected a network"),
        *(
            ("10.0.2.1", host, "3: regions.eu[0]: expected one machine's name or IP address")
            for host in ("10.0.2.256", "10.0.2", "10.0.2.1:8082", "root@a", "0.0.0.0", "a b", "$(id)", "bücher")
        ),
    ],
)
def test_an_invalid_list_is_refused_with_its_line_and_nothing_is_written(init, old, new, error):
    refused = init(THREE.replace(old, new))
    assert f"hosts.yaml:{error}" in refused.stderr
    assert (refused.exit_code, OUT.exists()) == (1, False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("10.0.2.1", "10.0.2.7", "3: regions.eu: expected 10.0.2.1, the host of eu-global"),
        ("eu:", "europe:", "3: regions.europe[0]: expected 10.0.2.1 in eu"),
        ("10.0.2.1", "{host: 10.0.2.1, zone: a}", "3: regions.eu[0]: expected the zone '', as before"),
        ("regions", "federation: other\nregions", " federation: expected 'mpreg'"),
        ("regions", "consensus: raft\nregions", "1: consensus: expected quorum, as ap-global has, got raft"),
    ],
)
def test_a_list_that_contradicts_the_first_run_changes_nothing(init, old, new, error):
    init(THREE)
    before, refused = files(), init(THREE.replace(old, new) + "  sa: [10.0.4.1]")
    assert f"hosts.yaml:{error}" in refused.stderr
    assert (refused.exit_code, files()) == (1, before)


@pytest.mark.slow
def test_a_federation_with_a_name_that_go_refuses_still_gets_hosts(init):
    output.write_ca(OUT, "a.")
    assert init(THREE + "federation: a.").exit_code == 0


@pytest.mark.slow
def test_the_operator_gets_missing_files_and_is_told_of_outdated_ones(init):
    init(THREE)
    shutil.rmtree(OUT / "operator")
    assert ". federation/operator/env" in init(THREE).stdout
    assert "kept" not in init(THREE).stderr
    assert "kept federation/operator/prometheus.yml" in init(THREE + "  sa: [10.0.4.1]").stderr


@pytest.mark.slow
@pytest.mark.parametrize(("shell", "place"), [("sh", "federation/operator"), ("bash", "it's moved")])
def test_the_environment_file_has_absolute_paths(init, shell, place):
    init(THREE)
    directory = (OUT / "operator").rename(place).resolve()
    script = 'MPREG_TOKEN=old; . "../$1/env"; echo "$MPREG_KEY_FILE${MPREG_TOKEN:-}"'
    printed = subprocess.check_output([shell, "-euc", script, shell, place], cwd=OUT, text=True)
    assert printed == f"{directory}/admin.key\n"


def test_the_shipped_prometheus_configuration_is_that_of_init():
    shipped = Path(__file__).parents[4] / "contrib/deploy/prometheus/prometheus.yml"
    assert shipped.read_text().endswith(operator._prometheus(["us-global", "eu-global", "ap-global"]))
    assert shipped.with_name("alerts.yml").read_text() == Path(operator.__file__).with_name("alerts.yml").read_text()


def test_a_missing_ca_is_not_replaced(init):
    init(THREE)
    shutil.rmtree(OUT / "ca")
    assert "federation/ca/ca.key is missing" in init(THREE + "  sa: [10.0.4.1]").stderr
    assert not (OUT / "ca").exists()


def test_a_directory_in_the_way_is_kept(init):
    (OUT / "us-global").mkdir(parents=True)
    (OUT / "us-global/node.key").write_text("mine")
    assert "federation/us-global: directory not empty" in init(THREE).stderr
    assert files()["us-global/node.key"] == b"mine"


@pytest.mark.slow
def test_a_run_that_failed_can_be_repeated(init, monkeypatch):
    def full_disk(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(output, "issue_files", full_disk)
        assert "no space left" in init(THREE).stderr
    assert [it.name for it in OUT.iterdir()] == ["ca"]
    assert init(THREE).stdout.count("mpreg run") == 3


@pytest.mark.slow
@pytest.mark.parametrize("name", ["a.", "a..b"])
def test_a_name_that_go_cannot_parse_is_a_warning(init, name):
    done = init(f"federation: {name}\n{THREE}")
    assert (done.exit_code, done.stderr.count("expected a name without '..'")) == (0, 1)


@pytest.mark.slow
def test_a_missing_issuer_is_a_warning_and_a_damaged_one_an_error(init, cli):
    init(THREE)
    (issuer := OUT / "us-global/issuer.pem").unlink()
    checked = cli("validate", "federation/us-global/node.yaml")
    assert (checked.exit_code, "issuer.pem is missing" in checked.stderr) == (0, True)
    issuer.write_text("damaged")
    assert cli("validate", "federation/us-global/node.yaml").exit_code == 1


@pytest.mark.slow
def test_a_federation_without_an_admin_gets_one(init):
    init(THREE)
    shutil.rmtree(OUT / "operator")
    for file in OUT.glob("*/issuer.pem"):
        file.unlink()
    init(THREE)
    assert "operator/admin.pem" in files()


@pytest.mark.slow
def test_an_empty_folder_in_place_of_an_earlier_ca_gets_no_second_one(init):
    init(THREE)
    for folder in OUT.iterdir():
        if folder.name != "operator":
            folder.rename(folder.name)
    (OUT / "ca").mkdir()
    assert "ca.key is missing: put it back" in init(THREE).stderr
