"""Debezium's records, in the shapes that its PostgreSQL connector 3.7 writes."""

import asyncio
import json
from base64 import b64encode
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import pydantic
import pytest
from pydantic.alias_generators import to_camel

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import ProcessingError
from flowlog.streams.serdes.formats import debezium_columns
from tests.streams.test_topic_formats import record, written


@dataclass
class Order:
    id: int
    total: Decimal | None
    created: datetime | None
    paid_at: datetime | None
    due: date | None


ROW = {"id": 7, "total": "2PU=", "created": 1772600767891011, "due": 20543, "note": None}
ROW["paid_at"] = "2026-03-04T03:06:07.891011Z"
CREATED = datetime(2026, 3, 4, 5, 6, 7, 891011)
ORDER = Order(7, Decimal("-99.95"), CREATED, CREATED.replace(hour=3, tzinfo=UTC), date(2026, 3, 31))
CENTS = {"name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}}
COLUMNS = {
    "id": {"type": "int32"},
    "total": CENTS,
    "created": {"name": "io.debezium.time.MicroTimestamp"},
    "paid_at": {"name": "io.debezium.time.ZonedTimestamp"},
    "due": {"name": "io.debezium.time.Date"},
}


def struct(fields):
    return {"type": "struct", "fields": [{"field": name, **one} for name, one in fields.items()]}


def event(op, row, columns=None):
    payload = {"before": None, "after": row, "source": {"connector": "postgresql"}, "op": op}
    wrapped = {"schema": struct({"after": struct(columns or {})}), "payload": payload}
    return json.dumps(wrapped if columns else payload).encode()


def key(number, has_schema):
    wrapped = {"schema": struct({"id": {"type": "int32"}}), "payload": {"id": number}}
    return json.dumps(wrapped if has_schema else {"id": number}).encode()


@pytest.mark.parametrize("has_schemas", [True, False])
def test_a_table_has_plain_keys_and_typed_rows_and_applies_deletes(has_schemas):
    rows, columns = fl.debezium(Order, scale=None if has_schemas else 2), has_schemas and COLUMNS
    app = fl.App("shop")
    orders = app.table("orders", key=fl.debezium_key("id", int), value=rows)
    copies = app.global_table("copies", key=fl.debezium_key("id", int), value=rows)
    by_text = app.table("by-text", value=rows)
    asked = app.topic("asked", key=int, value=str)

    @app.join(asked, orders, to="totals")
    def total(_: str, order: Order) -> str:
        return f"{order.total} {copies[order.id].due}"

    with app.test(partitions=3) as t:
        for topic in "orders", "copies", "by-text":
            for number in range(50):
                data = event("r", ROW | {"id": number}, columns)
                t.send_raw(topic, data, key=key(number, has_schemas))
            t.send_raw(topic, event("d", None, columns), key=key(8, has_schemas))
        for number in range(50):
            t.send(asked, "?", key=number)
        assert [one.value for one in t.read("totals")] == ["-99.95 2026-03-31"] * 49
        assert (asyncio.run(orders.get(7)), asyncio.run(orders.get(8))) == (ORDER, None)
        found = [asyncio.run(by_text.get(key(n, has_schemas).decode())) for n in (7, 8)]
        assert found == [ORDER, None]
        t.send(orders, ORDER, key=8)
        assert asyncio.run(orders.get(8)) == ORDER


def column(kind, value, schema=None, **options):
    app = fl.App("shop")
    topic = app.topic("rows", value=fl.debezium(make_dataclass("Row", [("a", kind)]), **options))
    return topic.value_serde.decode(event("c", {"a": value}, schema and {"a": schema})).a


LONG = "12345678901234567890.12"
UNAVAILABLE = "__debezium_unavailable_value"


def named(name):
    return {"name": f"io.debezium.time.{name}"}


@pytest.mark.parametrize(
    ("kind", "value", "schema", "options", "expected"),
    [
        (Decimal, {"scale": 3, "value": "fQ=="}, None, {}, Decimal("0.125")),
        (Decimal, "1234", None, {"decimal_mode": "string"}, Decimal(1234)),
        (Decimal, "1234", {"type": "string"}, {}, Decimal(1234)),
        (Decimal, 0.1, None, {}, Decimal("0.1")),
        (list[Decimal], ["fQ=="], {"items": CENTS}, {}, [Decimal("1.25")]),
        (float, "fQ==", CENTS, {}, 1.25),
        (float, 0.1, None, {}, 0.1),
        (datetime, 1772600767891, None, {}, CREATED.replace(microsecond=891000)),
        (datetime, -400 * 86400 * 10**6, None, {}, datetime(1968, 11, 27)),
        (datetime, 5, named("Timestamp"), {}, datetime(1970, 1, 1, microsecond=5000)),
        (time, 5, None, {"time_unit": {"a": "us"}}, time(microsecond=5)),
        (timedelta, 5, named("MicroDuration"), {}, timedelta(microseconds=5)),
        (int, 5, named("NanoTimestamp"), {}, 5),
        (bytes, "fQ==", None, {}, b"}"),
        (dict[str, int], '{"b": 1}', None, {}, {"b": 1}),
        (dict[str, Decimal], f'{{"b": {LONG}}}', None, {}, {"b": Decimal(LONG)}),
        (
            list[Order],
            f'[{{"id": 1, "total": {LONG}, "created": null, "paid_at": null, "due": null}}]',
            None,
            {},
            [Order(1, Decimal(LONG), None, None, None)],
        ),
        (dict, {"x": 0.1, "srid": None}, None, {}, {"x": 0.1, "srid": None}),
        (str, "fQ==", None, {"scale": {"a": 2}}, "1.25"),
        (int, "fQ==", None, {"scale": {"a": 0}}, 125),
        (datetime, 253402214400000000, None, {"time_unit": "us"}, datetime(9999, 12, 31)),
    ],
)
def test_columns_are_exact(kind, value, schema, options, expected):
    assert column(kind, value, schema, **options) == expected


def test_each_guess_of_a_columns_unit_gives_one_warning(caplog):
    debezium_columns._warn_of_guess.cache_clear()
    column(datetime, 1772600767891, time_unit="ms")
    column(datetime, 1772600767891, named("Timestamp"))
    assert not caplog.records
    for number in 1772600767891, 1772600767892, 1772600767891000:
        column(datetime, number)
    assert [one.args for one in caplog.records] == [("a", "ms"), ("a", "us")]


@pytest.mark.parametrize(
    ("kind", "value", "schema", "reason"),
    [
        (Decimal, "fQ==", None, 'add scale={"a"'),
        (datetime, 5, None, 'add time_unit={"a"'),
        (time, 5, None, "add time_unit"),
        (datetime, 5, named("NanoTimestamp"), "no nanoseconds"),
        (datetime, 5, named("Date"), "a Date, not a datetime"),
        (datetime, 253402214400000000, None, "add time_unit"),  # 9999, or 1978 in nanoseconds
        (datetime, -62135596800000, None, "add time_unit"),  # the year 1, or 1968 in microseconds
        (str, UNAVAILABLE, None, "REPLICA IDENTITY"),
        (str, b64encode(UNAVAILABLE.encode()).decode(), None, "REPLICA IDENTITY"),
        (list[int], list(UNAVAILABLE.encode()), None, "REPLICA IDENTITY"),
        (list[date], list(UNAVAILABLE.encode()), None, "REPLICA IDENTITY"),
        (list[UUID], ["b68a35a7-17ad-35b3-af2a-ae46edb4545a"], None, "REPLICA IDENTITY"),
        (dict[str, str], json.dumps({UNAVAILABLE: UNAVAILABLE}), None, "REPLICA IDENTITY"),
    ],
)
def test_a_column_that_cannot_be_read_exactly_is_an_error(kind, value, schema, reason):
    with pytest.raises(ValueError, match=reason):
        column(kind, value, schema)


@pytest.mark.parametrize(
    ("own_key", "value", "reason"),
    [
        (None, event("t", None), "truncated"),
        (key(7, False), json.dumps(ROW).encode(), "not a change event"),
        (b'{"id": 7, "shop": 1}', event("c", ROW), "has the columns"),
    ],
)
def test_a_record_that_a_table_cannot_follow_is_an_error(own_key, value, reason):
    app = fl.App("shop")
    app.table("orders", key=fl.debezium_key("id", int), value=fl.debezium(Order, scale=2))
    with app.test() as t, pytest.raises(ProcessingError, match=reason):
        t.send_raw("orders", value, key=own_key)


def test_events_in_avro_with_a_key_of_two_columns():
    row = record(
        "Value",
        id="int",
        total={"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2},
        created=["null", {"type": "long", "connect.name": "io.debezium.time.MicroTimestamp"}],
        paid_at={"type": "string", "connect.name": "io.debezium.time.ZonedTimestamp"},
        due={"type": "int", "connect.name": "io.debezium.time.Date"},
    )
    envelope = record("Envelope", before=["null", row], after=["null", "Value"], op="string")
    app = fl.App("shop")
    keys = fl.debezium_key(["shop", "id"], tuple[str, int])
    orders = app.table("orders", key=keys, value=fl.debezium(Order))
    with app.test() as t:
        own_key = written(app, record("Key", id="int", shop="string"), {"id": 7, "shop": "a"})
        after = ROW | {"total": ORDER.total}
        t.send_raw("orders", written(app, envelope, {"after": after, "op": "c"}), key=own_key)
        assert asyncio.run(orders.get(("a", 7))) == ORDER


class Aliased(pydantic.BaseModel, alias_generator=to_camel, extra="allow"):
    total_due: Decimal = Decimal(0)
    count: int = pydantic.Field(0, validation_alias="n")
    due: date | None = pydantic.Field(None, validation_alias=pydantic.AliasChoices("d", "day"))


def test_a_model_gets_its_columns_under_each_name_that_it_reads():
    topic = fl.App("shop").topic("rows", value=fl.debezium(Aliased, scale={"total_due": 2}))
    row = topic.value_serde.decode(event("c", {"total_due": "fQ==", "n": 2, "day": 1, "more": 3}))
    assert dict(row) == {
        "total_due": Decimal("1.25"),
        "count": 2,
        "due": date(1970, 1, 2),
        "more": 3,
    }


def test_a_time_unit_for_no_field_is_refused():
    with pytest.raises(ConfigError, match="craeted"):
        fl.debezium(Order, time_unit={"craeted": "us"})


def test_a_decimal_key_that_flowlog_writes_is_not_read_as_base64():
    topic = fl.App("shop").topic("rows", key=fl.debezium_key("id", Decimal, scale=0), value=str)
    assert topic.key_serde.decode(topic.key_serde.encode(Decimal(1234))) == 1234
