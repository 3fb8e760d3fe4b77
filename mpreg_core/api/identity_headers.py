"""The HTTP headers that tell an application who called."""

from string import punctuation
from urllib.parse import quote

from mpreg_core.api.identity import Principal

IDENTITY_HEADERS = ("x-mpreg-subject", "x-mpreg-roles")
"""The headers with the verified caller. A proxy must remove them from the requests that it receives."""

_PLAIN = "".join(sorted(set(punctuation) - set('%,+"\\')))  # some decoders read `+` as a space


def identity_headers(identity: Principal | None) -> dict[str, str]:
    """Return the headers for a caller, or none. Names are percent-encoded UTF-8, and commas separate the roles."""
    if identity is None:
        return {}
    subject, roles = IDENTITY_HEADERS
    return {subject: quote(identity.subject, _PLAIN), roles: ",".join(quote(it, _PLAIN) for it in identity.roles)}
