"""Whose a certificate is stands in its one name; files that are none are told of by name."""

import ssl
from pathlib import Path

import pytest

from mpreg_client.connection.tls import tls_context
from mpreg_core.api.identity import node_uri
from mpreg_core.errors import ConfigError
from mpreg_node.config.load import read_config
from mpreg_node.security.certificates import Certificates, certificates_of


def configured(**security):
    config, problems = read_config(data={"node": {"id": "hub"}, "security": security}, env={})
    assert not problems
    return certificates_of(config)


@pytest.mark.slow
def test_a_node_wants_certificates_of_nodes_and_lets_clients_come_without(files):
    made = configured(**files.security())
    assert configured() is None
    assert made.incoming("gossip").verify_mode == ssl.CERT_REQUIRED
    assert made.incoming("routing").verify_mode == ssl.CERT_OPTIONAL
    for context in (made.incoming("gossip"), made.incoming("routing"), made.outgoing()):
        assert context.minimum_version == ssl.TLSVersion.TLSv1_3
        assert context.verify_flags & ssl.VERIFY_X509_PARTIAL_CHAIN


@pytest.mark.parametrize(
    ("broken", "names", "says"),
    [
        ("ca", "security.ca_file", "no such file"),
        ("cert", "security.cert_file", "no such file"),
        ("other key", "security.cert_file", "key values mismatch"),
        ("text", "security.cert_file", "pem lib"),
        ("text ca", "security.ca_file", "no certificate or crl found"),
        ("locked key", "security.cert_file", "the key is encrypted"),
    ],
)
def test_a_file_that_is_no_good_is_named(files, tmp_path, broken, names, says):
    cert, key = files.node()
    ca, text = files.ca, tmp_path / "text.pem"
    text.write_text("hello")
    if broken == "locked key":
        key = str(locked(tmp_path))
    given = {
        "ca": (cert, key, "/no/ca.pem"),
        "cert": ("/no/hub.pem", key, ca),
        "other key": (cert, files.client("bill", "viewer")[1], ca),
        "text": (str(text), key, ca),
        "text ca": (cert, key, str(text)),
        "locked key": (cert, key, ca),
    }[broken]
    with pytest.raises(ConfigError, match=says) as refused:
        Certificates(*given, "mpreg")
    assert refused.value.where == names


@pytest.mark.parametrize(
    ("whose", "says"),
    [
        ("nobody", "no such file"),
        ("text", "it has none"),
        ("broken", "unable to parse|error parsing|MalformedFraming|invalid"),
        ("others", "no CA in .*ca.pem has signed it"),
    ],
)
def test_a_list_of_revoked_certificates_that_is_no_good_is_named(files, others, tmp_path, whose, says):
    crl = tmp_path / "revoked.pem"
    if whose == "others":
        others.revoked(tmp_path)
    elif whose != "nobody":
        crl.write_text("hello" if whose == "text" else "-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n")
    with pytest.raises(
        ConfigError, match=f"(?i)cannot load {crl} as a certificate revocation list: .*({says})"
    ) as refused:
        configured(**files.security(crl_file=str(crl)))
    assert refused.value.where == "security.crl_file"


def test_each_authority_has_its_own_list_in_the_file(files, others, tmp_path):
    lists = []
    for whose in (files, others):
        folder = tmp_path / whose.folder.name
        folder.mkdir()
        lists.append(Path(whose.revoked(folder, "thief")).read_text())
    ca, crl = tmp_path / "both.pem", tmp_path / "revoked.pem"
    ca.write_text("".join(Path(whose.ca).read_text() for whose in (files, others)))
    crl.write_text("".join(lists))
    assert len(configured(**files.security(ca_file=str(ca), crl_file=str(crl)))._revoked._issuers_of) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("whose", "says"),
    [
        ("expired", "other nodes would refuse .*: certificate has expired"),
        ("other authority", "other nodes would refuse .*: unable to get local issuer certificate|signature failure"),
        ("client", "expected the certificate of node hub, got that of bill"),
        ("other node", "expected the certificate of node hub, got that of node hub-2"),
        ("other tier", "expected a certificate for the tier leaf, got one for local"),
    ],
)
def test_a_certificate_that_other_nodes_would_refuse_is_refused_at_the_start(files, others, whose, says):
    cert, key = {
        "expired": files.expired,
        "other authority": others.node,
        "client": lambda: files.client("bill", "viewer"),
        "other node": lambda: files.node("hub-2"),
        "other tier": lambda: files.named("local-hub", node_uri("mpreg", "hub", "local")),
    }[whose]()
    with pytest.raises(ConfigError, match=says) as refused:
        configured(**files.security(cert_file=cert, key_file=key))
    assert refused.value.where == "security.cert_file"


def locked(folder):
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(b"x")
    )
    file = folder / "locked.key"
    file.write_bytes(key)
    return file


def test_a_client_may_have_no_certificate(files):
    assert tls_context(files.ca).verify_mode == ssl.CERT_REQUIRED
    with pytest.raises(ConfigError):
        tls_context("/no/ca.pem")
