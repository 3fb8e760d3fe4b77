"""The options of queues."""

from typing import Annotated

from msgspec import Meta, Struct


class QueueOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How much a pool keeps. Set the same at all its hubs. If a bound is reached, `put` raises `OverloadedError`.

    - `max_jobs`: how many jobs a queue may have. It also refuses new jobs while it has so many dead letters.
    - `max_bytes`: how much all jobs of a pool may have together. Each hub of the pool has them in its memory. A queue
      with its dead letters may use only as much as it leaves free, so that it cannot stop the others.
    - `max_age`: if nobody takes a job for so long, it goes to the dead letters. Dead letters are removed after the same
      time. By default, nothing expires.
    """

    max_jobs: Annotated[int, Meta(ge=1, le=1_000_000)] = 100_000
    max_bytes: Annotated[int, Meta(ge=1)] = 256 * 1024 * 1024
    max_age: Annotated[float, Meta(gt=0, le=31_536_000)] | None = None
