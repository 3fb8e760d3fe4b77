"""A small version of `contrib/benchmarks/planet.py`: all its figures reach their goals."""

from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


def test_a_small_planet_reaches_all_goals():
    spec = spec_from_file_location("planet", Path(__file__).parents[2] / "contrib" / "benchmarks" / "planet.py")
    planet = module_from_spec(spec)
    spec.loader.exec_module(planet)
    figures = list(planet.measure(planet.Size(regions=3, hubs=4, clusters=1_200, services=1_000, groups=300)))
    assert [str(figure) for figure in figures if not figure.is_met] == []
    small, large = (figure.measured for figure in figures if figure.what.startswith("one change"))
    assert 0 < large < 1.1 * small
