"""`SharedLimit`: one `concurrency` for several services."""

from itertools import count
from typing import Self
from weakref import WeakValueDictionary

from mpreg_client.runtime.slots import Slots
from mpreg_client.wire.arguments import check_concurrency


class SharedLimit(int):
    """A `concurrency` that counts the calls of several services together, for example because they use one GPU.

    Pass the same object to each `serve`, `serve_all` or `serving_body`. Each client or node counts only its own calls.

    :param calls: the most calls that run at once.
    :raises InvalidInputError: that is not a positive integer.

    Example::

        class Model:
            async def embed(self, text: str) -> list[float]:
                return [0.0]

            async def rank(self, texts: list[str]) -> list[str]:
                return sorted(texts)

        await client.serve_all(Model, Model(), concurrency=SharedLimit(2))
    """

    def __new__(cls, calls: int) -> Self:
        check_concurrency(0 if calls is None else calls, "SharedLimit")
        return super().__new__(cls, calls)


class LimitSlots(Slots):
    """The slots of a `SharedLimit` at one client or node. Its hub knows them by their `number`."""

    def __init__(self, limit: SharedLimit, number: int) -> None:
        super().__init__()
        self.number = number
        self._shared_limit = limit  # so no other object gets its `id`


class LimitTable:
    """The shared limits of one client or node, while a handler uses them."""

    def __init__(self) -> None:
        self._slots = WeakValueDictionary[int, LimitSlots]()
        self._numbers = count(1)

    def split(self, concurrency: int | None) -> tuple[int | None, LimitSlots | None]:
        """Return a `concurrency` as a plain number, and its slots if it is shared. Raises `InvalidInputError`."""
        if not isinstance(concurrency, SharedLimit):
            check_concurrency(concurrency)
            return concurrency, None
        return int(concurrency), self._slots.setdefault(id(concurrency), LimitSlots(concurrency, next(self._numbers)))
