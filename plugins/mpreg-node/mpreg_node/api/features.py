"""Creates the outer parts of plugins' features, which programs and other nodes call."""

import logging
from collections.abc import Callable, Iterable

from mpreg_core.api.messages import Handler
from mpreg_node.api.running_node import RunningNode
from mpreg_node.features.spec import AnyFeatureSpec, FeatureAccess
from mpreg_node.runtime.driver import Driver

logger = logging.getLogger("mpreg.node")


def open_features(
    node: RunningNode, driver: Driver, specs: Iterable[AnyFeatureSpec], serve: Callable[[str, Handler], None]
) -> None:
    """Make the features available by `node.feature`. One that raises is left out."""

    access = FeatureAccess(
        node, driver.step, driver.perform, serve, node.commands.ask, node.request,
        lambda: (node.plan, node.waits), driver.transport, driver.tasks.start_soon, driver.in_flight.append,
    )  # fmt: skip
    for spec in specs:
        feature, node.features[spec.name] = driver.core.plugin_features.get(spec.name), None
        if feature is not None:
            try:
                node.features[spec.name] = spec.api(feature, access)
            except Exception:
                text = "the feature %s raised, and this node runs without it"
                logger.exception(text, spec.name, extra={"event": "FeatureFailed"})
