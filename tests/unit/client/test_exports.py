"""The names of a package load on first use. `tests/tidy/test_exports.py` has the packages themselves."""

import math

import pytest

from mpreg_core.exports import lazy_exports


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
