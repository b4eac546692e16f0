"""CSV as people save it, through the files source."""

import csv
import io
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time
from decimal import Decimal

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.io.reading.csv.header import unique_names
from flowlog.io.reading.csv.options import CsvError, CsvOptions
from flowlog.io.reading.csv.table import CsvTable
from tests.io.driving import Driver


@dataclass
class Sale:
    order_id: str
    price: float
    day: date


SALES = [Sale("007", 1234.5, date(2026, 3, 25)), Sale("Köln", -2.0, date(2026, 1, 2))]
PLAIN = "order_id,price,day\n007,1234.5,2026-03-25\nKöln,-2,2026-01-02\n"


@pytest.fixture
def read(tmp_path):
    def read(data, value=Sale, **options):
        path = tmp_path / "sales.csv"
        path.write_bytes(data.encode() if isinstance(data, str) else data)
        driver = Driver(fl.io.files(path, value=value, settle="0s", **options))
        driver.poll()
        driver.stop()
        return driver

    return read


@pytest.fixture
def cells(read):
    def cells(kind, *texts, separator=";", **options):
        rows = "".join(f'1{separator}"{text}"\n' for text in texts)
        driver = read(f"n{separator}x\n{rows}", msgspec.defstruct("Row", [("x", kind)]), **options)
        return [row.x for row in driver.values] + [str(bad.error) for bad in driver.bad_rows]

    return cells


@pytest.mark.parametrize(
    "data",
    [
        PLAIN,
        PLAIN.rstrip(),
        PLAIN.replace("\n", "\r"),
        PLAIN.replace("\n", "\r\n").encode("utf-8-sig"),
        PLAIN.replace(",", "\t").encode("utf-16"),
        PLAIN.replace(",", "|"),
        PLAIN.replace(",", ", "),
        PLAIN.replace("\n", ",\n") + ",,,\n",
        PLAIN.replace("\n", "\n\n  \n"),
        PLAIN.replace("Köln", "order_id,price,day\nKöln"),
        "sep=#\n" + PLAIN.replace(",", "#"),
        'Sales, 2026\nprice,in EUR\n\n"Order ID ",PRICE,Day\n' + PLAIN.partition("\n")[2],
        "day;x;price;order_id\n25.03.2026;;1.234,5;007\n02.01.2026;;-2,00;Köln\n",
        'order_id,price,day\n007,"1,234.50",3/25/2026\nKöln,(2),1/2/2026\n',
        "order_id;price;day\n007;1\u00a0234,5;25 Mar 2026\nKöln;\u22122;January 2, 2026\n",
    ],
)
def test_the_same_table_is_read_however_it_was_saved(read, data):
    driver = read(data)
    assert (driver.values, driver.bad_rows) == (SALES, [])


@pytest.mark.parametrize(
    ("kind", "texts", "options", "expected"),
    [
        (float, ["1,234", "2,5"], {}, [1.234, 2.5]),
        (float, ["1,234", "2.5"], {}, [1234, 2.5]),
        (float, ["1.234", "0,125"], {}, [1234, 0.125]),
        (float, ["1.234"], {"separator": ","}, [1.234]),
        (float, ["1.234", "1.234,5"], {"separator": ","}, [1234, 1234.5]),
        (int, ["1,234"], {"decimal": "."}, [1234]),
        (
            int,
            ["12345678901234567890", "12,0", "1'000", "12,34,567"],
            {},
            [12345678901234567890, 12, 1000, 1234567],
        ),
        (Decimal, ["0,10", "5-"], {}, [Decimal("0.10"), -5]),
        (float | None, ["", "N/A", "inf"], {}, [None, None, float("inf")]),
        (str | None, ["", "NA", " a\r\nb "], {}, [None, "NA", " a\r\nb "]),
        (bool, ["TRUE", "no"], {}, [True, False]),
        (date, ["01/02/2026"], {"dates": "month-first"}, [date(2026, 1, 2)]),
        (date, ["1/2/26", "20260304"], {"dates": "%d/%m/%y"}, [date(2026, 2, 1), date(2026, 3, 4)]),
        (datetime, ["3/25/2026 12:05 AM"], {}, [datetime(2026, 3, 25, 0, 5)]),
        (datetime, ["2026-03-25 15:00:00+01"], {}, [datetime(2026, 3, 25, 14, tzinfo=UTC)]),
        (
            datetime,
            ["25.03.2026 15:00", "25.07.2026 15:00", "2026-03-25T15:00Z"],
            {"tz": "Europe/Berlin"},
            [
                datetime(2026, month, 25, at, tzinfo=UTC)
                for month, at in [(3, 14), (7, 13), (3, 15)]
            ],
        ),
        (date, ["25.03.2026"], {"tz": "Asia/Tokyo"}, [date(2026, 3, 25)]),
        (time, ["2:30 pm"], {}, [time(14, 30)]),
        (list[int], ["[1, 2]"], {}, [[1, 2]]),
    ],
)
def test_a_cell_is_read_by_its_type_and_its_column(cells, kind, texts, options, expected):
    assert cells(kind, *texts, **options) == expected


@pytest.mark.parametrize(
    ("kind", "texts", "message", "hint"),
    [
        (
            float,
            ["7", "1,234"],
            r"line 3: '1,234' in column 'x' may be 1234 or 1\.234",
            "decimal='.'",
        ),
        (int, ["1.000"], "may be 1.000 or 1000", "decimal=','"),
        (float, ["1,5", "2.5", "1,234"], "has both forms", "decimal="),
        (date, ["01/02/2026"], "may be 2026-02-01 or 2026-01-02", "dates='day-first'"),
    ],
)
def test_a_cell_with_two_meanings_stops_the_source(cells, kind, texts, message, hint):
    with pytest.raises(fl.io.ConnectorError, match=message) as raised:
        cells(kind, *texts)
    assert hint in raised.value.hint


@pytest.mark.parametrize(
    ("kind", "text", "options", "problem"),
    [
        (int, "1.23457E+15", {}, "exponent"),
        (int, "1,5", {}, "not a whole number"),
        (float, "9007199254740993", {}, "does not fit a float"),
        (float, "1e999", {}, "does not fit a float"),
        (float, "10²", {}, "not a number"),
        (float, "1,5", {"decimal": "."}, "not a number with decimal='.'"),
        (float, "", {}, "null"),
        (
            datetime,
            "2026-10-25 02:30",
            {"tz": "Europe/Berlin"},
            "occurs twice in Europe/Berlin, as the clocks change; give ambiguous='first' or",
        ),
        (
            datetime,
            "2026-03-29 02:30",
            {"tz": "Europe/Berlin"},
            "does not occur in Europe/Berlin, as the clocks change; give nonexistent='shift_forward' or",
        ),
        (date, "46106", {}, "not a date"),
        (date, "31/02/2026", {}, "not a date"),
        (date, "2026-03-25 10:00", {}, "has a time of day"),
        (date, "3/25/2026", {"dates": "day-first"}, "not a date with"),
    ],
)
def test_a_cell_is_never_turned_into_another_value(cells, kind, text, options, problem):
    (error,) = cells(kind, text, **options)
    assert problem in error


def test_bad_rows_name_their_line_and_spoil_no_other(read, tmp_path):
    driver = read(
        'order_id,price,day\n"a\nb",1,2026-01-02\n"open,2,2026-01-02\nc,3,2026-01-02\n'
        'd,4\n"e",5,2026-01-02\nf,6,5,2026-01-02\nTotal,21,\n'
    )
    assert [sale.price for sale in driver.values] == [1, 3, 5]
    assert [bad.place for bad in driver.bad_rows] == [
        f"{tmp_path}/sales.csv:{n}" for n in (4, 6, 8, 9)
    ]
    assert driver.bad_rows[1].raw == b"d,4"
    assert "totals" in str(driver.bad_rows[3].error)


def test_an_encoding_is_named_and_not_guessed(read):
    with pytest.raises(fl.io.ConnectorError, match="line 3: not UTF-8") as raised:
        read(PLAIN.encode("cp1252"))
    assert "encoding=" in raised.value.hint
    assert read(PLAIN.encode("cp1252"), encoding="cp1252").values == SALES


@dataclass
class Note:
    id: int
    tags: list[str] = field(default_factory=list)


class NoteStruct(msgspec.Struct, rename="upper"):
    id: int
    tags: list[str] = []


class NoteModel(pydantic.BaseModel):
    id: int
    tags: list[str] = []


@pytest.mark.parametrize("cls", [Note, NoteStruct, NoteModel])
def test_a_default_stands_for_a_missing_column_but_not_for_a_renamed_one(read, cls):
    assert read("id\n1\n", cls).values == read("id,tags\n1,\n", cls).values == [cls(id=1)]
    with pytest.raises(fl.io.ConnectorError, match=r"(?i)no column 'tags'; it has 'id', 'labels'"):
        read("id,labels\n1,[]\n", cls)
    with pytest.raises(fl.io.ConnectorError, match=r"(?i)no column 'id'"):
        read("tags\n[]\n", cls)


def test_columns_gives_a_field_another_column_or_none(read):
    driver = read("Nr. (intern),x\n4,y\n", Note, columns={"id": "nr (intern)", "tags": None})
    assert driver.values == [Note(4)]


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("a;b\n1,5;2,5\n3,5;4,5\n", ["a", "b"]),
        ("Report,,\nmade by,,\n,,\na,b,c\nx,y,z\n", ["a", "b", "c"]),
        (",a,b\n0,x,y\n", ["", "a", "b"]),
        ("name\nAda Lovelace\n", ["name"]),
        ("1,2\n3,4\n", "should name the columns"),
        ("a,,c\nx,y,z\n", "does not name all columns"),
        ("a;b,c\nx;y,z\n", "separator of t may be"),
        ("Kunde;Betrag;Note\nA;1,5;x\nB;2,5\nC;3,5;y;z\n", "may be ',' or ';'"),
        ("Kunde;Betrag, netto;Note\nA;1,5;x\nB;2,5\nC;3,5;y;z\n", "may be ',' or ';'"),
        ("a|b\nx|y\nu\nv\nw\n", r"may be ',' or '\|'"),
        ("Sales, 2026\na;b\nx;y\nu;v\n", ["a", "b"]),
        ("a;b, net;c\nx;1,5;y\nu;2;v\n", ["a", "b, net", "c"]),
    ],
)
def test_without_a_class_the_header_is_found_by_the_shape_of_the_rows(text, names):
    def table():
        return CsvTable(lambda: iter([text.encode()]), "t", CsvOptions())

    if isinstance(names, str):
        with pytest.raises(CsvError, match=names):
            table()
    else:
        assert table().names == names


@given(
    st.lists(st.text('ab ,;"\r\n\té\u2028', max_size=6), max_size=6),
    st.sampled_from(",;\t"),
    st.integers(4, 9),
)
def test_any_text_that_the_csv_module_writes_is_read_back(texts, separator, size):
    rows = [[str(at), text] for at, text in enumerate(texts)]
    csv.writer(out := io.StringIO(), delimiter=separator).writerows([["n", "x"], *rows])
    data = out.getvalue().encode()
    blocks = [data[at : at + size] for at in range(0, len(data), size)]
    table = CsvTable(lambda: iter(blocks), "t", CsvOptions(), ["n", "x"])
    columns = ([one.texts() for one in block.columns] for block in table.blocks())
    assert [list(row) for some in columns for row in zip(*some, strict=True)] == rows


def test_a_file_without_a_header_has_the_fields_in_order_or_the_given_names(read):
    body = PLAIN.partition("\n")[2]
    with pytest.raises(fl.io.ConnectorError, match="no column") as raised:
        read(body)
    assert "header=False" in raised.value.hint
    assert read(body, header=False).values == SALES
    assert read("x;4\n", Note, header=["", "id"]).values == [Note(4)]
    assert read("x,4\n", dict, header=False).values == [{"column_1": "x", "column_2": "4"}]


def test_what_is_assumed_or_stays_text_is_logged(read, cells, caplog):
    assert cells(date, "9/30/16", "1/2/99") == [date(2016, 9, 30), date(1999, 1, 2)]
    assert "'9/30/16' in column 'x' has no century" in caplog.text
    assert "dates='day-first' or dates='year-first'" in cells(date, "25/03/26")[0]
    read(PLAIN, dict)
    assert "steps get 'price', 'day' as text" in caplog.text


@pytest.mark.parametrize(
    ("zone", "text", "option", "expected"),
    [
        ("America/New_York", "2026-11-01 01:30", "first", "2026-11-01T01:30:00-04:00"),
        ("America/New_York", "11/01/2026 1:30 AM", "second", "2026-11-01T01:30:00-05:00"),
        ("America/New_York", "2026-03-08 02:30", "shift_forward", "2026-03-08T03:00:00-04:00"),
        (
            "America/New_York",
            "2026-03-08 02:00",
            "shift_backward",
            "2026-03-08T01:59:59.999999-05:00",
        ),
        (
            "Australia/Lord_Howe",
            "2026-10-04 02:29:59.5",
            "shift_forward",
            "2026-10-04T02:30:00+11:00",
        ),
        ("Pacific/Apia", "2011-12-30 12:00", "shift_forward", "2011-12-31T00:00:00+14:00"),
    ],
)
def test_an_option_settles_a_time_in_a_change_of_the_clocks(cells, zone, text, option, expected):
    given = {"nonexistent" if "shift" in option else "ambiguous": option}
    [moment] = cells(datetime, text, tz=zone, dates="month-first", **given)
    assert moment.isoformat() == expected


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"ambiguous": "first"}, "needs a time zone"),
        ({"tz": "UTC", "nonexistent": "NaT"}, "is 'NaT'"),
    ],
)
def test_a_wrong_option_for_a_change_of_the_clocks_is_refused(options, problem):
    with pytest.raises(ConfigError, match=problem):
        fl.io.files("a.csv", value=Sale, **options)


@pytest.mark.parametrize("separator", [",", ";"])
@pytest.mark.parametrize(("limit", "end"), [(10_000, b""), (100_000, b"\n")])
def test_a_file_of_one_endless_row_is_refused_at_a_limit(separator, limit, end):
    data = separator.join(f"c{number}" for number in range(limit + 1)).encode() + end
    with pytest.raises(CsvError, match=f"line 1: .* limit of {limit:,} cells"):
        CsvTable(lambda: iter([data]), "sales.csv", CsvOptions())


def test_a_row_with_too_many_cells_is_a_bad_row(read):
    driver = read(PLAIN + "1," * 100_001 + "\n")
    assert driver.values == SALES
    assert "100002 cells, and the header has 3" in str(driver.bad_rows[0].error)


def test_separators_at_the_end_of_a_row_have_no_limit(read):
    assert read(PLAIN.rstrip() + "," * 100_001 + "\n").values == SALES


def test_a_header_may_exceed_the_limit_if_its_rows_are_as_wide():
    data = b"a," * 100_000 + b"z\n" + b"1," * 100_000 + b"1\n"
    table = CsvTable(lambda: iter([data]), "genes.csv", CsvOptions(), ["z"])
    assert len(table.names) == 100_001


def test_the_limit_does_not_count_other_separators_within_a_cell(read):
    text = "1;" * 100_001
    driver = read(f"{text}\t2\t2026-01-02\n", header=False)
    assert driver.values == [Sale(text, 2, date(2026, 1, 2))]


def test_a_name_may_be_repeated_in_very_many_columns():
    assert unique_names(["a"] * 50_000)[-1] == "a_50000"
