"""The prefix cache of a model server."""

from collections import OrderedDict
from collections.abc import Sequence


class PrefixCache:
    """Keeps the `size` blocks that were used last."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._blocks: OrderedDict[int, None] = OrderedDict()

    def match(self, blocks: Sequence[int]) -> int:
        """Return how many of a prompt's first blocks are here."""
        return next((at for at, it in enumerate(blocks) if it not in self._blocks), len(blocks))

    def add(self, blocks: Sequence[int]) -> None:
        """Keep a prompt. Its end is evicted before its start, as in vLLM."""
        for it in reversed(blocks[: self._size]):
            self._blocks[it] = None
            self._blocks.move_to_end(it)
        while len(self._blocks) > self._size:
            self._blocks.popitem(last=False)
