"""`GET /metrics`, on its own port: Prometheus text, or OpenMetrics for a scraper that accepts it."""

from collections.abc import Callable, Sequence

from starlette.responses import Response

from mpreg_admin_http.call import Call
from mpreg_admin_http.errors import HEADERS
from mpreg_admin_http.messages import Nothing
from mpreg_admin_http.metrics import NodeMetrics
from mpreg_admin_http.route import AnyRoute, Route
from mpreg_admin_http.rules import BUILT_IN_ONLY


def metrics_routes(metrics: NodeMetrics, flush: Callable[[], None] = lambda: None) -> Sequence[AnyRoute]:
    """The one route of the metrics port. `flush` brings the metrics up to date."""

    async def page(call: Call[Nothing, Nothing]) -> Response:
        flush()
        content, content_type = metrics.exposition(call.headers.get("accept", ""))
        return Response(content, 200, {**HEADERS, "content-type": content_type})

    route: AnyRoute = Route(
        method="GET", path="/metrics", role="viewer", handler=page, query=Nothing, body=Nothing, response=str,
        summary="The node's metrics.", rule=BUILT_IN_ONLY,
    )  # fmt: skip
    return (route,)
