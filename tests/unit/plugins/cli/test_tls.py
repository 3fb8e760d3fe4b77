"""`mpreg tls`: what it writes is an authority and certificates that nodes and clients take."""

import stat
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509

from mpreg_cli.operate.security.authority import load_authority
from mpreg_cli.operate.security.revocation import revoke
from mpreg_node.security.certificates import Certificates


@pytest.fixture
def folder(cli, tmp_path):
    result = cli("tls", "ca", "create", "--federation", "planet", "--dir", str(tmp_path))
    assert (result.exit_code, result.stderr) == (0, "")
    assert result.stdout.split() == [str(tmp_path / name) for name in ("ca.pem", "ca.key", "revoked.pem")]
    return tmp_path


@pytest.mark.slow
@pytest.mark.parametrize(
    "who", [("--node", "hub-1"), ("--node", "hub-1", "--hub-tier", "local"), ("--client", "hub-1", "--role", "viewer")]
)
def test_a_certificate_and_its_key_go_together_and_the_key_is_its_owners(cli, folder, who):
    out = folder / "Out"
    result = cli("tls", "cert", "create", *who, "--dir", str(folder), "--out", str(out))
    assert result.exit_code == 0, result.stderr
    cert, key = result.stdout.split()
    Certificates(cert, key, str(folder / "ca.pem"), "planet")
    if "--hub-tier" in who:
        names = x509.load_pem_x509_certificate(Path(cert).read_bytes()).extensions
        uris = names.get_extension_for_class(x509.SubjectAlternativeName).value
        assert uris.get_values_for_type(x509.UniformResourceIdentifier) == ["spiffe://planet/node/hub-1/local"]
    assert [stat.S_IMODE((path).stat().st_mode) for path in (folder / "ca.key", out / "hub-1.key")] == [0o600] * 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("args", "code", "says"),
    [
        ((), 2, "expected --node ID or --client NAME"),
        (("--node", "a", "--client", "b"), 2, "expected --node ID or --client NAME"),
        (("--node", "a b"), 2, "letters, digits"),
        (("--node", "../a"), 2, "letters, digits"),
        (("--client", "a", "--role", "blog/admin"), 2, "--role"),
        (("--node", "a", "--role", "blog"), 2, "expected --client"),
        (("--node", "a", "--hub-tier", "town"), 2, "expected one of global, regional, local, leaf"),
        (("--client", "a", "--hub-tier", "local"), 2, "for a node"),
        (("--node", "a", "--days", "0"), 2, "days"),
        (("--node", "a", "--dir", "/nowhere"), 1, "CA: /nowhere/ca.pem: no such file or directory; --dir sets"),
    ],
)
def test_what_is_asked_wrongly_is_said(cli, folder, args, code, says):
    dirs = () if "--dir" in args else ("--dir", str(folder))
    result = cli("tls", "cert", "create", *args, *dirs, "--out", str(folder))
    assert result.exit_code == code
    assert result.stdout == ""
    assert says in " ".join(result.stderr.split())


def created(cli, folder, *args):
    """A certificate in the folder, with its key."""
    result = cli("tls", "cert", "create", *args, "--dir", str(folder), "--out", str(folder))
    assert result.exit_code == 0, result.stderr
    return [Path(line) for line in result.stdout.split()]


@pytest.mark.slow
def test_a_renewed_certificate_lasts_longer_and_belongs_to_the_same_owner_and_key(cli, folder):
    pairs = [created(cli, folder, *who, "--days", "2") for who in (("--node", "a"), ("--client", "b"))]
    before = [x509.load_pem_x509_certificate(cert.read_bytes()) for cert, _ in pairs]
    keys = [key.read_bytes() for _, key in pairs]
    certs = [str(cert) for cert, _ in pairs]
    result = cli("tls", "cert", "renew", *certs, "--dir", str(folder), "--days", "9")
    assert (result.exit_code, result.stdout.split(), result.stderr) == (0, certs, "")
    for (cert, key), old in zip(pairs, before, strict=True):
        Certificates(str(cert), str(key), str(folder / "ca.pem"), "planet")
        new = x509.load_pem_x509_certificate(cert.read_bytes())
        assert (new.not_valid_after_utc - old.not_valid_after_utc).days == 7
        kind = x509.SubjectAlternativeName
        assert new.extensions.get_extension_for_class(kind) == old.extensions.get_extension_for_class(kind)
    assert [key.read_bytes() for _, key in pairs] == keys
    names = ["a.key", "a.pem", "b.key", "b.pem", "ca.key", "ca.pem", "issued.txt", "revoked.pem"]
    assert sorted(path.name for path in folder.iterdir()) == names


def revoked(folder):
    """The serial numbers that the list of an authority has."""
    return {entry.serial_number for entry in x509.load_pem_x509_crl((folder / "revoked.pem").read_bytes())}


@pytest.mark.slow
def test_all_certificates_of_an_owner_are_revoked_also_those_that_were_replaced(cli, folder):
    assert revoked(folder) == set()
    certs = [created(cli, folder, *who)[0] for who in (("--node", "a"), ("--node", "a.b"), ("--client", "a.c"))]
    first = [x509.load_pem_x509_certificate(cert.read_bytes()).serial_number for cert in certs]
    assert cli("tls", "cert", "renew", str(certs[0]), "--dir", str(folder)).exit_code == 0
    renewed = x509.load_pem_x509_certificate(certs[0].read_bytes()).serial_number
    for path in certs:
        path.unlink()
    result = cli("tls", "cert", "revoke", "--node", "a", "--dir", str(folder))
    assert (result.exit_code, result.stdout) == (0, f"{folder / 'revoked.pem'}\n")
    assert "revoked 2 certificates of spiffe://planet/node/a; copy this file to every node" in result.stderr
    assert revoked(folder) == {first[0], renewed}
    assert cli("tls", "cert", "revoke", "--client", "a.c", "--dir", str(folder)).exit_code == 0
    assert revoked(folder) == {first[0], renewed, first[2]}


@pytest.mark.slow
def test_a_revocation_says_if_the_earlier_ones_are_missing(cli, folder):
    created(cli, folder, "--node", "a")
    assert "was missing" not in cli("tls", "cert", "revoke", "--node", "a", "--dir", str(folder)).stderr
    (folder / "revoked.pem").unlink()
    assert "was missing" in cli("tls", "cert", "revoke", "--node", "a", "--dir", str(folder)).stderr


@pytest.mark.slow
def test_a_revocation_drops_none_of_another_authority(cli, folder):
    other, file = folder / "other", folder / "revoked.pem"
    assert cli("tls", "ca", "create", "--federation", "planet", "--dir", str(other)).exit_code == 0
    for place in (folder, other):
        created(cli, place, "--node", "a")
    assert cli("tls", "cert", "revoke", "--node", "a", "--dir", str(other)).exit_code == 0
    file.write_bytes(both := file.read_bytes() + (other / "revoked.pem").read_bytes())
    result = cli("tls", "cert", "revoke", "--node", "a", "--dir", str(folder))
    assert (result.exit_code, file.read_bytes()) == (1, both)
    assert "revocations of another CA" in " ".join(result.stderr.split())


@pytest.mark.slow
def test_revocations_at_the_same_time_all_count(cli, folder):
    authority, now = load_authority(folder / "ca.pem", folder / "ca.key"), datetime.now(UTC)
    names = [created(cli, folder, "--node", f"n{number}")[0].stem for number in range(16)]
    with ThreadPoolExecutor(len(names)) as threads:
        counts = threads.map(lambda name: revoke(authority, folder, f"spiffe://planet/node/{name}", now), names)
    assert sum(counts) == len(revoked(folder)) == len(names)


def test_a_renewal_follows_a_link(cli, folder):
    cert, link = created(cli, folder, "--node", "a")[0], folder / "current.pem"
    link.symlink_to(cert)
    before = cert.read_bytes()
    assert cli("tls", "cert", "renew", str(link), "--dir", str(folder)).exit_code == 0
    assert link.read_bytes() == cert.read_bytes() != before


def test_a_revoked_certificate_is_not_renewed_because_its_key_may_be_stolen(cli, folder):
    cert, key = created(cli, folder, "--node", "a")
    assert cli("tls", "cert", "revoke", "--node", "a", "--dir", str(folder)).exit_code == 0
    before = cert.read_bytes()
    result = cli("tls", "cert", "renew", str(cert), "--dir", str(folder))
    assert result.exit_code == 1
    assert f"it is revoked, and its key may be stolen: remove {cert} and {key}" in " ".join(result.stderr.split())
    assert cert.read_bytes() == before


@pytest.mark.slow
def test_what_was_never_signed_cannot_be_revoked(cli, folder):
    for args, code, says in [
        (("--node", "a"), 1, "this CA has issued no certificate for spiffe://planet/node/a"),
        ((), 2, "expected --node ID or --client NAME"),
        (("--node", "a", "--client", "b"), 2, "expected --node ID or --client NAME"),
    ]:
        result = cli("tls", "cert", "revoke", *args, "--dir", str(folder))
        assert (result.exit_code, result.stdout) == (code, "")
        assert says in " ".join(result.stderr.split())


@pytest.mark.slow
def test_an_authority_renews_only_what_it_signed(cli, folder, tmp_path_factory):
    other = tmp_path_factory.mktemp("other")
    assert cli("tls", "ca", "create", "--federation", "planet", "--dir", str(other)).exit_code == 0
    foreign, key = created(cli, other, "--node", "a")
    wrong = {foreign: "this CA issued", key: "a PEM certificate", folder / "no.pem": "no such file"}
    wrong[folder / "ca.pem"] = "expected the certificate of a node or client"
    before = foreign.read_bytes()
    good, _ = created(cli, folder, "--node", "b")
    result = cli("tls", "cert", "renew", *map(str, (*wrong, good)), "--dir", str(folder))
    assert (result.exit_code, result.stdout.split()) == (1, [str(good)]), "the others are renewed"
    for line, (file, says) in zip(result.stderr.splitlines(), wrong.items(), strict=True):
        assert line.startswith(f"mpreg: cannot renew {file}: ")
        assert says in line
    assert foreign.read_bytes() == before


@pytest.mark.slow
def test_a_certificate_ends_with_its_authority_at_the_latest(cli, tmp_path):
    assert cli("tls", "ca", "create", "--dir", str(tmp_path), "--days", "5").exit_code == 0
    args = ("tls", "cert", "create", "--node", "a", "--dir", str(tmp_path), "--out", str(tmp_path))
    assert "expires on" in cli(*args).stderr
    ca, cert = (x509.load_pem_x509_certificate((tmp_path / name).read_bytes()) for name in ("ca.pem", "a.pem"))
    assert cert.not_valid_after_utc == ca.not_valid_after_utc


@pytest.mark.slow
def test_nothing_that_is_there_is_replaced(cli, folder):
    args = ("tls", "cert", "create", "--node", "a", "--dir", str(folder), "--out", str(folder))
    assert cli(*args).exit_code == 0
    before = {path.name: path.read_bytes() for path in folder.iterdir()}
    for again in (args, ("tls", "ca", "create", "--dir", str(folder))):
        result = cli(*again)
        assert result.exit_code == 1
        assert "file exists" in result.stderr
        assert ("to renew it: mpreg tls cert renew" in result.stderr) == (again == args)
    (folder / "a.key").unlink()
    assert cli(*args).exit_code == 1
    assert {path.name: path.read_bytes() for path in folder.iterdir()} == {
        k: v for k, v in before.items() if k != "a.key"
    }


@pytest.mark.slow
def test_a_certificate_has_the_names_by_which_https_finds_its_node_also_after_a_renewal(cli, folder):
    (cert, _), (client, _) = (
        created(cli, folder, "--node", "a", "--host", "10.0.0.7"),
        created(cli, folder, "--client", "b"),
    )
    assert cli("tls", "cert", "renew", str(cert), "--dir", str(folder)).exit_code == 0
    found = []
    for file in (cert, client):
        certificate = x509.load_pem_x509_certificate(file.read_bytes())
        found.append(
            [
                str(name.value)
                for name in certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            ]
        )
    assert found == [["spiffe://planet/node/a", "a", "localhost", "10.0.0.7"], ["spiffe://planet/client/b/operator"]]


def test_a_certificate_that_cannot_be_recorded_is_not_written(cli, folder):
    cert, _ = created(cli, folder, "--client", "old")
    before = cert.read_bytes()
    (folder / "issued.txt").unlink()
    (folder / "issued.txt").mkdir()
    assert cli("tls", "cert", "renew", str(cert), "--dir", str(folder)).exit_code == 1
    assert cli("tls", "cert", "create", "--client", "new", "--dir", str(folder), "--out", str(folder)).exit_code == 1
    assert (cert.read_bytes(), list(folder.glob("new.*"))) == (before, [])
