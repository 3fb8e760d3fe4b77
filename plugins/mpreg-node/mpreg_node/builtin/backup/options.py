"""The options of the feature `backup`."""

from typing import Annotated

from msgspec import Meta, Struct


class BackupOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Scheduled backups of each pool that the node is in.

    - `directory`: where the node writes them, in the folders `NODE/POOL`. Without it, the node takes none.
    - `interval`: the seconds between two backups of a pool.
    - `keep`: how many complete backups of each pool are kept.
    """

    directory: Annotated[str, Meta(min_length=1, max_length=4096, description="a path")] | None = None
    interval: Annotated[float, Meta(ge=1, le=31_536_000)] = 21_600.0
    keep: Annotated[int, Meta(ge=1, le=10_000)] = 8
