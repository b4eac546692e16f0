"""Text in JSON files is read as the cells of a CSV file are, where the class refuses it."""

import csv
import json
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal

import pydantic
import pytest

import flowlog as fl
from flowlog.io.reading.quoted_values import QuotedValues
from tests.io.driving import Driver


def read(path, value, **options):
    driver = Driver(fl.io.files(path, value=value, settle="0s", **options))
    driver.poll()
    driver.stop()
    return driver.values, [str(bad.error) for bad in driver.bad_rows]


def read_column(path, kind, texts, **options):
    rows = [{"id": number, "x": text} for number, text in enumerate(texts)]
    with path.open("w", newline="") as file:
        if path.suffix == ".csv":
            csv.writer(file).writerows([("id", "x"), *enumerate(texts)])
        else:
            file.write(
                json.dumps(rows)
                if path.suffix == ".json"
                else "\n".join(map(json.dumps, rows)) + "\n"
            )
    values, problems = read(path, make_dataclass("Row", [("id", int), ("x", kind)]), **options)
    return [row.x for row in values], problems


@pytest.mark.parametrize(
    ("kind", "texts", "options"),
    [
        (int, ["12", "12.0", "1,234,567", "(5)", " 007 "], {}),
        (int | None, ["", "NA", "1"], {}),
        (float, ["1.234", "1e3", "NaN"], {}),
        (float, ["1.234", "2,5"], {}),
        (float, ["1,234"], {"decimal": ","}),
        (Decimal, ["9.50", "1,234.50"], {}),
        (Decimal, ["9,50", "1.234,50"], {}),
        (bool, ["true", "No"], {}),
        (date, ["01/02/2026", "25/03/2026", "2026-04-05", "25 Mar 2026"], {}),
        (date, ["01/02/2026"], {"dates": "month-first"}),
        (date, ["250326"], {"dates": "%d%m%y"}),
        (datetime, ["3/25/2026 2:30 PM", "2026-03-25", "2026-03-25T10:00:00Z"], {}),
        (datetime, ["25.10.2026 02:30"], {"tz": "Europe/Berlin", "ambiguous": "second"}),
        (time, ["2:30 PM"], {}),
        (timedelta, ["1:30:00", "PT90M"], {}),
    ],
)
def test_json_gives_what_csv_gives(tmp_path, kind, texts, options):
    wanted, problems = read_column(tmp_path / "a.csv", kind, texts, **options)
    assert (len(wanted), problems) == (len(texts), [])
    for name in "a.jsonl", "a.json":
        assert repr(read_column(tmp_path / name, kind, texts, **options)) == repr((wanted, []))


@pytest.mark.parametrize(
    ("kind", "text", "problem"),
    [
        (date, "01/02/2026", "does not show which; give dates='day-first' or dates='month-first'"),
        (float, "1,234", "does not show which; give decimal="),
        (int, "12.5", "'12.5' in field 'x' is not a whole number"),
        (int, "1.23457E+15", "has an exponent"),
        (int, "", "Expected `int`"),
        (float, "9007199254740993", "does not fit a float"),
        (Decimal, "NaN", "not a finite number"),
    ],
)
def test_what_csv_refuses_is_a_bad_row(tmp_path, kind, text, problem):
    values, [found] = read_column(tmp_path / "a.jsonl", kind, [text])
    assert values == []
    assert problem in found


@pytest.mark.parametrize(
    ("kind", "texts", "options", "kept"),
    [
        (Decimal, ["2,5", "1.234"], {}, Decimal("1.234")),
        (
            datetime,
            ["25.03.2026 10:00", "2026-03-25T10:00:00"],
            {"tz": "Europe/Berlin"},
            datetime(2026, 3, 25, 10),
        ),
    ],
)
def test_a_field_is_never_read_by_two_conventions(tmp_path, caplog, kind, texts, options, kept):
    values, [problem] = read_column(tmp_path / "a.jsonl", kind, texts, **options)
    assert values == [kept]
    assert repr(texts[1]) in problem
    assert (repr(texts[1]) in caplog.text) == bool(options)


@dataclass
class Item:
    count: int
    note: str | int
    size: int = 3


@dataclass
class Order:
    items: list[Item]
    days: dict[str, date] = field(default_factory=dict)


def test_nested_fields_are_read_too_and_text_stays_text(tmp_path):
    row = {"items": [{"count": "2", "note": "7", "size": ""}], "days": {"1": "25.03.2026"}}
    (tmp_path / "a.jsonl").write_text(json.dumps(row) + "\n")
    assert read(tmp_path, Order) == ([Order([Item(2, "7")], {"1": date(2026, 3, 25)})], [])


def test_pydantic_keeps_its_own_readings(tmp_path):
    model = pydantic.create_model("Sale", day=date, at=datetime, price=float)
    rows = [
        {"day": "25.03.2026", "at": "1700000000", "price": "1.234"},
        {"day": "2026-03-25", "at": "1700000000", "price": "1.234"},
        {"day": "2026-03-25", "at": "1700000000", "price": "2,5"},
    ]
    (tmp_path / "a.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    [first, second], [problem] = read(tmp_path, model)
    assert first == second
    assert "'1.234'" in problem


def test_a_line_that_fits_is_read_only_once(tmp_path, monkeypatch):
    monkeypatch.setattr(QuotedValues, "respelled", None)
    assert read_column(tmp_path / "a.jsonl", Decimal, ["1.50"]) == ([Decimal("1.50")], [])
