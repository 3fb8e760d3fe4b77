"""Certificates that openssl, Vault or cert-manager issue: plain roots, intermediate CAs and their revocation lists."""

import os
import ssl
from contextlib import nullcontext, suppress
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID

from mpreg_client import tls_context
from mpreg_core.errors import ConfigError
from mpreg_core.text_files import PEM_BYTES_MAX
from mpreg_node.security.pem_certificates import Certificates, check_own

NOW, DAY = datetime.now(UTC), timedelta(days=1)


class Issued(NamedTuple):
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey


def issued(name, by=None, *, serial, is_ca=False, usages=(), ends=NOW + DAY):
    """Without key usage and key identifiers, which RFC 5280 asks for."""
    key, subject = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(f"CN={name}")
    issuer = by.certificate.subject if by else subject
    builder = x509.CertificateBuilder(issuer, subject, key.public_key(), serial, NOW - 2 * DAY, ends)
    builder = builder.add_extension(x509.BasicConstraints(is_ca, None), critical=True)
    if not is_ca:
        uri = x509.UniformResourceIdentifier("spiffe://planet/node/hub")
        builder = builder.add_extension(x509.SubjectAlternativeName([uri]), critical=False)
    if usages:
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    return Issued(builder.sign(by.key if by else key, hashes.SHA256()), key)


def revoking(ca, *serials, encoding=Encoding.PEM, ends=NOW + DAY):
    entries = [x509.RevokedCertificateBuilder(serial, NOW).build() for serial in serials]
    builder = x509.CertificateRevocationListBuilder(ca.certificate.subject, NOW - 2 * DAY, ends, [], entries)
    return builder.sign(ca.key, hashes.SHA256()).public_bytes(encoding)


ROOT = issued("root", serial=1, is_ca=True)
MIDDLE = issued("middle", ROOT, serial=2, is_ca=True)
SIBLING = issued("sibling", ROOT, serial=3, is_ca=True)
LEAF = issued("hub", MIDDLE, serial=7)
LOWER = issued("lower", MIDDLE, serial=4, is_ca=True)
DEEP_LEAF = issued("hub", LOWER, serial=6)
SERVER_ONLY = issued("hub", ROOT, serial=8, usages=[ExtendedKeyUsageOID.SERVER_AUTH])


def start(directory, chain, authorities, crl):
    for name, certificates in (("cert", chain), ("ca", authorities)):
        (directory / name).write_bytes(b"".join(each.certificate.public_bytes(Encoding.PEM) for each in certificates))
    (directory / "key").write_bytes(chain[0].key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    (directory / "crl").write_bytes(crl)
    cert, key, ca, crl_file = (str(directory / name) for name in ("cert", "key", "ca", "crl"))
    tls = Certificates(cert, key, ca, "planet", crl_file if crl else None)
    check_own(tls, "hub", "global", cert, ca)
    return tls


@pytest.mark.slow
@pytest.mark.parametrize(
    ("chain", "authorities", "crl"),
    [
        ([issued("hub", ROOT, serial=9)], [ROOT], b""),
        ([LEAF, MIDDLE], [ROOT], b""),
        ([LEAF, MIDDLE], [MIDDLE], b""),
        ([LEAF], [MIDDLE], revoking(MIDDLE, 99)),
        ([LEAF, MIDDLE], [ROOT], revoking(MIDDLE, 99)),
        ([LEAF, MIDDLE], [ROOT], revoking(MIDDLE, 99, encoding=Encoding.DER)),
        ([LEAF, MIDDLE], [ROOT], revoking(MIDDLE, 99).decode().encode("utf-8-sig")),
        ([LEAF, MIDDLE], [ROOT, SIBLING], revoking(SIBLING, 7)),
    ],
    ids=[
        "plain root",
        "chain",
        "middle as ca",
        "leaf alone",
        "crl of middle",
        "der",
        "bom",
        "serial of another ca",
    ],
)
def test_an_ordinary_chain_is_accepted(tmp_path, chain, authorities, crl):
    assert start(tmp_path, chain, authorities, crl).ends_ms


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("chain", "authorities", "crl", "cause"),
    [
        ([LEAF, MIDDLE], [ROOT], revoking(MIDDLE, 7), "was revoked"),
        ([LEAF, MIDDLE], [ROOT], revoking(ROOT, 2), "was revoked"),
        ([LEAF], [ROOT, MIDDLE], revoking(ROOT, 2), "was revoked"),
        ([LEAF, MIDDLE], [ROOT], revoking(SIBLING), "add the certificate of CN=sibling"),
        ([LEAF], [ROOT], b"", "append the intermediate CAs to cert_file"),
        ([LEAF, MIDDLE], [SIBLING], b"", "its issuer is not in ca_file"),
        ([SERVER_ONLY], [ROOT], b"", "needs serverAuth and clientAuth"),
        ([issued("other", LEAF, serial=5), LEAF, MIDDLE], [ROOT], b"", "needs basicConstraints=CA:TRUE"),
    ],
    ids=["leaf", "middle", "middle in ca", "other crl", "no middle", "other ca", "server only", "signed by a leaf"],
)
def test_a_refused_chain_is_told_what_is_missing(tmp_path, chain, authorities, crl, cause):
    with pytest.raises(ConfigError, match=cause):
        start(tmp_path, chain, authorities, crl)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("chain", "authorities"),
    [([DEEP_LEAF], [ROOT, MIDDLE, LOWER]), ([DEEP_LEAF, LOWER, MIDDLE, ROOT], [LOWER])],
    ids=["all in ca_file", "lowest in ca_file"],
)
def test_revoking_a_ca_revokes_a_trusted_ca_below_it(tmp_path, chain, authorities):
    assert start(tmp_path, chain, authorities, revoking(ROOT, SIBLING.certificate.serial_number)).ends_ms
    with pytest.raises(ConfigError, match="was revoked"):
        start(tmp_path, chain, authorities, revoking(ROOT, MIDDLE.certificate.serial_number))


@pytest.mark.slow
def test_a_ca_below_the_successor_of_a_revoked_ca_stays_valid(tmp_path):
    predecessor = issued("middle", ROOT, serial=20, is_ca=True)
    assert start(tmp_path, [DEEP_LEAF], [ROOT, predecessor, LOWER], revoking(ROOT, 20)).ends_ms


@pytest.mark.slow
def test_an_expired_root_counts_only_if_the_chain_ends_there(tmp_path):
    root = issued("root", serial=1, is_ca=True, ends=NOW - DAY)
    middle = issued("middle", root, serial=2, is_ca=True)
    leaf = issued("hub", middle, serial=3)
    assert start(tmp_path, [leaf], [middle, root], b"").ends_ms
    with pytest.raises(ConfigError, match="certificate has expired"):
        start(tmp_path, [leaf, middle], [root], b"")


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("crl", "cause"),
    [
        (revoking(ROOT, 7), ""),
        (revoking(MIDDLE, 2), ""),
        (revoking(ROOT, 2), "revoked"),
        (revoking(ROOT) + revoking(MIDDLE, *range(7, 300)), "revoked"),
        (revoking(SIBLING), "unable to get certificate CRL"),
        (revoking(ROOT, ends=NOW - DAY), "CRL has expired"),
    ],
    ids=["only the root's", "only the middle's", "middle revoked", "leaf revoked", "other ca", "expired"],
)
def test_a_client_checks_the_whole_chain_against_the_lists_that_it_has(tmp_path, crl, cause):
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = start(tmp_path, [LEAF, MIDDLE], [ROOT], b"").incoming("routing").wrap_bio(up, down, server_side=True)
    (tmp_path / "crl").write_bytes(crl)
    client = tls_context(str(tmp_path / "ca"), crl_file=str(tmp_path / "crl")).wrap_bio(down, up)
    for end in (client, server):
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    with pytest.raises(ssl.SSLCertVerificationError, match=cause) if cause else nullcontext():
        client.do_handshake()


@pytest.mark.parametrize("large", ["ca", "cert", "key", "crl"])
def test_a_large_file_is_not_given_to_openssl(tmp_path, large):
    start(tmp_path, [LEAF], [MIDDLE], revoking(MIDDLE))
    os.truncate(tmp_path / large, PEM_BYTES_MAX + 1)
    with pytest.raises(ConfigError, match=f"expected at most {PEM_BYTES_MAX} bytes"):
        tls_context(*(str(tmp_path / name) for name in ("ca", "cert", "key", "crl")))


def test_a_pem_file_in_utf_16_is_told_so(tmp_path):
    (tmp_path / "ca").write_text(ROOT.certificate.public_bytes(Encoding.PEM).decode(), encoding="utf-16")
    with pytest.raises(ConfigError, match="is in UTF-16; save it as ASCII"):
        tls_context(str(tmp_path / "ca"))


@pytest.mark.parametrize(
    ("second", "cause"),
    [
        (revoking(ROOT, 2)[:-40], "may be cut"),
        (revoking(ROOT, 2)[:12], "may be cut"),
        (revoking(ROOT, 2).decode().encode("utf-16-le"), "UTF-16"),
    ],
    ids=["cut", "cut in its first line", "appended by PowerShell"],
)
def test_a_list_that_cannot_be_read_is_not_left_out(tmp_path, second, cause):
    with pytest.raises(ConfigError, match=cause):
        start(tmp_path, [LEAF, MIDDLE], [ROOT], revoking(MIDDLE, 99) + second)
    with pytest.raises(ConfigError, match=cause):
        tls_context(str(tmp_path / "ca"), crl_file=str(tmp_path / "crl"))
