"""The part of the key-value API that clients and nodes implement alike: typed reads and watches."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Protocol

from mpreg_client.prefix_watch import PrefixWatch
from mpreg_client.typed import typed_entry
from mpreg_client.watch import Watch
from mpreg_client.wire.services import WatchAnswer, WatchCall
from mpreg_core.api.messages import T, TypeForm
from mpreg_core.api.state import ANYTHING, DEFAULT_SCOPE, NOTHING, Consistency, KeysApi, Scope, StateEntry

if TYPE_CHECKING:
    from mpreg_core.api.state import D


class KeyValueBase(KeysApi, Protocol):
    """Implements `get` on top of `find`, and the watches on top of `look`. `KeysApi` documents each method."""

    async def get(
        self,
        key: str,
        kind: TypeForm[T] = ANYTHING,
        *,
        scope: Scope = DEFAULT_SCOPE,
        consistency: Consistency = "eventual",
        timeout: float = 5.0,
    ) -> StateEntry[T]:
        return typed_entry(await self.find(key, scope, consistency, timeout), kind)

    async def scan(
        self, prefix: str = "", kind: TypeForm[T] = ANYTHING, *, scope: Scope | None = None
    ) -> Sequence[StateEntry[T]]:
        """Return the entries whose keys begin with `prefix`, by key and scope: `list`, alike at a client and a node.

        Raises `InvalidInputError` if a value is not of the type `kind`.
        """
        raise NotImplementedError

    def watch(
        self, key: str, kind: TypeForm[T] = ANYTHING, *, default: "D" = NOTHING, scope: Scope = DEFAULT_SCOPE
    ) -> "Watch[T | D]":
        return Watch(self.look, key, kind, default, scope)

    def watch_prefix(
        self, prefix: str, kind: TypeForm[T] = ANYTHING, *, scope: Scope = DEFAULT_SCOPE
    ) -> "PrefixWatch[T]":
        return PrefixWatch(self.look, prefix, kind, scope)

    async def look(self, call: WatchCall) -> WatchAnswer:
        """Long-poll for the next change of a key or a prefix."""
