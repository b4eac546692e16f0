"""The files source: each row once, whatever happens to its files."""

import gzip
import importlib
import io
import json
import os
import tracemalloc
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from types import SimpleNamespace
from typing import Any, TypedDict

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.io.files_source import open_file as files_open
from flowlog.io.files_source import reading as files_reading
from flowlog.io.reading.csv import table as csv_table
from flowlog.schema.annotations import describe
from flowlog.schema.value_reading import read_scalar
from flowlog.streams.losses import noted_losses
from tests.io.driving import Driver


@dataclass
class Row:
    number: int


def parquet_of(**columns):
    import pyarrow
    import pyarrow.parquet

    pyarrow.parquet.write_table(pyarrow.table(columns), out := io.BytesIO(), row_group_size=7)
    return out.getvalue()


def content(name, numbers):
    if name.endswith(".gz"):
        return gzip.compress(content(name.removesuffix(".gz"), numbers))
    if name.endswith(".parquet"):
        return parquet_of(Number=list(numbers))
    if name.endswith(".json"):
        return json.dumps([{"number": one} for one in numbers], indent=1).encode()
    if name.endswith(".csv"):
        return "".join(f"{one}\n" for one in ["number", *numbers]).encode()
    return "".join(f'{{"number": {one}}}\n' for one in numbers).encode()


class Folder(Driver):
    def __init__(self, path, **options):
        super().__init__(fl.io.files(path, value=Row, **{"settle": "0s", **options}))
        self.path, self._write_count = path, 0

    def write(self, name, data):
        (self.path / name).write_bytes(data if isinstance(data, bytes) else content(name, data))
        self._write_count += 1  # File times are coarser than these tests are fast.
        os.utime(self.path / name, (self._write_count, self._write_count))

    def numbers(self):
        return [row.number for row in self.poll()]


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setattr(files_open, "CHUNK_ROWS", 12)
    yield (folder := Folder(tmp_path))
    folder.stop()


@pytest.mark.parametrize(
    "suffix", ["csv", "jsonl", "json", "parquet", "csv.gz", "jsonl.gz", "parquet.gz"]
)
def test_each_row_is_read_once_with_a_restart_after_every_chunk(folder, suffix):
    folder.write(f"b.{suffix}", range(30))
    folder.write("b.csv.part", b"number\n99\n")
    while len(folder.records) < 30:
        count = len(folder.records)
        while len(folder.records) == count:
            folder.step()
        folder.stop()
    folder.write(f"a.{suffix}", range(30, 40))
    assert folder.numbers() == list(range(40))


@pytest.mark.parametrize(
    "names",
    [
        ["d1.csv", "d9.csv", "d10.csv", "d99.csv", "d100.csv"],
        ["20250101.csv", "20250101a.csv", "20250102.csv"],
        ["0009.csv", "000a.csv", "0010.csv", "other.csv"],
        [f"0190{x}-0000-7000-8000-000000000000.csv" for x in ("0fff", "1000", "100a", "9aaa")],
    ],
)
def test_files_are_read_by_their_numbers_and_ids_of_one_length_as_text(folder, names):
    for number, name in reversed(list(enumerate(names))):
        folder.write(name, [number])
    assert folder.numbers() == list(range(len(names)))


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now_s=0, monotonic=lambda: clock.now_s, time_ns=lambda: 0)
    monkeypatch.setattr(files_reading, "time", clock)
    return clock


def test_a_file_is_read_when_it_has_settled_and_later_if_its_last_line_is_open(tmp_path, clock):
    folder = Folder(tmp_path, settle="2s")
    for now_s, data, expected in [
        (0, b"number\n1\n2", []),
        (9, None, []),
        (9, b"number\n1\n23\n", []),
        (10, None, []),
        (11, None, [1, 23]),
        (11, b"number\n1\n23\n4", [1, 23]),
        (21, None, [1, 23, 4]),
    ]:
        clock.now_s = now_s
        if data:
            folder.write("a.csv", data)
        assert folder.numbers() == expected


@pytest.mark.parametrize("name", ["a.csv.gz", "a.json", "a.parquet"])
def test_a_file_without_its_end_is_reported_and_read_when_it_is_whole(folder, name, caplog):
    folder.write(name, content(name, range(30))[:-6])
    assert folder.numbers() == []
    assert caplog.text.count("lacks its end") == 1
    folder.write(name, range(30))
    assert folder.numbers() == list(range(30))


def test_a_file_that_is_written_to_while_it_is_read_gives_no_torn_row(folder):
    folder.write("a.csv", range(30))
    folder.step()
    folder.write("a.csv", [*range(12), *range(100, 120)])
    assert folder.numbers() == [*range(12), *range(100, 120)]


def test_rows_that_are_appended_are_read_and_a_touch_reads_nothing(folder):
    for count in (3, 3, 20):
        folder.write("a.csv", range(count))
        assert folder.numbers() == list(range(count))


@pytest.mark.parametrize("changed", [[1, 5, 3], [1, 2], [1, 2, 34]])
def test_a_change_to_rows_that_were_read_stops_the_source_or_reads_again(folder, changed):
    folder.write("a.csv", [1, 2, 3])
    folder.poll()
    folder.write("a.csv", changed)
    with pytest.raises(fl.io.ConnectorError, match=r"a\.csv has changed within the 3 rows"):
        folder.poll()
    again = Folder(folder.path, on_change="read_again")
    again.positions = folder.positions
    assert again.numbers() == changed


def test_a_renamed_or_compressed_file_is_not_read_again_but_a_new_one_in_its_place_is(folder):
    folder.write("a.csv", [1, 2])
    folder.poll()
    (folder.path / "a.csv").rename(folder.path / "b.csv")
    folder.write("a.csv", [3])
    assert folder.numbers() == [1, 2, 3]
    status = (folder.path / "b.csv").stat()
    folder.write("b.csv.gz", [1, 2])
    os.utime(folder.path / "b.csv.gz", ns=(0, status.st_mtime_ns))
    (folder.path / "b.csv").unlink()
    assert folder.numbers() == [1, 2, 3]
    folder.write("c.csv", [3])
    assert folder.numbers() == [1, 2, 3, 3]


def test_a_renamed_file_with_an_open_last_line_is_known_before_its_name_is_used_again(
    tmp_path, clock
):
    folder = Folder(tmp_path, settle="2s")

    def numbers_after(seconds):
        folder.poll()
        clock.now_s += seconds
        return folder.numbers()

    folder.write("a.csv", b"number\n1")
    assert numbers_after(10) == [1]
    (tmp_path / "a.csv").rename(tmp_path / "b.csv")
    assert numbers_after(2) == [1]
    folder.write("a.csv", [2])
    assert numbers_after(2) == numbers_after(10) == [1, 2]


def test_a_name_can_be_used_again_and_a_file_that_comes_back_is_not_doubled(folder, monkeypatch):
    for numbers, expected in [([1], [1]), ([1], [1]), ([2], [1, 2])]:
        folder.write("a.csv", numbers)
        assert folder.numbers() == expected
        (folder.path / "a.csv").unlink()
        folder.poll()
    monkeypatch.setattr(files_reading, "FORGET_MS", -1)
    folder.poll()
    assert list(folder.positions) == ["earlier files"]


@pytest.mark.parametrize("keeps_time", [True, False])
def test_a_file_that_is_back_after_a_month_is_recognized(folder, monkeypatch, caplog, keeps_time):
    monkeypatch.setattr(files_reading, "FORGET_MS", -1)
    folder.write("a.csv", [1])
    folder.poll()
    (folder.path / "a.csv").unlink()
    folder.poll()
    folder.poll()
    folder.stop()
    assert list(folder.positions) == ["earlier files"]
    folder.write("a.csv", [1])
    if keeps_time:
        os.utime(folder.path / "a.csv", (1, 1))
    folder.write("b.csv", [2])
    assert folder.numbers() == ([1, 2] if keeps_time else [1, 1, 2])
    assert ("in the topic twice" in caplog.text) != keeps_time


@pytest.mark.parametrize("is_renamed", [False, True])
def test_a_file_that_vanishes_while_it_waits_for_its_turn_is_a_loss(folder, is_renamed):
    before = noted_losses()
    folder.write("a.csv", [1])
    folder.write("b.csv", [2])
    folder.step()
    if is_renamed:
        (folder.path / "b.csv").rename(folder.path / "c.csv")
    else:
        (folder.path / "b.csv").unlink()
    assert folder.numbers() == ([1, 2] if is_renamed else [1])
    assert noted_losses() - before == ({} if is_renamed else {"source": 1})


@pytest.mark.parametrize("name", ["discount_cents", "discountCents"])
def test_json_lines_with_a_misspelled_optional_field_get_a_warning(tmp_path, caplog, name):
    @dataclass
    class Sale:
        discount_cents: int = 0

    (tmp_path / "a.jsonl").write_text(f'{{"{name}": 5}}\n' * 2)
    driver = Driver(fl.io.files(tmp_path, value=Sale, settle="0s"))
    driver.poll()
    driver.stop()
    assert caplog.text.count("gets its default") == (name == "discountCents")


def test_a_bad_line_of_json_is_a_bad_row(folder):
    folder.write("a.jsonl", b'{"number": 1}\n\n{"number": "x"}\n\xff\n{"number": 2}\n')
    assert folder.numbers() == [1, 2]
    assert [bad.place.rpartition("/")[2] for bad in folder.bad_rows] == ["a.jsonl:3", "a.jsonl:4"]


@pytest.mark.parametrize(
    ("name", "data", "message"),
    [
        ("a.jsonl", lambda: b'{"nr": 1}\n' * 10, "none of the first 10 rows fits"),
        ("a.csv", lambda: b"number\n" + b"x\n" * 10, r"a\.csv:2: 'x' in column 'number'"),
        ("a.parquet", lambda: parquet_of(nr=[1]), "no column 'number'"),
        ("a.csv", lambda: b"PK\x03\x04", "workbook"),
        ("a.txt", lambda: b"number\n1\n", "does not give its format"),
    ],
)
def test_a_file_that_does_not_fit_stops_the_source_and_can_be_replaced(folder, name, data, message):
    folder.write(name, data())
    with pytest.raises(fl.io.ConnectorError, match=message):
        folder.poll()
    assert (folder.records, folder.positions) == ([], {})


@pytest.mark.parametrize(
    ("name", "data"),
    [
        ("a.parquet", lambda: b"PAR1 something PAR1"),
        ("a.parquet", lambda: b"number\n1\n2\n3\n"),
        ("a.csv.gz", lambda: content("a.csv.gz", [1])[:-8] + bytes(8)),
        ("a.json", lambda: b'[{"number": 1}, {number}]\n'),
    ],
)
def test_a_damaged_file_is_one_bad_row_and_is_read_once_it_is_replaced(folder, name, data):
    folder.write(name, data())
    folder.write("b.csv", [2])
    for _ in range(2):
        assert folder.numbers() == [2]
        assert [bad.raw for bad in folder.bad_rows] == [bytes(folder.path / name)]
        folder.stop()
    folder.write(name, b'[{"number": 1}]\n' if name == "a.json" else [1])
    assert folder.numbers() == [2, 1]


def test_a_damaged_file_keeps_its_position_under_a_new_name(folder):
    folder.write("a.csv.gz", range(5))
    folder.poll()
    folder.write("a.csv.gz", content("a.csv.gz", range(7))[:-8] + bytes(8))
    folder.poll()
    (folder.path / "a.csv.gz").rename(folder.path / "b.csv.gz")
    folder.poll()
    folder.write("b.csv.gz", range(7))
    assert (folder.numbers(), len(folder.bad_rows)) == (list(range(7)), 1)


def test_a_copy_is_read_with_a_warning(folder, caplog):
    for name, numbers in ("a.csv", [1]), ("b.csv", [2]), ("c.csv", [1]):
        folder.write(name, numbers)
    assert folder.numbers() == [1, 2, 1]
    assert caplog.text.count("has the same rows") == 1


def test_parquet_columns_become_the_fields_types(tmp_path):
    import pyarrow

    @dataclass
    class Sale:
        price: float
        exact: Decimal
        at: datetime
        tags: list[str]

    prices, times = [Decimal("1.10")], pyarrow.array([1_000_000_001], pyarrow.timestamp("ns"))
    unused = pyarrow.array([1], pyarrow.duration("ns"))
    data = parquet_of(price=prices, exact=prices, at=times, tags=['["a"]'], took=unused)
    (tmp_path / "a.parquet").write_bytes(data)
    values = Driver(fl.io.files(tmp_path, value=Sale, settle="0s")).poll()
    assert values == [Sale(1.1, Decimal("1.10"), datetime(1970, 1, 1, 0, 0, 1), ["a"])]


def test_a_value_of_parquet_that_python_lacks_is_one_bad_row(tmp_path):
    import pyarrow

    days = pyarrow.array([0, 2**31 - 1, 1], pyarrow.date32())
    (tmp_path / "a.parquet").write_bytes(parquet_of(number=[1, 2, 3], day=days))
    driver = Driver(fl.io.files(tmp_path, value=dict, settle="0s"))
    assert [row["number"] for row in driver.poll()] == [1, 3]
    [bad] = driver.bad_rows
    assert (bad.place, str(bad.error)[:12]) == (f"{tmp_path}/a.parquet:2", "column 'day'")
    assert len(Driver(fl.io.files(tmp_path, value=Row, settle="0s")).poll()) == 3


def test_the_source_states_the_types_of_its_parquet_files(tmp_path, caplog):
    rows = {"price": [Decimal("9.50"), Decimal("100.00")], "raw": [b"\xff", b""]}
    (tmp_path / "a.parquet").write_bytes(parquet_of(**rows))
    source = fl.io.files(tmp_path, value=dict, settle="0s")
    values, fields = Driver(source).poll(), source.data_type().fields
    assert {f.name: [read_scalar(f.type, one[f.name]) for one in values] for f in fields} == rows
    assert "steps get 'price', 'raw' as text" in caplog.text
    declared = fl.io.files(tmp_path, value=TypedDict("Sale", {"Price": Decimal})).data_type()
    assert (declared.fields[0].type.precision, declared.fields[0].type.scale) == (5, 2)
    (tmp_path / "b.parquet").write_bytes(parquet_of(price=["free"]))
    assert source.data_type() == describe(dict)


def test_the_96_bit_times_of_parquet_reach_beyond_those_of_nanoseconds(tmp_path):
    import pyarrow.parquet

    rows = [{"at": datetime(1, 1, 1)}, {"at": datetime(9999, 12, 31, 23, 59, 59, 999999)}]
    pyarrow.parquet.write_table(
        pyarrow.Table.from_pylist(rows),
        tmp_path / "a.parquet",
        use_deprecated_int96_timestamps=True,
        store_schema=False,
    )
    source = fl.io.files(tmp_path, value=TypedDict("Valid", {"at": datetime}), settle="0s")
    assert Driver(source).poll() == rows


@pytest.mark.parametrize("time_ns", [1_000, 1_001])
def test_nanoseconds_of_parquet_are_cut_with_a_warning(tmp_path, caplog, time_ns):
    import pyarrow.parquet

    table = pyarrow.table({"at": pyarrow.array([time_ns], pyarrow.timestamp("ns"))})
    pyarrow.parquet.write_table(table, tmp_path / "a.parquet")
    source = fl.io.files(tmp_path, value=TypedDict("Valid", {"at": datetime}), settle="0s")
    assert Driver(source).poll() == [{"at": datetime(1970, 1, 1, microsecond=1)}]
    assert ("column 'at' are cut off" in caplog.text) == (time_ns == 1_001)


def test_a_binary_column_of_parquet_is_text_in_a_str_field_and_not_base_64(tmp_path):
    class Mixed(TypedDict):
        name: str
        raw: bytes
        anything: Any

    data = parquet_of(name=["Zoë".encode(), b"\xff"], raw=[b"abcd", b""], anything=[b"\xff", b""])
    (tmp_path / "a.parquet").write_bytes(data)
    driver = Driver(fl.io.files(tmp_path, value=Mixed, settle="0s"))
    assert driver.poll() == [{"name": "Zoë", "raw": b"abcd", "anything": "/w=="}]
    assert [bad.place.rpartition("/")[2] for bad in driver.bad_rows] == ["a.parquet:2"]


@pytest.mark.parametrize(
    ("value", "key", "expected"),
    [(Row, "number", 7), (dict, "number", "007"), (Row, lambda row: f"n{row.number}", "n7")],
)
def test_the_key_is_a_field_or_a_function(tmp_path, value, key, expected):
    (tmp_path / "a [1].csv").write_text("number\n007\n")
    driver = Driver(fl.io.files(tmp_path / "a [1].csv", value=value, key=key, settle="0s"))
    driver.poll()
    assert [record.key for record in driver.records] == [expected]
    assert (driver.source.info.key or str) is type(expected)


@pytest.mark.parametrize(
    "options",
    [
        {"key": "nr"},
        {"columns": {"nr": "x"}},
        {"format": "xlsx"},
        {"decimal": ";"},
        {"dates": "dmy"},
        {"settle": 2},
        {"sep": ";"},
        {"on_change": "skip"},
    ],
)
def test_mistakes_are_reported_when_the_source_is_made(options):
    with pytest.raises(ConfigError):
        fl.io.files("*.csv", value=Row, **options)


@pytest.mark.thorough
def test_a_file_ten_times_as_large_takes_no_more_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(csv_table, "BLOCK_BYTES", 2**15)
    importlib.import_module("flowlog.io.reading.csv.text_columns_arrow")

    def peak_bytes(count):
        path = tmp_path / f"{count}.csv"
        path.write_text("number,text\n" + f"1,{'x' * 100}\n" * count)
        driver = Driver(fl.io.files(path, value=Row, settle="0s"))
        tracemalloc.start()
        while count:
            driver.step()
            count -= len(driver.records)
            driver.records.clear()
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        driver.stop()
        return peak

    assert peak_bytes(5_000) * 1.2 > peak_bytes(50_000)


@pytest.mark.parametrize(
    ("records", "kills"),
    [
        pytest.param(6_000, 2, marks=pytest.mark.thorough),
        pytest.param(100_000, 20, marks=pytest.mark.slow),
    ],
)
def test_each_row_arrives_once_through_kills(tmp_path, records, kills):
    suffixes = ["csv", "jsonl.gz", "parquet"]

    def feed(numbers):
        suffixes.append(suffixes.pop(0))
        name = f"{numbers.start}.{suffixes[0]}"
        (tmp_path / name).write_bytes(content(name, numbers))

    source = fl.io.files(tmp_path, value=fl.testing.Numbered, settle="100ms")
    fl.testing.check_source(source, feed=feed, records=records, kills=kills, timeout="3m")
