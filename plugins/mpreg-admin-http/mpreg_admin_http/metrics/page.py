"""`GET /metrics`, on its own port: Prometheus text, or OpenMetrics for a scraper that accepts it."""

from collections.abc import Callable, Sequence

from starlette.responses import Response

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.errors import HEADERS
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import BUILT_IN_ONLY
from mpreg_admin_http.messages import Nothing
from mpreg_admin_http.metrics.metrics import NodeMetrics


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
