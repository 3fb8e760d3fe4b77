"""The options of the hub router."""

from typing import Annotated

from msgspec import Meta, Struct


class HubOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Route damping and outlier ejection.

    - `hysteresis`: if several hubs lead to a target, the router switches only to one that is better by this fraction.
      0.2 means 20 % less round trip, load or distance. 0 follows every measurement.
    - `eject_after`: consecutive failures after which a next hop is ejected.
    - `eject_time`: the duration of the first ejection. Each consecutive ejection adds this much.
    - `eject_time_max`: the maximum duration of an ejection.
    """

    hysteresis: Annotated[float, Meta(ge=0.0, le=0.9)] = 0.2
    eject_after: Annotated[int, Meta(ge=1, le=1000)] = 5
    eject_time: Annotated[float, Meta(gt=0.0, le=3600.0)] = 10.0
    eject_time_max: Annotated[float, Meta(gt=0.0, le=86_400.0)] = 300.0

    def __post_init__(self) -> None:
        if self.eject_time > self.eject_time_max:
            raise ValueError(
                f"eject_time ({self.eject_time} s) is over eject_time_max ({self.eject_time_max} s): "
                "raise eject_time_max"
            )
