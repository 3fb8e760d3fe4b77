"""Replicated counters."""

from typing import Annotated

from msgspec import Meta, Struct

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import Rule
from mpreg_admin_http.messages import Input, KeyScope, Nothing
from mpreg_admin_http.routes.state import READ, check_write, key_of, scope_of
from mpreg_client.federation import Counter
from mpreg_core import DEFAULT_SCOPE


class CounterQuery(Input, frozen=True):
    """The scope of the counter."""

    scope: KeyScope = DEFAULT_SCOPE


class AddBody(Input, frozen=True):
    """An integer to add, which may be negative."""

    amount: Annotated[int, Meta(ge=-(2**53), le=2**53)] = 1


class CounterAnswer(Struct, frozen=True):
    """The sum, as this node knows it."""

    value: int


def _counter(call: Call[CounterQuery, Nothing] | Call[CounterQuery, AddBody]) -> Counter:
    return Counter(call.backend.keys, key_of(call.path), scope_of(call.node, call.query.scope))


async def read(call: Call[CounterQuery, Nothing]) -> CounterAnswer:
    return CounterAnswer(await _counter(call).get())


async def add(call: Call[CounterQuery, AddBody]) -> CounterAnswer:
    return CounterAnswer(await _counter(call).add(call.body.amount))


ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/api/counters/{key:path}", role="viewer", handler=read, query=CounterQuery, body=Nothing,
        response=CounterAnswer, summary="A counter; 0 if it does not exist.", rule=READ,
    ),
    Route(
        method="POST", path="/api/counters/{key:path}", role="operator", handler=add, query=CounterQuery, body=AddBody,
        response=CounterAnswer, summary="Adds to a counter. 409: the key exists, and is no counter.",
        rule=Rule("`count` for the key", lambda call: check_write(call, "counter")),
    ),
)  # fmt: skip
