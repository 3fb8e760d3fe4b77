"""Finds what a node keeps of something that is gone, by walking its objects."""

import asyncio
import gc
import logging
from collections import defaultdict, deque
from collections.abc import Iterator
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any

from mpreg_core import Item

HISTORIES = frozenset(("BoundedCache", "EventRing", "History", "RequestLog", "Log", "Ledger", "StateTransfer"))
HISTORIES |= {"PersistentState"}  # what a node read at its start; the later ones are copies of tables
"""Types that remember the past on purpose, within a bound, and the engines' decisions. The walk does not enter them."""

PRUNED_LATER = frozenset((".former", "._orphans", "._sent_ns"))
"""Tables that drop their old entries when they get the next one."""

_FOREIGN = (type, ModuleType, CodeType, BuiltinFunctionType, logging.Logger, asyncio.AbstractEventLoop, asyncio.Future)


def mentions(root: object, word: str, least: int = 1) -> list[str]:
    """The shortest paths from an object to the tables that have at least so many different texts with a word."""
    found: defaultdict[str, set[str]] = defaultdict(set)
    queue, seen = deque([(root, "node")]), {id(root)}
    while queue:
        holder, path = queue.popleft()
        for name, held in _referents(holder):
            if isinstance(held, str):
                if word in held:
                    found[path + name].add(held)
            elif id(held) not in seen and name not in PRUNED_LATER and _is_of_node(held):
                seen.add(id(held))
                queue.append((held, path + name))
    return [f"{path} has {sorted(held)!r:.80}" for path, held in found.items() if len(held) >= least]


def _is_of_node(held: object) -> bool:
    kind = type(held)
    module = kind.__module__.partition(".")[0]
    return not isinstance(held, _FOREIGN) and module not in ("swarm", "anyio") and kind.__name__ not in HISTORIES


def _referents(holder: Any) -> Iterator[tuple[str, object]]:
    if isinstance(holder, FunctionType):
        yield from (("()", cell) for cell in holder.__closure__ or ())
    elif isinstance(holder, dict):
        yield from (("[]", each) for item in holder.items() for each in item)
    elif isinstance(holder, Item) and holder.key.startswith("s/"):  # a replicated key outlives its `origin`
        yield ".key", holder.key
    elif type(holder).__module__.startswith("mpreg"):
        slots = (name for kind in type(holder).__mro__ for name in getattr(kind, "__slots__", ()))
        for name in (*getattr(holder, "__dict__", ()), *slots, *getattr(holder, "_fields", ())):
            yield f".{name}", getattr(holder, name, None)
    else:
        yield from (("[]", each) for each in gc.get_referents(holder))
