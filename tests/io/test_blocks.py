"""A file gives the same rows wherever its blocks end, and with or without pyarrow."""

import json
import random
import sys
from zoneinfo import ZoneInfo

import pytest

from flowlog.errors import FlowlogError
from flowlog.io.reading import file_rows
from flowlog.io.reading.csv import column_types as csv_inference
from flowlog.io.reading.csv import table as csv_table
from flowlog.io.reading.csv.column_types import CsvKinds
from flowlog.io.reading.csv.options import CsvOptions
from flowlog.io.reading.csv.rows import CsvConverter, named_columns
from flowlog.io.reading.csv.table import CsvTable
from flowlog.io.reading.csv.text_columns import TextColumn
from flowlog.io.reading.json_rows import array_rows
from flowlog.schema import spellings

HEADER = "name;n;at;note"
ODD_LINES = [
    *(HEADER, "\ufeff" + HEADER, "", ";;;", " ;\u3000;;\x1c", "x;1", "x;1;;;", "Total;5;;"),
    *('"open;1;;', '"a"b;1;;', 'a"b;1;;', '"two\nlines";1;;', "\ufeffx;1;;", "x;many;;"),
]


def random_csv(rng):
    lines = [HEADER]
    for _ in range(80):
        name = rng.choice(["Köln", '"a;b"', '"say ""x"""', "back\\slash", "\0\t", '""', "NA"])
        number = rng.choice(
            [rng.randrange(999), f"{rng.random() * 99:.3f}", "2.5", "+.5", "", '"7"']
        )
        day = f"2024-02-{rng.randint(20, 29)}"
        at = rng.choice([f"{day} 10:00:00", f"{day}T10:00:00.5Z", day, "25.03.2026 1:02", "NULL"])
        lines.append(rng.choice(ODD_LINES) if rng.random() < 0.1 else f"{name};{number};{at};x")
    end = rng.choice(["\n", "\r\n", "\r"])
    return (end.join(lines) + rng.choice(["", end, f"{end}Total;5;;{end * 200}"])).encode()


def read(data, size):
    chunks = [data[at : at + size] for at in range(0, len(data), size)]
    table = CsvTable(
        lambda: iter(chunks), "t", CsvOptions(separator=";", header_line=1, encoding="utf-8")
    )
    found = CsvKinds(table, {})
    blocks = list(map(found.add, table.blocks()))
    converter, rows = CsvConverter(table, named_columns(table, found.kinds() | {1: "number"})), []
    for block in map(converter.rows, blocks):
        values, errors = block.to_json()
        results = [str(errors[at]) if at in errors else one for at, one in enumerate(values)]
        rows += zip(block.numbers, block.raws(), results, strict=True)
    classes = {type(block.columns[0]).__name__ for block in blocks}
    return (rows, found.kinds(), list(found.warnings())), classes


@pytest.mark.parametrize("seeds", [25, pytest.param(2000, marks=pytest.mark.slow)])
@pytest.mark.thorough
def test_arrow_and_python_read_the_same_csv(monkeypatch, seeds):
    used = set()
    for seed in range(seeds):
        data = random_csv(random.Random(seed))
        whole, _ = read(data, len(data))
        with monkeypatch.context() as patch:
            patch.setattr(csv_table, "BLOCK_BYTES", 120)
            patch.setattr(csv_inference, "_OTHERS_MAX", 2)
            in_blocks, classes = read(data, 7 + seed % 30)
            assert in_blocks == whole, seed
            used |= classes
            patch.setitem(sys.modules, "flowlog.io.reading.csv.text_columns_arrow", None)
            assert read(data, 7 + seed % 30) == (whole, {"TextColumn"}), seed
    assert "ArrowTextColumn" in used


def random_time(rng, odd):
    """`odd`: how often a part is unusual or wrong."""

    def part(usual, *others):
        return rng.choice(others) if rng.random() < odd else usual

    day = part(f"3/{rng.randint(27, 30)}/2026", "2/29/2024", "2/30/2026", "25 Oct 26", "2026-10-25")
    rest = f":{rng.randrange(60):02}{part('', ':07', ':07.50', ':07.000', ':60', ':07.1234567')}"
    end = part(" PM", "am", "", "Z", " +0530", " PM -03:00", " UTC", ":30", " CET", "-00:00", " ")
    return f"{day}{part(' ', 'T', ', ', ':', ' , ')}{part(rng.randint(1, 12), 0, '02', 13, 24)}{rest}{end}"


def read_times(cells, **options):
    data = "".join(f"{cell};x\n" for cell in ["at", *cells]).encode()
    table = CsvTable(lambda: iter([data]), "t", CsvOptions(separator=";", header_line=1, **options))
    found, converter = (
        CsvKinds(table, {}),
        CsvConverter(table, named_columns(table, {0: "datetime"})),
    )
    rows = []
    for block in map(found.add, table.blocks()):
        values, errors = converter.rows(block).to_json()
        rows += [str(errors[at]) if at in errors else one for at, one in enumerate(values)]
    return rows, found.kinds(), list(found.warnings())


@pytest.mark.parametrize("seed", range(6))
def test_times_are_read_in_parts_as_the_parser_reads_them_whole(monkeypatch, seed):
    rng = random.Random(seed)
    cells = [random_time(rng, [0, 0.01, 0.3][seed % 3]) for _ in range(300)]
    options = {"tz": ZoneInfo("Europe/Berlin")} if seed % 2 else {}
    with monkeypatch.context() as patch:
        patch.setattr(TextColumn, "rewritten", lambda self, *_, **__: self)
        whole = read_times(cells, **options)
    monkeypatch.setattr(csv_inference, "_OTHERS_MAX", 2)
    assert read_times(cells, **options) == whole
    monkeypatch.setattr(csv_table, "BLOCK_BYTES", 1000)
    assert read_times(cells, **options) == whole


def test_the_end_of_a_day_is_not_read_as_its_start():
    [usual, end], _, _ = read_times(["3/28/2026 23:00", "3/28/2026 24:00"])
    assert b"2026-03-28T23:00:00" in usual
    assert "is not a date" in end


def test_the_parser_sees_each_day_and_not_each_time(monkeypatch):
    parsed, parse, rng = [], spellings.date_readings, random.Random(0)
    monkeypatch.setattr(spellings, "date_readings", lambda cell: parsed.append(cell) or parse(cell))
    assert read_times([random_time(rng, 0) for _ in range(2000)])[1][0] == "datetime"
    assert len(parsed) < 50


def items(tmp_path, text, max_bytes=1000):
    (path := tmp_path / "a.json").write_text(text)
    with path.open("rb") as file:
        return [row for block in array_rows(file, "a", None, max_bytes) for row in block.raws()]


@pytest.mark.parametrize("indent", [None, 1])
def test_a_json_array_is_split_wherever_its_chunks_end(tmp_path, monkeypatch, indent):
    rows = [{"a": '],"}{ \\é🙂', "b": [{}, [1e-7]]}, 12345.5, "x,y", None, {"c": float("inf")}, []]
    for size in range(1, 40):
        monkeypatch.setattr(file_rows, "READ_BYTES", size)
        found = items(tmp_path, "\ufeff " + json.dumps(rows, indent=indent))
        assert (list(map(json.loads, found)), b"\n" in b"".join(found)) == (rows, False)
    assert items(tmp_path, '[{"a":\n90071992547409.930}]') == [b'{"a":90071992547409.930}']
    assert items(tmp_path, "[ ]\n") == []


@pytest.mark.parametrize("text", ["[1,]", "[1,2 3]", "[1,{a:1}]", "[1] 2", '[1,"' + "x" * 2000])
def test_a_damaged_json_array_names_its_row(tmp_path, text):
    with pytest.raises(FlowlogError, match="a, row 2"):
        items(tmp_path, text)
