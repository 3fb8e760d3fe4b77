"""A program's hooks for the classes that JSON lacks."""

from collections.abc import Callable
from typing import Any, NamedTuple

from mpreg_client.values.annotations import NOT_EVALUATED, by_type, class_of, fields_of
from mpreg_core.errors import InvalidInputError, in_words

BYTES = (bytes, bytearray, memoryview)


class Hooks(NamedTuple):
    """The arguments of `register_type`."""

    enc_hook: Callable[[Any], Any]
    dec_hook: Callable[[Any, Any], Any]
    sent_as: Any

    def encode(self, value: object) -> Any:
        """Return what is sent in place of a value. Raises `ValueError`."""
        hook = f"the enc_hook of {type(value).__name__}"
        try:
            sent = self.enc_hook(value)
        except Exception as error:
            raise ValueError(f"{hook} raised {in_words(error)}") from error
        if isinstance(sent, BYTES) != (self.sent_as is bytes):
            raise ValueError(f"{hook} returned {type(sent).__name__}; give `register_type` that type as `sent_as`")
        return sent


registered: dict[type, Hooks] = {}


def register_type[T](
    kind: type[T], *, enc_hook: Callable[[T], Any], dec_hook: Callable[[type[T], Any], T], sent_as: Any = Any
) -> None:
    """Let all clients and nodes of this process send and receive a class that JSON lacks, and its subclasses.

    The hooks are those of msgspec. A later call for the same class replaces them.

    :param kind: the class.
    :param enc_hook: takes an object, and returns what is sent in its place.
    :param dec_hook: takes the type that the receiver expects and what was sent, and returns the object.
    :param sent_as: the type of what is sent, unless that is plain JSON. `bytes` travel as they are if they are the
        whole payload, and as base64 inside JSON.
    :raises InvalidInputError: the class has an encoding already.

    Example::

        register_type(complex, enc_hook=lambda it: [it.real, it.imag], dec_hook=lambda kind, parts: kind(*parts))
        await client.state.put("impedance", 3 + 4j)
        assert (await client.state.get("impedance", complex)).value == 3 + 4j
    """
    if not (isinstance(kind, type) and is_custom(kind)) or fields_of(kind) is not None:
        raise InvalidInputError(f"expected a class that mpreg cannot send yet, got {kind!r:.80}; it needs no hooks")
    for name, hook in (("enc_hook", enc_hook), ("dec_hook", dec_hook)):
        if not callable(hook):
            raise InvalidInputError(f"expected a function, got {hook!r:.80}", where=name)
    registered[kind] = Hooks(enc_hook, dec_hook, sent_as)


def hooks_of(kind: Any) -> Hooks | None:
    """Return the hooks of a class, or of its nearest base."""
    if not registered:
        return None
    return next((registered[it] for it in getattr(class_of(kind), "__mro__", ()) if it in registered), None)


@by_type
def is_custom(kind: Any) -> bool:
    """True if msgspec leaves a type to a hook."""
    from msgspec import inspect  # most programs need none

    try:
        return isinstance(inspect.type_info(kind), inspect.CustomType)
    except (*NOT_EVALUATED, RecursionError):  # about something inside it, such as an alias that contains itself
        return False
