"""The route `openai`: the `model` in a request's body chooses its service and its instances.

A model that the caller may not use gets the same response as one that does not exist.
"""

from collections.abc import Sequence
from urllib.parse import unquote

import msgspec

from mpreg_core import (
    DEFAULT_MODEL_TAG,
    Destination,
    GatewayContext,
    GatewayFailure,
    GatewayRequest,
    GatewayResponse,
    Instance,
    ReadBody,
    RouteResult,
    model_tag,
)
from mpreg_route_openai import prompts
from mpreg_route_openai.errors import ApiError, invalid, rendered
from mpreg_route_openai.json_bodies import NAME_BYTES_MAX, Fields, fields_of, name_in
from mpreg_route_openai.models import Models, Offer
from mpreg_route_openai.multipart import field_of, is_multipart

MODELS = "/v1/models"

WITH_PROMPT = ("/v1/chat/completions", "/v1/completions", "/v1/responses")
WITH_MODEL = (*WITH_PROMPT, "/v1/embeddings", "/v1/audio/transcriptions", "/v1/audio/translations", "/v1/audio/speech")
"""The paths whose POST names a model. Servers have further paths that administer them, and those stay out of reach."""

QUEUE_S = 600.0
"""A request waits for a slot as long as OpenAI's SDKs wait."""


class OpenAiRoute:
    """Implements `GatewayRoute`, `CatalogObserver` and `ErrorRenderer`."""

    def __init__(self, context: GatewayContext) -> None:
        self._context, self._models = context, Models()

    def on_service(self, now_ns: int, service: str, instances: Sequence[Instance]) -> None:
        self._models.on_service(now_ns, service, instances)

    def render_error(self, error: GatewayFailure) -> GatewayResponse:
        return rendered(error)

    def matches(self, request: GatewayRequest) -> bool:
        """It also takes the other paths of the API in order to refuse them, unless the host names a service."""
        path = request.path
        if path in WITH_MODEL or f"{path}/".startswith(f"{MODELS}/"):
            return True
        return path.startswith("/v1/") and ".service.mpreg" not in request.host.lower()

    def route(self, now_ns: int, request: GatewayRequest) -> RouteResult:
        path = request.path
        try:
            if request.method == "POST" and path in WITH_MODEL:
                return ReadBody() if request.body is None else self._destination(now_ns, request, request.body)
            if request.method in ("GET", "HEAD") and f"{path}/".startswith(f"{MODELS}/"):
                return self._describe(now_ns, request, unquote(path[len(MODELS) + 1 :]))
            expected = f"GET {MODELS}, or POST {', '.join(WITH_MODEL)}"
            raise ApiError(404, "unknown_url", f"expected {expected}, got {request.method:.20} {path:.100}")
        except ApiError as error:
            return error.response()

    def _destination(self, now_ns: int, request: GatewayRequest, body: bytes) -> Destination:
        if (coding := request.header("content-encoding")) and coding.lower() != "identity":
            raise ApiError(415, "invalid_body", f"expected a body without compression, got {coding!r:.40}")
        content_type = request.header("content-type") or ""
        if is_multipart(content_type):
            fields, name = Fields(), field_of(body, content_type, b"model")
        else:
            name = name_in((fields := fields_of(body)).model)
        if not name:
            expected = f"a text of at most {NAME_BYTES_MAX} bytes as the `model` in the body"
            raise invalid(f"expected {expected}, got none; {MODELS} lists them", "model")
        model, offer = self._find(now_ns, request, name)
        affinity = prompts.affinity(model, fields, body) if request.path in WITH_PROMPT else None
        key = name_in(fields.prompt_cache_key)
        return Destination(offer.service, model_tag(model), key, affinity, queue_timeout=QUEUE_S)

    def _find(self, now_ns: int, request: GatewayRequest, name: str) -> tuple[str, Offer]:
        known = None
        for model in (name, name + DEFAULT_MODEL_TAG):
            if (offer := self._models.best(now_ns, model, request.may_call)) is not None:
                known = model, offer
                if not offer.is_gone:
                    break
        if known is not None:
            return known
        if not self._context.is_catalog_complete():
            why = f"the model {name!r:.200} is not known here, and some hubs do not respond; retry later"
            raise ApiError(503, "unavailable", why)
        why = f"the model {name!r:.200} does not exist, or you may not use it; {MODELS} lists yours"
        raise ApiError(404, "model_not_found", why, "model")

    def _describe(self, now_ns: int, request: GatewayRequest, name: str) -> GatewayResponse:
        """Respond with one model, or without a name with all."""
        if name:
            return GatewayResponse(200, msgspec.json.encode(_entry(*self._find(now_ns, request, name))))
        entries = [_entry(*it) for it in self._models.listed(now_ns, request.may_call)]
        return GatewayResponse(200, msgspec.json.encode({"object": "list", "data": entries}))


def _entry(model: str, offer: Offer) -> dict[str, object]:
    return {"id": model, "object": "model", "created": 0, "owned_by": offer.service}
