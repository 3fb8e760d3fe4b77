"""Builds a simulated federation once, and gives each test a copy of it. A copy goes on as the original would."""

import io
import pickle
from functools import wraps
from hashlib import blake2b
from types import FunctionType, ModuleType
from typing import NamedTuple

import msgspec
from patching import patchers

from mpreg_core.frames.codec import MessageDecoder
from mpreg_node.plugins.registry import Plugins
from mpreg_recorder.serialization import Freezer

UNCHANGING = (
    type, ModuleType, MessageDecoder, Plugins, msgspec.json.Decoder, msgspec.json.Encoder, msgspec.msgpack.Decoder,
    msgspec.msgpack.Encoder,
)  # fmt: skip
"""Copies share these, and the functions that hold no values."""


class Shared(NamedTuple):
    """Marks another object that copies share."""

    value: object


def _function(model, closure):
    function = FunctionType(model.__code__, model.__globals__, model.__name__, None, closure)
    function.__qualname__ = model.__qualname__
    return function


def _fill(function, parts):
    function.__defaults__, function.__kwdefaults__, function.__dict__ = parts


class Frozen(Freezer):
    """A pickle of an object, with closures as in a recording. It stays in this process, so it may refer to any code."""

    def __init__(self, original):
        self._file, self._shared = io.BytesIO(), []
        super().__init__(self._file)
        self.dump(original)
        self.clear_memo()  # it would keep the original alive

    def persistent_id(self, value):
        kind = type(value)
        if kind is Shared or isinstance(value, UNCHANGING) or (kind is FunctionType and not _is_local(value)):
            self._shared.append(value.value if kind is Shared else value)
            return len(self._shared) - 1
        return None

    def reducer_override(self, value):
        if type(value) is FunctionType:
            parts = value.__defaults__, value.__kwdefaults__, value.__dict__
            return _function, (Shared(value), value.__closure__), parts, None, None, _fill
        if type(value) is blake2b:
            return blake2b.copy, (Shared(value.copy()),)
        return super().reducer_override(value)

    def copy(self):
        class Thawer(pickle.Unpickler):
            persistent_load = self._shared.__getitem__

        return Thawer(io.BytesIO(self._file.getvalue())).load()


def _is_local(function):
    return "<locals>" in function.__qualname__ and (function.__closure__ or function.__defaults__)


def restored(build):
    """Decorate a function that builds the same for the same arguments. From the third call on, a call gets a copy.

    To patch code before it builds, use the fixture `monkeypatch`. It notices no other way.
    """
    frozen = {}

    @wraps(build)
    def build_or_copy(*given, **named):
        if patchers:
            return build(*given, **named)
        key = given, repr(sorted(named.items()))
        if frozen.get(key) is not None:
            return frozen[key].copy()
        built = build(*given, **named)
        frozen[key] = Frozen(built) if key in frozen else None  # most are needed only once
        return built

    return build_or_copy
