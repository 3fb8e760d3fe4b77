"""An operator's security changes. Each is merged here, sent to all nodes, and reports which have followed."""

import base64
import logging
import secrets
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Literal

import anyio
import msgspec
from msgspec import Struct
from msgspec.structs import replace

from mpreg_core.api.identity import Identity
from mpreg_core.errors import ConflictError, InvalidInputError, NotFoundError, did_you_mean
from mpreg_core.ids import NodeId
from mpreg_core.units import MS_PER_S
from mpreg_node.api.running_node import RunningNode
from mpreg_node.api.security.digests import PART_OF_RING, ROLES, digests_of
from mpreg_node.api.security.replica import Replica
from mpreg_node.api.security.roster import Visit
from mpreg_node.config.model import AuthorizationSection, SecuritySection
from mpreg_node.runtime import clock
from mpreg_node.security import keyring
from mpreg_node.security.certificates import keys_behind
from mpreg_node.security.overlay import secrets_of, with_roles
from mpreg_node.security.record import EMPTY, AccessRules, Revocation, RingName, Roles, SecurityRecord
from mpreg_node.security.roles import authorization_of

logger = logging.getLogger("mpreg.security")

SECRET_BYTES = 32
ATTEMPTS, PAUSE_S = 4, 1.0
"""A node that does not respond may be about to be declared failed, or may be starting."""


class NodeProgress(Struct, frozen=True):
    """A node that is `away` follows when it returns. `detail` says why one is `behind`."""

    node: NodeId
    state: Literal["followed", "behind", "away"]
    detail: str = ""


class Progress(Struct, frozen=True):
    """The nodes after a security change. If it is not `finished`, it waits for them, and must be repeated.

    In a status, `rotating` has the secrets whose rotation is not finished.
    """

    nodes: list[NodeProgress]
    finished: bool = True
    rotating: list[RingName] = []


class Changes:
    """All methods raise `MpregError`. `visit_all` takes the id of a node that its pools shall remove."""

    def __init__(
        self, node: RunningNode, replica: Replica, visit_all: Callable[[NodeId], Awaitable[Mapping[NodeId, Visit]]]
    ) -> None:
        self._node = node
        self._replica = replica
        self._visit_all = visit_all

    async def status(self) -> Progress:
        """Compare each node's settings with those that most nodes have."""
        visits = await self._visit_all("")
        counts = Counter(item for it in visits.values() if it.response for item in it.response.digests.items())
        progress = self._progress(visits, dict(item for item, _ in reversed(counts.most_common())), "most nodes")
        return replace(progress, rotating=[ring for ring in PART_OF_RING if self._pending(ring) is not None])

    async def revoke_tokens(self, entry: str, *, is_revoked: bool = True) -> Progress:
        """Revoke `jti ID` or `sub NAME`, or undo that."""
        if self._node.plan.authenticator is None:
            raise InvalidInputError("this node checks no tokens: configure security.authentication")
        before = self._replica.record.revoked.get(entry)
        if before is None and not is_revoked:
            raise NotFoundError(f"no command has revoked {entry!r}; look in security.authentication.revoked_file")
        at_ms = _after(before.at_ms if before else 0)
        return await self._make(
            SecurityRecord(revoked={entry: Revocation(at_ms, is_revoked)}),
            f"{'revoked' if is_revoked else 'lifted the revocation of'} {entry!r}",
        )

    async def revoke_client(self, name: str) -> Progress:
        """Revoke the certificates that a client has by now."""
        self._require_certificates()
        return await self._make(
            SecurityRecord(revoked_owners={f"client {name}": clock.wall_ms()}),
            f"revoked the certificates of client {name!r}",
        )

    async def revoke_node(self, node: NodeId, *, force: bool = False) -> Progress:
        """Revoke the certificates that a node has by now, and remove it from its pools."""
        self._require_certificates()
        if node == self._node.name:
            raise ConflictError(f"{node} cannot revoke itself: ask another node")
        visits, record = await self._visit_all(""), self._replica.record
        if not (node in visits or record.node_revoked_ms(node) or force):
            raise NotFoundError(f"no hub knows {node!r}{did_you_mean(node, list(visits))}; if it is right, add --force")
        if node in visits and _leads_others(visits[node]) and not force:
            why = "the nodes below it would stay with it, and follow no change"
            raise ConflictError(f"{node} still runs, and {why}: stop it or cut it off first, or add --force")
        started_ms = visits[node].node.started_ms if node in visits else 0
        at_ms = _after(max(started_ms, record.joined[node].at_ms if node in record.joined else 0))
        await self._replica.change(SecurityRecord(revoked_owners={f"node {node}": at_ms}))
        logger.info("revoked the certificates of node %r", node, extra={"event": "SecurityChanged"})
        return await self._spread(removes=node)

    async def set_roles(self, roles: AuthorizationSection | None, caller: Identity) -> Progress:
        """Replace `security.authorization` of all nodes. With None, their files count again."""
        section = "" if roles is None else msgspec.json.encode(roles.written()).decode()
        if section and "admin" not in authorization_of(with_roles(self._node.plan.config, section)).roles_of(caller):
            raise ConflictError(f"{caller.subject!r} would be no admin any more: add its role to admin_roles")
        return await self._make(
            SecurityRecord(roles=Roles(_after(self._replica.record.roles.at_ms), section)),
            "set the roles" if section else "reset the roles",
            [ROLES],
        )

    async def restore(self, rules: AccessRules) -> None:
        """Put the revocations and the roles of a backup in force. Changes that were made since then stay."""
        if rules.roles > self._replica.record.roles and rules.roles.section:
            with_roles(self._node.plan.config, rules.roles.section)
        await self._replica.merge(rules.as_record())
        logger.info("restored the revocations and the roles of a backup", extra={"event": "SecurityChanged"})
        await self._visit_all("")  # a node that is away follows when it returns

    async def set_issuer(self, pem: str) -> Progress:
        """Give the global hubs an intermediate CA, from which all nodes renew their certificates."""
        from mpreg_node.security import issuers  # it loads cryptography, which takes a while

        self._require_certificates()
        plan, issuer, before = self._node.plan, issuers.parse_issuer(pem), self._replica.record.issuer
        if plan.config.node.hub_tier != "global":
            raise InvalidInputError(f"expected a global hub, got {self._node.name}: name one with --api")
        if plan.tls is None or not issuers.is_below(issuer, plan.tls.own["chain"][-1]):
            raise InvalidInputError(f"expected the CA that signed the certificate of {self._node.name}, got another")
        return await self._make(
            SecurityRecord(issuer=issuer._replace(created_ms=_after(before.created_ms))), "set the intermediate CA"
        )

    async def begin_rotation(self, ring: RingName) -> str:
        """Accept a new secret, and return it. After an interruption it is the same, unless a revoked node knows it."""
        current = secrets_of(self._node.plan.config.security, ring)
        if not current:
            raise InvalidInputError(f"this node has no {PART_OF_RING[ring]} to rotate: configure the first one")
        revoked_ms = max(self._replica.record.revoked_owners.values(), default=0)
        pending = self._pending(ring)
        if pending is not None and pending.added_ms > revoked_ms:
            return pending.value
        value = base64.b64encode(secrets.token_bytes(SECRET_BYTES)).decode()
        await self._replica.change(_with_ring(ring, keyring.add(self._ring(ring), current, value, _after(revoked_ms))))
        return value

    async def finish_rotation(self, ring: RingName, fingerprint: str, overlap_s: float) -> Progress:
        """Use a secret once all nodes accept it, and retire the older ones once all nodes use it.

        A node that is away does not hold this up, unless it would need the new secret to return.
        """
        secret, security = self._ring(ring).get(fingerprint), self._node.plan.config.security
        if secret is None or not secret.is_valid(clock.wall_ms()):
            raise ConflictError("this rotation has not begun here, or a later one has replaced it: begin again")
        admits_nodes = ring == "gossip_keys" and bool(keys_behind(security))
        overlap_ms = round(overlap_s * MS_PER_S) if ring == "token_secrets" else 0
        steps: tuple[Callable[[], keyring.Keyring], ...] = (
            lambda: keyring.use(self._ring(ring), fingerprint),
            lambda: keyring.retire(self._ring(ring), fingerprint, clock.wall_ms(), overlap_ms),
        )
        for step in steps:
            progress = await self._spread([PART_OF_RING[ring]], needs_disks=admits_nodes)
            if any(it.state == "behind" or (it.state == "away" and admits_nodes) for it in progress.nodes):
                return replace(progress, finished=False)
            await self._replica.change(_with_ring(ring, step()))
        return await self._spread([PART_OF_RING[ring]])

    def _pending(self, ring: RingName) -> keyring.Secret | None:
        return pending_secret(self._replica.record, self._node.plan.config.security, ring)

    def _ring(self, ring: RingName) -> keyring.Keyring:
        return self._replica.record.gossip_keys if ring == "gossip_keys" else self._replica.record.token_secrets

    def _require_certificates(self) -> None:
        if not self._node.plan.config.security.tls_enabled:
            raise InvalidInputError("expected a federation with certificates, but security.tls_enabled is false here")

    async def _make(self, change: SecurityRecord, what: str, parts: Collection[str] = ()) -> Progress:
        await self._replica.change(change)
        logger.info("%s", what, extra={"event": "SecurityChanged"})
        return await self._spread(parts)

    async def _spread(
        self, parts: Collection[str] = (), *, removes: NodeId = "", needs_disks: bool = False
    ) -> Progress:
        """Send the record to all nodes. One has followed if its `parts` equal those of this node."""
        for attempt in range(ATTEMPTS):
            await anyio.sleep(PAUSE_S if attempt else 0)
            visits = await self._visit_all(removes)
            own = {part: it for part, it in digests_of(self._node.plan).items() if part in parts}
            progress = self._progress(visits, own, self._node.name, needs_disks=needs_disks)
            if removes in visits and visits[removes].node.is_present:
                why = "it is revoked, but still runs: stop it or rotate the gossip key, and repeat this to remove it"
                progress = Progress([*progress.nodes, NodeProgress(removes, "behind", why)], finished=False)
            if all(it.state != "behind" for it in progress.nodes):
                break
        return progress

    def _progress(
        self, visits: Mapping[NodeId, Visit], expected: Mapping[str, int], whose: str, *, needs_disks: bool = False
    ) -> Progress:
        nodes = []
        for name, (node, response, error) in sorted(visits.items()):
            if self._replica.record.is_removed(name, node.started_ms):
                continue
            why = response.problem if response is not None else error
            if response is not None:
                if parts := [part for part, it in expected.items() if response.digests.get(part, it) != it]:
                    why = why or f"its {' and '.join(parts)} differ from those of {whose}: compare their files"
                if needs_disks and not response.is_durable:
                    why = why or "it has no node.data_dir, so it could not rejoin after a restart: rotate by files"
            nodes.append(NodeProgress(name, "away" if not node.is_present else "behind" if why else "followed", why))
        return Progress(nodes)


def pending_secret(record: SecurityRecord, in_force: SecuritySection, ring: RingName) -> keyring.Secret | None:
    """Return the new secret of an unfinished rotation, unless files have replaced it since."""
    pending = keyring.unfinished(getattr(record, ring))
    return pending if pending and pending.value in secrets_of(in_force, ring) else None


def _leads_others(visit: Visit) -> bool:
    """True for a running hub that may be the only route to other nodes."""
    below = {"regional": "local", "local": "cluster"}.get(visit.node.tier)
    if below is None or not visit.node.is_present or visit.node.stands_by_for:
        return False
    return visit.response is None or any(it.is_present and it.tier == below for it in visit.response.nodes)


def _after(at_ms: int) -> int:
    """Return the time of a change that must win over one at `at_ms`, whatever the clocks say."""
    return max(clock.wall_ms(), at_ms + 1)


def _with_ring(name: RingName, ring: keyring.Keyring) -> SecurityRecord:
    return replace(EMPTY, **{name: ring})
