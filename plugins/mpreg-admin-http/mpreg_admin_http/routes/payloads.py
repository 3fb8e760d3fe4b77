"""Requests and messages over HTTP. JSON holds no bytes: those lie in `payload_base64`, in place of `payload`."""

import re
from collections.abc import Mapping
from typing import Annotated, Any, Protocol

from msgspec import UNSET, Meta, Struct, UnsetType, structs

from mpreg_admin_http.messages import Input, Name, Timeout
from mpreg_core import Body, InvalidInputError, Json, Message, Principal, Reply, TraceView, from_http
from mpreg_core.api.headers import check_headers
from mpreg_core.limits import PRIORITY_MAX
from mpreg_node.runtime.trace_headers import without_unfit_context

_TRACEPARENT = re.compile("[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")


class RequestBody(Input, frozen=True):
    """A request to a service. `target` is a node or instance; an `idempotent` one may be tried again elsewhere.

    After `hedge` seconds without an answer an idempotent one is asked elsewhere as well. Only instances with all
    `tags` serve it, and requests with one `key` reach the same instance. Under overload, a higher `priority` goes
    first. With `wait_for_ready`, a request for a service without instances waits until its `timeout`.
    """

    service: Name
    payload: Json = None
    payload_base64: bytes | None = None
    target: Name | None = None
    timeout: Timeout = 5.0
    idempotent: bool = False
    hedge: Annotated[float, Meta(gt=0, le=300)] | None = None
    headers: dict[str, str] | None = None
    tags: dict[str, str] | None = None
    key: str | None = None
    priority: Annotated[int, Meta(ge=-PRIORITY_MAX, le=PRIORITY_MAX)] = 0
    wait_for_ready: bool = False


class PublishBody(Input, frozen=True):
    """A message for the subscribers of a topic; `at_least_once` is answered when it is durable at the node.

    Then it is an error if nobody subscribed, unless `allow_no_receivers`.
    """

    topic: Name
    payload: Json = None
    payload_base64: bytes | None = None
    at_least_once: bool = False
    allow_no_receivers: bool = False
    headers: dict[str, str] | None = None


class SubscribeQuery(Input, frozen=True):
    """`*` stands for one word of a topic, `#` for the rest. Of those that name the same `queue` one gets a message."""

    pattern: Name
    queue: str = ""


class ReplyAnswer(Struct, frozen=True, kw_only=True):
    """The outcome of a request: `payload`, or `payload_base64` if the service answered bytes.

    `instance` is the client or the registered application that answered for the node `served_by`, or empty.
    """

    payload: Json | UnsetType = UNSET
    payload_base64: bytes | UnsetType = UNSET
    served_by: str
    path: tuple[str, ...]
    seconds: float
    instance: str = ""
    headers: dict[str, str] | UnsetType = UNSET


class TracesQuery(Input, frozen=True):
    """Only requests to this service, or the one with this `trace_id`."""

    service: Name | None = None


class TracesAnswer(Struct, frozen=True):
    """The newest first."""

    traces: list[TraceView]


class IdentityAnswer(Struct, frozen=True):
    """The sender, as the first node verified it. The field is absent if nobody was authenticated."""

    subject: str
    roles: tuple[str, ...]


def identity_response(sender: Principal | None) -> IdentityAnswer | UnsetType:
    """Convert a sender to its JSON form."""
    return UNSET if sender is None else IdentityAnswer(sender.subject, sender.roles)


class MessageAnswer(Struct, frozen=True, kw_only=True):
    """A published message: `payload`, or `payload_base64` if bytes were published.

    `receivers` answers who published at least once: for how many subscribers, other nodes and queue groups it is kept.
    """

    topic: str
    payload: Json | UnsetType = UNSET
    payload_base64: bytes | UnsetType = UNSET
    origin: str
    id: str
    receivers: int | UnsetType = UNSET
    identity: IdentityAnswer | UnsetType = UNSET
    headers: dict[str, str] | UnsetType = UNSET


class HasPayload(Protocol):
    """A body with the two forms of a payload."""

    @property
    def payload(self) -> Json:
        """JSON."""

    @property
    def payload_base64(self) -> bytes | None:
        """Bytes."""


def payload_in(body: HasPayload) -> Body:
    """Return the payload of a body. Raises `InvalidInputError` if it has both fields."""
    if body.payload_base64 is None:
        return body.payload
    if body.payload is not None:
        raise InvalidInputError("expected `payload` or `payload_base64`, got both", where="body")
    return body.payload_base64


def headers_in(fields: Mapping[str, str], of_body: Mapping[str, str] | None) -> dict[str, str]:
    """Return the headers to pass on: those among the `fields` of the HTTP request, and over them those of its body.

    A malformed `traceparent` is ignored (W3C Trace Context, 4.3).
    """
    headers = from_http(fields.items())
    if not (headers or of_body):
        return headers
    headers = {name: value.encode("latin-1").decode(errors="surrogateescape") for name, value in headers.items()}
    headers |= check_headers(of_body)
    if not _TRACEPARENT.fullmatch(headers.get("traceparent", "")):
        headers.pop("traceparent", None)
    return without_unfit_context(headers)


def reply_response(reply: Reply) -> ReplyAnswer:
    """Convert a reply to its JSON form."""
    return ReplyAnswer(**_fields(reply))


def message_response(message: Message) -> MessageAnswer:
    """Convert a message to its JSON form."""
    fields: dict[str, Any] = _fields(message) | {"identity": identity_response(message.identity)}
    return MessageAnswer(**fields)


def _fields(carrier: Reply | Message) -> dict[str, Any]:
    fields = {name: value for name, value in structs.asdict(carrier).items() if name == "payload" or value is not None}
    fields["headers"] = carrier.headers or UNSET
    if isinstance(carrier.payload, bytes):
        fields["payload_base64"] = fields.pop("payload")
    return fields
