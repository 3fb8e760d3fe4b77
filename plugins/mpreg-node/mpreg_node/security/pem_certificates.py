"""TLS from PEM files: the node's own certificate, the identities in peers' certificates, and revocation (CRL)."""

import ssl
from collections.abc import Mapping, Sequence
from contextlib import suppress
from types import MappingProxyType
from typing import Any, NamedTuple, cast

from mpreg_client.connection.files import Version
from mpreg_client.connection.lineage import first_issued_ms
from mpreg_client.connection.remedies import EXPIRED, expired_authority, expired_intermediate
from mpreg_client.connection.tls import context_of, reason_of
from mpreg_core.api.identity import Identity, identify
from mpreg_core.errors import ConfigError, ForbiddenError
from mpreg_core.names import Plane, Tier, tier_name
from mpreg_core.sockets import certificate_of

_NO_ISSUER = "its issuer is not in ca_file: put the root CA there, and append the intermediate CAs to cert_file"
_RENEW = "renew it, as with `mpreg tls cert renew`"
_REMEDIES = {
    2: _NO_ISSUER,
    18: "sign it with the CA in ca_file",
    19: "put the root CA of its chain into ca_file",
    20: _NO_ISSUER,
    21: _NO_ISSUER,
    26: "a node is server and client, so extendedKeyUsage needs serverAuth and clientAuth",
    32: "the keyUsage of its CA needs keyCertSign",
    79: "its CA needs basicConstraints=CA:TRUE, and keyCertSign if it has a keyUsage",
}
"""OpenSSL's X509_V_ERR code -> what the operator must do."""


class ExpiringCa(NamedTuple):
    """The file of a CA's certificate, and its validity period in Unix seconds."""

    file: str
    begins_s: float
    ends_s: float


class RevokedError(ForbiddenError):
    """A certificate that was accepted is not any more. One that has none of mpreg's names is not revoked."""


class Certificates:
    """Implements `Tls` from PEM files. Raises `ConfigError`, naming the file that is no good.

    `begins_ms` and `ends_ms` say when the node's own certificate is valid, in Unix milliseconds. Both are 0 if it
    follows from a key. `version` tells other files with the same names from those that were read. `refused` says why
    the newest ones are not used. `own` is the node's verified certificate from a file, as `certificate_of` gives it.
    `authority` is the CA of its chain that expires first. `revoked_owners` is that of the security record.
    `become` keeps it.
    """

    optional = False
    plain_clients = False
    revoked_owners: Mapping[str, int] = MappingProxyType({})

    def __init__(
        self, cert_file: str, key_file: str, ca_file: str | None, federation: str, crl_file: str | None = None
    ) -> None:
        self.begins_ms = self.ends_ms = 0
        self.authority: ExpiringCa | None = None
        self.refused = ""
        self.own: Mapping[str, Any] = {}
        self.version: Version = ()
        self._federation = federation
        self._incoming = context_of(ssl.PROTOCOL_TLS_SERVER, cert_file, key_file, ca_file)
        self._from_clients = context_of(ssl.PROTOCOL_TLS_SERVER, cert_file, key_file, ca_file)
        self._from_clients.verify_mode = ssl.CERT_OPTIONAL
        self._outgoing = context_of(ssl.PROTOCOL_TLS_CLIENT, cert_file, key_file, ca_file)
        for context in (self._incoming, self._from_clients):
            context.num_tickets = 0  # with a ticket, a client would come back without its chain of certificates
        self._authorities = frozenset(self._outgoing.get_ca_certs(binary_form=True))
        self._revoked = None
        if crl_file and ca_file:
            from mpreg_node.security.revocation_lists import RevokedCertificates  # cryptography takes long to import

            self._revoked = RevokedCertificates(crl_file, ca_file, cert_file)

    def trust(self, authorities: str) -> None:
        """Also accept what these authorities have signed. `authorities` is PEM."""
        for context in (self._incoming, self._from_clients, self._outgoing):
            context.load_verify_locations(cadata=authorities)
        self._authorities = frozenset(self._outgoing.get_ca_certs(binary_form=True))

    def incoming(self, plane: Plane) -> ssl.SSLContext:
        """See `Tls`."""
        return self._from_clients if plane == "routing" else self._incoming

    def outgoing(self) -> ssl.SSLContext:
        """See `Tls`."""
        return self._outgoing

    def identify(self, certificate: Mapping[str, object] | None) -> Identity | None:
        """See `Tls`."""
        if certificate and self._revoked is not None and self._revoked.has(certificate):
            raise RevokedError("its certificate was revoked")
        authority = certificate.get("authority") if certificate else None
        if authority is not None and authority not in self._authorities:
            raise RevokedError("the CA of its certificate is not trusted any more")
        shown = identify(certificate, self._federation)
        if certificate and shown is not None and self.revoked_owners:
            revoked_ms = self.revoked_owners.get(shown.subject if shown.is_node else f"client {shown.subject}")
            if revoked_ms is not None and first_issued_ms(certificate) <= revoked_ms:
                raise RevokedError("its certificate was revoked")
        return shown

    @property
    def crl_digest(self) -> bytes:
        """A hash of the serial numbers in `crl_file`. It is empty if there are none."""
        return self._revoked.digest if self._revoked is not None else b""

    @property
    def crl_periods(self) -> Sequence[tuple[float, float]]:
        """The `thisUpdate` and `nextUpdate` of the newest list of each CA in `crl_file`, in Unix seconds."""
        return self._revoked.periods if self._revoked is not None else ()

    def become(self, other: Certificates) -> None:
        """Use another one's certificates for new connections. Transports end those whose certificate was revoked."""
        vars(self).update(vars(other))


def check_own(tls: Certificates, node: str, tier: Tier, cert_file: str, ca_file: str) -> None:
    """Raise `ConfigError` if other nodes would refuse this node's certificate, by an in-memory handshake.

    It also sets the validity period in `tls`.
    """
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = tls.incoming("membership").wrap_bio(to_server, to_client, server_side=True)
    client = tls.outgoing().wrap_bio(to_client, to_server)
    try:
        for end in (client, server, client, server):
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                pass
        certificate = certificate_of(server)
        shown = tls.identify(certificate)
    except (ssl.SSLError, ForbiddenError) as error:
        reason = reason_of(error)
        if isinstance(error, ssl.SSLCertVerificationError):
            reason = "; ".join(filter(None, (error.verify_message, _REMEDIES.get(error.verify_code))))
            if error.verify_code == EXPIRED:
                reason += f"; {expired_authority(ca_file) or expired_intermediate(cert_file) or _RENEW}"
        raise ConfigError(f"other nodes would refuse {cert_file}: {reason}", where="security.cert_file") from None
    if shown is None or not shown.is_node or shown.subject != f"node {node}":
        whose = shown.subject if shown else "nobody"
        why = f"expected the certificate of node {node}, got that of {whose} in {cert_file}"
        raise ConfigError(why, where="security.cert_file")
    if shown.tier not in ("", tier):
        wanted, got = tier_name(tier), tier_name(shown.tier)
        why = f"expected a certificate for the tier {wanted}, got one for {got} in {cert_file}"
        raise ConfigError(why, where="security.cert_file")
    assert certificate, "it named its owner"
    tls.begins_ms = int(ssl.cert_time_to_seconds(str(certificate["notBefore"])) * 1000)
    tls.ends_ms, tls.own = shown.expires_ms, certificate
    from cryptography import x509  # it takes long to import

    with suppress(ValueError, x509.InvalidVersion):  # OpenSSL accepts encodings that are no DER
        from_the_root = reversed(cast("Sequence[bytes]", certificate["chain"])[1:])
        cas = (
            ExpiringCa(
                cert_file if at else ca_file, ca.not_valid_before_utc.timestamp(), ca.not_valid_after_utc.timestamp()
            )
            for at, ca in enumerate(map(x509.load_der_x509_certificate, from_the_root))
        )
        tls.authority = min(cas, key=lambda ca: ca.ends_s, default=None)
