"""Keys that other producers have written, of every declared type."""

from __future__ import annotations

from datetime import date, datetime
from decimal import Decimal
from enum import StrEnum
from typing import Any, Literal, NewType
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.streams.errors import ProcessingError
from flowlog.streams.key_warnings import read_key
from flowlog.streams.queries.texts import key_field, key_from_text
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


JOINS = ["lookup", "by", "fold", "history", "streams", "tables", "fk", "global", "get"]


def joining_text(kind: str) -> fl.App:
    """Orders meet names. An order has the key of its name both as its key and as its value."""
    app = fl.App("shop")
    declare: Any = {"global": app.global_table, "get": app.global_table}.get(kind, app.table)
    names = (app.topic if kind in ("streams", "fold") else declare)("names", value=str)
    orders: Any = (app.table if kind in ("fk", "tables") else app.topic)("orders", value=str)
    if kind == "get":
        orders.map(names.get, value=str).to("out")
        return app
    if kind == "by":
        orders = orders.by(lambda order: order, name="keyed")
    if kind == "fold":
        names = names.to_table(name="latest")
    options: Any = {
        "history": {"history": "1d"},
        "streams": {"within": "1m"},
        "fk": {"fk": lambda order: order},
        "global": {"on": lambda order: order},
    }

    @app.join(orders, names, to="out", **options.get(kind, {}))
    def named(order: str, name: str) -> str:
        return name

    return app


def warnings_of(
    kind: str, names: list[bytes], orders: list[bytes], caplog: pytest.LogCaptureFixture
) -> list[str]:
    with joining_text(kind).test(partitions=2) as t:
        for key in names:
            t.send_raw("names", b"Ada", key=key)
        for key in orders:
            t.send_raw("orders", key, key=key)
    return [text for text in caplog.messages if "does not match" in text]


@pytest.mark.parametrize("kind", JOINS)
def test_every_join_shows_both_spellings_once(kind: str, caplog: pytest.LogCaptureFixture) -> None:
    [text] = warnings_of(kind, [b'{"id": 7}', b'{"id": 8}'], [b"7", b"8", b"7"], caplog)
    assert "the key '7' of" in text
    assert """the key '{"id": 7}' of names""" in text


@pytest.mark.parametrize(
    ("order", "name"),
    [
        (b"7", b'"7"'),
        (b"7", (7).to_bytes(4)),
        (b"10", (10).to_bytes(8)),
        (b"7", b"007"),
        (b"7", b"7.0"),
        (b"7", b'{"schema":{"type":"struct"},"payload":{"id":7}}'),
        (b"ada", b"ADA"),
        (b"ada", b"ada  "),
        (str(ID).encode(), ID.bytes),
        (b'{"a":1,"b":2}', b'{"b": 2, "a": 1}'),
    ],
)
def test_other_spellings_are_recognized(
    order: bytes, name: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    [text] = warnings_of("lookup", [name], [order], caplog)
    assert repr(order)[1:] in text
    assert repr(name)[1:] in text


@pytest.mark.parametrize("kind", JOINS)
def test_keys_of_different_forms_are_reported_without_a_common_one(
    kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    names, orders = [b'{"id": %d}' % n for n in range(5)], [b"%d" % n for n in range(10, 15)]
    [text] = warnings_of(kind, names, orders, caplog)
    assert "one side has plain text, the other JSON objects" in text


@pytest.mark.parametrize("kind", JOINS)
def test_keys_that_are_only_missing_are_not_reported(
    kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    names, orders = [b"%d" % n for n in range(6)], [b"%d" % n for n in range(10, 16)]
    assert warnings_of(kind, names, orders, caplog) == []


def test_a_join_that_has_matched_is_not_reported(caplog: pytest.LogCaptureFixture) -> None:
    assert warnings_of("lookup", [b"ada"], [b"ada", b"Ada"], caplog) == []


def test_rows_from_before_a_restart_are_compared(caplog: pytest.LogCaptureFixture) -> None:
    with joining_text("lookup").test() as t:
        t.send_raw("names", b"Ada", key=b'"7"')
        t.crash()
        t.restart()
        t.send_raw("orders", b"7", key=b"7")
    assert "named does not match the key '7' of orders" in caplog.text


@given(st.binary(max_size=20) | st.text('{}[]":,1a \\').map(str.encode))
def test_any_bytes_can_be_read_as_a_key(key: bytes) -> None:
    assert all(isinstance(part, str) for part in read_key(key))
