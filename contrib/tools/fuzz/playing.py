"""Gives inputs to a target, and finds the fewest of them that show a fault.

A file in `corpus` has a line for each known case: its inputs in their order, hexadecimal, with spaces between them.
"""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from time import process_time

CORPUS = Path(__file__).parent / "corpus"

CPU_S_MAX = 2.0
"""For one input. What strangers send must never keep a node from its work."""

INPUTS_MAX = 1_000
"""After so many inputs a target is made anew: some remember what they got, as a node does."""

Target = Callable[[bytes], object]


def cases(name: str) -> Iterator[list[bytes]]:
    """The known cases of a target."""
    for line in (CORPUS / f"{name}.txt").read_text().splitlines():
        if line and not line.startswith("#"):
            yield [bytes.fromhex(word) for word in line.split()]


def play(target: Target, inputs: Sequence[bytes]) -> None:
    """Raise if a target does, or if an input takes too long."""
    for data in inputs:
        begun = process_time()
        target(data)
        took_s = process_time() - begun
        assert took_s < CPU_S_MAX, f"expected at most {CPU_S_MAX} s for an input, got {took_s:.1f} s"


class Player:
    """Gives one input after the other to a target. `inputs` are those that the target got since it was made."""

    def __init__(self, make: Callable[[], Target]) -> None:
        self.make = make
        self.inputs: list[bytes] = []
        self.target = make()

    def __call__(self, data: bytes) -> None:
        if len(self.inputs) == INPUTS_MAX:
            self.inputs, self.target = [], self.make()
        self.inputs.append(data)
        play(self.target, [data])

    def fewest(self) -> list[bytes]:
        """After an exception: the inputs without which it does not come. All of them if it comes by chance."""
        if self.fails(self.inputs[-1:]):
            return self.inputs[-1:]
        kept, step = self.inputs, len(self.inputs) // 2
        while step:
            for at in range(0, len(kept) - 1, step):
                fewer = kept[:at] + kept[at + step :]
                if len(fewer) < len(kept) and self.fails(fewer):
                    kept = fewer
                    break
            else:
                step //= 2
        return kept

    def fails(self, inputs: Sequence[bytes]) -> bool:
        """True if these inputs alone show a fault."""
        try:
            play(self.make(), inputs)
        except Exception:
            return True
        return False
