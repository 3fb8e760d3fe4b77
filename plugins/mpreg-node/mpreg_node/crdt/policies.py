"""Maps policy names to CRDTs, and stored versions to the entries that readers get.

The policies are those of `version.py`, and `custom:<name>` for each merge function of a plugin.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import reduce
from typing import Any

from mpreg_core.api.messages import Json
from mpreg_core.api.state import PolicyName, StateEntry
from mpreg_core.errors import ConflictError, InvalidInputError, did_you_mean, in_words
from mpreg_node.crdt.causal import CustomMergeRegister
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Decision, LWWRegister
from mpreg_node.crdt.value import decode_value, encode_value
from mpreg_node.crdt.version import PREFIX, STATES, AnyState, decode, policy_of, version_of

type Merge = Callable[[Any, Any], Json]
"""Merges two concurrently written values."""


class Policies:
    """The policies of a node. `merges` are the custom merge functions by name."""

    def __init__(self, merges: Mapping[str, Merge]) -> None:
        self._merges = merges
        begun: dict[PolicyName, AnyState] = {
            name: state() for name, state in STATES.items() if state is not CustomMergeRegister
        }
        self._begun = begun | {PREFIX + name: CustomMergeRegister(name=name) for name in sorted(merges)}

    def begun(self, key: str, held: AnyState | None, policy: PolicyName | None) -> AnyState:
        """An empty state of the policy that a write goes to. Raises `InvalidInputError`, `ConflictError`."""
        found = policy_of(held) if held is not None else None
        wanted = policy or found or "last_write_wins"
        if wanted not in self._begun:
            known, hint = ", ".join(self._begun), did_you_mean(wanted, list(self._begun))
            raise InvalidInputError(f"expected a policy of {known}, got {wanted!r:.80}{hint}", where=key)
        if found is not None and found != wanted:
            advice = "use another key" if found == "consensus" else "delete the key first"
            message = f"the key has the policy {found}, not {wanted}; {advice}"
            raise ConflictError(message, where=key)
        return self._begun[wanted]

    def merged(self, key: str, held: CustomMergeRegister, value: Json) -> Json:
        """Merge a new value with the stored siblings. Raises `InvalidInputError` if the function raises."""
        try:
            return self._merge(held.name, [*held.texts(), encode_value(value)])
        except Exception as error:  # plugin code
            text = f"{policy_of(held)} does not merge this value: {in_words(error)}"
            raise InvalidInputError(text, where=key) from error

    def read(self, state: AnyState) -> tuple[Json, list[Json]]:
        """The value of a state that is alive, and those that were written concurrently with it."""
        if type(state) is CustomMergeRegister and len(state.held) > 1 and state.name in self._merges:
            try:
                return self._merge(state.name, state.texts()), []
            except Exception:  # plugin code; `Replication` counts the error, and readers see the conflict
                return state.read(), state.siblings()
        return state.read(), state.siblings()

    def _merge(self, name: str, texts: Iterable[bytes]) -> Json:
        """All values as one, in an order that is the same everywhere."""
        merge = self._merges[name]
        return decode_value(
            reduce(lambda one, other: encode_value(merge(decode_value(one), decode_value(other))), sorted(texts))
        )


def entry_of(full: FullKey, payload: bytes, revision: int, policies: Policies) -> StateEntry:
    """Return the entry that readers get for a live version."""
    version = decode(payload)
    state = version.state
    value, conflicts = policies.read(state)
    lease = state.lease if type(state) is Decision or type(state) is LWWRegister else None
    return StateEntry(
        key=full.key,
        value=value,
        version=version_of(payload, version),
        revision=revision,
        policy=policy_of(state),
        scope=full.scope,
        conflicts=conflicts,
        expires=lease.expires_ms / 1000 if lease is not None and lease.expires_ms else None,
        holder=lease.holder if lease is not None and lease.pool else "",
        pool=full.pool,
        index=state.index if type(state) is Decision else 0,
    )
