"""Numbers as the wire may bring them. Without a bound, the sum of two of them may be one that no message can hold."""

from typing import Annotated, TypeAlias

from msgspec import Meta

from mpreg_core.limits import REQUEST_TIMEOUT_S_MAX

Natural: TypeAlias = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Load: TypeAlias = Annotated[float, Meta(ge=0, le=1e6)]
"""0 idle, 1 full; more is overload. Neither infinite nor `nan`."""
Seconds: TypeAlias = Annotated[float, Meta(ge=0, le=REQUEST_TIMEOUT_S_MAX)]
"""A timeout in seconds."""
