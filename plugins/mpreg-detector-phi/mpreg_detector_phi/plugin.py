"""Entry point: the spec of `phi`."""

from collections.abc import Sequence

from mpreg_core import FailureDetector, FailureDetectorSpec, StrategyContext, hookimpl
from mpreg_detector_phi.messages import Heartbeat, HeartbeatAck, PhiMessage, Suspect
from mpreg_detector_phi.options import PhiOptions


def create(context: StrategyContext, options: PhiOptions) -> FailureDetector[PhiMessage]:
    """Build the machine for one pool."""
    from mpreg_detector_phi.machine import Phi  # imported by the nodes that run it

    return Phi(context, options)


SPEC: FailureDetectorSpec[PhiOptions, PhiMessage] = FailureDetectorSpec(
    name="phi",
    summary="Suspects a member if its silence is unlikely, given its past response times (phi accrual).",
    options=PhiOptions,
    messages=(Heartbeat, HeartbeatAck, Suspect),
    create=create,
)


@hookimpl
def mpreg_failure_detectors() -> Sequence[FailureDetectorSpec[PhiOptions, PhiMessage]]:
    """Provide `phi`."""
    return (SPEC,)
