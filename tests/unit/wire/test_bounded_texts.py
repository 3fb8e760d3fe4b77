"""No text that a frame brings is without a bound: nodes remember services, ids and codes of members and clients."""

import msgspec
import pytest
from msgspec import inspect

from mpreg_client.wire import frames as client
from mpreg_core.limits import ERROR_CHARACTERS_MAX, NAME_CHARACTERS_MAX, PATH_NODES_MAX
from mpreg_node.features.messages import records
from mpreg_node.features.operations import spread
from mpreg_node.features.requests.lifecycle import frames as request
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame, RequestFrame

FRAMES = [
    kind
    for module in (client, records, spread, request)
    for kind in vars(module).values()
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct) and kind.__module__ == module.__name__
]
CHECKED_AT_ONCE = {"ClientHello.token"}


def boundless(kind):
    """True if a type has a text of any length, or any number of nodes on a path."""
    match kind:
        case inspect.StrType():
            return kind.max_length is None
        case inspect.UnionType():
            return any(boundless(each) for each in kind.types)
        case inspect.VarTupleType():
            return boundless(kind.item_type)
        case _:
            return False


@pytest.mark.parametrize("kind", FRAMES, ids=lambda kind: kind.__name__)
def test_each_text_of_a_frame_has_a_bound(kind):
    fields = inspect.type_info(kind).fields
    found = {f"{kind.__name__}.{field.name}" for field in fields if boundless(field.type)}
    assert found <= CHECKED_AT_ONCE


REQUEST = {"id": "x", "service": "s", "payload": b"1", "path": ("a",), "hops_left": 3, "budget_ms": 500}
REPLY = {"id": "x", "code": "", "payload": b"1", "where": "a", "path": ("a",)}
LONG = "x" * (NAME_CHARACTERS_MAX + 1)


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (RequestFrame, {**REQUEST, "id": LONG}),
        (RequestFrame, {**REQUEST, "service": LONG}),
        (RequestFrame, {**REQUEST, "path": (LONG,)}),
        (RequestFrame, {**REQUEST, "path": ("a",) * (PATH_NODES_MAX + 1)}),
        (ReplyFrame, {**REPLY, "code": LONG}),
        (ReplyFrame, {**REPLY, "message": "x" * (ERROR_CHARACTERS_MAX + 1)}),
    ],
)
def test_a_frame_over_a_bound_is_no_message(kind, fields):
    with pytest.raises(msgspec.ValidationError):
        msgspec.msgpack.decode(msgspec.msgpack.encode(kind(**fields)), type=kind)
