"""A global hub admits a new host by a join token, as with `kubeadm join`.

The host checks the hub against the pinned root, and sends the token with a public key. It gets a certificate for the
id and the tier that the hub chooses, and its configuration.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC, datetime

import anyio
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec.structs import replace

from mpreg_core.api.identity import node_uri
from mpreg_core.errors import ConfigError, InvalidInputError, NotFoundError, UnauthenticatedError, did_you_mean
from mpreg_core.ids import NodeId
from mpreg_core.names import Endpoint
from mpreg_core.sockets import reason_of
from mpreg_core.text_files import PEM_BYTES_MAX, read_file_bytes
from mpreg_core.units import MS_PER_S
from mpreg_node.api.running_node import RunningNode
from mpreg_node.api.security import placement
from mpreg_node.api.security.invitations import VALID_MS, Invitation, Invitations
from mpreg_node.api.security.messages import KnownNode
from mpreg_node.api.security.replica import Replica
from mpreg_node.api.security.roster import Visit
from mpreg_node.config.endpoints import canonical_host, is_host
from mpreg_node.config.model import NodeConfig
from mpreg_node.runtime import clock
from mpreg_node.security import authority, issuers
from mpreg_node.security.joining import Admitted, Invited
from mpreg_node.security.overlay import overlay
from mpreg_node.security.record import HubTier, Joined, SecurityRecord

logger = logging.getLogger("mpreg.security")


class Admission:
    """All methods raise `MpregError`."""

    def __init__(
        self,
        node: RunningNode,
        replica: Replica,
        visit_all: Callable[[NodeId], Awaitable[Mapping[NodeId, Visit]]],
    ) -> None:
        self._node = node
        self._replica = replica
        self._visit_all = visit_all
        self._invitations = Invitations(node.plan.config.node)
        self._turn = anyio.Lock()

    def root(self) -> str:
        """Return the root CA's certificate, as PEM."""
        return authority.certificate_pem(self._chain()[-1]).decode()

    async def invite(self, region: str, tier: HubTier | None, replaces: NodeId) -> Invited:
        """Make a token for a new hub of a region and a tier, or for one that takes the id `replaces`."""
        if (region or tier) if replaces else not (region and tier):
            raise InvalidInputError("expected a region and a tier, or else the id of the hub to replace")
        self._signer()
        nodes = await self._nodes(replaces)
        if tier is None:
            old = nodes.get(replaces)
            if old is None or old.tier == "cluster":
                near = did_you_mean(replaces, list(nodes))
                raise NotFoundError(f"expected a known hub, got {replaces!r}{near}; or give a region and a tier")
            region, tier = old.region, old.tier
        invitation = Invitation(region, tier, clock.wall_ms() + VALID_MS, replaces)
        placement.place(invitation, "", nodes)  # the operator learns now what would refuse the host
        async with self._turn:
            token = await self._invitations.create(invitation, clock.wall_ms())
        own, api = nodes[self._node.name].address, self._node.plan.resolved.services.get("admin-http")
        url = f"https://{Endpoint(own.host, own.http)}{getattr(api, 'path_prefix', '') or ''}"
        return Invited(url, token, authority.pin_of(self._chain()[-1]), region, tier, invitation.expires_ms / MS_PER_S)

    async def admit(self, token: str, public_key: str, host: str, source: str, idempotency_key: str = "") -> Admitted:
        """Spend a token. A refusal leaves it valid. `source` is the caller's address.

        A host that has lost the response asks again with the same `idempotency_key`. It then replaces its first hub.
        """
        attempt = idempotency_key and f"{idempotency_key} {host}"
        async with self._turn:
            try:
                invitation = self._invitations.find(token, attempt, source, self._replica.record, clock.wall_ms())
            except UnauthenticatedError as error:
                logger.warning("refused a join from %s: %s", source, error, extra={"event": "JoinRefused"})
                raise
            if not is_host(host := canonical_host(host)):
                raise InvalidInputError(f"expected one machine's name or IP address, got {host!r:.80}", where="host")
            invitation = replace(invitation, replaces=invitation.used_by or invitation.replaces)
            nodes = await self._nodes(invitation.replaces)
            new = placement.place(invitation, host, nodes)
            change = self._entry(new, invitation)
            admitted = Admitted(
                host=host,
                config=placement.configuration(new, nodes, self._shared_config()),
                dns_allow=tuple(getattr(self._node.plan.resolved.services.get("dns"), "allow", ())),
                files=self._shared_files() | {"cert_file": self._certify(new, public_key, change.joined[new.id].at_ms)},
                record=self._replica.record.merge(change).without_issuer_key(),
            )
            await self._invitations.spend(token, attempt, new.id, change.joined[new.id].at_ms)
            await self._replica.change(change)
        logger.info("admitted %s as %s, from %s", host, new.id, source, extra={"event": "JoinAdmitted"})
        return admitted

    async def _nodes(self, replaces: NodeId) -> dict[NodeId, KnownNode]:
        """Return all nodes that hold an id, and the one to replace even if it was removed."""
        visits, record = await self._visit_all(""), self._replica.record
        nodes = (visit.node for visit in visits.values())
        return {
            it.id: it
            for it in nodes
            if it.id == replaces or it.is_present or not record.is_removed(it.id, it.started_ms)
        }

    def _entry(self, new: KnownNode, invitation: Invitation) -> SecurityRecord:
        """Return the change that reserves the id, and revokes the certificates of a replaced host."""
        record = self._replica.record
        before_ms = record.joined[new.id].at_ms if new.id in record.joined else 0
        at_ms = max(clock.wall_ms(), record.node_revoked_ms(new.id), before_ms)
        joined = Joined(at_ms + 1, invitation.tier, new.region, new.address.host, new.stands_by_for)
        revoked = {f"node {new.id}": at_ms} if invitation.replaces else {}
        return SecurityRecord(joined={new.id: joined}, revoked_owners=revoked)

    def _certify(self, new: KnownNode, public_key: str, issued_ms: int) -> bytes:
        """Return the new hub's chain, as PEM. Its certificate lasts as long as this hub's."""
        try:
            key = serialization.load_pem_public_key(public_key.encode())
        except ValueError, UnsupportedAlgorithm:
            key = None
        if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
            raise InvalidInputError("expected an ECDSA P-256 key as PEM, got something else", where="public_key")
        uri, signer = node_uri(self._node.plan.config.federation.name, new.id, new.tier), self._signer()
        names = authority.names_of(uri, authority.hub_hosts(new.id, new.address.host))
        days = authority.lifetime_days(self._chain()[0])
        certificate = authority.sign(signer, names, key, datetime.now(UTC), days, issued_ms=issued_ms)
        return authority.certificate_pem(certificate) + authority.certificate_pem(signer.certificate)

    def _shared_config(self) -> NodeConfig:
        """Return this hub's file with the current secrets. Roles and revocations in a file could not be undone."""
        record = self._replica.record
        return overlay(
            self._node.plan.written, SecurityRecord(record.gossip_keys, record.token_secrets), clock.wall_ms()
        )

    def _shared_files(self) -> dict[str, bytes]:
        security = self._node.plan.config.security
        paths = {"ca_file": security.ca_file, "crl_file": security.crl_file}
        if (tokens := security.authentication) is not None:
            paths |= {"keys_file": tokens.keys_file, "revoked_file": tokens.revoked_file}
        try:
            return {key: read_file_bytes(path, PEM_BYTES_MAX) for key, path in paths.items() if path}
        except OSError as error:
            raise ConfigError(f"{self._node.name} cannot read {error.filename}: {reason_of(error)}") from None

    def _signer(self) -> authority.Authority:
        node = self._node.plan.config.node
        if node.hub_tier != "global" or node.data_dir is None:
            raise InvalidInputError(f"expected a global hub with a node.data_dir, got {node.id}: name one with --api")
        root, signer = self._chain()[-1], issuers.signing_authority(self._replica.record.issuer)
        if not authority.has_signed(root, signer.certificate):
            raise ConfigError(f"the hubs' CA is under another root than their certificates: {issuers.ENABLE}")
        return signer

    def _chain(self) -> list[x509.Certificate]:
        tls = self._node.plan.tls
        if tls is None or not tls.own:
            raise NotFoundError("hosts can join only a federation with certificates: create one with `mpreg init`")
        return [x509.load_der_x509_certificate(it) for it in tls.own["chain"]]
