"""Certificate renewal, as the kubelet's: after two thirds of its life, a node has its certificate signed again.

The request is empty. The hub copies the names, the public key and the lifetime from the certificate of the handshake.
So the private key stays on its host, no node can get another's name or tier, and a revoked node gets no further than
the handshake.
"""

import logging
import os
import re
from datetime import UTC, datetime
from pathlib import Path

import anyio
import msgspec
from cryptography import x509
from msgspec.structs import replace

from mpreg_client.connection.lineage import stated_lineage
from mpreg_client.wire.services import SECURITY_ISSUERS
from mpreg_core.durable_files import replacing
from mpreg_core.errors import ConfigError, ForbiddenError, MpregError, UnavailableError
from mpreg_core.sockets import reason_of
from mpreg_core.units import MS_PER_S
from mpreg_node.api.running_node import RunningNode
from mpreg_node.api.security.messages import Renew
from mpreg_node.api.security.replica import Replica
from mpreg_node.api.security.tunnel import TIMEOUT_S, Peer, Tunnel
from mpreg_node.config.model import NodeConfig
from mpreg_node.runtime import clock
from mpreg_node.security import authority, certificates, issuers
from mpreg_node.security.pem_certificates import Certificates
from mpreg_node.security.record import Issuer

logger = logging.getLogger("mpreg.security")

DUE = 2 / 3
"""The share of its life after which a certificate is renewed."""

RETRY, RETRY_S_MAX = 1 / 100, 60.0
"""The interval between attempts, as a share of the life, and its bound."""

PATIENCE = 10
"""Failed attempts in a row before the health check reports them."""

_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----\s*", re.DOTALL)


def renewed_chain(issuer: Issuer, peer: Peer) -> str:
    """Return a node's next certificate and the issuer's, as PEM. Raises `MpregError`."""
    signer = issuers.signing_authority(issuer)
    if not issuers.renews(issuer, peer.chain):
        raise ForbiddenError("expected a certificate of mpreg's own CA, got one that another CA must renew")
    old = x509.load_der_x509_certificate(peer.chain[0])
    new = authority.renewed(signer, old, datetime.now(UTC), authority.lifetime_days(old), authority.next_serial(old))
    text = "issued certificate %x to %s, valid until %s"
    logger.info(
        text, new.serial_number, peer.identity.subject, new.not_valid_after_utc, extra={"event": "CertificateIssued"}
    )
    return authority.certificate_pem(new).decode() + issuer.certificate


class Renewal:
    """Renews this node's `cert_file`."""

    def __init__(self, node: RunningNode, tls: Certificates, replica: Replica, tunnel: Tunnel) -> None:
        self._node = node
        self._tls = tls
        self._replica = replica
        self._tunnel = tunnel
        self._obstacle: str | None = None
        self._failure, self._failures = "", 0

    @property
    def problem(self) -> str:
        """Why a renewal fails, or is going to. An operator who has removed an obstacle sees that at once."""
        if self._obstacle:
            self._obstacle = self._find_obstacle()
        return self._obstacle or self._failure

    @property
    def interval_s(self) -> float:
        return min((self._tls.ends_ms - self._tls.begins_ms) / MS_PER_S * RETRY, RETRY_S_MAX)

    async def review(self) -> None:
        """Renew the certificate if that is due."""
        tls, self._obstacle = self._tls, self._find_obstacle()
        if self._obstacle is None and clock.wall_ms() >= tls.begins_ms + DUE * (tls.ends_ms - tls.begins_ms):
            await self._attempt()
        else:
            self._failure, self._failures = "", 0

    def _find_obstacle(self) -> str | None:
        """Return why no attempt can succeed, or None. It is empty for a certificate that another CA renews."""
        tls, issuer, config = self._tls, self._replica.record.issuer, self._node.plan.config
        certificates.renew(tls, config)  # an operator may have replaced the file
        folder = Path(os.path.realpath(str(config.security.cert_file))).parent
        if not issuers.renews(issuer, tls.own["chain"]):
            why = f"the certificate is not renewed, because the hubs' CA is under another root: {issuers.ENABLE}"
            return why if stated_lineage(tls.own) else ""
        if not os.access(folder, os.W_OK):
            return f"the certificate cannot be renewed: let the node's user write to {folder}"
        return None

    async def _attempt(self) -> None:
        try:
            await self._renew()
            self._failure, self._failures = "", 0
        except (MpregError, msgspec.ValidationError) as error:
            self._failures += 1
            if self._failures == 1:
                logger.warning("cannot renew the certificate, retrying: %s", error, extra={"event": "RenewalFailed"})
            if self._failures >= PATIENCE:
                self._failure = f"the certificate cannot be renewed: {error}"

    async def _renew(self) -> None:
        node, errors = self._node, []
        reply = await node.commands.request(
            SECURITY_ISSUERS, None, climb="global", timeout_s=TIMEOUT_S, idempotent=True
        )
        for hub in msgspec.convert(reply.payload, list[str]):
            try:
                chain = await self._tunnel.call(hub, lambda _: Renew(), str)
                await anyio.to_thread.run_sync(_install, node.plan.config, chain, self._tls.ends_ms)
            except MpregError as error:
                errors.append(f"{hub}: {error.message}")
            else:
                certificates.renew(self._tls, node.plan.config)
                return
        raise UnavailableError("; ".join(errors) or "no global hub is reachable")


def _install(config: NodeConfig, chain: str, old_ends_ms: int) -> None:
    """Replace the certificates in `cert_file` if the node could start with the new ones. It may also hold the key."""
    path = Path(str(config.security.cert_file))
    try:
        with replacing(path) as file:
            file.write(chain.encode() + _CERTIFICATE.sub(b"", path.read_bytes()))
            file.flush()
            new = certificates.certificates_of(replace(config, security=replace(config.security, cert_file=file.name)))
            if new is None or new.ends_ms <= old_ends_ms:
                raise ConfigError("expected a certificate that ends later: check the clocks, and when the CA expires")
    except OSError as error:
        raise ConfigError(f"cannot write {path}: {reason_of(error)}") from None
