"""Bounded numbers for wire messages. Without a bound, the sum of two received numbers might not be encodable."""

from typing import Annotated

from msgspec import Meta

from mpreg_core.limits import REQUEST_TIMEOUT_S_MAX

type Natural = Annotated[int, Meta(ge=0, le=2**63 - 1)]
type Load = Annotated[float, Meta(ge=0, le=1e6)]
"""0 idle, 1 full; more is overload. Neither infinite nor `nan`."""
type Seconds = Annotated[float, Meta(ge=0, le=REQUEST_TIMEOUT_S_MAX)]
"""A timeout in seconds."""
