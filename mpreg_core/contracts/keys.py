"""What a program that runs a node can ask about replicated keys. `KeysApi` has what clients can ask, too."""

from collections.abc import Iterator, Sequence
from typing import Protocol

from mpreg_client.api import T, TypeForm
from mpreg_client.keys import ANYTHING, DEFAULT_SCOPE, KeysApi, Scope, StateChange, StateEntry
from mpreg_core.ids import PoolId


class StateApi(KeysApi, Protocol):
    """The replicated keys at this node. It also has the methods of `KeysApi`."""

    def list(
        self, prefix: str = "", kind: TypeForm[T] = ANYTHING, *, scope: Scope | None = None
    ) -> tuple[Sequence[StateEntry[T]], int]:
        """The entries here whose keys begin with `prefix`, sorted by key, and the store's revision."""

    def iterate(
        self, prefix: str = "", *, scope: Scope | None = None, after: tuple[str, str] = ("", "")
    ) -> tuple[Iterator[StateEntry], int]:
        """The same one by one, from the entry after a key and its scope on. Each is read when its turn comes."""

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
