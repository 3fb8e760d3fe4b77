"""A trace is read as a spreadsheet saves it, or refused with its line."""

import gzip
import json
import re

import pytest

from mpreg_core import InvalidInputError
from mpreg_testkit.traces.model import Request
from mpreg_testkit.traces.reader import read_trace
from mpreg_testkit.traces.setup import Columns, Setup, read_setup


@pytest.fixture
def read(tmp_path):
    def read(text, **columns):
        (file := tmp_path / "trace.csv").write_bytes(text.encode() if isinstance(text, str) else text)
        return read_trace(file, Setup(columns=Columns(**columns), callers=("us", "São Paulo")))

    return read


@pytest.mark.parametrize(
    ("text", "columns"),
    [
        ("\ufeffarrival,cost\r\n1,0.5\r\n3,1200\r\n,\r\n\r\n", {}),
        ("arrival\tcost\n3\t1200\n1\t0,5".encode("utf-8-sig"), {}),
        ("sep=;\narrival;Durée\n1;0,5\n3;1.200".encode("utf-8-sig"), {"cost": "durée"}),
        ('Requests, May\n\n,Arrival , Cost\n,"1",.5\n# a comment\n,3,"1,200"', {}),
        ("arrival,cost\n1,500ms\narrival,cost\n3,20m", {}),
        ("id,arrival,cost\n#1,1,0.5\n#2,3,1.2E3", {}),
        ("t,tookMs\n1700000000000,500\n1700000002000,1200000", {"arrival": "1ms * t", "cost": "tookMs"}),
        ("arrival,a,b\n1,1,0\n3,3,1199", {"cost": "a * 250ms + b + 0.25"}),
        ("arrival;cost\n1,000;500ms\n3,000;1200", {"decimal": "comma"}),
        ("arrival,cost\n1/2/24 23:59:59,0.5\n1/3/24 0:00:01,1200", {"dates": "month-first"}),
    ],
)
def test_each_form_gives_the_same_requests(read, text, columns):
    assert read(text, **columns) == [Request(0, 0.5, 0.5, "us"), Request(2, 1200, 1200, "sao-paulo")]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("2023-11-16 18:15:46.6805900", "2023-11-16 18:15:48.6805900"),
        ("2024-03-31T00:59:59Z", "2024-03-31T03:00:01+02:00"),
        ("01.02.2024 23:59:59,5", "02.02.2024 00:00:01,5"),
        ("1/31/2024 11:59:59 PM", "2/1/2024 12:00:01 AM"),
        ("01/02/2024 10:00:00", "01/02/2024 10:00:02"),
        ("[31/Jan/2024:23:59:59 +0000]", "Thu, 01 Feb 2024 00:00:01 GMT"),
        ("9:59:59", "10:00:01"),
    ],
)
def test_timestamps_are_two_seconds_apart(read, first, second):
    assert [it.arrival_s for it in read(f"arrival;cost\n{first};1\n{second};1")] == [0, 2]


@pytest.mark.parametrize(
    ("rows", "message"),
    [
        ("", "below the header in line 1"),
        ("1,1\n\n2,", "line 4, column cost: expected a number such as 12.5, got an empty cell"),
        ("1,nan", "line 2, column cost"),
        ("1,-1", "line 2, column cost: expected 0 or more"),
        ("1,1\n#REF!,1", "line 3, column arrival"),
        ("1,0,5", "line 2: expected 2 cells as in the header, got 3"),
        ('1,"1\n2,1', "line 2: expected a row of CSV"),
        ('1,"1,234"', "may be 1234 or 1.234"),
        ('1.5,0.5\n2,"0,5"', "line 3, column cost"),
        ("1700000000000,1", "arrival: 1ms * arrival"),
        ("45246.76,1", "arrival: 1d * arrival"),
        ("1700000000,1\n0,1\n1700000001,1", "line 3, column arrival: expected an arrival within 7 days"),
        ("15:46.7,1", "line 2, column arrival: expected a timestamp"),
        ("23:59:59,1\n00:00:01,1", "past midnight"),
        ("1/2/24 23:59:59,1\n1/3/24 0:00:01,1", "line 3, column arrival: expected a date with one reading"),
        ("1/31/24 1:00:00,1\n1/32/24 1:00:00,1", "line 3, column arrival"),
        ("2024-01-01 10:00:00Z,1\n2024-01-01 10:00:01,1", "line 3, column arrival: expected a date and time with a"),
    ],
)
def test_a_bad_row_is_refused(read, rows, message):
    with pytest.raises(InvalidInputError, match=re.escape(message)):
        read(f"arrival,cost\n{rows}")


def test_the_optional_columns_are_read_and_checked(read):
    head, columns = "arrival,cost,f,r,p,k\n", {"first_item": "f", "region": "r", "priority": "p", "key": "k"}
    assert read(head + "5,2,1,São Paulo,-1,ann", **columns) == [Request(0, 2, 1, "sao-paulo", -1, "ann")]
    for row in ("5,2,3,us,,", "5,2,1,eu,,", "5,2,1,us,high,", "5,2,1,us,99,"):
        with pytest.raises(InvalidInputError, match="line 2"):
            read(head + row, **columns)


def test_a_row_has_its_caller_headers_tags_and_group_unless_they_are_missing(read):
    columns = {"caller": "who", "group": "who", "headers": {"x-plan": "plan"}, "tags": {"zone": "z"}}
    head = "arrival,cost,who,plan,z\n"
    assert [
        (it.caller, it.headers, it.tags, it.group) for it in read(head + "0,1,ann,gold,b\n1,1,-,-,", **columns)
    ] == [
        ("ann", (("x-plan", "gold"),), (("zone", "b"),), "ann"),
        ("", (), (), "-"),
    ]
    for row in (f"0,1,{'a' * 300},,", "0,1,,a\x1bb,", f"0,1,,{'a' * 9000},", f"0,1,,,{'a' * 300}"):
        with pytest.raises(InvalidInputError, match="line 2"):
            read(head + row, **columns)


@pytest.mark.parametrize("form", ["[{}, {}]", "['{}', '{}']", '[""a {}"", ""a {}""]', "[{} {}]", "{},{}", "{}|{}"])
def test_prompts_share_a_block_only_if_they_share_all_before_it(read, form):
    cells = [*(form.format(*it) for it in ((5, 6), (5, 7), (8, 6))), "-"]
    text = "arrival,ids\n" + "".join(f'0,"{it}"\n' for it in cells)
    requests = read(text, prefixes="ids", cost="2s * ids + 1s", prefill="1s * ids")
    assert [(it.prefixes, it.cost_s, it.prefill_s) for it in requests] == [
        ((0, 1), 5, 2),
        ((0, 2), 5, 2),
        ((3, 4), 5, 2),
        ((), 1, 0),
    ]


@pytest.mark.parametrize("cells", ["0,[1 2", "0,[1 ... 9]", "0,[[1]]", "0,[null]", "2,[1]", "0,1 2 3 4"])
def test_a_bad_prompt_is_refused(read, monkeypatch, cells):
    monkeypatch.setattr("mpreg_testkit.traces.blocks.BLOCKS_MAX", 3)
    with pytest.raises(InvalidInputError, match="line 2"):
        read(f"arrival,cost,p,ids\n0,1,{cells}", prefixes="ids", prefill="p")


@pytest.mark.parametrize("columns", ["{first_item: f}", "{prefixes: ids}"])
def test_a_cache_needs_prefixes_and_a_time_to_save(tmp_path, columns):
    (file := tmp_path / "setup.yaml").write_text(f"columns: {columns}\ninstances: [{{cache: 5}}]")
    with pytest.raises(InvalidInputError, match="expected a trace that can use a `cache`"):
        read_setup(file)


def test_a_missing_column_shows_the_header(read):
    with pytest.raises(InvalidInputError, match="line 2: expected a column 'arrival', got 'time', 'took'"):
        read("Requests\ntime;took\n1,5;2,5")


@pytest.mark.parametrize(
    "line",
    [
        "instances: [{slot: 4}]",
        "columns: {cost: a * b}",
        "columns: {arrival: 5}",
        "policy: {splt: []}",
        "columns: {headers: {a b: c}}",
        "columns: {tags: {zone: ''}}",
    ],
)
def test_a_bad_setup_is_refused_with_its_line(tmp_path, line):
    (file := tmp_path / "setup.yaml").write_text(f"timeout: 5s\n{line}\n")
    with pytest.raises(InvalidInputError, match=r"setup\.yaml:2"):
        read_setup(file)


def json_lines(*rows):
    return "".join(f"{json.dumps(it)}\n" for it in rows)


LINES = json_lines({"arrival": 1, "cost": 0.5}, {"cost": 1.2e3, "arrival": 3})


@pytest.mark.parametrize(
    ("text", "columns"),
    [
        (LINES, {}),
        (LINES, {"decimal": "comma"}),
        (f"# exported\n\n{LINES}".replace("\n", "\r\n").encode("utf-8-sig"), {}),
        (gzip.compress(LINES.encode()), {}),
        (gzip.compress(b"arrival,cost\n1,0.5\n") + gzip.compress(b"arrival,cost\n3,1200\n"), {}),
        (json_lines({"Arrival": "1", "a": {"ms": 500}}, {"Arrival": 3, "a": {"ms": 1200000}}), {"cost": "a.ms"}),
        ('{"exported": 1}\narrival,cost\n1,0.5\n3,1200', {}),
        ("end,cost\n1203,1200\n1.5,0.5", {"arrival": "end - cost"}),
        ("end,cost\n1203,1200\n1.5,0.5", {"arrival": "end-cost"}),
        ("t,a-b\n1500,500\n1203000,1200000", {"arrival": "1ms * t - 1ms * a-b", "cost": "1ms * a-b"}),
        ("end,cost\n2024-01-01 10:00:01.5,0.5\n2024-01-01 10:20:03,1200", {"arrival": "end - cost"}),
        ("end - cost,end,cost\n1,0,0.5\n3,0,1200", {"arrival": "end - cost"}),
        ("arrival,cost,x\n1,0.5,-\n3,1200,-", dict.fromkeys(("first_item", "region", "priority", "key"), "x")),
    ],
    ids=lambda it: "" if isinstance(it, bytes) else None,
)
def test_each_published_form_gives_the_same_requests(read, text, columns):
    assert read(text, **columns) == [Request(0, 0.5, 0.5, "us"), Request(2, 1200, 1200, "sao-paulo")]


@pytest.mark.parametrize(
    "text", ["arrival,cost\n0,-\n1,2\n-,1", "\n" + json_lines(*({"arrival": 1, "cost": it} for it in (None, 2, "-")))]
)
def test_a_row_without_a_time_is_left_out_with_a_warning(tmp_path, text):
    (file := tmp_path / "trace").write_text(text)
    warnings = []
    assert read_trace(file, Setup(), warnings.append) == [Request(0, 2, 2, "main")]
    assert warnings == ["2 of 3 rows lack an arrival or a cost, and are left out; the first is in line 2, column cost"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (LINES + '{"arrival": 4, "co', "line 3: expected one whole JSON object"),
        (LINES + "[4, 1]", "line 3: expected one whole JSON object"),
        (LINES + '{"a":' * 100_000, "line 3: expected one whole JSON object"),
        (LINES + '{"arrival": 4}', "line 3, column cost: expected a number such as 12.5, got an empty cell"),
        (LINES + '{"arrival": 4, "cost": NaN}', "line 3, column cost"),
        ('{"time": 1, "took": 1}', "expected a column 'arrival', got 'time', 'took'"),
        (json.dumps([{"arrival": 1, "cost": 1}], indent=1), "got one JSON document"),
        ("arrival,cost\n1,-", "line 2, column cost: expected a row with an arrival and a cost"),
        (f"arrival,cost\n10:00{' ' * 100_000}x,1", "line 2, column arrival: expected a timestamp"),
        (gzip.compress(LINES.encode())[:-9], "expected a whole gzip file"),
        ("arrival;cost;tag\n0;1;Zürich".encode("cp1252"), "line 2: expected UTF-8 text, got another encoding"),
        (gzip.compress(b"PK\3\4\0\0\0\0\1"), "got a binary file"),
    ],
    ids=lambda it: "" if isinstance(it, bytes) else it[-30:],
)
def test_a_bad_published_file_is_refused(read, text, message):
    with pytest.raises(InvalidInputError, match=re.escape(message)):
        read(text)


@pytest.mark.parametrize(
    ("raw", "message"),
    [
        (b"arrival,cost\r\n0,1\r\n0,1" + b"," * 200, "line 3: expected at most .* in a line"),
        (gzip.compress(LINES.encode() + b"{" * 200), "line 3: expected at most .* in a line"),
        (b"arrival,cost\n0,1" + b',"\n"' * 50, "line 2: expected a row of CSV.*more than 100 characters"),
        (gzip.compress(b"arrival,cost\n" + b"0,1\n" * 300), "after unpacking"),
    ],
    ids=["csv", "json", "quoted line ends", "gzip"],
)
def test_lines_rows_and_unpacked_files_are_bounded(read, monkeypatch, raw, message):
    monkeypatch.setattr("mpreg_testkit.traces.files.FILE_BYTES_MAX", 1_000)
    monkeypatch.setattr("mpreg_testkit.traces.files.LINE_BYTES_MAX", 100)
    monkeypatch.setattr("mpreg_testkit.sim.csv_rows.ROW_CHARACTERS_MAX", 100)
    with pytest.raises(InvalidInputError, match=message):
        read(raw)
    assert len(read("arrival,cost\n" + "0,1\n" * 200)) == 200
