"""JSON numbers in the `Decimal` fields of pydantic models."""

from datetime import datetime
from decimal import Decimal
from typing import Annotated, Any

import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import flowlog as fl
from flowlog.running.shipping import pack_app, unpack_app
from flowlog.streams.serdes.resolve import serde_for

LONG = "12345678901234567890.12"


class Line(pydantic.BaseModel, strict=True):
    price: Decimal | None = pydantic.Field(alias="unitPrice")
    at: datetime


class Bill(pydantic.BaseModel):
    lines: list[Line] = []
    cents: Annotated[Decimal, pydantic.AfterValidator(lambda one: one * 100)] = Decimal(0)
    short: Decimal = pydantic.Field(Decimal(0), decimal_places=2)
    ratio: float = 0.0
    more: Any = None


BILL = serde_for(Bill)


@settings(deadline=None)
@given(st.integers(-(10**30), 10**30), st.integers(-400, 40), st.sampled_from("fe"))
def test_a_number_keeps_all_its_digits(digits, exponent, form):
    text = format(Decimal(f"{digits}e{exponent}"), form)
    data = f'{{"lines": [{{"unitPrice": {text}, "at": "2026-01-02T00:00:00"}}]}}'.encode()
    assert BILL.decode(data).lines[0].price == Decimal(text)


def test_decimals_are_exact_in_tuples_and_sets_and_in_worker_processes():
    app = fl.App("shop")
    app.topic("in", value=tuple[Bill, Decimal | str, set[Decimal]]).map(
        lambda row: f"{row[1]!r} {min(row[2])}", value=str
    ).to("out")
    with unpack_app(pack_app(app)).test() as t:
        t.send_raw("in", f"[{{}}, {LONG}, [{LONG}]]".encode())
        assert [record.value for record in t.read("out")] == [f"Decimal('{LONG}') {LONG}"]


def test_a_validator_gets_all_digits_and_other_fields_get_floats():
    bill = BILL.decode(f'{{"cents": {LONG}, "ratio": {LONG}, "more": [{LONG}, NaN]}}'.encode())
    assert bill.cents == Decimal(LONG) * 100
    assert [(type(one), one) for one in (bill.ratio, bill.more[0])] == [(float, float(LONG))] * 2


def test_a_number_that_the_model_takes_only_when_rounded_is_never_rounded_silently(caplog):
    with pytest.raises(ValueError, match=r"accepts 90071992547409\.931 only if it is rounded"):
        BILL.decode(b'{"short": 90071992547409.931}')
    bill = BILL.decode(b'{"short": 19.989999999999998, "cents": %s}' % LONG.encode())
    assert (bill.short, bill.cents) == (Decimal("19.99"), Decimal(LONG) * 100)
    assert "19.989999999999998" in caplog.text


def test_the_model_refuses_the_same_records_as_without_exact_numbers():
    with pytest.raises(pydantic.ValidationError, match="valid datetime"):
        BILL.decode(f'{{"lines": [{{"unitPrice": {LONG}, "at": 5}}]}}'.encode())
