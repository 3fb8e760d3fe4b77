"""The API for requests and publish-subscribe, and its payload types."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from math import inf
from typing import (
    TYPE_CHECKING,
    Any,
    ClassVar,
    Generic,
    Protocol,
    TypedDict,
    TypeVar,
    Unpack,
    cast,
    overload,
)

from msgspec import Struct

from mpreg_core.api.affinity import Affinity
from mpreg_core.api.headers import NO_HEADERS
from mpreg_core.api.identity import Principal

if TYPE_CHECKING:
    from typing_extensions import TypeForm as TypeForm

    Json = bool | int | float | str | Sequence[Any] | Mapping[str, Any] | None
else:
    TypeForm = type
    Json = Any  # msgspec decodes no such union; what it decodes from JSON is this by itself
T = TypeVar("T", default=Any)
"""For structs. A type parameter would rename their JSON schemas, and their fields would not pickle."""
ANYTHING: Any = Any
"""The default of a parameter that takes a type."""
Body = Json | bytes
"""A received payload of a request, a reply or a message: JSON or bytes. JSON cannot contain bytes."""


class Dataclass(Protocol):
    """An object of a dataclass."""

    __dataclass_fields__: ClassVar[dict[str, Any]]


class PydanticModel(Protocol):
    """An object of a pydantic model."""

    def model_dump_json(self, *, by_alias: bool) -> str:
        """Its JSON text."""


type Value = Json | Struct | Dataclass | PydanticModel
"""The value of a key, as a program writes it. Objects are stored as JSON."""
Payload = Value | bytes
"""A payload as a program sends it. Objects are sent as JSON."""


class Request(Struct, frozen=True, dict=True):
    """The argument of a handler.

    - `caller`: the node at which the request originated. `path` are the nodes from there to this one.
    - `client`: the name of the calling client; empty for HTTP and embedded callers. Clients choose their names, so use
      it for logs and never for authorization.
    - `trace`: the caller's W3C `traceparent`; empty if the caller does not trace.
    - `identity`: the caller, as the first node verified it. None if nobody was authenticated, or if a node's own
      program calls.
    - `headers`: those of the caller, read-only. A lookup ignores case. Nobody has verified them.
    - `priority`: that of the caller. The handler's own requests inherit it.
    """

    id: str
    service: str
    payload: Any
    caller: str
    path: tuple[str, ...]
    client: str = ""
    trace: str = ""
    identity: Principal | None = None
    headers: Mapping[str, str] = NO_HEADERS
    priority: int = 0

    @property
    def left_s(self) -> float:
        """Seconds until the caller stops waiting, or 0 after that. A streamed body has no deadline: it is infinite."""
        call = vars(self).get("call")  # no field: it would count in equality and encodings
        return inf if call is None else float(call.left_s)

    @property
    def is_caller_gone(self) -> bool:
        """True once nobody waits for this handler. A thread cannot be cancelled, so it reads this between its steps.

        The deadline has passed, the caller has cancelled or died, or the call has ended.
        """
        call = vars(self).get("call")
        return call is not None and bool(call.is_caller_gone)


class Reply(Struct, frozen=True, dict=True):
    """The response to a request.

    - `served_by`: the node that served it. `path` are the nodes from the caller to that one.
    - `seconds`: the latency, as the caller measured it.
    - `instance`: the client or registered application that replied; empty if the node itself did.
    - `headers`: those of the handler's `Response`.
    """

    payload: Any
    served_by: str
    path: tuple[str, ...]
    seconds: float
    instance: str = ""
    headers: Mapping[str, str] = NO_HEADERS


class Response(Struct, frozen=True):
    """What a handler returns to send `headers` with its `payload`. The caller finds them in `Reply.headers`."""

    payload: Any
    headers: Mapping[str, str] = NO_HEADERS


class Message(Struct, Generic[T], frozen=True, dict=True):
    """A published message. `origin` is the node at which it was published.

    `receivers` tells the publisher of an at-least-once message for how many it was stored. Each subscriber at the
    publisher's node counts as one, as does each other node that leads to subscribers, and each queue group. For other
    messages it is None.

    `identity` tells a subscriber who published the message, as `Request.identity` does. `headers` are the publisher's.
    """

    topic: str
    payload: T
    origin: str
    id: str
    receivers: int | None = None
    identity: Principal | None = None
    headers: Mapping[str, str] = NO_HEADERS


Handler = Callable[[Any], Awaitable[Payload]]
"""An async function that takes a `Request`. If its parameter has another annotation, it takes the payload as that type.
"""
type _Outcome = Awaitable[Payload] | AsyncIterator[Payload]
type AnyHandler = Callable[[Any], _Outcome] | Callable[[Any, Request], _Outcome]
"""What `serve` takes: a `Handler`, one that also takes the `Request` after its payload, or either with `yield`."""


class RequestOptions(TypedDict, total=False):
    """The options of a request, as `MessagesApi.request` explains them."""

    target: str | None
    timeout: float
    idempotent: bool
    hedge: float | None
    trace: str
    inherit_deadline: bool
    tags: Mapping[str, str] | None
    key: str | None
    headers: Mapping[str, str] | None
    priority: int | None
    wait_for_ready: bool


class Requesting(Protocol):
    """The type of a `request` method: what it gives depends on `reply`."""

    @overload
    async def __call__(
        self, service: str, payload: Payload, *, reply: None = None, **how: Unpack[RequestOptions]
    ) -> Reply: ...

    @overload
    async def __call__[T = Any](
        self, service: str, payload: Payload, *, reply: type[T], **how: Unpack[RequestOptions]
    ) -> T: ...

    @overload
    async def __call__[T = Any](
        self, service: str, payload: Payload, *, reply: TypeForm[T], **how: Unpack[RequestOptions]
    ) -> T: ...


def typed_request(method: Callable[..., Awaitable[Any]]) -> Requesting:
    """A `request` method, for type checkers."""
    return cast("Requesting", method)


class NodeRequestOptions(RequestOptions, total=False):
    """The options of a node's request. Only a node may name the caller."""

    identity: Principal | None


class NodeRequesting(Protocol):
    """`Requesting`, with `NodeRequestOptions`."""

    @overload
    async def __call__(
        self, service: str, payload: Payload, *, reply: None = None, **how: Unpack[NodeRequestOptions]
    ) -> Reply: ...

    @overload
    async def __call__[T = Any](
        self, service: str, payload: Payload, *, reply: type[T], **how: Unpack[NodeRequestOptions]
    ) -> T: ...

    @overload
    async def __call__[T = Any](
        self, service: str, payload: Payload, *, reply: TypeForm[T], **how: Unpack[NodeRequestOptions]
    ) -> T: ...


def typed_node_request(method: Callable[..., Awaitable[Any]]) -> NodeRequesting:
    """A node's `request` method, for type checkers."""
    return cast("NodeRequesting", method)


class MessagesApi(Protocol):
    """Request-reply and publish-subscribe, at a client or a node. `mpreg_client.Client` documents the parameters."""

    @typed_request
    async def request(
        self,
        service: str,
        payload: Payload,
        *,
        reply: Any = None,
        target: str | None = None,
        timeout: float = 5.0,
        idempotent: bool = False,
        hedge: float | None = None,
        trace: str = "",
        inherit_deadline: bool = True,
        tags: Mapping[str, str] | None = None,
        key: str | None = None,
        headers: Mapping[str, str] | None = None,
        priority: int | None = None,
        wait_for_ready: bool = False,
        affinity: Affinity | None = None,
    ) -> Any:
        """Send a request to the nearest healthy instance of a service, and return its `Reply`.

        With `reply=Paid`, it returns the payload as that type. An `idempotent` request is retried at another instance
        after a failure, or after `hedge` seconds. A handler's request ends by the handler's deadline, unless
        `inherit_deadline` is false. Only instances with all `tags` serve it, and one `key` keeps to one instance.
        Under overload, a higher `priority` goes first. With `wait_for_ready`, it waits for an instance to appear.
        An `affinity` tells the balancer the prefixes of its prompt.
        """

    async def serve(
        self,
        service: str,
        handler: AnyHandler,
        *,
        concurrency: int | None = None,
        tags: Mapping[str, str] | None = None,
    ) -> None:
        """Register a handler as an instance of a service. The whole federation can call it.

        At most `concurrency` calls run at once. Without it, the limit adapts. Requests and splits select by `tags`.
        """

    async def stop_serving(self, service: str) -> None:
        """Withdraw a service. Requests in flight still get their replies."""

    async def publish(
        self,
        topic: str,
        payload: Payload,
        *,
        at_least_once: bool = False,
        allow_no_receivers: bool = False,
        headers: Mapping[str, str] | None = None,
    ) -> Message:
        """Publish a message. With `at_least_once`, each hop stores it until the next hop has it."""

    def subscribe[T = Any](
        self, pattern: str, kind: TypeForm[T] = ANYTHING, *, queue: str = ""
    ) -> AbstractAsyncContextManager[AsyncIterator[Message[T]]]:
        """Subscribe to a topic pattern, such as `orders.#`. Each message goes to one member of a `queue` group."""
