"""A caller and a server with different versions of an interface."""

import inspect
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import date
from random import Random
from typing import Any

import pytest
from each_kind import each_kind
from pydantic import BaseModel
from real_nodes import port_of

from mpreg_client import Client, InvalidInputError, Request
from mpreg_client.interfaces.arguments import ArgumentReader
from mpreg_client.interfaces.methods import Method
from mpreg_client.interfaces.server import handlers_of
from mpreg_client.values.marks import keep_marks
from mpreg_client.wire.payload import decode_payload, encode_payload, to_content, with_form


@dataclass
class Order:
    item: str = ""
    count: int = 1


class Patch(BaseModel):
    name: str | None = None


def method(parameters):
    scope = {"Any": Any, "Order": Order, "Patch": Patch}
    exec(f"def call(self, {parameters}): ...", scope)
    return Method(scope["call"], {})


def sent(caller, arguments):
    payload, form = caller.payload_of((), arguments)
    return with_form(encode_payload(payload), form)


def received(server, text):
    request = Request("1", "s", decode_payload(text), "a", ("a",))
    keep_marks(request, text)
    return ArgumentReader(server).read(request)


VALUES = {
    "int": (1, 2),
    "str | None": (None, "a"),
    "bytes": (b"a", b"\xff"),
    "dict[str, Any]": ({}, {"a": {}, "b": 1}, {"item": {"a": 1}}),
    "Any": (None, {}, {"a": 1, "count": 2}),
    "Order": (Order(), Order("tea", 2)),
    "Patch | None": (None, Patch(), Patch(name=None)),
}


@pytest.mark.slow_except_first
@pytest.mark.parametrize("seed", range(40))
def test_a_server_gets_what_was_sent_and_its_own_defaults_or_refuses_what_it_lacks(seed):
    rng = Random(seed)
    for _ in range(20):
        kinds = {name: rng.choice([*VALUES]) for name in rng.sample(["a", "b", "item", "count"], 3)}
        words = [f"{name}: {kind} = {VALUES[kind][0]!r}" for name, kind in kinds.items()]
        star = rng.randrange(4)
        caller, server = (
            method(", ".join([*words[:count][:star], *["*"] * (star < count), *words[star:count]]))
            for count in rng.choices(range(4), k=2)
        )
        given = {it: rng.choice(VALUES[kinds[it]][1:]) for it in caller.signature.parameters if rng.random() < 0.6}
        known, case = server.signature.parameters, f"{caller.signature} sends {given} to {server.signature}"
        if not known and [it.annotation for it in caller.signature.parameters.values()] == [bytes]:
            continue  # bytes have no form, so a server takes them for chosen
        try:
            got = received(server, sent(caller, given))
        except InvalidInputError:
            assert given.keys() - known.keys(), case
        else:
            assert got == {name: it.default for name, it in known.items()} | given, case
            assert all(
                got[name].model_fields_set == it.model_fields_set for name, it in given.items() if type(it) is Patch
            )


@pytest.mark.parametrize(
    ("caller", "given", "server", "gets"),
    [
        ("limit: int", {"limit": 5}, "offset: int = 0, limit: int = 9", {"offset": 0, "limit": 5}),
        ("old: int", {"old": 5}, "new: int", {"new": 5}),
        ("order: Order", {"order": Order("tea")}, "item: str, count: int", {"item": "tea", "count": 1}),
        ("item: str, count: int", {"item": "tea", "count": 2}, "order: Order", {"order": Order("tea", 2)}),
        ("item: str, count: int", {"item": "tea", "count": 2}, "item: Order", {"item": Order("tea", 2)}),
        ("a: int, b: int = 1000", {"a": 1, "b": int("1000")}, "a: int", {"a": 1}),
        ("a: int, b: int = 0", {"a": 1, "b": 2}, "a: int", "the argument 'b', which this server's call lacks"),
        ("old: int", {"old": 5}, "new: int = 0, b: int = 0", "an argument of another name"),
        ("old: dict, b: int = 0", {"old": {}}, "new: dict", "missing required field `new`"),
        ("a: int", {"a": 5}, "a: int, b: int", "give a new parameter a default"),
    ],
)
def test_other_changes_of_the_parameters(caller, given, server, gets):
    text = sent(method(caller), given)
    if isinstance(gets, str):
        with pytest.raises(InvalidInputError, match=gets):
            received(method(server), text)
    else:
        assert received(method(server), text) == gets


@pytest.mark.parametrize(
    ("payload", "server", "gets"),
    [
        ({}, "limit: int = 9", {"limit": 9}),
        (None, "a: int = 1, b: int = 2", {"a": 1, "b": 2}),
        ("tea", "item: str, count: int = 1", {"item": "tea", "count": 1}),
        ({"item": "tea", "count": 2}, "order: Order, count: int = 5", {"order": Order("tea", 2), "count": 5}),
        ({"a": 1}, "where: dict | None = None, *, limit: int = 9", None),
        ({"where": {"a": 1}}, "where: dict", {"where": {"where": {"a": 1}}}),
        ({"a": 1, "c": 3}, "a: int, b: int = 2", None),
        ({"wehre": {}, "limit": 1}, "where: dict, limit: int = 9", None),
        ({"ordre": {}}, "order: Order, limit: int = 9", None),
        ({"order": {"item": "tea", "count": 1}, "count": 2}, "order: Order", None),
        ({"order": {"id": 7}, "item": "tea"}, "order: Order", {"order": Order("tea")}),
        ({"order": "first"}, "order: Order", {"order": Order()}),
        (
            {"item": "tea", "count": 3},
            "order: Order | None = None, count: int = 9",
            {"order": Order("tea", 3), "count": 9},
        ),
    ],
)
def test_plain_json_as_from_http_or_another_language(payload, server, gets):
    text = encode_payload(payload) + b"\r\n"
    if gets is None:
        with pytest.raises(InvalidInputError):
            received(method(server), text)
    else:
        assert received(method(server), text) == gets


def test_a_server_takes_no_misspelt_argument_for_a_dict():
    with pytest.raises(InvalidInputError, match="the argument 'limt'"):
        received(method("where: dict | None = None, limit: int = 9"), b'{"limt": 5}')


def test_the_form_is_whitespace_that_no_application_gets():
    assert sent(method("a: int"), {"a": 1}) == b"1\r\t\r\r \t\t\t\t\t  \t    \t\t\t\r\t"
    assert (text := sent(method("a: int, b: int = 0"), {"a": 1})) == b'{"a":1,"b":0}\r\t\r\r\r\t '
    assert to_content(text)[1] == b'{"a":1,"b":0}'


class Old:
    async def save(self, document: dict) -> dict:
        return document

    async def keys(self, document: dict) -> AsyncIterator[str]:
        for key in document:
            yield key


class New(Old):
    async def save(self, document: dict, *, sync: bool = False) -> dict:
        return document

    def keys(self, document: dict, limit: int = 9) -> AsyncIterator[str]:
        return super().keys(document)


class Blocking:
    def save(self, document, sync=False):
        return document

    def keys(self, document, limit=9):
        yield from document


@pytest.mark.slow
@each_kind
async def test_both_versions_call_each_other(it):
    document = {"document": {"a": 1}}
    for caller, server in ((Old, New), (New, Old)):
        await it.serve_all(server, server() if inspect.iscoroutinefunction(it.serve_all) else Blocking(), name="files")
        stub = it.stub(caller, name="files")
        assert await stub.save(document) == document
        assert [key async for key in stub.keys(document)] == ["document"]
        await it.stop_serving_all(server, name="files")
        assert not await it.discover("files.save") + await it.discover("files.keys")


@pytest.mark.slow
@pytest.mark.anyio
async def test_a_refused_call_does_not_wait_and_goes_to_a_server_that_understands_it(node):
    async with (
        (runner := node("hub", "global", "us")),
        Client(port_of(runner)) as old,
        Client(port_of(runner)) as client,
    ):
        await old.serve_all(Old, Old(), name="files")
        stub = client.stub(New, name="files", wait_for_ready=True)
        with pytest.raises(InvalidInputError, match="the argument 'sync'"):
            await stub.save({}, sync=True)
        await client.serve_all(New, New(), name="files")
        assert [await stub.save({}, sync=True) for _ in range(20)] == [{}] * 20


def test_strict_has_only_its_safe_value():
    class Files:
        async def purge(self, folder: str) -> None: ...

    assert handlers_of(Files, Files(), "files", is_blocking=False, strict=True)
    with pytest.raises(InvalidInputError, match="remove the option"):
        handlers_of(Files, Files(), "files", is_blocking=False, strict=False)


@pytest.mark.anyio
async def test_an_argument_of_type_any_arrives_unchanged_or_is_refused(node):
    class Notes:
        async def keep(self, note: Any) -> Any:
            return note

    async with node("hub", "global", "us") as hub:
        await hub.serve_all(Notes, Notes(), name="notes")
        notes = hub.stub(Notes, name="notes")
        assert await notes.keep({"a": [1, None]}) == {"a": [1, None]}
        for changed in ({1: "a", "1": "b"}, {"on": date(2027, 1, 1)}):
            with pytest.raises(InvalidInputError, match="would arrive"):
                await notes.keep(changed)
