"""Random types with random values, for the property test of typed values.

A `Made` is `is_safe` unless it has a part that JSON cannot carry. A value of a safe type must arrive.
"""

import dataclasses
import enum
import types
import typing
from collections import OrderedDict
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from http import HTTPStatus
from itertools import count
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, NotRequired, TypeVar
from uuid import UUID

import msgspec
import pydantic
from typing_extensions import TypedDict

T = TypeVar("T")
SECRET = "open sesame"


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Made(NamedTuple):
    kind: Any
    draw: Any
    is_safe: bool = True


LEAVES = [
    (int, [0, -7, 2**62]),
    (float, [0.5, -1e300, 3.0]),
    (str, ["", "tea", "é\0", '"\r:', "**********"]),
    (bool, [True, False]),
    (date, [date(2027, 1, 1)]),
    (datetime, [datetime(2027, 1, 1, 2, 3, 4, 5), datetime(2027, 1, 1, tzinfo=UTC)]),
    (timedelta, [timedelta(days=400, microseconds=1)]),
    (Decimal, [Decimal("0.10")]),
    (UUID, [UUID(int=7)]),
    (Colour, list(Colour)),
    (Literal["a", 1], ["a", 1]),
    (NewType("Id", int), [3]),
    (frozenset[int], [frozenset(), frozenset({1, 2})]),
    (int | str, [1, "1"]),
    (Annotated[int, pydantic.Field(gt=0)], [1, 9]),
    (Annotated[str, pydantic.AfterValidator(lambda it: it.strip())], ["tea"]),
    (Annotated[int, msgspec.Meta(ge=0)], [0]),
    (pydantic.HttpUrl, [pydantic.HttpUrl("https://example.org/")]),
]
HAZARDS = [
    (pydantic.SecretStr, [pydantic.SecretStr(SECRET), pydantic.SecretStr("")]),
    (pydantic.SecretBytes, [pydantic.SecretBytes(SECRET.encode())]),
    (Any, [1, (1, 2), date(2027, 1, 1), {1: 2}, pydantic.SecretStr(SECRET)]),
    (date | str, [date(2027, 1, 1), "2027-01-01", "tea"]),
    (bytes, [b"tea", b"\xff"]),
    (float, [float("nan")]),
    (Annotated[int, pydantic.AfterValidator(lambda it: it + 1)], [1]),
    (Annotated[float, pydantic.PlainSerializer(round)], [1.5]),
    (Any, [[{"a": [None, 0.5]}], [{"a": {3}}], Colour.RED, HTTPStatus.OK, Decimal(1), b"tea", OrderedDict(a=1)]),
    (dict[str, Any], [{}, {"a": [1]}, {"a": UUID(int=7)}]),
    (dict, [{"a": 1}, {1: 1}]),
    (dict[int | str, int], [{"1": 1}, {1: 1}]),
    (tuple, [(), (1, [2]), (1, (2,))]),
    (tuple[int, Any], [(1, 2), (1, (2,))]),
    (Colour | str, [Colour.RED, "red", "tea"]),
    (float | Decimal, [0.5, Decimal("0.1")]),
    (date | datetime, [date(2027, 1, 1), datetime(2027, 1, 1), datetime(2027, 1, 1, 2)]),
    (list[int] | set[int], [[1], {1}]),
    (list[date] | list[str] | int, [[date(2027, 1, 1)], ["tea"], 1]),
]


class Types:
    def __init__(self, random, hazards):
        self.hazards = hazards
        self.random, self.names = random, (f"Record{number}" for number in count())

    def any(self, depth, *, in_model=False, in_record=False):
        """pydantic knows no Struct, and a hazard outside of a record is plain JSON, whose sender has no type."""
        random, where = self.random, {"in_model": in_model, "in_record": in_record}
        if not depth or random.random() < 0.25:
            is_safe = not in_record or random.random() >= self.hazards
            kind, values = random.choice(LEAVES if is_safe else HAZARDS)
            return Made(kind, lambda: random.choice(values), is_safe)
        shape = random.choice(["record"] * 5 + ["union", "subclass", "generic", "list", "tuple", "dict", "optional"])
        if shape == "record":
            return self.record(depth, **where)
        if shape == "union":
            return self.union(depth, **where)
        if shape == "subclass" and in_record:
            return self.subclass()
        if shape == "generic":
            return self.generic(depth, in_model)
        it = self.any(depth - 1, **where)
        if shape == "tuple":
            return it._replace(kind=tuple[it.kind, int], draw=lambda: (it.draw(), 1))
        if shape == "dict":
            return it._replace(kind=dict[int, it.kind], draw=lambda: {key: it.draw() for key in (2, 1)})
        if shape == "optional":
            return it._replace(kind=typing.Optional[it.kind], draw=lambda: random.choice([None, it.draw()]))  # noqa: UP045
        return it._replace(kind=list[it.kind], draw=lambda: [it.draw() for _ in range(random.randrange(3))])

    def union(self, depth, **where):
        tags = self.random.choice([("a", "b"), (None, None)])
        first, second = (self.record(depth, tag=tag, **where) for tag in tags)
        is_safe = first.is_safe and second.is_safe and tags[0] is not None
        return Made(first.kind | second.kind, lambda: self.random.choice([first, second]).draw(), is_safe)

    def subclass(self):
        if self.random.random() < 0.5:
            base = pydantic.create_model(next(self.names), x=(int, ...))
            child = pydantic.create_model(next(self.names), __base__=base, y=(int, 1))
        else:
            base = dataclasses.make_dataclass(next(self.names), [("x", int)])
            child = dataclasses.make_dataclass(next(self.names), [("y", int, 1)], bases=(base,))
        return Made(base, lambda: self.random.choice([base, child])(x=1), False)

    def generic(self, depth, in_model):
        base = self.random.choice([(), (pydantic.BaseModel,), () if in_model else (msgspec.Struct,)])
        it = self.any(depth - 1, in_model=in_model or pydantic.BaseModel in base)
        cls = self.define((*base, Generic[T]), {"__annotations__": {"item": T}})
        kind = (cls if base else dataclasses.dataclass(cls))[it.kind]
        return Made(kind, lambda: kind(item=it.draw()), it.is_safe)

    def define(self, bases, body, **options):
        return types.new_class(next(self.names), bases, options, lambda it: it.update(body, __module__=__name__))

    def record(self, depth, *, in_model, in_record, tag=None):
        random = self.random
        style = random.choice(
            ["model", "model", "validated", "dataclass", "dict", "dataclass" if in_model else "struct"]
        )
        is_pydantic = style in ("model", "validated")
        where = {"in_model": in_model or is_pydantic, "in_record": in_record or style != "dict"}
        fields = {f"field_{index}": self.any(depth - 1, **where) for index in range(random.randint(1, 3))}
        optional = [name for name in fields if random.random() < 0.4]
        if tag:
            fields["tag"] = Made(Literal[tag], lambda: tag)
        kinds, keys = {name: it.kind for name, it in fields.items()}, {}
        body = {"__annotations__": kinds}
        for name in optional:
            if style == "dict":
                kinds[name] = NotRequired[kinds[name]]
            else:
                kinds[name], body[name] = typing.Optional[kinds[name]], None  # noqa: UP045
        if is_pydantic:
            keys = self.add_pydantic_features(body, fields, optional)
        extra = random.choice(["ignore", "forbid", "allow"])
        if style == "model":
            kind = self.define((pydantic.BaseModel,), body, extra=extra)
        elif style == "validated":
            kind = pydantic.dataclasses.dataclass(self.define((), body), kw_only=True, config={"extra": extra})
        elif style == "struct":
            options = random.choice(
                [{}, {"rename": "camel"}, {"array_like": True}, {"omit_defaults": True}, {"tag": True}]
            )
            kind = self.define((msgspec.Struct,), body, kw_only=True, **options)
        elif style == "dict":
            kind = TypedDict(next(self.names), kinds)
        else:
            kind = dataclasses.dataclass(self.define((), body), kw_only=True)

        def draw():
            given = [name for name in fields if name not in optional or random.random() < 0.5]
            return kind(**{keys.get(name, name): fields[name].draw() for name in given})

        return Made(kind, draw, all(it.is_safe for it in fields.values()))

    def add_pydantic_features(self, body, fields, optional):
        """Add aliases, factories and a computed field. Return the names that the constructor takes instead."""
        random, keys = self.random, {}
        for name in [it for it in fields if it != "tag"]:
            alias = random.choice([None, None, "alias", "serialization_alias", "validation_alias"])
            options = {alias: name.upper()} if alias else {}
            if name in optional:
                options |= random.choice([{"default": None}, {"default_factory": fields[name].draw}])
            body[name] = pydantic.Field(**options)
            keys[name] = name.upper() if alias in ("alias", "validation_alias") else name
        if random.random() < 0.3:
            body["total"] = pydantic.computed_field(property(lambda self: 7), return_type=int)
        return keys


def set_fields(value):
    """Which fields are set, in each model inside a value. `==` does not compare that."""
    if isinstance(value, pydantic.BaseModel):
        return sorted(value.model_fields_set), set_fields(vars(value))
    if isinstance(value, msgspec.Struct):
        return set_fields(msgspec.structs.asdict(value))
    if dataclasses.is_dataclass(value):
        return [set_fields(getattr(value, it.name)) for it in dataclasses.fields(value)]
    if isinstance(value, dict):
        return {key: set_fields(it) for key, it in value.items()}
    return [set_fields(it) for it in value] if isinstance(value, list | tuple) else None
