"""`fl.io.webhook` stores all fields of a body, and the app reads the record as its class says."""

import json
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from typing import NamedTuple, TypedDict

import attrs
import httpx
import msgspec
import pydantic
import pytest

import flowlog as fl
from flowlog.base.ports import free_port
from flowlog.io.reading.decimals import finite_decoder
from flowlog.io.webhook_source.whole_body import with_all_fields
from flowlog.streams.serdes.resolve import serde_for
from tests.waiting import stretched


@dataclass(frozen=True)
class Line:
    sku: str
    count: int = 1


@dataclass
class Order:
    id: int
    lines: list[Line]
    currency: str = "EUR"


class OrderStruct(msgspec.Struct):
    id: int
    lines: list[Line]
    currency: str = "EUR"


@attrs.define
class OrderAttrs:
    id: int
    lines: list[Line]
    currency: str = "EUR"


class LineModel(pydantic.BaseModel):
    sku: str
    count: int = 1


class OrderModel(pydantic.BaseModel):
    id: int
    lines: list[LineModel]
    currency: str = "EUR"


class OrderDict(TypedDict):
    id: int
    lines: list[Line]


SENT = {"id": 7, "lines": [{"sku": "a", "gift": True}, {"sku": "b", "count": 2}], "to": {"zip": 1}}
LINES = [{"sku": "a", "count": 1, "gift": True}, {"sku": "b", "count": 2}]
STORED = SENT | {"lines": LINES, "currency": "EUR"}


def stored(kind, body):
    """The record for a body. The app must read it as it reads the declared fields alone."""
    body = body if isinstance(body, bytes) else json.dumps(body).encode()
    serde = serde_for(kind)
    value = finite_decoder(serde)(body)
    checked = serde.encode(value)
    record = with_all_fields(body, value, serde)
    assert serde.decode(record) == serde.decode(checked)
    return record


@pytest.mark.parametrize("kind", [Order, OrderStruct, OrderAttrs, OrderModel])
def test_undeclared_fields_and_defaults_are_stored_at_each_depth(kind):
    assert json.loads(stored(kind, SENT)) == STORED


def test_a_typed_dict_keeps_undeclared_fields():
    assert json.loads(stored(OrderDict, SENT)) == SENT | {"lines": LINES}


def test_classes_within_dicts_tuples_and_unions_keep_theirs():
    class Pair(NamedTuple):
        first: Line | None
        rest: dict[str, Line]

    line = {"sku": "a", "count": 3, "gift": True}
    assert json.loads(stored(Pair, [line, {"k": line}])) == [line, {"k": line}]


def test_undeclared_values_keep_each_digit_and_character():
    extra = r'"n":0.10000000000000000000001,"big":123456789012345678901234567890,"t":"é\n"'
    record = stored(Line, f'{{"sku":"a","count":12.0,{extra}}}'.encode())
    assert record.decode() == f'{{"sku":"a","count":12,{extra}}}'


def test_a_default_that_differs_each_time_is_stored_once():
    @dataclass
    class Stamped:
        price: Decimal
        at: datetime = field(default_factory=datetime.now)

    record = json.loads(stored(Stamped, {"price": "1.50", "note": "x"}))
    assert (set(record), record["price"]) == ({"price", "at", "note"}, "1.50")


def test_reordered_items_keep_their_own_fields():
    class Sorted(pydantic.BaseModel):
        lines: list[LineModel]

        @pydantic.field_validator("lines")
        @classmethod
        def by_sku(cls, lines):
            return sorted((line for line in lines if line.count), key=lambda line: line.sku)

    lines = [{"sku": "c", "n": 3}, {"sku": "b", "count": 0, "n": 2}, {"sku": "a", "n": 1}]
    record = json.loads(stored(Sorted, {"lines": lines}))
    assert [(line["sku"], line["n"]) for line in record["lines"]] == [("a", 1), ("c", 3)]


def test_what_the_class_hides_stays_hidden():
    class Login(pydantic.BaseModel):
        card: pydantic.SecretStr
        password: str = pydantic.Field("", exclude=True)

    record = json.loads(stored(Login, {"card": "4111", "password": "p", "from": "web"}))
    assert record == {"card": "**********", "from": "web"}


def test_a_field_with_an_alias_is_read_as_the_check_left_it():
    class Named(pydantic.BaseModel):
        name: str = pydantic.Field(validation_alias="userName")

    record = json.loads(stored(Named, {"userName": "ada", "age": 36}))
    assert (record["name"], record["age"]) == ("ada", 36)


def test_a_format_of_its_own_stores_what_it_writes():
    serde = fl.serde(Line, encode=msgspec.json.encode, decode=msgspec.json.Decoder(Line).decode)
    checked = b'{"sku":"a","count":1}'
    assert with_all_fields(b'{"sku":"a","gift":true}', Line("a"), serde) == checked


@pytest.mark.thorough
def test_later_code_reads_a_field_that_the_webhook_did_not_declare(tmp_path):
    app, address = fl.App("hooks"), f"127.0.0.1:{free_port()}"
    orders = app.source("orders", fl.io.webhook("/orders", value=Order, max_bytes=200))
    later = fl.App("later")
    whole = later.topic("orders", value=dict)

    def post(body):
        return httpx.post(f"http://{address}/orders", json=body, timeout=stretched(60)).status_code

    with (
        fl.Broker() as broker,
        app.running(broker.bootstrap, state_dir=str(tmp_path), http=address) as client,
        later.connect(broker.bootstrap) as later_client,
    ):
        assert [post(SENT | {"note": "x" * 90}), post(SENT)] == [413, 204]
        with client.subscribe(orders, start="earliest") as feed:
            assert next(feed).value == Order(7, [Line("a"), Line("b", 2)])
        with later_client.subscribe(whole, start="earliest") as feed:
            assert next(feed).value == STORED
