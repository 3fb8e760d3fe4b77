"""The outcome of an authentication that has not ended yet."""

from mpreg_core.errors import UnavailableError


class VerificationPendingError(UnavailableError):
    """A plugin is still verifying a token. Ask again soon, by the token or with `identify_pending(ticket)`."""

    def __init__(self, ticket: str) -> None:
        super().__init__("the token is being verified; retry")
        self.ticket = ticket
