"""`12.0` for an `int`."""

from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, NamedTuple

import msgspec
import pytest

import flowlog as fl
from tests.io.driving import Driver
from tests.io.test_files import parquet_of


class Pair(NamedTuple):
    n: int
    x: Any


class Paid(msgspec.Struct, tag=True):
    n: int


class Priced(msgspec.Struct, tag=True):
    n: Decimal


@dataclass
class Tree:
    n: int
    children: list["Tree"] = field(default_factory=list)


def read(tmp_path, name, data, kind):
    (tmp_path / name).write_bytes(data)
    value = kind if kind is Tree else msgspec.defstruct("Row", [("n", kind)])
    driver = Driver(fl.io.files(tmp_path, value=value, settle="0s"))
    driver.poll()
    driver.stop()
    return [row if kind is Tree else row.n for row in driver.values], driver.bad_rows


@pytest.mark.parametrize("name", ["a.jsonl", "a.json"])
@pytest.mark.parametrize(
    ("kind", "text", "expected"),
    [
        (int, "12.0", 12),
        (int | None, "-12.000", -12),
        (int | str, "9007199254740991.0", 2**53 - 1),
        (list[int | None], "[1.0, null, 2]", [1, None, 2]),
        (dict[str, set[int]], '{"1.0": [1.0]}', {"1.0": {1}}),
        (
            tuple[int, Decimal, str, float],
            '[1.0, 9.00, "1.0", 1.0]',
            (1, Decimal("9.00"), "1.0", 1.0),
        ),
        (Pair, "[1.0, 1.0]", Pair(1, 1.0)),
        (
            list[Paid | Priced],
            '[{"type":"Priced","n":1.0},{"type":"Paid","n":1.0}]',
            [Priced(Decimal("1.0")), Paid(1)],
        ),
        (Tree, '1.0, "x": NaN, "children": [{"n": 2.0}]', Tree(1, [Tree(2)])),
    ],
)
def test_a_whole_float_is_an_int_only_where_one_is_declared(tmp_path, name, kind, text, expected):
    row = f'{{"n": {text}}}'
    values, bad = read(tmp_path, name, (f"[{row}]" if name == "a.json" else row).encode(), kind)
    assert (repr(values), bad) == (repr([expected]), [])


@pytest.mark.parametrize(
    "text",
    ["12.5", "12.05", "9007199254740992.0", "1.23457E+15", '"12.5"', '"1e3"', "[1.0]", "1.0,"],
)
def test_no_other_value_becomes_an_int(tmp_path, text):
    values, [bad] = read(tmp_path, "a.jsonl", f'{{"n": {text}}}\n'.encode(), int)
    assert (values, isinstance(bad.error, msgspec.DecodeError)) == ([], True)


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_double_of_parquet_is_an_int_if_it_is_whole(tmp_path, is_nested):
    column = [(one,) if is_nested else one for one in (12.0, None, 12.5)]
    kind = tuple[int | None] if is_nested else int | None
    values, bad = read(tmp_path, "a.parquet", parquet_of(n=column), kind)
    assert (repr(values), len(bad)) == ("[(12,), (None,)]" if is_nested else "[12, None]", 1)


def test_a_line_of_a_log_may_have_a_whole_float(tmp_path):
    (path := tmp_path / "a.log").write_text('{"n": 12.0}\n')
    driver = Driver(fl.io.tail(path, value=Tree))
    assert repr(driver.poll()) == repr([Tree(12)])
    driver.stop()
