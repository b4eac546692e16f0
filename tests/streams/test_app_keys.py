"""Keys that other producers have written, of every declared type."""

from __future__ import annotations

from datetime import date, datetime
from decimal import Decimal
from enum import StrEnum
from typing import Any, Literal, NewType
from uuid import UUID

import pytest

import flowlog as fl
from flowlog.streams.errors import ProcessingError
from flowlog.streams.runtime.queries.texts import key_field, key_from_text
from flowlog.streams.serdes.resolve import key_serde_for

ID = UUID("03fb5092-aaaa-4bbb-8ccc-0123456789ab")
Currency = StrEnum("Currency", ["eur"])
CustomerId = NewType("CustomerId", str)
KEYS = [
    (CustomerId, "ada"),
    (Literal["eur", "usd"], "eur"),
    (Currency, Currency.eur),
    (UUID, ID),
    (date, date(2026, 1, 5)),
    (Decimal, Decimal("1.5")),
]


def joining(key_type: Any, key: Any, kind: str) -> fl.App:
    """An app that looks this key up for every order."""
    app = fl.App("shop")
    declare: Any = app.global_table if kind == "global" else app.table
    names = declare("names", key=key_type, value=str)
    orders: Any = app.table("orders", value=int) if kind == "fk" else app.topic("orders", value=int)
    if kind == "by":
        orders = orders.by(lambda _: key, key=key_type, name="keyed")
    options: Any = {"by": {}, "fk": {"fk": lambda _: key}, "global": {"on": lambda _: key}}[kind]

    @app.join(orders, names, to="out", **options)
    def named(order: int, name: str) -> str:
        return name

    return app


@pytest.mark.parametrize("kind", ["by", "fk", "global"])
@pytest.mark.parametrize(("key_type", "key"), KEYS)
def test_a_key_that_is_text_matches_that_text(
    key_type: Any, key: Any, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    with joining(key_type, key, kind).test(partitions=2) as t:
        t.send_raw("names", b"Ada", key=str(key).encode())
        t.send_raw("orders", b"1", key=b"1")
        assert [record.value for record in t.read_raw("out")] == [b"Ada"]
    assert "may miss it" not in caplog.text


@pytest.mark.parametrize(("key_type", "key"), KEYS)
def test_a_query_names_such_a_key_by_its_text(key_type: Any, key: Any) -> None:
    serde = key_serde_for(key_type)
    assert serde.decode(key_from_text(serde, str(key))) == key
    assert key_field(serde, serde.encode(key)) == {"key": str(key)}


@pytest.mark.parametrize("kind", ["by", "global"])
@pytest.mark.parametrize(
    ("key_type", "key", "written", "problem"),
    [
        (UUID, ID, str(ID).upper(), "which the app writes as"),
        (UUID, ID, f'"{ID}"', "which the app writes as"),
        (UUID, ID, f"<{ID}>", "not of its key type"),
        (tuple[str, int], ("a", 1), '["a", 1]', "which the app writes as"),
    ],
)
def test_a_key_that_is_spelled_differently_is_reported_once(
    key_type: Any, key: Any, written: str, problem: str, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    with joining(key_type, key, kind).test() as t:
        for _ in range(2):
            t.send_raw("names", b"Ada", key=written.encode())
    assert caplog.text.count(problem) == 1


@pytest.mark.parametrize(
    ("key_type", "key"), [(date, datetime(2026, 1, 5)), (tuple[str, int], ("a", "1"))]
)
def test_a_foreign_key_of_another_type_is_an_error(key_type: Any, key: Any) -> None:
    with joining(key_type, key, "fk").test() as t, pytest.raises(ProcessingError, match="not one"):
        t.send_raw("orders", b"1", key=b"1")


def test_dates_are_found_by_a_prefix() -> None:
    app = fl.App("shop")
    orders = app.topic("orders", value=int)
    days = orders.by(lambda day: date(2026, day, day), key=date, name="by-day").count(name="days")
    with app.test() as t:
        for day in 1, 2:
            t.send(orders, day)
        assert list(t.table(days).scan("2026-01")) == [(date(2026, 1, 1), 1)]


@pytest.mark.parametrize(
    ("key_type", "one", "other"),
    [(float, -0.0, 0), (tuple[str, float], ("a", 5), ("a", 5.0)), (tuple[float], (-0.0,), (0.0,))],
)
def test_equal_numbers_are_one_key(key_type: Any, one: Any, other: Any) -> None:
    assert key_serde_for(key_type).encode(one) == key_serde_for(key_type).encode(other)
