"""The errors mpreg raises. Each class says who is at fault, whether anything took effect, and whether a retry helps.

`code` is the stable word for programs (HTTP and CLI print it), `retryable` whether the same call may succeed later,
`definite` whether the operation certainly took no effect.
"""

import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Self

FRAMEWORK_PACKAGES = ("mpreg_core", "mpreg_client", "mpreg_node", "anyio", "trio")
"""Packages whose frames `place_of` skips in a traceback."""


class MpregError(Exception):
    """The base of all errors of mpreg.

    :ivar code: a stable name of the error, the same as in the HTTP API.
    :ivar message: the description, without `where`.
    :ivar where: the node, pool, key or setting that the error is about.
    :ivar retryable: the same call may succeed later.
    :ivar retry_after_s: seconds to wait before a retry, or 0 if unknown.
    :ivar definite: the call certainly had no effect. If False, its outcome is unknown.

    Example::

        try:
            await client.state.get("no/such/key")
        except MpregError as error:
            assert (error.code, error.retryable, error.definite) == ("not_found", False, True)
    """

    code = "internal"
    retryable = False
    definite = True
    retry_after_s = 0.0

    def __init__(self, message: str, *, where: str = "", definite: bool | None = None) -> None:
        super().__init__(message)
        self.message = message
        self.where = where
        if definite is not None:  # another than the class has
            self.definite = definite

    def __str__(self) -> str:
        names_place = not self.where or self.message.startswith(f"{self.where} ")
        return self.message if names_place else f"{self.where}: {self.message}"

    def __reduce__(self) -> tuple[Any, ...]:
        """For `pickle`, as between the processes of a pool. Its default needs a constructor that takes the message."""
        return _restored, (type(self), self.args), self.__dict__


def _restored(kind: type[MpregError], args: tuple[object, ...]) -> MpregError:
    return kind.__new__(kind, *args)


def in_words(error: BaseException) -> str:
    """`KeyError: 'x'`. A task group wraps the errors of its tasks: then those errors, and not the group."""
    if isinstance(error, BaseExceptionGroup):
        return "; ".join(dict.fromkeys(in_words(each) for each in error.exceptions))
    return f"{type(error).__name__}: {error}".rstrip(": ")


def first_of(error: BaseException) -> BaseException:
    """The error itself. If task groups wrap several errors, the first one."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def did_you_mean(name: str, known: Sequence[str]) -> str:
    """`, did you mean 'x'?` with the most similar known name. Empty if none is similar."""
    from difflib import get_close_matches  # few programs need it

    close = get_close_matches(name, known, n=1)
    return f", did you mean {close[0]!r}?" if close else ""


class ConfigError(MpregError):
    """The configuration of a node or a client is invalid. Nothing was started. Fix it; a retry does not help."""

    code = "invalid_configuration"


class ProtocolError(MpregError):
    """Bytes from the network were not what the protocol allows. The frame was dropped; no state was touched."""

    code = "protocol"


class RequestError(MpregError):
    """The base of the errors of a request. `where` is the node that gave up."""

    code = "request_failed"
    retryable = True
    definite = False


class NoRouteError(RequestError):
    """No route leads from `where` to the target. If it broke after the request was sent, the error is not definite."""

    code = "no_route"
    definite = True
    retry_after_s = 0.0


class BudgetSpentError(RequestError):
    """The request exceeded the hop limit, because a router misrouted it. It was not delivered."""

    code = "budget_spent"
    retryable = False
    definite = True
    retry_after_s = 0.0


class RequestTimeoutError(RequestError):
    """No reply came in time. The handler may have run."""

    code = "timeout"


class OverloadedError(RequestError):
    """A queue at `where` is full. Wait `retry_after_s` before you try again. If `definite`, no handler ran."""

    code = "overloaded"
    definite = True


class DeclinedError(OverloadedError):
    """A handler raises this before it has done anything. The request then goes to another instance.

    If none takes it, the caller gets a definite `OverloadedError`, with the handler's `retry_after_s`.
    """

    def __init__(self, message: str = "the instance is busy", *, retry_after_s: float = 0.0, where: str = "") -> None:
        super().__init__(message, where=where)
        self.retry_after_s = retry_after_s


class HandlerError(RequestError):
    """The service's handler ran and raised an error. Only the service knows whether it changed anything.

    :ivar status: the HTTP status, if the error is the response of a registered application. 422 for a
        `ServiceError`, and else 0.
    :ivar body: the body of that response: a JSON value, text or bytes. None if it is empty.
    """

    code = "handler_failed"
    retryable = False
    status = 0
    body: Any = None


class ServiceError(HandlerError):
    """The base of a service's own errors. A caller that has defined the same subclass gets it, with its fields.

    Such an error is an answer: it is not logged or retried, and does not count against the instance. Its fields are its
    public attributes, with the types that the class or its `__init__` declares. A caller without the class gets the
    nearest base that it has.

    :ivar error_name: the name of the class that the handler raised.
    :ivar body: at the caller, the fields as JSON.

    Example::

        @dataclass
        class OutOfStock(ServiceError):
            item: str

        async def reserve(item: str) -> None:
            raise OutOfStock(item)

        await client.serve("reserve", reserve)
        try:
            await client.request("reserve", "tea")
        except OutOfStock as error:
            assert error.item == "tea"
    """

    status = 422
    error_name: str

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        names = set(vars(cls))
        with suppress(NameError, ImportError):  # a name without a value; the fields are checked again when it is sent
            names.update(cls.__annotations__)
        for name in sorted(SERVICE_ERROR_ATTRIBUTES & names):
            raise TypeError(f"{cls.__name__}.{name}: each error of mpreg has this attribute; rename the field")

    def __new__(cls, *args: Any, **fields: Any) -> Self:
        if getattr(getattr(cls, "__dataclass_params__", None), "frozen", False):
            raise TypeError(
                f"{cls.__name__} is frozen, but Python sets attributes of an exception; remove `frozen=True`"
            )
        error = super().__new__(cls, *args)
        vars(error).update(message="", where="", error_name=cls.__name__)  # a dataclass calls no `__init__` of a base
        return error

    def __init__(self, message: str = "") -> None:
        super().__init__(message)

    def __str__(self) -> str:
        return self.message or repr(self)


SERVICE_ERROR_ATTRIBUTES = frozenset(
    ("args", "body", "code", "definite", "error_name", "retry_after_s", "retryable", "status", "where")
)
"""No field of a `ServiceError` may have one of these names."""


class ApplicationOverloadedError(OverloadedError, HandlerError):
    """An application answered 429, or 503 with `Retry-After`. As for any status, `except HandlerError` catches it."""

    retryable = True


class ReplyTypeError(RequestError):
    """The handler ran, but its reply is not of the type that the caller expects."""

    code = "reply_type"
    retryable = False


class NoReceiversError(MpregError):
    """The node at `where` knows no subscriber of the topic. The message was not published; try again later."""

    code = "no_receivers"
    retryable = True


class PayloadTooLargeError(MpregError):
    """The payload is over the limit named in the message. Nothing was sent."""

    code = "payload_too_large"


class ProposalError(MpregError):
    """A proposal could not be decided."""

    code = "proposal_failed"
    retryable = True
    definite = False


class NoQuorumError(ProposalError):
    """No quorum of voters responded in time. The outcome is open: the proposal may still be decided.

    `decision` is the proposal as it is known, if `propose` raised this.
    """

    code = "no_quorum"
    decision: Any = None


class ConflictError(MpregError):
    """The key has another version than `if_version`, or another policy. Nothing was written.

    Read the key again, then retry with its version or its policy.
    """

    code = "conflict"


class ExistsError(ConflictError):
    """The key exists already, so it was not created. Nothing was written. Once the key is gone, the call succeeds."""

    code = "exists"
    retryable = True


class LeaseLostError(MpregError):
    """The lease of a held lock was lost. Work since then may overlap with that of the next holder."""

    code = "lease_lost"
    retryable = True
    definite = False


class NotFoundError(MpregError):
    """The key, service, registration or feature does not exist at this node."""

    code = "not_found"


class CompactedError(MpregError):
    """This node does not know the changes since that revision. Read the keys, then watch from `revision`.

    `oldest` is the lowest revision from which you can watch.
    """

    code = "compacted"

    def __init__(self, since: int, oldest: int, revision: int, *, where: str = "") -> None:
        super().__init__(
            f"expected a revision of {oldest} to {revision} to watch from, got {since}: the changes since then are not "
            "known here; read the keys, then watch from the revision of that answer",
            where=where,
        )
        self.oldest = oldest
        self.revision = revision


class UnauthenticatedError(MpregError):
    """The token is missing, wrong or expired. Nothing was done. Use a valid token."""

    code = "unauthenticated"


class ForbiddenError(MpregError):
    """The caller's role does not allow this. Nothing was done."""

    code = "forbidden"


class InvalidInputError(MpregError):
    """An argument is invalid or unknown. Nothing was done."""

    code = "invalid"


class ChangedValueWarning(InvalidInputError, UserWarning):
    """A value would arrive as another value, so nothing was sent. The message names the field.

    It is always raised as an error. No filter of warnings changes that.

    Example::

        @dataclass
        class Note:
            text: Any

        try:
            await client.publish("notes", Note(b"would arrive as a string"))
        except ChangedValueWarning as error:
            assert "Note.text" in error.message
    """


class UnavailableError(MpregError):
    """The node is unreachable, draining, out of disk space or not in the pool. Retry later or at another node."""

    code = "unavailable"
    retryable = True


class WrongFederationError(RequestError):
    """The hub belongs to another federation than the client. Nothing was sent. Fix `federation` or the hubs."""

    code = "federation"
    retryable = False
    definite = True


class WrongVersionError(RequestError):
    """A hub, a program or a plugin is too old for this call. Upgrade it."""

    code = "wire"
    retryable = False
    definite = True


class PluginError(MpregError):
    """A plugin is at fault. `plugin` is its entry point name, `distribution` its distribution with version."""

    code = "plugin"

    def __init__(self, message: str, *, plugin: str = "", distribution: str = "") -> None:
        super().__init__(message, where=f"plugin {plugin} ({distribution})" if plugin else "")
        self.plugin = plugin
        self.distribution = distribution


class PluginLoadError(PluginError):
    """The plugin's module raised on import or registration. It provides nothing in this process."""

    code = "plugin_load"


class ApiMismatchError(PluginError):
    """The plugin was built for another contract version than this core's."""

    code = "plugin_api"


class DuplicateStrategyError(PluginError):
    """Two distributions provide the same (family, name). Uninstall or block one of them."""

    code = "plugin_duplicate"


class UnknownStrategyError(PluginError):
    """The configuration names a strategy that no installed plugin provides."""

    code = "unknown_strategy"

    def __init__(self, family: str, name: str, known: Sequence[str]) -> None:
        installed = ", ".join(sorted(known)) or "none"
        super().__init__(f"unknown {family} strategy {name!r}{did_you_mean(name, known)} (installed: {installed})")


class ContractViolationError(PluginError):
    """A strategy broke its contract: raised, returned a wrong effect, or looped. It is a bug in the plugin."""

    code = "contract_violation"


class StorageError(MpregError):
    """The disk refused or the journal is damaged. The node must not go on as if the record were durable."""

    code = "storage"


class TransportError(MpregError):
    """A peer could not be reached. Frames of the batch may or may not have arrived."""

    code = "transport"
    retryable = True
    definite = False


def place_of(error: BaseException) -> str:
    """`mpreg_mine/machine.py:42`: where the error came from, as near as a plugin's or a program's own code goes."""
    error = first_of(error)
    if isinstance(error, SyntaxError) and error.filename:
        return f"{_short(error.filename)}:{error.lineno}"
    place, is_own, step = "no line known", False, error.__traceback__
    while step is not None:
        module = str(step.tb_frame.f_globals.get("__name__")).partition(".")[0]
        own = module not in FRAMEWORK_PACKAGES and module not in sys.stdlib_module_names
        if own or not is_own:
            place, is_own = f"{_short(step.tb_frame.f_code.co_filename)}:{step.tb_lineno}", own
        step = step.tb_next
    return place


def _short(path: str) -> str:
    return "/".join(path.replace("\\", "/").split("/")[-2:])
