"""Teardown of a context that runs tasks of its own, such as a client or a node."""

from contextlib import AsyncExitStack
from types import TracebackType


class Teardown(AsyncExitStack):
    """An exit stack that lets an error of the context's body out as it is, not wrapped in an exception group."""

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None, /
    ) -> bool | None:
        """End the tasks and all else. Raises what that raises, if it is another error than the body's."""
        try:
            return await super().__aexit__(kind, error, trace)
        except BaseExceptionGroup as group:
            if error is not None and _single(group) == _single(error):
                return False
            raise


def only(error: BaseException) -> BaseException | None:
    """Return the error itself, or the only leaf of nested exception groups."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return None if isinstance(error, BaseExceptionGroup) else error


def _single(error: BaseException) -> list[BaseException]:
    """The errors without the groups around them. Trio copies groups, so they cannot be compared themselves."""
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [each for inner in error.exceptions for each in _single(inner)]
