"""Registers the route `openai`."""

from collections.abc import Sequence

from mpreg_core import GatewayContext, GatewayRequest, GatewayRoute, GatewayRouteSpec, hookimpl


def create(context: GatewayContext, options: None) -> GatewayRoute:
    """Build the route for one gateway."""
    from mpreg_route_openai.route import OpenAiRoute  # imported by the nodes that run it

    return OpenAiRoute(context)


SPEC = GatewayRouteSpec(
    name="openai",
    summary="Sends a request of OpenAI's API to the instances that serve its model.",
    create=create,
    samples=(
        GatewayRequest("GET", "/v1/models"),
        GatewayRequest(
            "POST", "/v1/chat/completions", body=b'{"model":"m","messages":[{"role":"user","content":"Hi"}]}'
        ),
        GatewayRequest(
            "POST",
            "/v1/audio/transcriptions",
            header={"content-type": "multipart/form-data; boundary=b"}.get,
            body=b'--b\r\nContent-Disposition: form-data; name="model"\r\n\r\nm\r\n--b--\r\n',
        ),
    ),
)


@hookimpl
def mpreg_gateway_routes() -> Sequence[GatewayRouteSpec[None]]:
    """The route `openai`."""
    return (SPEC,)
