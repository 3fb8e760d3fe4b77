"""Request envelopes with a distinct value in each field, whichever fields there are."""

from msgspec import inspect

from mpreg_client.wire.frames import RequestEnvelope


def value(kind, name, number):
    """Return a value of a type that differs between fields, and between consecutive numbers."""
    match kind:
        case inspect.StrType():
            return f"{name}-{number}"
        case inspect.BytesType() if name == "headers":
            return b'{"number":"%d"}' % number
        case inspect.BytesType():
            return f"{name}-{number}".encode()
        case inspect.IntType() if name == "priority":
            return 1 + number % 10
        case inspect.IntType() | inspect.FloatType():
            return sum(name.encode()) + number
        case inspect.BoolType():
            return number % 2 == 1
        case inspect.LiteralType():
            return kind.values[number % len(kind.values)]
        case inspect.UnionType():
            return value(kind.types[0], name, number)
        case inspect.VarTupleType():
            return (value(kind.item_type, name, number),)
        case inspect.TupleType():
            return tuple(value(item, name, number) for item in kind.item_types)
        case inspect.DictType():
            return {value(kind.key_type, name, number): value(kind.value_type, name, number)}
        case inspect.StructType():
            return kind.cls(**{it.name: value(it.type, it.name, number) for it in kind.fields})
    raise AssertionError(f"{name}: add a case for {kind}")


def envelope(number):
    """Every third one has only the defaults, so a value of an earlier request would show."""
    full = value(inspect.type_info(RequestEnvelope), "", number)
    return full if number % 3 else RequestEnvelope(full.payload, full.budget_ms)
