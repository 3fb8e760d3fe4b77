"""Keeps the credentials in an endpoint or a check out of listings, events, logs and errors.

A credential is the user and the password of a URL, each value in its query, its fragment, and the arguments and
variables of a command.
"""

import re
from base64 import b64encode
from collections.abc import Callable, Iterable
from functools import lru_cache
from urllib.parse import unquote

HIDDEN = "***"

ECHO_CHARACTERS_MIN = 6
"""A shorter value, such as that of `?full=1`, is not looked for outside of its address."""

_USER = re.compile(r"(?<=://)(?:[^/?#]*|[^/?#:\[]*:(?!\d*(?:[/?#]|$)).*)(?=@)")
"""A password may have a `/`, `?` or `#` that was not escaped. What looks like a port is then no number."""

_QUERY_VALUE = re.compile(r"(?P<name>[?&][^=&#]*=(?=[^=&#])|[?&#](?=[^&#]))(?P<value>[^&#]*)")
_COMMAND = re.compile(r"(?P<program>command:\s*(?:[^\s=]+(?:\s+|$))?+)(?P<arguments>.+)")


@lru_cache(maxsize=4_096)
def redacted_address(address: str) -> str:
    """Return an address with `HIDDEN` in place of each credential."""
    return replace_credentials(address, lambda _: HIDDEN)


def replace_credentials(address: str, stand_in: Callable[[str], str]) -> str:
    """Return an address with the `stand_in` of each credential in its place."""
    if command := _COMMAND.fullmatch(address):
        return command["program"] + stand_in(command["arguments"])
    base, rest = _split(_USER.sub(lambda user: stand_in(user[0]), address))
    return base + _QUERY_VALUE.sub(lambda it: it["name"] + stand_in(it["value"]), rest)


def _split(url: str) -> tuple[str, str]:
    """Return what comes before the query and the fragment, and those."""
    end = len(re.split(r"[?#]", url, maxsplit=1)[0])
    return url[:end], url[end:]


def without_credentials(text: str, address: str, further: Iterable[str] = ()) -> str:
    """Hide the credentials of an address, and `further` ones, in a text about it. A server may have echoed them."""
    found = [*further]

    def note(credential: str) -> str:
        found.append(credential)
        return credential

    replace_credentials(address, note)
    found += (b64encode(unquote(user).encode()).decode() for user in _USER.findall(address))  # RFC 7617
    found += [word for each in found for word in re.split(r"""[\s:="',{}&]+""", each)]
    text = text.replace(address, redacted_address(address))
    for secret in sorted({*found, *map(unquote, found)}, key=len, reverse=True):
        if len(secret) >= ECHO_CHARACTERS_MIN:
            text = text.replace(secret, HIDDEN)
    return text
