"""Subjects: `PREFIX.FEDERATION.TO.FROM.KIND`, of which `TO` and `FROM` are addresses.

A node subscribes to all that is below its own addresses. So a server can check who speaks, if the operator allows each
node to publish only with its own addresses in the place of `FROM`.
"""

from functools import lru_cache
from urllib.parse import quote, unquote

from mpreg_core import Endpoint

DATAGRAM, STREAM, MORE = "datagram", "stream", "more"
"""Message kinds: one frame; frames from their beginning; the rest of a frame that began before."""

ACK, ABSENT = "taken", "absent"
"""Reply kinds: the receiver acknowledges everything so far; a server reports no responders."""

CLAIM = "claim"
"""Request kind that detects another node with the same address."""

ECHO = "echo"
"""Kind of a message that a node sends to itself, to test its subscription."""


def token_of(text: str) -> str:
    """Escape a text as one token of a subject."""
    return quote(text, safe=":").replace(".", "%2E")


@lru_cache(10_000)
def address_of(token: str) -> Endpoint:
    """The address that a word names. Raises `ValueError` if it names none."""
    host, _, port = unquote(token).rpartition(":")
    return Endpoint(host, int(port))


def subject_of(base: str, to: Endpoint, source: Endpoint, kind: str) -> str:
    """Return the subject of a message."""
    return f"{base}.{token_of(f'{to.host}:{to.port}')}.{token_of(f'{source.host}:{source.port}')}.{kind}"
