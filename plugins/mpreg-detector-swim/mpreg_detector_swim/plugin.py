"""Entry point: the spec of `swim`."""

from collections.abc import Sequence

from mpreg_core import FailureDetector, FailureDetectorSpec, StrategyContext, hookimpl
from mpreg_detector_swim.messages import Ack, Nack, News, NotMe, Ping, PingRequest, SwimMessage
from mpreg_detector_swim.options import SwimOptions


def create(context: StrategyContext, options: SwimOptions) -> FailureDetector[SwimMessage]:
    """Build the machine for one pool."""
    from mpreg_detector_swim.machine import Swim  # imported by the nodes that run it

    return Swim(context, options)


SPEC: FailureDetectorSpec[SwimOptions, SwimMessage] = FailureDetectorSpec(
    name="swim",
    summary="Probes members directly, then indirectly, and lets a suspect refute (SWIM with Lifeguard).",
    options=SwimOptions,
    messages=(Ping, Ack, PingRequest, Nack, NotMe, News),
    create=create,
)


@hookimpl
def mpreg_failure_detectors() -> Sequence[FailureDetectorSpec[SwimOptions, SwimMessage]]:
    """Provide `swim`."""
    return (SPEC,)
