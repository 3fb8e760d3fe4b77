"""The advice for a call of a key that has failed because the deciding pool was out of reach."""

from mpreg_core.errors import MpregError, NoQuorumError, NoRouteError, RequestTimeoutError

READ = 'to read the copy at this node, which may be stale, pass consistency="eventual" (--consistency eventual)'
WRITE = 'for a key that needs no quorum, pass consistency="eventual" (--consistency eventual) at its first write'


def add_hint(error: MpregError, hint: str) -> None:
    """Append the advice to an error that a missing quorum can cause."""
    if isinstance(error, NoQuorumError | NoRouteError | RequestTimeoutError):
        error.message += f"; {hint}"
