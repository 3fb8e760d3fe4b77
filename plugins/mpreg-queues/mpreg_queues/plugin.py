"""Entry point of the distribution: registers the feature `queues`."""

from collections.abc import Sequence

from mpreg_core import hookimpl
from mpreg_node import FeatureSpec
from mpreg_queues.api import QueuesApi
from mpreg_queues.feature import Queues
from mpreg_queues.options import QueueOptions


@hookimpl
def mpreg_features() -> Sequence[FeatureSpec[Queues]]:
    """The feature `queues`."""
    summary = "Durable job queues with at-least-once delivery."
    return (FeatureSpec(name="queues", summary=summary, create=Queues, api=QueuesApi, options=QueueOptions),)
