"""Bounded numbers for wire messages. Without a bound, the sum of two received numbers might not be encodable."""

from typing import Annotated, TypeAlias

from msgspec import Meta

from mpreg_core.limits import REQUEST_TIMEOUT_S_MAX

Natural: TypeAlias = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Load: TypeAlias = Annotated[float, Meta(ge=0, le=1e6)]
"""0 idle, 1 full; more is overload. Neither infinite nor `nan`."""
Seconds: TypeAlias = Annotated[float, Meta(ge=0, le=REQUEST_TIMEOUT_S_MAX)]
"""A timeout in seconds."""
