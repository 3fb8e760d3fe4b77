"""The names of a package load on first use. `tests/tidy/test_exports.py` has the packages themselves."""

import math
import pickle
from collections.abc import AsyncGenerator, AsyncIterator, Generator, Iterator
from typing import Generic, TypeVar, get_type_hints

import msgspec
import pytest

import mpreg_client
from mpreg_client import sync
from mpreg_core import Backoff, StateChange
from mpreg_core.exports import lazy_exports
from mpreg_node import FeatureSpec


def test_a_name_is_loaded_once_and_an_unknown_one_is_said_to_be_unknown(tmp_path, monkeypatch):
    (tmp_path / "lazy_shop").mkdir()
    (tmp_path / "lazy_shop/__init__.py").touch()
    (tmp_path / "lazy_shop/__init__.pyi").write_text("from math import sqrt as sqrt\n")
    monkeypatch.syspath_prepend(tmp_path)
    package = {"__name__": "lazy_shop", "__path__": [str(tmp_path / "lazy_shop")]}
    home, load, names = lazy_exports(package)
    assert home == {"sqrt": "math"}
    assert load("sqrt") is package["sqrt"] is math.sqrt
    assert (load("__all__"), "sqrt" in names()) == (["sqrt"], True)
    with pytest.raises(AttributeError, match="module 'lazy_shop' has no attribute 'root'"):
        load("root")


def test_a_program_derives_its_own_generics_as_it_did_with_earlier_releases():
    item = TypeVar("item")

    class Logged(Generic[item], mpreg_client.Stream[item]):
        pass

    assert Logged.__parameters__ == (item,)
    assert issubclass(type("Items", (AsyncIterator, mpreg_client.Stream), {}), AsyncGenerator)
    assert issubclass(type("Items", (Iterator, sync.Stream), {}), Generator)
    assert pickle.loads(pickle.dumps(fields := msgspec.structs.fields(Backoff))) == fields  # noqa: S301
    assert "StateEntry__T_" in msgspec.json.schema(StateChange)["$defs"]
    assert "create" in get_type_hints(FeatureSpec.__init__)
