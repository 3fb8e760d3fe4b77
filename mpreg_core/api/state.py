"""Replicated keys and decisions, and what programs can do with them."""

from collections.abc import AsyncIterator, Iterator, Sequence
from enum import Enum
from typing import Any, Generic, Literal, Never, Protocol, cast

from msgspec import Struct

from mpreg_core.api.messages import ANYTHING as ANYTHING
from mpreg_core.api.messages import Json, T, TypeForm, Value
from mpreg_core.errors import NoQuorumError
from mpreg_core.ids import PoolId

Scope = Literal["pool", "region", "federation"]
Consistency = Literal["eventual", "linearizable"]
StatePolicy = Literal[
    "last_write_wins", "first_write_wins", "vector_clock", "counter", "set", "map", "sequence", "custom", "consensus"
]
type PolicyName = str
"""A `StatePolicy`. For a plugin's policy it is `custom:<name>`, with the name of its `MergePolicySpec`."""


NOTHING: Never = cast(Never, object())
"""No `default`."""


class DefaultScope(Enum):
    """The type of `DEFAULT_SCOPE`. Its value is the scope of a federation that has set no other, as schemas show it."""

    DEFAULT_SCOPE = "federation"

    def __repr__(self) -> str:
        return self.name


DEFAULT_SCOPE: Scope = cast("Scope", DefaultScope.DEFAULT_SCOPE)
"""The scope of a call that names none: the node's `federation.default_scope`. A client uses that of its first hub."""


class StateEntry(Struct, Generic[T], frozen=True):  # noqa: UP046
    """A key with its value and metadata.

    - `version`: an opaque string that changes with the value. Pass it as `if_version`.
    - `revision`: the node's revision at the last change.
    - `conflicts`: concurrent values that the policy keeps.
    - `expires`: when the key expires, in Unix seconds.
    - `holder`: the node whose failure deletes an ephemeral key.
    - `pool`: the pool that the scope means at the responding node.
    - `index`: for a linearizable key, the consensus index of its write; else 0. It grows with each write, so it is a
      fencing token.
    - `note`: a warning that the pool is unreachable, so that the value may be stale.
    """

    key: str
    value: T
    version: str
    revision: int
    policy: PolicyName
    scope: Scope
    conflicts: list[Any] = []
    expires: float | None = None
    holder: str = ""
    pool: str = ""
    index: int = 0
    note: str = ""


class StateChange(Struct, Generic[T], frozen=True):  # noqa: UP046
    """A replicated key changed. `entry` is the new entry, or None if the key was removed."""

    revision: int
    key: str
    scope: Scope
    entry: StateEntry[T] | None
    pool: str = ""

    @property
    def value(self) -> T | None:
        """The new value, or None if the key was removed."""
        return None if self.entry is None else self.entry.value


class Decision(Struct, frozen=True):
    """A proposal and its outcome: `status` is `committed`, `rejected`, `pending`, or `timeout` (undecided).

    The voters of `pool` decide. `needed` is the quorum, and `threshold` its configured share of the voters.
    """

    id: str
    key: str
    value: Any
    proposer: str
    status: str
    votes: dict[str, bool]
    needed: int
    voters: int
    created: float
    decided: float | None
    threshold: float = 0.5
    pool: str = ""


def ended(decision: Decision) -> Decision:
    """A proposal that was decided. Raises `NoQuorumError` if it was not."""
    if decision.status != "timeout":
        return decision
    message = f"no quorum of {decision.voters} voters in time: proposal {decision.id} is undecided"
    error = NoQuorumError(message, where=decision.pool)
    error.decision = decision
    raise error


class KeysApi(Protocol):
    """The replicated key-value store: `client.state` and `node.state`.

    A key is linearizable unless its first write says otherwise, and a call without `consistency` follows its key. The
    reads and writes of an eventual key are local to the node, and gossip replicates them. After a failover, a client
    retries reads, but not writes.

    Example::

        await client.state.put("config/timeout", 2.5)
        assert (await client.state.get("config/timeout")).value == 2.5
    """

    @property
    def default_scope(self) -> Scope:
        """The scope of a call that names none: the setting `federation.default_scope`.

        Example::

            assert client.state.default_scope in ("pool", "region", "federation")
        """

    async def put(
        self,
        key: str,
        value: Value,
        *,
        scope: Scope = DEFAULT_SCOPE,
        policy: PolicyName | None = None,
        if_version: str | None = None,
        if_absent: bool = False,
        consistency: Consistency | None = None,
        timeout: float = 5.0,
        ttl: float | None = None,
        ephemeral: bool = False,
    ) -> StateEntry:
        """Write a key.

        Of several concurrent writes with a condition, one succeeds. An eventual key refuses a condition.

        :param key: up to 400 bytes.
        :param value: a JSON value, a dataclass, a msgspec Struct or a pydantic model.
        :param scope: where the key is replicated: `pool`, `region` or `federation`. The default is
            `federation.default_scope`.
        :param policy: how concurrent writes merge: `last_write_wins`, `first_write_wins`, `vector_clock`, `counter`,
            `set`, `map`, `sequence`, `custom:<name>` or `consensus`. All but the last make an eventual key. A write
            with `consensus` makes an eventual key linearizable.
        :param if_version: compare-and-swap: write only if the key has this `StateEntry.version`.
        :param if_absent: write only if the key does not exist.
        :param consistency: `linearizable` commits the write with a quorum, and `eventual` applies it locally. The
            default is the key's kind. A new key is linearizable, unless it is `ephemeral` or a traffic policy.
        :param timeout: seconds to wait for the disk or the quorum.
        :param ttl: delete the key so many seconds after its last write: 1 second to 30 days.
        :param ephemeral: delete the key when the node fails, leaves or restarts. For a client, that node is its hub.
        :returns: the new `StateEntry`.
        :raises ConflictError: the key has another version than `if_version`, or another kind or policy.
        :raises InvalidInputError: the write has `if_version`, and the key is eventual.
        :raises ExistsError: with `if_absent`, the key exists.
        :raises NoQuorumError: no quorum responded in time. The write may still commit.
        :raises PayloadTooLargeError: the value is too large.

        Example::

            entry = await client.state.put("limits/orders", 100, if_absent=True)
            await client.state.put("limits/orders", entry.value + 50, if_version=entry.version)
        """

    async def take(self, key: str, value: Json, *, ttl: float, wait: float, scope: Scope = DEFAULT_SCOPE) -> StateEntry:
        """Wait in a FIFO queue until a key is absent, then create it. `Federation.lock` is built on this and `renew`.

        :param key: the key to create.
        :param value: a JSON value that no other caller uses. A caller that retries with the same value within a second
            keeps its position.
        :param ttl: seconds until the key expires, counted from this call.
        :param wait: seconds to wait. Choose much less than `ttl`.
        :param scope: where the key is replicated: `pool`, `region` or `federation`. The default is
            `federation.default_scope`.
        :returns: the new `StateEntry`. Its `index` is a fencing token.
        :raises ExistsError: the key still exists after `wait`.

        Example::

            entry = await client.state.take("owners/shard-1", "worker-7", ttl=30, wait=2)
            await client.state.delete("owners/shard-1", if_version=entry.version)
        """

    async def get[T = Any](
        self,
        key: str,
        kind: TypeForm[T] = ANYTHING,
        *,
        scope: Scope = DEFAULT_SCOPE,
        consistency: Consistency | None = None,
        timeout: float = 5.0,
    ) -> StateEntry[T]:
        """Read a key.

        :param key: the key to read.
        :param kind: the type of the value: a dataclass, a msgspec Struct, a pydantic model, or a JSON type such as
            `list[int]`.
        :param scope: where the key is replicated: `pool`, `region` or `federation`. The default is
            `federation.default_scope`.
        :param consistency: `eventual` reads the node's replica. `linearizable` sees every write that committed before
            the call. That is the default, unless the node knows that the key is eventual.
        :param timeout: seconds to wait for a quorum.
        :returns: the `StateEntry`, with its `value` and `version`.
        :raises NotFoundError: the key does not exist.
        :raises NoQuorumError: no quorum responded in time.
        :raises InvalidInputError: the value is not of the type `kind`, or the node has no such scope.

        Example::

            await client.state.put("ports", [80, 443])
            entry = await client.state.get("ports", list[int])
            assert entry.value == [80, 443]
        """

    async def find(self, key: str, scope: Scope, consistency: Consistency | None, timeout: float) -> StateEntry:
        """Read a key. `get` is built on this.

        :meta private:
        """

    async def delete(
        self,
        key: str,
        *,
        scope: Scope = DEFAULT_SCOPE,
        if_version: str | None = None,
        consistency: Consistency | None = None,
    ) -> int:
        """Delete a key.

        :param key: the key to delete.
        :param scope: where the key is replicated: `pool`, `region` or `federation`. The default is
            `federation.default_scope`.
        :param if_version: delete only if the key has this version. This is linearizable. Without it, a linearizable key
            with a lease can be deleted only through the node that holds the lease.
        :param consistency: `eventual`, or `linearizable` to commit the deletion with a quorum. The default is the
            key's kind.
        :returns: the new revision of the store.
        :raises NotFoundError: the key does not exist.
        :raises ConflictError: the key has another version, or another node holds its lease.
        :raises NoQuorumError: no quorum responded in time.

        Example::

            await client.state.put("sessions/42", "ada")
            await client.state.delete("sessions/42")
        """

    async def renew(self, key: str, index: int, *, scope: Scope = DEFAULT_SCOPE, timeout: float = 3.0) -> None:
        """Restart the TTL of a linearizable key.

        :param key: the key to renew.
        :param index: the `StateEntry.index` of the write that created the lease.
        :param scope: where the key is replicated: `pool`, `region` or `federation`. The default is
            `federation.default_scope`.
        :param timeout: seconds to wait for a quorum.
        :raises ConflictError: the key has expired, or was written since.
        :raises NoQuorumError: no quorum responded in time.

        Example::

            entry = await client.state.put("owners/shard-2", "worker-7", if_absent=True, ttl=30)
            await client.state.renew("owners/shard-2", entry.index)
        """

    def watch[T = Any, D = Never](
        self, key: str, kind: TypeForm[T] = ANYTHING, *, default: D = NOTHING, scope: Scope = DEFAULT_SCOPE
    ) -> AsyncIterator[T | D]:
        """Watch a key: yield its current value, then each new one. The watch survives a failover.

        It never misses the last value, and never goes back to an older one. It may skip intermediate values, because
        gossip carries only the newest. If every value matters, use a queue.

        :param key: the key to watch.
        :param kind: the type of the value: a dataclass, a msgspec Struct, a pydantic model, or a JSON type such as
            `list[int]`.
        :param default: the value to yield while the key does not exist. Without it, the watch waits for the key.
        :param scope: where the key is replicated: `pool`, `region` or `federation`. The default is
            `federation.default_scope`.
        :returns: a `Watch`, which iterates over the values.
        :raises InvalidInputError: during iteration, if a value is not of the type `kind`.

        Example::

            async for level in client.state.watch("log/level", str, default="info"):
                assert level == "info"
                break
        """

    def watch_prefix[T = Any](
        self, prefix: str, kind: TypeForm[T] = ANYTHING, *, scope: Scope = DEFAULT_SCOPE
    ) -> AsyncIterator[StateChange[T]]:
        """Watch all keys with a prefix: yield the current entries, then each change, with the guarantees of `watch`.

        :param prefix: the prefix of the keys.
        :param kind: the type of the value: a dataclass, a msgspec Struct, a pydantic model, or a JSON type such as
            `list[int]`.
        :param scope: where the key is replicated: `pool`, `region` or `federation`. The default is
            `federation.default_scope`.
        :returns: an iterator of `StateChange`. The `entry` of a deleted key is None.
        :raises InvalidInputError: during iteration, if a value is not of the type `kind`. Its `where` is the key.
            Iterate over the same watch again to continue after it.

        Example::

            await client.state.put("weights/eu", 3)
            async for change in client.state.watch_prefix("weights/", int):
                assert (change.key, change.value) == ("weights/eu", 3)
                break
        """

    async def look(self, call: Any) -> Any:
        """Long-poll for the next change of a key or a prefix. The watches are built on this.

        :meta private:
        """


class StateApi(KeysApi, Protocol):
    """`node.state`: all methods of `KeysApi`, and direct access to the node's local replica.

    Example::

        await node.state.put("local/answer", 42)
        entries, revision = node.state.list("local/")
    """

    def list[T = Any](
        self, prefix: str = "", kind: TypeForm[T] = ANYTHING, *, scope: Scope | None = None
    ) -> tuple[Sequence[StateEntry[T]], int]:
        """List the local entries whose keys start with a prefix.

        :param prefix: the prefix of the keys. The default lists all.
        :param kind: the type of the value: a dataclass, a msgspec Struct, a pydantic model, or a JSON type such as
            `list[int]`.
        :param scope: only keys of this scope. The default lists all scopes.
        :returns: the entries, sorted by key, and the revision of the store.
        :raises InvalidInputError: a value is not of the type `kind`.

        Example::

            entries, revision = node.state.list("limits/")
        """

    def iterate(
        self, prefix: str = "", *, scope: Scope | None = None, after: tuple[str, str] = ("", "")
    ) -> tuple[Iterator[StateEntry], int]:
        """Iterate lazily over the entries of `list`. Each is read when it is reached.

        :param prefix: the prefix of the keys. The default lists all.
        :param scope: only keys of this scope. The default lists all scopes.
        :param after: start after this pair of a key and its scope.
        :returns: an iterator of `StateEntry`, and the revision of the store.

        Example::

            entries, revision = node.state.iterate("limits/")
            first = next(entries, None)
        """

    async def confirm(self, prefix: str, scope: Scope | None, consistency: Consistency | None) -> None:
        """Wait until the local replica has all committed writes of some keys, unless `consistency` is `eventual`.

        :meta private:
        """

    def changes(
        self, since: int, prefix: str = "", *, scope: Scope | None = None, most: int | None = None
    ) -> tuple[Sequence[StateChange], int]:
        """List the changes after a revision. Each node counts its own revisions.

        :param since: a revision of this node.
        :param prefix: only keys with this prefix.
        :param scope: only keys of this scope.
        :param most: examine at most so many changes, of any keys.
        :returns: the changes, oldest first, and the revision from which to continue.
        :raises CompactedError: the node no longer has the history since that revision.

        Example::

            _, revision = node.state.list("audit/")
            await node.state.put("audit/1", "login")
            changes, revision = node.state.changes(revision, "audit/")
            assert [change.key for change in changes] == ["audit/1"]
        """

    async def catch_up(self, revision: int, key: str, *, scope: Scope = DEFAULT_SCOPE, is_prefix: bool = False) -> None:
        """Wait until the local replica is at least as new as a revision of another node. Call it to resume a watch.

        :param revision: the last revision that the watch saw, at any node.
        :param key: the watched key or prefix.
        :param scope: where the key is replicated: `pool`, `region` or `federation`. The default is
            `federation.default_scope`.
        :param is_prefix: `key` is a prefix.
        :raises UnavailableError: this node reaches too few voters to be sure.

        Example::

            _, revision = node.state.list("audit/")
            await node.state.catch_up(revision, "audit/", is_prefix=True)
        """

    def pool(self, scope: Scope = DEFAULT_SCOPE) -> PoolId:
        """Resolve a scope to a pool.

        :param scope: `pool`, `region` or `federation`. The default is `federation.default_scope`.
        :returns: the id of the pool that the scope means at this node.
        :raises InvalidInputError: the node has no such scope.
        :raises UnavailableError: the node has not joined that pool yet.

        Example::

            assert node.state.pool("federation") == "global"
        """
