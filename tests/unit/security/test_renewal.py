"""A node uses changed certificate files for new connections, if other nodes would accept them."""

import shutil
from unittest.mock import Mock

import pytest
from cryptography import x509

from mpreg_core.api.identity import node_uri
from mpreg_core.errors import ConfigError, ForbiddenError
from mpreg_node.config.load import read_config
from mpreg_node.security.certificates import certificates_of, renew

DAY_MS = 86_400_000


@pytest.fixture
def config(files, tmp_path):
    """That of a node whose certificate is good for five days."""
    own = {"cert_file": str(tmp_path / "hub.pem"), "key_file": str(tmp_path / "hub.key")}
    config, problems = read_config(data={"node": {"id": "hub"}, "security": files.security(**own)}, env={})
    assert not problems
    replace(config, files.named("short", node_uri("mpreg", "hub"), 5))
    return config


def replace(config, pair):
    for source, target in zip(pair, (config.security.cert_file, config.security.key_file), strict=True):
        shutil.copy(source, target)


def contexts(tls):
    return tls.incoming("gossip"), tls.incoming("routing"), tls.outgoing()


@pytest.mark.slow
def test_files_that_stay_the_same_are_not_read_again(config):
    tls = certificates_of(config)
    before = contexts(tls)
    renew(tls, config)
    assert contexts(tls) == before


@pytest.mark.slow
def test_a_renewed_certificate_is_used_from_then_on(config, files):
    tls = certificates_of(config)
    before, ended_ms = contexts(tls), tls.ends_ms
    replace(config, files.node())
    renew(tls, config)
    assert not set(before) & set(contexts(tls))
    assert tls.ends_ms - ended_ms == 25 * DAY_MS


@pytest.mark.slow
def test_a_certificate_that_is_revoked_while_the_node_runs_is_refused_from_then_on(files, tmp_path):
    crl = files.revoked(tmp_path)
    config, _ = read_config(data={"node": {"id": "hub"}, "security": files.security(crl_file=crl)}, env={})
    tls = certificates_of(config)
    with open(files.node("thief")[0]) as file:
        serial = x509.load_pem_x509_certificate(file.read().encode()).serial_number
    shown = {
        "serialNumber": f"{serial:X}",
        "notAfter": "Nov 30 12:00:00 2036 GMT",
        "subjectAltName": (("URI", node_uri("mpreg", "thief")),),
    }
    assert tls.identify(shown).node == "thief"
    files.revoked(tmp_path, "thief")
    renew(tls, config)
    with pytest.raises(ForbiddenError, match="its certificate was revoked"):
        tls.identify(shown)


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("whose", "says"),
    [
        ("nobody", "no such file"),
        ("expired", "certificate has expired"),
        ("other node", "expected the certificate of node hub, got that of node hub-2"),
        ("half", "key values mismatch"),
    ],
)
def test_wrong_files_change_nothing_until_right_ones_come(config, files, caplog, whose, says):
    tls = certificates_of(config)
    before, ends_ms = contexts(tls), tls.ends_ms
    if whose == "nobody":
        (files.folder / config.security.cert_file).unlink()
    elif whose == "half":
        shutil.copy(files.node()[0], config.security.cert_file)
    else:
        replace(config, files.expired() if whose == "expired" else files.node("hub-2"))
    renew(tls, config)
    renew(tls, config)
    (told,) = caplog.messages
    assert told.startswith("the certificate files have changed and were not loaded: ")
    assert says in told
    assert says in tls.refused
    assert (contexts(tls), tls.ends_ms) == (before, ends_ms)
    replace(config, files.node())
    renew(tls, config)
    assert tls.refused == ""
    assert tls.ends_ms > ends_ms


def test_files_that_could_not_be_read_are_tried_again(config, files, monkeypatch):
    tls = certificates_of(config)
    replace(config, files.node())
    with monkeypatch.context() as shortage:
        shortage.setattr("mpreg_node.security.certificates.certificates_of", Mock(side_effect=ConfigError("no file")))
        renew(tls, config)
    before = contexts(tls)
    assert tls.refused
    renew(tls, config)
    assert (tls.refused, contexts(tls) != before) == ("", True)
