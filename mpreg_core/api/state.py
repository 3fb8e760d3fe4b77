"""Replicated keys and decisions, and what programs can do with them."""

from collections.abc import AsyncIterator, Iterator, Sequence
from enum import Enum
from typing import TYPE_CHECKING, Any, Generic, Literal, Protocol, TypeAlias, cast

from msgspec import Struct

from mpreg_core.api.messages import Json, T, TypeForm, Value
from mpreg_core.errors import NoQuorumError
from mpreg_core.ids import PoolId

if TYPE_CHECKING:
    from typing import Never

    from typing_extensions import TypeVar

    D = TypeVar("D", default=Never)

Scope = Literal["pool", "region", "federation"]
Consistency = Literal["eventual", "linearizable"]
StatePolicy = Literal[
    "last_write_wins", "first_write_wins", "vector_clock", "counter", "set", "map", "sequence", "custom", "consensus"
]
PolicyName: TypeAlias = str
"""A `StatePolicy`. For a plugin's policy it is `custom:<name>`, with the name of its `MergePolicySpec`."""


ANYTHING: Any = Any
NOTHING: "Never" = cast("Never", object())
"""No `default`."""


class DefaultScope(Enum):
    """The type of `DEFAULT_SCOPE`. Its value is the scope of a federation that has set no other, as schemas show it."""

    DEFAULT_SCOPE = "federation"

    def __repr__(self) -> str:
        return self.name


DEFAULT_SCOPE: Scope = cast("Scope", DefaultScope.DEFAULT_SCOPE)
"""The scope of a call that names none: the node's `federation.default_scope`. A client uses that of its first hub."""


class StateEntry(Struct, Generic[T], frozen=True):
    """A replicated key. `version` changes with the value: compare two versions, but do not read them.

    - `conflicts`: other values that were written at the same time.
    - `expires`: when the key ends, in wall-clock seconds.
    - `holder`: the key ends if this node fails or leaves.
    - `pool`: the pool that the scope means at the node that answered.
    - `index`: for a linearizable key, the index of the decision that wrote it; else 0. A later write has a higher
      index, so you can use it as a fencing token.
    - `note`: tells people that the pool cannot be reached, so that the key may have another value there.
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


class StateChange(Struct, Generic[T], frozen=True):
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
    """A proposal, and how it ended: `status` is `committed`, `rejected`, `pending` or `timeout`, which means undecided.

    `threshold` is the configured share of the voters that must say yes. The voters of `pool` decide.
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
    """The replicated key-value store, at a client or a node."""

    @property
    def default_scope(self) -> Scope:
        """The scope of a call that names none. See `federation.default_scope`."""

    async def put(
        self,
        key: str,
        value: Value,
        *,
        scope: Scope = DEFAULT_SCOPE,
        policy: PolicyName | None = None,
        if_version: str | None = None,
        if_absent: bool = False,
        consistency: Consistency = "eventual",
        timeout: float = 5.0,
        ttl: float | None = None,
        ephemeral: bool = False,
    ) -> StateEntry:
        """Write a key. It ends `ttl` seconds after its last write. If `ephemeral`, it ends with this node's process.

        With `if_version`, it writes only if the key still has that version, or raises `ConflictError`. With
        `if_absent`, it only creates the key, or raises `ExistsError`. Both are decided by the pool, as with
        `consistency="linearizable"`: of several such writes, one succeeds. Raises also `InvalidInputError`,
        `NoQuorumError`, `PayloadTooLargeError` or `UnavailableError`.
        """

    async def take(self, key: str, value: Json, *, ttl: float, wait: float, scope: Scope = DEFAULT_SCOPE) -> StateEntry:
        """Create a key as soon as there is none. Callers wait in a line, and the first one gets the key.

        The value must be unlike that of all other callers. If nobody gives the key back for `wait` seconds, it raises
        `ExistsError`. Whoever asks again within a second, with the same value, keeps its place in the line. The `ttl`
        counts from this call, so choose a `wait` that is much shorter. `Client.lock` does all this for you.
        """

    async def get(
        self,
        key: str,
        kind: TypeForm[T] = ANYTHING,
        *,
        scope: Scope = DEFAULT_SCOPE,
        consistency: Consistency = "eventual",
        timeout: float = 5.0,
    ) -> StateEntry[T]:
        """Read a key. Raises `NotFoundError` or `NoQuorumError`.

        Raises `InvalidInputError` if the value is not of the type `kind`, or if the node has no such scope.
        """

    async def find(self, key: str, scope: Scope, consistency: Consistency, timeout: float) -> StateEntry:
        """Read a key. `get` is made of this."""

    async def delete(
        self,
        key: str,
        *,
        scope: Scope = DEFAULT_SCOPE,
        if_version: str | None = None,
        consistency: Consistency = "eventual",
    ) -> int:
        """Remove a key. Returns the new revision. Raises `NotFoundError` or `ConflictError`.

        With `if_version`, the pool decides, and removes the key only if it still has that version.
        Without `if_version`, only the node that holds the lease of a linearizable key can remove that key.
        """

    async def renew(self, key: str, index: int, *, scope: Scope = DEFAULT_SCOPE, timeout: float = 3.0) -> None:
        """Let the `ttl` of a linearizable key begin anew. `index` is that of the write that gave you the key.

        Raises `ConflictError` if the key is gone or was written since, `NoQuorumError` or `UnavailableError`.
        """

    def watch(
        self, key: str, kind: TypeForm[T] = ANYTHING, *, default: "D" = NOTHING, scope: Scope = DEFAULT_SCOPE
    ) -> "AsyncIterator[T | D]":
        """The value of a key now, then each new value that the node gets. It goes on if a node or a connection fails.

        It never misses the last value. It may miss earlier ones, because gossip carries only the newest value of a key.
        If every value matters, use a queue. It never goes back: at a node that is behind, it waits.

        While there is no such key, the value is `default`; without one, the watch waits for the key. If a value is not
        of the type `kind`, the watch raises `InvalidInputError`.
        """

    def watch_prefix(
        self, prefix: str, kind: TypeForm[T] = ANYTHING, *, scope: Scope = DEFAULT_SCOPE
    ) -> AsyncIterator[StateChange[T]]:
        """The keys that begin with `prefix` as they are now, then their changes. It goes on and misses as `watch` does.

        Each item is a `StateChange`. Its `entry` is None if the key was removed. If a value is not of the type `kind`,
        it raises `InvalidInputError`, whose `where` is the key. Loop over the same watch again: it goes on after that.
        """

    async def look(self, call: Any) -> Any:
        """The next change of a key, or of a prefix. `watch` and `watch_prefix` are made of such calls."""


class StateApi(KeysApi, Protocol):
    """The replicated keys at this node. It also has the methods of `KeysApi`."""

    def list(
        self, prefix: str = "", kind: TypeForm[T] = ANYTHING, *, scope: Scope | None = None
    ) -> tuple[Sequence[StateEntry[T]], int]:
        """The entries here whose keys begin with `prefix`, sorted by key, and the store's revision."""

    def iterate(
        self, prefix: str = "", *, scope: Scope | None = None, after: tuple[str, str] = ("", "")
    ) -> tuple[Iterator[StateEntry], int]:
        """Iterate over the entries of `list`, from after a key and its scope. Each is read when it is reached."""

    def changes(
        self, since: int, prefix: str = "", *, scope: Scope | None = None, most: int | None = None
    ) -> tuple[Sequence[StateChange], int]:
        """The changes since a revision of keys that begin with `prefix`, oldest first, and the store's revision.

        If there are more than `most` changes of any keys, only these are looked at. Then the revision is that of the
        last one. Each node counts its own revisions. Raises `CompactedError`.
        """

    async def catch_up(self, revision: int, key: str, *, scope: Scope = DEFAULT_SCOPE, is_prefix: bool = False) -> None:
        """Get a key, or the keys that begin with it, at least as far as they were at a revision of any node.

        Call it before you go on with a watch that began elsewhere. Raises `UnavailableError` if this node reaches too
        few others to be sure.
        """

    def pool(self, scope: Scope = DEFAULT_SCOPE) -> PoolId:
        """The pool that a scope means at this node. Raises `InvalidInputError` or `UnavailableError`."""
