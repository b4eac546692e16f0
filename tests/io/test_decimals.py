"""Sources refuse a Decimal that is no finite number."""

from dataclasses import dataclass
from decimal import Decimal

import pytest

import flowlog as fl
from tests.io.driving import Driver


@dataclass
class Bill:
    note: str
    ratio: float
    prices: list[Decimal | None]


GOOD = '{"note": "NaN", "ratio": Infinity, "prices": ["1.5", null]}'
BAD = [
    f'{{"note": "", "ratio": 1, "prices": [1, {price}]}}'
    for price in ('"NaN"', "NaN", '"-Infinity"', "Infinity", '"inf"', '"sNaN"', r'"\u004eaN"')
]
EXPECTED = Bill("NaN", float("inf"), [Decimal("1.5"), None])


@pytest.mark.parametrize(("source", "options"), [(fl.io.files, {"settle": "0s"}), (fl.io.tail, {})])
def test_such_a_line_is_a_bad_row(tmp_path, source, options):
    (path := tmp_path / "bills.jsonl").write_text("\n".join([GOOD, *BAD, ""]))
    driver = Driver(source(path, value=Bill, **options))
    assert driver.poll() == [EXPECTED]
    driver.stop()
    assert len(driver.bad_rows) == len(BAD)
    assert all("at `$.prices[1]`" in str(bad.error) for bad in driver.bad_rows)
