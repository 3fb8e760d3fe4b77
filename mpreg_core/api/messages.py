"""The API for requests and publish-subscribe, and its payload types."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, ClassVar, Protocol, TypeAlias, TypedDict, Unpack, cast, overload

from msgspec import Struct

if TYPE_CHECKING:
    from typing_extensions import TypeForm as TypeForm
    from typing_extensions import TypeVar

    T = TypeVar("T", default=Any)
    Json: TypeAlias = bool | int | float | str | Sequence[Any] | Mapping[str, Any] | None
else:
    from typing import TypeVar

    T, TypeForm = TypeVar("T"), type
    Json = Any  # msgspec decodes no such union; what it decodes from JSON is this by itself
Body: TypeAlias = Json | bytes
"""A received payload of a request, a reply or a message: JSON or bytes. JSON cannot contain bytes."""


class Dataclass(Protocol):
    """An object of a dataclass."""

    __dataclass_fields__: ClassVar[dict[str, Any]]


class PydanticModel(Protocol):
    """An object of a pydantic model."""

    def model_dump_json(self, *, by_alias: bool) -> str:
        """Its JSON text."""


Value: TypeAlias = Json | Struct | Dataclass | PydanticModel
"""The value of a key, as a program writes it. Objects are stored as JSON."""
Payload: TypeAlias = Value | bytes
"""A payload as a program sends it. Objects are sent as JSON."""


class Request(Struct, frozen=True):
    """A request at its handler. `path` are the nodes that the request visited, from the caller's node to this one.

    `client` is the name of the client that asked, at the node `caller`. Clients choose their names: use it for logs,
    and never to decide what somebody may do. It is empty if the request came over HTTP or from a program that runs the
    node.

    `trace` is the caller's `traceparent` (W3C Trace Context): a handler can continue the trace with it. It is empty if
    the caller's node does not trace.
    """

    id: str
    service: str
    payload: Any
    caller: str
    path: tuple[str, ...]
    client: str = ""
    trace: str = ""


class Reply(Struct, frozen=True):
    """The answer to a request. `path` are the nodes from the caller to `served_by`, which served it.

    `instance` names the client or the registered cluster that answered at that node. It is empty if the node itself
    did.
    """

    payload: Any
    served_by: str
    path: tuple[str, ...]
    seconds: float
    instance: str = ""


class Message(Struct, frozen=True):
    """A published message.

    `receivers` is for the publisher of a message with `at_least_once`: for how many the message was kept. Each
    subscriber at the publisher's node counts as one. So does each other node that leads to subscribers, and each queue
    group. For other messages it is None.
    """

    topic: str
    payload: Any
    origin: str
    id: str
    receivers: int | None = None


Handler: TypeAlias = Callable[[Any], Awaitable[Payload]]
"""An async function that takes a `Request`. If its parameter has another annotation, it takes the payload as that type.
"""


class Asking(TypedDict, total=False):
    """The options of a request, as `MessagesApi.request` explains them."""

    target: str | None
    timeout: float
    idempotent: bool
    hedge: float | None
    trace: str


class Requesting(Protocol):
    """The type of a `request` method: what it gives depends on `reply`."""

    @overload
    async def __call__(self, service: str, payload: Payload, *, reply: None = None, **how: Unpack[Asking]) -> Reply: ...

    @overload
    async def __call__(self, service: str, payload: Payload, *, reply: type[T], **how: Unpack[Asking]) -> T: ...

    @overload
    async def __call__(self, service: str, payload: Payload, *, reply: TypeForm[T], **how: Unpack[Asking]) -> T: ...


def typed_request(method: Callable[..., Awaitable[Any]]) -> Requesting:
    """A `request` method, for type checkers."""
    return cast("Requesting", method)


class MessagesApi(Protocol):
    """Request-reply and publish-subscribe, at a client or a node."""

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
    ) -> Any:
        """Ask a service at its best place. If `idempotent`, try another place after a failure or `hedge` seconds.

        It gives a `Reply`. With `reply=Paid`, it gives the payload alone, as a value of that type: a Struct, a
        dataclass, a pydantic model, or whatever JSON can hold. Raises `ReplyTypeError` if the payload is none.

        `trace` is the `traceparent` of the caller (W3C Trace Context). By default, it is that of the program's current
        OpenTelemetry span, if there is one.
        """

    async def serve(self, service: str, handler: Handler) -> None:
        """Offer a service from now on. The whole federation can call it.

        The handler takes a `Request`. With `async def pay(order: Order)`, it takes the payload as an `Order`. If a
        payload is no `Order`, the handler does not run, and the caller gets `InvalidInputError`.

        Each call runs in a copy of the `contextvars` context in which `serve` was called.
        """

    async def stop_serving(self, service: str) -> None:
        """Stop offering a service. Running calls are still answered."""

    async def publish(
        self, topic: str, payload: Payload, *, at_least_once: bool = False, allow_no_receivers: bool = False
    ) -> Message:
        """Publish a message. With `at_least_once`, the node keeps it until the next node or subscriber has it.

        If then nobody has subscribed, it raises `NoReceiversError`, unless `allow_no_receivers`.
        """

    def subscribe(self, pattern: str, *, queue: str = "") -> AbstractAsyncContextManager[AsyncIterator[Message]]:
        """The messages whose topic matches, as `orders.#`. Of all subscribers with the same `queue`, one gets each."""
