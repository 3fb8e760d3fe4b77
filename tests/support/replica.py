"""A store as tests use it: they name a key and its scope, and each scope has one domain."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from mpreg_core.api.messages import Json
from mpreg_core.api.state import Scope, StateEntry
from mpreg_core.contracts.merge import MergeFunction
from mpreg_node.crdt.history import Change
from mpreg_node.crdt.keys import SCOPES, FullKey, full_key
from mpreg_node.crdt.registers import Decision
from mpreg_node.crdt.store import StateStore
from mpreg_node.crdt.value import GONE, encode_value

DOMAINS: dict[Scope, str] = {"pool": "local:hub", "region": "eu", "federation": ""}


def full(key: str, scope: Scope = "pool") -> FullKey:
    """A key in the one domain of its scope."""
    return full_key(scope, DOMAINS[scope], key)


class Replica:
    """A store of one node. What a call changed is what `store` says."""

    def __init__(self, node: str, life: int, merges: Mapping[str, MergeFunction] | None = None) -> None:
        self.store = StateStore(node, life, merges or {})

    @property
    def revision(self) -> int:
        return self.store.revision

    def __len__(self) -> int:
        return len(self.store)

    def put(self, key: str, value: Json, scope: Scope = "pool", **how: Any) -> StateEntry:
        self.store.put(full(key, scope), value, **how)
        return self.get(key, scope)

    def delete(self, key: str, **how: Any) -> Change | None:
        return self.store.delete(full(key), **how)

    def get(self, key: str, scope: Scope = "pool") -> StateEntry:
        return self.store.get(full(key, scope))

    def list(self, prefix: str = "", scopes: Iterable[Scope] = SCOPES) -> Sequence[StateEntry]:
        return [*self.store.entries(prefix, {scope: full(prefix, scope).path for scope in scopes})]

    def payload(self, key: str, scope: Scope = "pool") -> bytes:
        return self.store.payload(full(key, scope))

    def merge(self, key: str, payload: bytes, wall_ms: int, scope: Scope = "pool") -> bool:
        """True if it learnt something."""
        before = self.payload(key, scope)
        self.store.merge(full(key, scope), payload, wall_ms=wall_ms)
        return self.payload(key, scope) != before

    def is_news(self, key: str, payload: bytes, wall_ms: int) -> bool:
        return self.store.is_news(full(key), payload, wall_ms=wall_ms)

    def decide(self, key: str, value: Json, *, wall_ms: int, gone: bool = False, **decision: Any) -> Change | None:
        text = GONE if gone else encode_value(value)
        return self.store.decide(full(key), Decision(text=text, **decision), wall_ms=wall_ms)

    def changes(self, since: int) -> Sequence[Change]:
        return list(self.store.history.since(since))
