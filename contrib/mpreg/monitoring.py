"""Metrics of a program beside those of its node: the metrics page shows all of them."""

from typing import cast

from prometheus_client import Counter, Gauge, Histogram

from mpreg.production.node import configure
from mpreg_core import InvalidInputError

MEASURED = frozenset(
    (
        "federation_nodes_total",
        "federation_nodes_healthy",
        "gossip_message_latency",
        "consensus_proposal_time",
        "membership_failures_total",
    )
)
"""Metrics that the node measures by itself, like all that begin with `mpreg_`."""


class MetricsCollector:
    """Registers metrics of the program. They are on the metrics page of each node that runs in it."""

    def register_gauge(self, name: str, documentation: str = "") -> Gauge:
        """A number that goes up and down: `depth.set(3)`."""
        return cast(Gauge, Measured(name)) if _is_measured(name) else Gauge(name, documentation or _words(name))

    def register_histogram(self, name: str, documentation: str = "") -> Histogram:
        """Register a histogram: `latency.observe(0.2)`."""
        return cast(Histogram, Measured(name)) if _is_measured(name) else Histogram(name, documentation or _words(name))

    def register_counter(self, name: str, documentation: str = "") -> Counter:
        """A number that only grows: `orders.inc()`."""
        return cast(Counter, Measured(name)) if _is_measured(name) else Counter(name, documentation or _words(name))


class Measured:
    """Stands for a metric that is on the page already: the node measures it, so a program cannot set it."""

    def __init__(self, name: str) -> None:
        self._measured = name

    def __getattr__(self, action: str) -> object:
        message = f"cannot {action} {self._measured}: the node measures it; register a metric with another name"
        raise InvalidInputError(message)


class PrometheusExporter:
    """Serves the metrics page of the node that runs in this program, or of the node with this id, on a port.

    If the node does not run yet, the port opens when it starts.
    """

    def __init__(self, port: int = 9090, node_id: str | None = None) -> None:
        configure(self, node_id, {"monitoring.metrics_enabled": True, "monitoring.metrics_port": port})
        self.port = port


def _is_measured(name: str) -> bool:
    return name in MEASURED or name.startswith("mpreg_")


def _words(name: str) -> str:
    return f"{name.replace('_', ' ').capitalize()}."
