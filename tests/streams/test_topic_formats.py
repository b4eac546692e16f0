"""Formats in `app.test()`, which needs no registry."""

import asyncio
import enum
import json
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time
from decimal import Decimal
from functools import partial
from typing import Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.registry.errors import RegistryError
from flowlog.registry.schemas import Schema, head_of
from flowlog.registry.types import parse
from flowlog.running.shipping import pack_app, unpack_app
from flowlog.streams.errors import ProcessingError
from flowlog.streams.queries.texts import value_field
from tests.registry.serving import generated

pytestmark = pytest.mark.thorough


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


@dataclass
class Line:
    count: int = 1
    parts: "list[Line]" = field(default_factory=list)


@dataclass
class Order:
    customer: int
    total: Decimal = Decimal("0.5")
    at: datetime = datetime(2026, 1, 2, 3, 4, 5, 6, UTC)
    due: date | None = None
    hour: time = time(1, 2, 3, 4)
    id: UUID = field(default_factory=uuid4)
    color: Color = Color.RED
    line: Line = field(default_factory=Line)
    tags: dict[str, float] = field(default_factory=dict)
    blob: bytes = b"\xff"
    note: str | None = "none"


class Paid(msgspec.Struct, tag=True, rename="camel"):
    paid_total: Decimal


class Refunded(msgspec.Struct, tag=True, rename="camel"):
    paid_total: Decimal


class Event(msgspec.Struct):
    what: Paid | Refunded
    sizes: frozenset[int] = frozenset()


class Model(pydantic.BaseModel):
    total_due: Decimal = pydantic.Field(alias="totalDue")
    at: pydantic.AwareDatetime
    color: Color
    kind: Literal["a", "b c"] = "a"
    line: Line | None = None


VALUES = [
    Order(7, Decimal("-12345678901234567890.123456789"), due=date(1960, 2, 29), tags={"a": 0.1}),
    Order(7, line=Line(2, [Line(3)]), note=None),
    Event(Refunded(Decimal("1.10")), frozenset([1, 2])),
    Model(totalDue="1.25", at=datetime(2026, 1, 1, tzinfo=UTC), color="blue", line=Line()),
    "\0text",
    5,
]
FORMATS = [fl.avro, fl.json_schema, fl.msgpack]


@pytest.mark.parametrize("form", FORMATS)
@pytest.mark.parametrize("value", VALUES, ids=lambda value: type(value).__name__)
def test_values_pass_exactly_through_topics_tables_and_worker_processes(form, value):
    app = fl.App("shop")
    app.table("in", value=form(type(value))).filter(lambda _: True, name="all").to(
        app.topic("out", value=form(type(value)))
    )
    with app.test() as t:
        t.send("in", value, key="k")
        assert [record.value for record in t.read("out")] == [value]
    with unpack_app(pack_app(app)).test() as t:
        t.send("in", value, key="k")
        assert [record.value for record in t.read("out")] == [value]


class Address(TypedDict, total=False):
    city: str
    since: date


class Person(TypedDict):
    name: str
    is_new: NotRequired[bool]
    homes: NotRequired[list[Address]]


def test_avro_writes_a_typed_dict_that_lacks_keys():
    app = fl.App("shop")
    people, out = (app.topic(name, value=fl.avro(Person)) for name in ("in", "out"))
    people.map(lambda one: Person(**one), name="copy").to(out)
    whole = {"name": "a", "is_new": False, "homes": [{"city": "x", "since": date(2026, 1, 1)}]}
    values = [{"name": "a"}, whole, {"name": "b", "homes": [{}, {"city": "y"}]}]
    with unpack_app(pack_app(app)).test() as t:
        for value in values:
            t.send("in", value, key="k")
        assert [record.value for record in t.read("out")] == values
    with app.test():
        encode = people.value_serde.encode
        lacking, complete, _ = (encode(value)[:5] for value in values)
        assert complete < lacking  # The released schema is registered first, and stays in use.
        for wrong in {}, {"name": "a", "homes": None}:
            with pytest.raises((TypeError, ValueError)):
                encode(wrong)


@pytest.mark.parametrize("form", FORMATS)
def test_a_formatted_key_is_joined_queried_and_deleted_by_its_plain_value(form):
    app = fl.App("shop")
    names = app.table("names", key=form(int), value=form(str))
    everywhere = app.global_table("colors", key=form(int), value=form(str))
    orders = app.topic("orders", value=form(Order), ts="at")
    out = app.topic("out", key=form(int), value=form(str))

    @app.join(orders.by(lambda order: order.customer, name="by-customer"), names, to=out)
    def greet(order: Order, name: str) -> str:
        return f"{name} {everywhere.get(order.customer)}"

    with app.test(partitions=3) as t:
        t.send(everywhere, "red", key=7)
        for number in range(10):
            t.send(names, f"n{number}", key=number, timestamp=1)
        t.send(names, None, key=3, timestamp=2)
        for number in range(10):
            t.send(orders, Order(number))
        expected = {n: f"n{n} {'red' if n == 7 else None}" for n in range(10) if n != 3}
        assert {record.key: record.value for record in t.read(out)} == expected
        assert asyncio.run(names.get(7)) == "n7"


def test_steps_without_state_get_plain_keys_and_deletes():
    app = fl.App("shop")
    source = app.topic("in", key=fl.avro(int), value=fl.avro(str))
    source.to(app.topic("copy", key=fl.msgpack(int), value=str))
    counts = source.count(name="counts")

    @app.stream(source, to="seen")
    async def see(value: str | None, ctx: fl.Ctx) -> str:
        return f"{ctx.key!r} {value}"

    with app.test() as t:
        t.send(source, "a", key=7)
        t.send(source, None, key=7)
        assert [(r.key, r.value) for r in t.read_raw("copy")] == [(b"\7", b"a"), (b"\7", None)]
        assert [(r.key, r.value) for r in t.read_raw("seen")] == [(b"7", b"7 a"), (b"7", b"7 None")]
        assert asyncio.run(counts.get(7)) == 1


def written(app, schema, datum):
    """A record of another producer."""
    registry = app._registry.get()
    schema_id = registry.register("any", Schema(json.dumps(schema)))
    return head_of(schema_id) + parse(registry.schema(schema_id)).write(datum)


@dataclass
class Visit:
    at: int
    price: float
    page: str = "/"


def test_a_writers_avro_schema_is_fitted_to_the_class():
    millis = {"type": "long", "logicalType": "timestamp-millis"}
    fields = {"more": "string", "price": "int", "at": ["null", millis]}
    schema = {
        "type": "record",
        "name": "a.Other",
        "fields": [{"name": n, "type": t} for n, t in fields.items()],
    }
    app = fl.App("shop", on_error="skip")
    visits = app.topic("visits", value=fl.avro(Visit))
    visits.to("json")
    with app.test() as t:
        good = written(app, schema, {"more": "x", "price": 3, "at": 17})
        for data in b"{}", head_of(99) + good[5:], good[:-1], good + b"\0", good:
            t.send_raw("visits", data)
        assert [record.value for record in t.read("json")] == [Visit(17, 3.0, "/")]


def test_a_schema_that_cannot_be_read_is_not_the_records_fault():
    app = fl.App("shop", on_error="skip")
    app.topic("visits", value=fl.avro(Visit)).to("json")
    with app.test() as t:
        schema_id = app._registry.get().register("any", Schema('"a.type.of.tomorrow"'))
        with pytest.raises(RegistryError, match="cannot be read"):
            t.send_raw("visits", head_of(schema_id))


PAGE = {"name": "page", "type": "string", "default": "other"}
VISIT = {
    "type": "record",
    "name": "Visit",
    "fields": [{"name": "at", "type": "int"}, {"name": "price", "type": "float"}, PAGE],
}


@pytest.mark.parametrize("form", [fl.msgpack, fl.json_schema, partial(fl.avro, schema=VISIT)])
def test_a_default_that_was_filled_in_is_written(form):
    app = fl.App("shop")
    app.topic("in", value=Visit).to(app.topic("out", value=form(Visit)))
    with app.test() as t:
        t.send_raw("in", b'{"at": 1, "price": 0.1}')
        assert b"/" in t.read_raw("out")[0].value


@pytest.mark.parametrize(
    ("order", "reason"),
    [
        (Order(1, at=datetime(2026, 1, 1)), "give it a time zone"),
        (Order(1, Decimal("0.001")), "[Ss]cale"),
        (Order(1, hour=time(1, tzinfo=UTC)), "would be read back"),
        (Order(1, 1.5), "total is the float 1.5, but an Avro decimal needs a Decimal"),
        (Order(1.5), "integer|read back"),
        (Order(2**64), "large|range"),
    ],
)
def test_a_value_that_avro_would_change_is_refused(order, reason):
    app = fl.App("shop")
    app.topic("in", value=int).map(lambda _: order, value=Order).to(
        app.topic("out", value=fl.avro(Order, scale={"total": 2}))
    )
    with app.test() as t, pytest.raises(ProcessingError, match=reason):
        t.send("in", 1)


def test_a_time_in_a_repeated_hour_keeps_its_instant():
    app = fl.App("shop")
    topic = app.topic("times", value=fl.avro(datetime))
    with app.test():
        second = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
        back = topic.value_serde.decode(topic.value_serde.encode(second))
    assert back == datetime(2026, 10, 25, 1, 30, tzinfo=UTC)


@pytest.mark.parametrize("kind", [Order, Event, Model])
def test_derived_avro_schemas_are_valid_for_apaches_library(kind):
    app = fl.App("shop")
    topic = app.topic("in", value=fl.avro(kind))
    with app.test():
        topic.value_serde.encode(next(value for value in VALUES if type(value) is kind))
        assert (
            json.loads(parse(app._registry.get().schema(1)).stored_text())["name"] == kind.__name__
        )


@pytest.mark.parametrize(
    "declare",
    [
        lambda: fl.avro(dict),
        lambda: fl.avro(Order, scale={"totl": 2}),
        lambda: fl.avro(Order, schema='{"type": "nothing"}'),
        lambda: fl.json_schema(Order, schema={"type": 5}),
        lambda: fl.protobuf(Order),
        lambda: fl.debezium(int),
        lambda: fl.debezium_key(["a", "b"], int),
        lambda: fl.App("shop", registry="registry:8081"),
    ],
)
def test_a_mistake_is_reported_when_it_is_declared(declare):
    with pytest.raises(ConfigError):
        declare()


@pytest.mark.parametrize("key", [int, fl.avro(int)])
def test_a_table_goes_on_through_a_schema_change(key):
    def shop(kind):
        app = fl.App("shop")
        return app, app.table("visits", key=key, value=fl.avro(kind))

    older = msgspec.defstruct("Visit", [("at", int), ("price", float)])
    (before, _), (after, visits) = shop(older), shop(Visit)
    with before.test() as t:
        t.send("visits", older(1, 2.0), key=7)
        t.deploy(after)
        t.send("visits", Visit(3, 4.0, "/b"), key=8)
        assert [asyncio.run(visits.get(n)) for n in (7, 8)] == [Visit(1, 2.0), Visit(3, 4.0, "/b")]


def test_tables_of_formatted_keys_have_the_same_results_through_faults():
    app = fl.App("shop")
    visits = app.topic("visits", key=fl.avro(int), value=fl.avro(Visit))
    visits.count(name="counts")
    app.table("names", key=fl.avro(int), value=fl.avro(str))
    inputs = {"visits": [fl.rec(Visit(n, 1.0), key=n % 5) for n in range(30)]}
    inputs["names"] = [fl.rec(None if n % 4 == 0 else f"n{n}", key=n % 5) for n in range(30)]
    fl.testing.check(app, inputs, runs=3)


class Point:
    def __init__(self, x):
        self.x = x


def test_own_functions_serve_a_class_that_json_cannot_hold():
    own = fl.serde(Point, encode=lambda p: b"%d" % p.x, decode=lambda data: Point(int(data)))
    other = fl.serde(Point, encode=lambda p: b"%x" % p.x, decode=lambda data: Point(int(data, 16)))
    app = fl.App("shop")
    points = app.topic("points", value=own)
    points.to(app.topic("hex", value=other))
    latest = points.by(lambda point: "all", name="all").to_table(name="latest")
    with app.test() as t:
        t.send(points, Point(255))
        assert [record.value for record in t.read_raw("hex")] == [b"ff"]
        assert asyncio.run(latest.get("all")).x == 255


def test_protobuf_messages_are_stored_shown_and_told_apart(tmp_path):
    _, module = generated(
        tmp_path,
        formats_item='syntax = "proto3"; message Item { string name = 1; }',
        formats_cart='syntax = "proto3"; package cart; import "formats_item.proto";'
        " message Empty {} message Cart { int32 size = 1; Item item = 2; }",
    )
    app = fl.App("shop")
    carts = app.table("carts", value=fl.protobuf(module.Cart))
    other = app.topic("other", value=fl.protobuf(module.Empty))
    latest = (
        app.topic("in", value=fl.protobuf(module.Cart))
        .by(lambda c: "k", name="k")
        .to_table(name="last")
    )
    cart = module.Cart(item={"name": "pen"})
    with app.test() as t:
        t.send(carts, cart, key="k")
        t.send("in", cart), t.send("in", module.Cart())
        assert asyncio.run(carts.get("k")) == cart
        assert asyncio.run(latest.get("k")) == module.Cart()
        data = app.topics["carts"].value_serde.encode(cart)
        shown = value_field("value", carts._as_node().result_serde, data)
        assert msgspec.json.encode(shown) == b'{"value":{"item":{"name":"pen"},"size":0}}'
        with pytest.raises(ProcessingError, match="a message Empty, not Cart"):
            t.send_raw("in", other.value_serde.encode(module.Empty()))
    with unpack_app(pack_app(app)).test() as t:
        t.send("carts", cart, key="k")
        t.send("in", cart)


def test_tables_of_formatted_topics_join_each_other_and_keep_history():
    app = fl.App("shop")
    orders = app.table("orders", value=fl.avro(Order))
    visits = app.table("visits", key=int, value=fl.avro(Visit))
    rekeyed = app.table("rekeyed", key=fl.avro(int), value=fl.avro(Visit))

    def pages(left, right, **options):
        def page(_, visit: Visit) -> str:
            return visit.page

        return app.join(left, right, **options)(page)

    by_key = pages(visits, rekeyed, name="by-key")
    by_fk = pages(orders, visits, name="by-fk", fk=lambda order: order.customer)
    by_rekeyed_fk = pages(orders, rekeyed, name="rekeyed-fk", fk=lambda order: order.customer)
    pages(app.topic("asked", key=fl.avro(int), value=str), visits, history="1d", to="then")
    counts = visits.by(lambda visit: visit.page, name="by-page").count(name="counts")
    with app.test(partitions=2) as t:
        t.send(visits, Visit(1, 1.0, "/a"), key=7, timestamp=10)
        t.send(visits, Visit(1, 1.0, "/b"), key=7, timestamp=30)
        t.send(rekeyed, Visit(1, 1.0, "/c"), key=7, timestamp=30)
        t.send(orders, Order(7), key="o", timestamp=30)
        t.send("asked", "?", key=7, timestamp=20)
        t.restart(wipe_state=True)
        found = by_key.get(7), by_fk.get("o"), by_rekeyed_fk.get("o"), counts.get("/b")
        assert [asyncio.run(one) for one in found] == ["/c", "/b", "/c", 1]
        assert [record.value for record in t.read("then")] == ["/a"]


def test_a_backfill_and_a_pattern_read_formatted_keys():
    def shop():
        app = fl.App("shop")
        visits = app.topic("visits", key=fl.avro(int), value=fl.avro(Visit))
        visits.to("copy")
        app.topics_matching("in-.*", key=fl.avro(int), value=fl.msgpack(Visit)).to("matched")
        return app, visits

    (before, _), (after, visits) = shop(), shop()
    counts = visits.count(name="counts", backfill=True)
    with before.test() as t:
        t.send("visits", Visit(1, 1.0), key=7)
        t.send("in-1", Visit(1, 1.0), key=8)
        assert [record.key for record in t.read_raw("matched")] == [b"8"]
        t.deploy(after)
        t.send("visits", Visit(1, 1.0), key=7)
        assert asyncio.run(counts.get(7)) == 2


@pytest.mark.parametrize("has_state", [False, True])
def test_a_dead_letter_with_a_formatted_key_is_replayed(has_state):
    app, broken = fl.App("shop", on_error=fl.dlq()), [True]
    visits = app.topic("visits", key=fl.avro(int), value=fl.avro(Visit))

    def plain(visit: Visit, ctx: fl.Ctx) -> str:
        assert not broken
        return f"{ctx.key} {visit.at}"

    def stateful(visit: Visit, ctx: fl.Ctx, state: fl.State[int]) -> str:
        return plain(visit, ctx)

    app.stream(visits, to="out")(stateful if has_state else plain)
    with app.test() as t:
        t.send(visits, Visit(1, 1.0), key=7)
        broken.clear()
        t.replay(*t.dead_letters())
        assert [(record.key, record.value) for record in t.read("out")] == [(7, "7 1")]


def record(name="Row", **fields):
    """A field is its type, or a dict with its type and its default or aliases."""
    own = {
        n: one if isinstance(one, dict) and one.keys() & {"default", "aliases"} else {"type": one}
        for n, one in fields.items()
    }
    return {"type": "record", "name": name, "fields": [{"name": n, **own[n]} for n in own]}


def read_back(form, value, writer=None):
    """With the schema `writer`, the value is another producer's datum."""
    app = fl.App("shop")
    serde = app.topic("in", value=form).value_serde
    with app.test():
        return serde.decode(written(app, writer, value) if writer else serde.encode(value))


MILLIS = {"type": "long", "logicalType": "timestamp-millis"}
CENTS = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
SECOND_DAY = datetime(1970, 1, 2, tzinfo=UTC)


class Counted(pydantic.BaseModel):
    kind: Literal["counted"] = "counted"
    at: int


class Timed(pydantic.BaseModel):
    kind: Literal["timed"] = "timed"
    at: datetime


@pytest.mark.parametrize("at", [SECOND_DAY, datetime(2026, 1, 2, tzinfo=UTC)])
def test_each_record_of_an_avro_union_keeps_its_own_logical_types(at):
    assert read_back(fl.avro(Counted | Timed), Timed(at=at)) == Timed(at=at)


def test_a_field_that_is_read_by_its_alias_can_be_a_plain_number():
    reader = record(at={"type": "long", "aliases": ["then"]})
    assert read_back(fl.avro(Counted, schema=reader), {"then": 5}, record(then=MILLIS)).at == 5


@pytest.mark.parametrize("base", [pydantic.BaseModel, msgspec.Struct])
def test_a_readers_logical_types_apply_to_its_defaults_and_to_plain_values(base):
    class Row(base):
        old: datetime | None
        at: datetime
        totals: list[Decimal]

    reader = record(
        old=["null", MILLIS],
        at={"type": MILLIS, "default": 86_400_000},
        totals={"type": {"type": "array", "items": CENTS}, "default": ["\xff"]},
    )
    found = read_back(fl.avro(Row, schema=reader), {"old": 86_400_000}, record(old="long"))
    assert found == Row(old=SECOND_DAY, at=SECOND_DAY, totals=[Decimal("-0.01")])


class Sparse(msgspec.Struct, omit_defaults=True):
    total: Decimal = Decimal("0.5")


def test_defaults_of_decimals_and_bytes_are_written_as_avro():
    order = msgspec.json.decode(b'{"customer": 1}', type=Order)
    assert read_back(fl.avro(Order), order) == Order(1, id=order.id)
    assert read_back(fl.avro(Sparse | None), Sparse()) == Sparse()


def test_a_struct_that_omits_defaults_does_not_get_those_of_a_given_schema():
    with pytest.raises(ConfigError, match="omit_defaults"):
        fl.avro(Sparse, schema=record(total={"type": CENTS, "default": "\0"}))


def test_an_integer_that_does_not_fit_its_avro_type_is_refused():
    narrow = fl.avro(Visit, schema=VISIT)
    assert read_back(narrow, Visit(2**31 - 1, 1.0)).at == 2**31 - 1
    with pytest.raises(ValueError, match="out of range for int"):
        read_back(narrow, Visit(2**31, 1.0))
    with pytest.raises(ValueError, match="would be read back"):
        read_back(fl.avro(list[float | str]), [2**53 + 1])
    assert read_back(fl.avro(list[float | int]), [2**53 + 1]) == [2**53 + 1]


@dataclass(frozen=True)
class Id:
    id: int


@dataclass(frozen=True)
class ShopId:
    id: int
    shop: str = "main"


class IdModel(pydantic.BaseModel, frozen=True):
    number: int = pydantic.Field(validation_alias="id")


class OpenId(pydantic.BaseModel, frozen=True, extra="allow"):
    id: int


def holder(kind):
    return msgspec.defstruct("Holder", [("ids", tuple[kind, ...] | None)], frozen=True)


def struct(*names, **options):
    return msgspec.defstruct(f"Of{len(names)}", [(n, int) for n in names], frozen=True, **options)


def rows_by_key(form, writer, *keys):
    """Those of a table with keys in `form`, after another producer has written a row for each key."""
    app = fl.App("shop")
    other = app.topic("other", key=writer, value=int)
    app.table("in", key=form, value=int).filter(lambda _: True, name="all").to("out")
    with app.test() as t:
        for number, key in enumerate(keys):
            t.send_raw("in", b"%d" % number, key=other.key_serde.encode(key))
        return {row.key: row.value for row in t.read_raw("out")}


@pytest.mark.parametrize("form", FORMATS)
@pytest.mark.parametrize(
    ("kind", "key"),
    [
        (Id, ShopId(1, "a")),
        (IdModel, ShopId(1, "a")),
        (holder(Id), holder(ShopId)((ShopId(1, "a"),))),
        (
            struct("id", tag="a") | struct("id", "shop", tag="b"),
            struct("id", "shop", tag="a")(1, 2),
        ),
    ],
    ids=["dataclass", "pydantic", "nested", "union"],
)
def test_a_key_with_a_field_that_its_class_lacks_is_refused(form, kind, key):
    with pytest.raises(ProcessingError, match="the key has the field 'shop'"):
        rows_by_key(form(kind), form(type(key)), key)


@pytest.mark.parametrize("form", [fl.json_schema, fl.msgpack])
def test_a_key_that_is_a_longer_array_than_its_struct_is_refused(form):
    short, long = struct("id", array_like=True), struct("id", "shop", array_like=True)
    assert len(rows_by_key(form(short), form(short), short(1), short(2))) == 2
    with pytest.raises(ProcessingError, match="the key has the field 1"):
        rows_by_key(form(short), form(long), long(1, 2))


@pytest.mark.parametrize("form", [fl.json_schema, fl.msgpack])
@pytest.mark.parametrize(
    ("kind", "key"),
    [
        (Id | tuple[int, ...], ShopId(1, "a")),
        (tuple[int, Id], (1, ShopId(1, "a"))),
        (NamedTuple("Pair", [("n", int), ("id", Id)]), (1, ShopId(1, "a"))),
    ],
    ids=["union", "tuple", "named"],
)
def test_a_field_is_missed_in_keys_with_tuples_too(form, kind, key):
    writer = tuple[int, ShopId] if isinstance(key, tuple) else ShopId
    with pytest.raises(ProcessingError, match="the key has the field 'shop'"):
        rows_by_key(form(kind), form(writer), key)


@pytest.mark.parametrize(
    "reader", [record("ShopId", id="long"), record("ShopId", id="long", shop="string")]
)
def test_a_given_avro_schema_drops_no_field_of_a_key(reader):
    with pytest.raises(ProcessingError, match="the key has the field 'shop'"):
        rows_by_key(fl.avro(Id, schema=reader), fl.avro(ShopId), ShopId(1, "a"))


@pytest.mark.parametrize("form", FORMATS)
def test_a_key_is_read_if_its_class_keeps_every_field(form):
    assert len(rows_by_key(form(ShopId), form(Id), Id(1), Id(2))) == 2
    assert len(rows_by_key(form(IdModel), form(Id), Id(1), Id(2))) == 2
    assert len(rows_by_key(form(OpenId), form(ShopId), ShopId(1, "a"), ShopId(1, "b"))) == 2


def test_a_field_of_a_key_is_read_by_its_avro_alias():
    reader = record("Id", number={"type": "long", "aliases": ["id"]})
    assert (
        len(rows_by_key(fl.avro(struct("number"), schema=reader), fl.avro(Id), Id(1), Id(2))) == 2
    )


def test_protobuf_keys_stay_apart_by_fields_that_their_class_lacks(tmp_path):
    old, new = generated(
        tmp_path,
        formats_old='syntax = "proto3"; package old; message Key { int32 id = 1; }',
        formats_new='syntax = "proto3"; package new; message Key { int32 id = 1; string shop = 2; }',
    )
    keys = new.Key(id=1, shop="a"), new.Key(id=1, shop="b")
    assert len(rows_by_key(fl.protobuf(old.Key), fl.protobuf(new.Key), *keys)) == 2


def test_a_nested_protobuf_message_after_a_map_is_not_taken_for_its_neighbour(tmp_path):
    """Confluent's Python serializer numbers them 1 and 2. Its Java serializer may say 0 and 1."""
    [module] = generated(
        tmp_path,
        formats_map='syntax = "proto3"; package maps; message Event { map<string, int32> tags = 1;'
        " message Paid { int32 cents = 1; } message Refunded { int32 cents = 1; } }",
    )
    app, event = fl.App("shop"), module.Event
    paid = app.topic("paid", value=fl.protobuf(event.Paid)).value_serde
    refunded = app.topic("refunded", value=fl.protobuf(event.Refunded)).value_serde
    with app.test():
        data = refunded.encode(event.Refunded(cents=5))
        assert data[5:] == b"\4\0\4\x08\5"
        first, second = (data[:7] + index + data[8:] for index in (b"\0", b"\2"))
        schema, unclear = parse(app._registry.get().schema(1)), "Event.Paid or Event.Refunded"
        for attempt in (
            lambda: paid.decode(second),
            lambda: refunded.decode(second),
            lambda: schema.to_json(second[5:]),
            lambda: paid.encode(event.Paid()),
            lambda: schema.json_encoder("Event.Paid"),
        ):
            with pytest.raises(ValueError, match=unclear):
                attempt()
        assert refunded.decode(data) == event.Refunded(cents=5)
        assert paid.decode(first) == event.Paid(cents=5)
        assert schema.to_json(first[5:]) == b'{"cents":5}'


CREDIT, DEBIT = record("bank.Credit", cents="long"), record("bank.Debit", cents="long")
LONGS = {"type": "map", "values": "long"}


@pytest.mark.parametrize("more", [{}, {"dropped": "null"}], ids=["same schema", "resolved"])
def test_a_dict_keeps_its_branch_of_an_avro_union_or_is_refused(more):
    moves = {"type": "array", "items": ["null", "bank.Credit", "bank.Debit", LONGS, "string"]}
    fields = {"move": [CREDIT, DEBIT], "moves": moves}
    payload = b"\2\x0a" + b"\x0a\4\2\2\2\0\6\2\x0acents\2\0\x08\2x\0"  # Debit; each branch once
    app, form = fl.App("shop"), fl.avro(dict, schema=record(**fields))
    moved = app.topic("in", value=form).filter(lambda _: True).by(lambda _: "k", name="k")
    moved.to_table(name="last").to(app.topic("out", value=form))
    with app.test() as t:
        registry = app._registry.get()
        schema_id = registry.register("any", Schema(json.dumps(record(**fields, **more))))
        t.send_raw("in", head_of(schema_id) + payload)
        assert t.read_raw("out")[0].value[5:] == payload
        parsed = parse(registry.schema(schema_id))
        assert parsed.json_encoder(None)(parsed.to_json(payload)) == payload
    with pytest.raises(ValueError, match=r'may be bank.Credit or bank.Debit.* add "-type"'):
        read_back(form, {"move": {"cents": 5}, "moves": []})


def test_a_dict_that_shows_its_branch_gets_no_further_key():
    fee = record("Fee", cents="long", why={"type": "string", "default": ""})
    for value in {"cents": 1}, {"cents": 1, "why": "late"}:
        assert read_back(fl.avro(dict, schema=[fee, CREDIT]), value) == value


def test_a_tag_that_is_no_avro_symbol_still_chooses_its_branch():
    paid, lost = (msgspec.defstruct(n, [("cents", int)], tag=f"a.{n}") for n in ("Paid", "Lost"))
    app = fl.App("shop")
    serde = app.topic("in", value=fl.avro(paid | lost)).value_serde
    with app.test():
        assert [serde.encode(one(1))[5] for one in (paid, lost)] == [0, 2]


@pytest.mark.parametrize("root", [tuple[Counted, Timed], tuple[Counted | Timed, ...]])
def test_a_root_model_is_written_as_its_root(root):
    kind = pydantic.RootModel[root]
    value = kind((Counted(at=1), Timed(at=SECOND_DAY)))
    assert read_back(fl.avro(kind), value) == value


@pytest.mark.parametrize(
    ("written", "given", "is_guessed"),
    [("long", None, True), (MILLIS, None, False), ("long", record(at=MILLIS), False)],
)
def test_a_unit_that_pydantic_guesses_gives_a_warning(written, given, is_guessed, caplog):
    model = pydantic.create_model("Row", at=(datetime, ...))
    found = read_back(fl.avro(model, schema=given), {"at": 1772600767000}, record(at=written))
    assert found.at.timestamp() == 1772600767
    assert ("pydantic guesses its unit" in caplog.text) == is_guessed
