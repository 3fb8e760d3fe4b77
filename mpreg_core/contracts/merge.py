"""Merge policies: how two values of a key become one, if two nodes wrote at the same time."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from mpreg_core.api.messages import Json

MergeFunction = Callable[[Any, Any], Json]
"""(one value, another value) -> the merged value. See `MergePolicySpec`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MergePolicySpec:
    """A policy that keys choose as `custom:<name>`.

    - `name`: lower case, digits, `_`, `-`.
    - `summary`: one line for `mpreg plugins list`.
    - `merge`: a pure function. It must be commutative, associative and idempotent for the values that it is made for.
      The conformance kit tests this with `samples`. It may raise for other values: the node then refuses the write, and
      keeps concurrent values as conflicts.
    - `samples`: at least three typical JSON values, and the odd ones.

    A write is merged with the present value. Concurrent values are all kept until the next write, and merged for each
    reader. So all replicas hold the same data, and a node without the plugin passes on what it cannot merge.
    """

    name: str
    summary: str
    merge: MergeFunction
    samples: tuple[Json, ...]
