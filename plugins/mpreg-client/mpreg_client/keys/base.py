"""The part of the key-value API that clients and nodes implement alike: typed reads and watches."""

from collections.abc import Sequence
from typing import Any, Never, Protocol

from mpreg_client.keys.prefix_watch import PrefixWatch
from mpreg_client.keys.quorum_hint import READ, add_hint
from mpreg_client.keys.watch import Watch
from mpreg_client.values.typed import typed_entry
from mpreg_client.wire.services import WatchAnswer, WatchCall
from mpreg_core.api.messages import TypeForm
from mpreg_core.api.state import ANYTHING, DEFAULT_SCOPE, NOTHING, Consistency, KeysApi, Scope, StateEntry
from mpreg_core.errors import MpregError


class KeyValueBase(KeysApi, Protocol):
    """Implements `get` on top of `find`, and the watches on top of `look`. `KeysApi` documents each method."""

    async def get[T = Any](
        self,
        key: str,
        kind: TypeForm[T] = ANYTHING,
        *,
        scope: Scope = DEFAULT_SCOPE,
        consistency: Consistency | None = None,
        timeout: float = 5.0,
    ) -> StateEntry[T]:
        try:
            return typed_entry(await self.find(key, scope, consistency, timeout), kind)
        except MpregError as error:
            if consistency != "eventual" and not str(key).startswith("mpreg."):  # the advice does not fit a lock
                add_hint(error, READ)
            raise

    async def scan[T = Any](
        self,
        prefix: str = "",
        kind: TypeForm[T] = ANYTHING,
        *,
        scope: Scope | None = None,
        consistency: Consistency | None = None,
    ) -> Sequence[StateEntry[T]]:
        """List the entries whose keys start with a prefix.

        :param prefix: the prefix of the keys. The default lists all.
        :param kind: the type of the value: a dataclass, a msgspec Struct, a pydantic model, or a JSON type such as
            `list[int]`.
        :param scope: only keys of this scope. The default lists all scopes.
        :param consistency: `eventual` lists the node's replica. By default, the list has every write that committed
            before the call. Without a `scope`, that holds for the default scope, and for each scope in which the node
            knows a linearizable key with this prefix.
        :returns: each `StateEntry`, sorted by key and scope.
        :raises NoQuorumError: no quorum responded in time.
        :raises InvalidInputError: a value is not of the type `kind`.

        Example::

            await client.state.put("quotas/ada", 10)
            assert {entry.key: entry.value for entry in await client.state.scan("quotas/")} == {"quotas/ada": 10}
        """
        raise NotImplementedError

    def watch[T = Any, D = Never](
        self, key: str, kind: TypeForm[T] = ANYTHING, *, default: D = NOTHING, scope: Scope = DEFAULT_SCOPE
    ) -> Watch[T | D]:
        return Watch(self.look, key, kind, default, scope)

    def watch_prefix[T = Any](
        self, prefix: str, kind: TypeForm[T] = ANYTHING, *, scope: Scope = DEFAULT_SCOPE
    ) -> PrefixWatch[T]:
        return PrefixWatch(self.look, prefix, kind, scope)

    async def look(self, call: WatchCall) -> WatchAnswer:
        """Long-poll for the next change of a key or a prefix.

        :meta private:
        """
