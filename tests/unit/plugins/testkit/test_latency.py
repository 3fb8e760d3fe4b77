"""Reading a latency matrix: the forms that people save, and errors that name the place."""

import json

import pytest

from mpreg_core import Coordinates, InvalidInputError
from mpreg_testkit import read_latency

CSV = "from,eu,us,ap\neu,0,76,120.5\nus,78,0,190\nap,120.5,190,0\n"
ROWS = {"eu": {"us": 76, "ap": 120.5}, "us": {"eu": 78, "ap": 190}, "ap": {"us": None}}
PAIRS = {("eu", "us"): 77, ("eu", "ap"): 120.5, ("us", "ap"): 190}


@pytest.fixture
def read(tmp_path):
    def from_file(content, name=None):
        path = tmp_path / "rtt"
        content = json.dumps(content) if isinstance(content, dict | list) else content
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return read_latency(path, name)

    return from_file


SAME = {
    "csv": CSV,
    "bom and crlf": "\ufeff" + CSV.replace("\n", "\r\n"),
    "tabs": CSV.replace(",", "\t").encode("utf-8-sig"),
    "semicolons and decimal commas": CSV.replace(",", ";").replace(".", ","),
    "three decimals after a comma": ";eu;us;ap\neu;;77,000;120,500\nus;;;190,000\n",
    "a title, a comment and empty rows": "Round trips, May,,,\n# by ping\n\n" + CSV + ",,,\n",
    "an empty first column": "".join(f",{line},\n" for line in CSV.splitlines()),
    "units, capitals and spaces": CSV.replace("76", " 76 ms").replace("\nus", "\nUS"),
    "a lower triangle": ",eu,us,ap\neu\nus,77\nap,120.5,190\n",
    "json": ROWS,
    "json with other keys": {"source": "ping", "rtt_ms": ROWS},
    "json with one named matrix": {"source": "ping", "lab": {"rtt_ms": ROWS}},
}


@pytest.mark.parametrize("form", SAME)
def test_each_form_gives_the_mean_round_trip_of_each_pair(read, form):
    matrix = read(SAME[form])
    assert matrix.sites == ("eu", "us", "ap")
    assert matrix.rtts_ms == PAIRS | {(b, a): rtt_ms for (a, b), rtt_ms in PAIRS.items()}


def test_a_name_chooses_a_matrix_with_its_coordinates_and_its_diagonal(read):
    other = {"rtt_ms": {"São Paulo": {"São Paulo": 0.4, "eu": 180}}, "coordinates": {"São Paulo": [-23.5, -46.6]}}
    matrix = read({"one": ROWS, "other": other}, "other")
    assert matrix.rtts_ms == {("sao-paulo", "sao-paulo"): 0.4, ("sao-paulo", "eu"): 180, ("eu", "sao-paulo"): 180}
    assert matrix.places == {"sao-paulo": Coordinates(-23.5, -46.6)}


@pytest.mark.parametrize(
    ("content", "name", "message"),
    [
        ("", None, "expected a header row that names two sites or more"),
        (b"PK\x03\x04\x00", None, "got a binary file"),
        (CSV.replace("78", "fast"), None, "line 3, column 2 (us to eu): expected a round trip in ms, like 12.5, got"),
        (CSV.replace("78", "-78"), None, "line 3, column 2 (us to eu): expected a round trip in ms"),
        (CSV.replace("78", "nan"), None, "line 3, column 2 (us to eu): expected a round trip in ms"),
        (CSV.replace("78", "0"), None, "line 3, column 2 (us to eu): expected a round trip above 0"),
        (CSV.replace("78", "78000"), None, "up to 10000 ms, got '78000': give milliseconds"),
        (CSV.replace("78", '"1,078"'), None, "two readings: write 1078 or 1.078"),
        (",eu,us,ap\neu,,76,\"1,200\"\nus,,,190\n", None, "two readings"),
        (CSV.replace("78,", ""), None, "line 3: expected 4 cells as in the header, got 3"),
        (CSV.replace("120.5", "120,5"), None, "line 2: expected 4 cells as in the header, got 5"),
        (CSV.replace("\nus", "\nuss"), None, "line 3: expected a site that the header in line 1 names, got 'uss'"),
        (CSV.replace("\nus", "\nEU"), None, "line 3, column 1: expected each site once, got 'EU' also at line 2"),
        (CSV.replace("190", ""), None, "expected a round trip between us and ap, got none in either direction"),
        (CSV.partition("\n")[2], None, "line 1: expected a header row with the names of the sites"),
        (CSV.replace("ap", "東京"), None, "line 1, column 4: expected the name of a site"),
        (CSV, "aws", "leave out --matrix"),
        ('{"eu": {"us": 76,}}', None, "line 1, column 1"),
        ('{"eu": {"us": 76, "us": 7}}', None, "got 'us' twice"),
        ([[0, 1], [1, 0]], None, "$: expected an object by site"),
        ({"eu": [76]}, None, "$.eu: expected an object by site"),
        ({"eu": {"eu": 1}}, None, "two sites or more, got 1"),
        ({"lab": {"rtt_ms": {"eu": {"us": True}}}}, None, "$.lab.rtt_ms.eu.us: expected a round trip in ms"),
        ({"rtt_ms": ROWS, "coordinates": {"eu": [151, 0]}}, None, "$.coordinates.eu: expected [latitude, longitude]"),
        ({"aws": ROWS, "gcp": ROWS}, None, "expected one matrix, got aws, gcp: choose one, as with --matrix aws"),
        ({"aws": ROWS, "gcp": ROWS}, "azure", "choose one of aws, gcp"),
    ],
)  # fmt: skip
def test_a_malformed_matrix_is_refused_with_its_place(read, tmp_path, content, name, message):
    with pytest.raises(InvalidInputError) as raised:
        read(content, name)
    assert str(raised.value).startswith(f"{tmp_path / 'rtt'}: ")
    assert message in str(raised.value)


def test_a_missing_file_is_named(tmp_path):
    with pytest.raises(InvalidInputError, match=r"gone\.csv: cannot read the latency matrix: No such file"):
        read_latency(tmp_path / "gone.csv")
