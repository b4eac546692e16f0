"""A value reaches Arrow exactly, or its row is refused."""

from datetime import UTC, datetime, time
from decimal import Decimal

import msgspec
import pytest

import flowlog as fl
from flowlog.io.writing.arrow import schema_of, table_of
from flowlog.io.writing.columns import layout_of
from flowlog.io.writing.target_rules import MARKED
from tests.io.lake import LATEST, NOTHING, Everything, run_of

COLUMNS = layout_of(run_of(Everything), key=()).columns


def converted(*values, **decimals):
    rows = [msgspec.structs.astuple(one) for one in values]
    table = table_of(COLUMNS, schema_of(COLUMNS, decimals), rows, MARKED)
    return [Everything(**row) for row in table.to_pylist()]


def test_every_kind_keeps_its_extremes_and_its_nulls():
    assert converted(Everything(), NOTHING, LATEST) == [Everything(), NOTHING, LATEST]
    assert converted() == []


@pytest.mark.parametrize("text", ["-0.00", "1E+3", "9999.99", "1.5" + "0" * 60, "0E+50"])
def test_a_decimal_fits_however_it_is_spelt(text):
    value = Everything(price=Decimal(text))
    assert converted(value, price=(6, 2)) == [value]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("whole", 2**63),
        ("whole", 1.5),
        ("ratio", 2**53 + 1),
        ("text", "\ud800"),
        ("raw", "text"),
        ("flag", 1),
        *[("price", Decimal(one)) for one in ("1E-19", "1E+20", "1E+400", "NaN", "sNaN", "-Inf")],
        ("price", Decimal(1) / 3),
        ("price", 0.1),
        ("day", datetime(2026, 1, 1, 12)),
        ("clock", time(12, tzinfo=UTC)),
        ("at", 5),
    ],
    ids=ascii,
)
def test_a_value_that_does_not_fit_is_refused_with_its_column(name, value):
    with pytest.raises(fl.io.BadRowError, match=f"column '{name}'"):
        converted(Everything(), Everything(**{name: value}))


def test_decimals_must_name_decimal_columns():
    with pytest.raises(fl.io.ConnectorError, match="'prize', which is not a decimal column"):
        converted(prize=(6, 2))
