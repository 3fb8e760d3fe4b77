"""A node's replica of the security record: merges changes, stores them, and keeps them in force."""

import logging
from collections.abc import Callable

import anyio
from msgspec import msgpack

from mpreg_core.errors import InvalidInputError, MpregError, PayloadTooLargeError, StorageError
from mpreg_core.limits import SECURITY_RECORD_BYTES_MAX
from mpreg_node.api.security.tunnel import Peer
from mpreg_node.config.model import NodeConfig
from mpreg_node.runtime import clock
from mpreg_node.security import secret_files
from mpreg_node.security.record import SecurityRecord

logger = logging.getLogger("mpreg.security")


class Replica:
    """`apply` reloads the node with `record`. `version` counts its changes. The constructor raises `StorageError`.

    A node without a stored record may have lost it. Until the record `is_known` from another node, it cannot tell who
    was revoked. A node that joins no other, or that authenticates nobody, need not ask.
    """

    def __init__(self, config: NodeConfig, apply: Callable[[], None]) -> None:
        node, security = config.node, config.security
        rivals = node.hub_tier == "global" and config.federation.peers.keys() - {node.id}
        joins = node.parent_hub or node.stands_by_for or config.seeds() or rivals
        must_ask = joins and config.federation.bootstrap_expect != 1 and (security.has_tokens or security.tls_enabled)
        self.is_known = not must_ask or secret_files.exists(node, secret_files.RECORD)
        self.record = secret_files.load(node, secret_files.RECORD, SecurityRecord)
        self.version = self._stored_version = 0
        self.on_change: Callable[[], None] = lambda: None
        self._node = node
        self._apply = apply
        self._applied = self._effect()
        self._apply_error = self._store_error = ""
        self._storing = anyio.Lock()

    @property
    def problem(self) -> str:
        """Why the record is not in force or not stored, or an empty text."""
        return self._apply_error or self._store_error

    async def change(self, change: SecurityRecord) -> None:
        """Merge an operator's change. Raises `InvalidInputError` and `PayloadTooLargeError`."""
        if self._node.data_dir is None:
            raise InvalidInputError(f"{self._node.id} has no node.data_dir, so it would forget this: ask another node")
        size = len(msgpack.encode(self.record.merge(change)))
        grows_fast = any(entry not in self.record.revoked for entry in change.revoked) or change.roles.section
        if size > (limit := SECURITY_RECORD_BYTES_MAX * 3 // 4 if grows_fast else SECURITY_RECORD_BYTES_MAX):
            raise PayloadTooLargeError(f"expected security settings of {limit} bytes at most, got {size}: use files")
        await self.merge(change)

    async def merge(self, other: SecurityRecord) -> None:
        """Merge a record. When this returns, it is in force and stored, or `problem` says why not."""
        self.take(other)
        await self.settle()

    def confirm(self) -> None:
        """Note that the record is whole. `settle` stores it, even if it is empty."""
        if not self.is_known:
            self.is_known, self._stored_version = True, -1
            self.on_change()

    def take(self, other: SecurityRecord) -> None:
        """Merge a record in memory. `settle` must follow."""
        merged = self.record.merge(other if self._node.hub_tier == "global" else other.without_issuer_key())
        if merged != self.record:
            parts = [name for name in merged.__struct_fields__ if getattr(merged, name) != getattr(self.record, name)]
            logger.info("security settings changed: %s", ", ".join(parts), extra={"event": "SecurityChanged"})
            self.record = merged
            self.version += 1
            self.on_change()

    async def settle(self) -> None:
        """Apply and store what is new. Call it periodically, because secrets end, and a failure may pass."""
        if (effect := self._effect()) != self._applied:
            try:
                self._apply()
                self._applied, self._apply_error = effect, ""
            except MpregError as error:
                self._apply_error = f"the federation's security settings are not in force: {error}"
        async with self._storing:
            if (version := self.version) != self._stored_version:
                try:
                    await anyio.to_thread.run_sync(secret_files.store, self._node, secret_files.RECORD, self.record)
                    self._stored_version, self._store_error = version, ""
                except StorageError as error:
                    self._store_error = f"a restart would lose the federation's security settings: {error}"

    def record_for(self, peer: Peer, tier: str) -> SecurityRecord:
        """Return what a node of a `tier` may know. Only a global hub under the issuer's root gets the issuer's key."""
        if self.record.issuer.key and (peer.identity.tier or tier) == "global":
            from mpreg_node.security.issuers import is_below  # it loads cryptography, which takes a while

            if is_below(self.record.issuer, peer.chain[-1]):
                return self.record
        return self.record.without_issuer_key()

    def _effect(self) -> object:
        """Return a value that differs if the node must be reloaded."""
        it, now_ms = self.record, clock.wall_ms()
        valid = {name for name, secret in it.token_secrets.items() if secret.is_valid(now_ms)}
        return it.gossip_keys, it.token_secrets, valid, it.revoked, it.revoked_owners, it.roles
