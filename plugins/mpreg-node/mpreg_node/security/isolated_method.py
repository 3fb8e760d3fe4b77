"""Isolates the authenticator of a plugin: it runs in threads, and its results are checked and cached.

A call that raises, is late or returns a wrong type admits nobody. Requests with one token share a call, so a token
that hangs cannot take all threads. Open connections are checked in other threads, so a flood does not end them.
The text of an unexpected exception is never shown, because it may hold a token.
"""

import inspect
import logging
import time
from collections import OrderedDict
from functools import partial
from typing import Any, NamedTuple

import msgspec
from msgspec import Struct, structs

from mpreg_core import limits
from mpreg_core.api.identity import Identity
from mpreg_core.contracts.access import AuthenticationSpec, Authenticator
from mpreg_core.errors import (
    ConfigError,
    ContractViolationError,
    ForbiddenError,
    UnauthenticatedError,
    UnavailableError,
    place_of,
)
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_node.access.pending import VerificationPendingError
from mpreg_node.config.decode import HIDDEN
from mpreg_node.config.model import NodeConfig
from mpreg_node.security.secret_ids import secret_id
from mpreg_node.security.threaded_calls import TIMEOUT_S, ThreadedCall, ThreadedCalls

logger = logging.getLogger("mpreg.tokens")

CREATE_S = 10.0
CREATE_POLL_S = 0.002

FRESH_S = 2.0
"""How long a result is used before the plugin is asked again."""

REMEMBERED_S = 30.0
"""How long the health check shows a failure, and the last check of a caller is kept."""


class Refusal(NamedTuple):
    """An error that the contract allows. Each caller gets an exception of its own."""

    kind: type[UnauthenticatedError | ForbiddenError]
    message: str


class IsolatedMethod:
    """A plugin's authenticator. Only the constructor waits for the plugin. It raises `ConfigError`."""

    def __init__(self, spec: AuthenticationSpec[Any], options: Struct, config: NodeConfig) -> None:
        self.options = options
        self._title = f"the authentication method {spec.name}"
        self._new, self._open = ThreadedCalls(), ThreadedCalls()
        self._verified: OrderedDict[str, ThreadedCall] = OrderedDict()  # by ticket
        self._checked: OrderedDict[Identity, ThreadedCall] = OrderedDict()
        self._failure, self._failed_s = "", 0.0
        self._plugin = self._created(self._new.start(partial(spec.create, options, config)))

    def _created(self, call: ThreadedCall) -> Authenticator:
        while call.ended_s is None and time.monotonic() - call.queued_s < CREATE_S:
            time.sleep(CREATE_POLL_S)
        made: Any = call.outcome
        methods = [getattr(made, name, None) for name in ("identify", "is_revoked")]
        if all(callable(each) and not inspect.iscoroutinefunction(each) for each in methods):
            plugin: Authenticator = made
            return plugin
        why = f"expected an object with the plain methods identify and is_revoked, got {type(made).__name__}"
        if call.ended_s is None:
            why = f"no result within {CREATE_S:g} s"
        elif isinstance(made, BaseException):
            why = str(made) if isinstance(made, ConfigError) else _in_words(made)
        raise ConfigError(f"{self._title} cannot start: {why}", where="security.authentication.method")

    def verify(self, token: str, wall_ms: int) -> str:
        """Have a token verified, unless its result is fresh. Return the ticket for `identity`."""
        ticket = secret_id(ascii(token))
        call = self._verified.get(ticket)
        if call is None or call.is_older(FRESH_S) or self._new.may_repeat(call):
            if len(self._new.queue) >= limits.AUTHENTICATIONS_WAITING_MAX:
                raise self._failed(f"{limits.AUTHENTICATIONS_WAITING_MAX} tokens wait for it")
            _drop_old(self._verified, FRESH_S)
            self._verified[ticket] = self._new.start(partial(self._identify, token, wall_ms))
        return ticket

    def identity(self, ticket: str) -> Identity:
        """Return the result of `verify`. Raises as an authenticator does, or `VerificationPendingError`."""
        call = self._verified.get(ticket)
        if call is None:
            raise UnavailableError("the verification of the token was interrupted; retry")
        if not self._has_result(self._new, call):
            raise VerificationPendingError(ticket)
        found = call.outcome
        if isinstance(found, Refusal):
            raise found.kind(found.message)
        assert isinstance(found, Identity)
        last = self._checked.get(_key(found))
        if last is None or last.queued_s < call.queued_s:  # the verification has included a check
            self._set_checked(found, call)
        return found

    def is_revoked(self, identity: Identity, wall_ms: int) -> bool:
        """True if the last check of a caller has said so, or has failed. Else start the next one when it is due."""
        call = self._checked.get(_key(identity))
        try:
            if call is not None and self._has_result(self._open, call) and call.outcome is True:
                return True
        except UnavailableError:
            return True
        if call is None or call.is_older(FRESH_S):
            self._set_checked(identity, self._open.start(partial(self._is_revoked, identity, wall_ms)))
        return False

    def raise_if_failed(self, identity: Identity) -> None:
        """Raise `UnavailableError` if the last check of a caller has failed."""
        if (call := self._checked.get(_key(identity))) is not None:
            self._has_result(self._open, call)

    def problems(self) -> list[str]:
        """The last failure, if it is recent."""
        return [self._failure] if self._failure and time.monotonic() - self._failed_s < REMEMBERED_S else []

    def _set_checked(self, identity: Identity, call: ThreadedCall) -> None:
        _drop_old(self._checked, REMEMBERED_S)
        self._checked[_key(identity)] = call

    def _has_result(self, calls: ThreadedCalls, call: ThreadedCall) -> bool:
        """Raises `UnavailableError` if the call has failed."""
        has_ended = call.ended_s is not None  # read first: its thread may end it at any moment
        if calls.is_late(call):
            raise self._failed(f"no result within {TIMEOUT_S:g} s")
        if isinstance(call.outcome, BaseException):
            raise self._failed(_in_words(call.outcome))
        return has_ended

    def _failed(self, why: str) -> UnavailableError:
        failure = f"{self._title} failed, so a caller was refused: {why}"
        if not self.problems():
            logger.error("%s", failure, extra={"event": "AuthenticationFailed"})
        self._failure, self._failed_s = failure, time.monotonic()
        return UnavailableError(f"{self._title} cannot verify the token; retry, or see the health check `tokens`")

    # in a thread

    def _identify(self, token: str, wall_ms: int) -> Identity | Refusal:
        try:
            identity = _as_token(self._plugin.identify(token, wall_ms))
        except (UnauthenticatedError, ForbiddenError) as error:
            kind = ForbiddenError if isinstance(error, ForbiddenError) else UnauthenticatedError
            return Refusal(kind, error.message.replace(token, HIDDEN)[:500].encode(errors="replace").decode())
        if self._is_revoked(identity, wall_ms):
            return Refusal(UnauthenticatedError, "the token was revoked; get another one")
        return identity

    def _is_revoked(self, identity: Identity, wall_ms: int) -> bool:
        found: object = self._plugin.is_revoked(identity, wall_ms)
        if not isinstance(found, bool):
            raise ContractViolationError(f"expected True or False from is_revoked, got {type(found).__name__}")
        return found


def _as_token(found: object) -> Identity:
    """Check what `identify` has returned, and put all its role names into `claimed`."""
    if not isinstance(found, Identity):
        raise ContractViolationError(f"expected an Identity from identify, got {type(found).__name__}")
    try:
        identity = msgspec.msgpack.decode(msgspec.msgpack.encode(found), type=Identity)
    except (*DECODE_ERRORS, TypeError, ValueError) as error:
        raise ContractViolationError(f"expected a valid Identity from identify: {error}") from None
    if identity.is_node or not 0 < len(identity.subject) <= limits.NAME_CHARACTERS_MAX:
        most = limits.NAME_CHARACTERS_MAX
        raise ContractViolationError(f"expected the Identity of a client, with a subject of 1 to {most} characters")
    names = identity.claimed if identity.role == "none" else (identity.role, *identity.claimed)
    return structs.replace(identity, claimed=tuple(dict.fromkeys(names)), is_token=True, secret_id="")


def _key(identity: Identity) -> Identity:
    """Leave out the built-in role, which the node's configuration decides."""
    return structs.replace(identity, role="none")


def _in_words(error: BaseException) -> str:
    is_ours = isinstance(error, ContractViolationError)
    return str(error) if is_ours else f"it raised {type(error).__name__} ({place_of(error)})"


def _drop_old(calls: OrderedDict[Any, ThreadedCall], age_s: float) -> None:
    """Look at two entries in turn. Done for each new entry, this drops old ones faster than new ones come."""
    for _ in range(min(2, len(calls))):
        key, call = calls.popitem(last=False)
        if not call.is_older(age_s):
            calls[key] = call
