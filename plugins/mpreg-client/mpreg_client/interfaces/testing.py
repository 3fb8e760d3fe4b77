"""A request for a unit test that calls a handler directly."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from mpreg_client.runtime.nesting import handled_request
from mpreg_client.wire.arguments import check_priority
from mpreg_core.api.headers import decode_headers, encode_headers
from mpreg_core.api.identity import Principal
from mpreg_core.api.messages import Request
from mpreg_core.errors import InvalidInputError


@contextmanager
def fake_request(
    payload: Any = None,
    *,
    identity: Principal | None = None,
    headers: Mapping[str, str] | None = None,
    client: str = "",
    priority: int = 0,
) -> Iterator[Request]:
    """Make a `Request` for a test without a hub. While the context is open, `current_request` returns it.

    :param payload: its payload.
    :param identity: its verified caller.
    :param headers: its headers, which are checked and put in lower case as those of a real request are.
    :param client: the name of the calling client.
    :param priority: its priority.
    :returns: a context manager that yields the `Request`.
    :raises InvalidInputError: no real request could have these values.

    Example::

        class Tenants:
            async def mine(self) -> str:
                return current_request().headers["tenant"]

        with fake_request(headers={"tenant": "acme"}):
            assert await Tenants().mine() == "acme"
    """
    if not isinstance(identity, Principal | None):
        raise InvalidInputError(f"expected a `Principal(subject, roles)`, got {identity!r:.80}", where="identity")
    received = decode_headers(encode_headers(headers))
    request = Request(
        "test", "test", payload, "test", ("test",), client, "", identity, received, check_priority(priority)
    )
    before = handled_request.get()
    handled_request.set(request)
    try:
        yield request
    finally:
        handled_request.set(before)  # a fixture may end in another context
