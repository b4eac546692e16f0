"""Kinds of class, and field types with random values. A new one is one entry."""

import dataclasses
import enum
import os
import time as clock
from contextlib import contextmanager
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar
from unittest.mock import patch
from uuid import UUID

import attrs
import msgspec
import pydantic

T = TypeVar("T")


@contextmanager
def in_tokyo():
    """Local time is not UTC."""
    try:
        with patch.dict(os.environ, TZ="JST-9"):
            clock.tzset()
            yield
    finally:
        clock.tzset()


@dataclasses.dataclass
class Reading(Generic[T]):
    id: int
    x: T


class StructReading(msgspec.Struct, Generic[T]):
    id: int
    x: T


class ModelReading(pydantic.BaseModel, Generic[T]):
    id: int
    x: T


def _fields(hint):
    return [("id", int), ("x", hint)]


CLASSES = {
    "dataclass": lambda hint: dataclasses.make_dataclass("Row", _fields(hint)),
    "renamed Struct": lambda hint: msgspec.defstruct("Row", _fields(hint), rename={"x": "the_x"}),
    "pydantic": lambda hint: pydantic.create_model(
        "Row", __config__={"populate_by_name": True}, id=int, x=(hint, pydantic.Field(alias="theX"))
    ),
    "TypedDict": lambda hint: TypedDict("Row", dict(_fields(hint))),
    "NamedTuple": lambda hint: NamedTuple("Row", _fields(hint)),
    "attrs": lambda hint: attrs.define(type("Row", (), {"__annotations__": dict(_fields(hint))})),
    "generic dataclass": lambda hint: Reading[hint],
    "its subclass": lambda hint: dataclasses.make_dataclass("Row", [], bases=(Reading[hint],)),
    "generic Struct": lambda hint: StructReading[hint],
    "generic pydantic": lambda hint: ModelReading[hint],
}


class Size(enum.IntEnum):
    SMALL = 9
    LARGE = 10


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


@dataclasses.dataclass
class Line:
    price: Decimal
    due: date | None
    ref: UUID


class FieldType(NamedTuple):
    """`column`: its type in a PostgreSQL table that a user has made."""

    hint: Any
    draw: Any
    column: str
    is_ordered: bool = True


def _int(rng, digits=18):
    limit = 10 ** rng.randint(1, digits)
    return rng.randrange(-limit // 2, limit)


def _decimal(rng):
    return Decimal(_int(rng)).scaleb(-rng.randrange(7))


def _text(rng):
    return rng.choice(["007", "1e5", "NA", "2026-01-01", 'a"\\,\n', " é🙂", "null", "[1]"])


def _naive(rng):
    return datetime(1900, 1, 1) + timedelta(microseconds=rng.randrange(10**16))


def _aware(rng):
    return _naive(rng).replace(tzinfo=timezone(timedelta(minutes=rng.randrange(-600, 600, 30))))


def _uuid(rng):
    return UUID(int=rng.getrandbits(128))


def _line(rng):
    return Line(_decimal(rng), rng.choice([None, _naive(rng).date()]), _uuid(rng))


def _some(draw):
    return lambda rng: [draw(rng) for _ in range(rng.randrange(3))]


FIELD_TYPES = {
    "bool": FieldType(bool, lambda rng: rng.random() < 0.5, "boolean"),
    "int": FieldType(int, _int, "numeric(19,0)"),
    "optional": FieldType(int | None, lambda rng: rng.choice([None, _int(rng)]), "bigint", False),
    "NewType": FieldType(NewType("Id", int), _int, "nested_domain"),
    "float": FieldType(
        float, lambda rng: rng.choice([_int(rng) / 7, 1e-9, float("inf")]), "float8"
    ),
    "real": FieldType(float, lambda rng: _int(rng, 5) / 10, "real"),
    "number": FieldType(int | float, lambda rng: _int(rng, 9) + rng.choice([0, 0.5]), "float8"),
    "decimal": FieldType(Decimal, _decimal, "numeric(30,6)"),
    "text": FieldType(str, _text, "varchar(20)"),
    "bytes": FieldType(bytes, lambda rng: _text(rng).encode() + b"\0", "bytea"),
    "uuid": FieldType(UUID, _uuid, "uuid"),
    "date": FieldType(date, lambda rng: _naive(rng).date(), "date"),
    "time": FieldType(time, lambda rng: _naive(rng).time(), "time"),
    "aware": FieldType(datetime, _aware, "timestamptz"),
    "naive": FieldType(datetime, _naive, "timestamp"),
    "duration": FieldType(timedelta, lambda rng: timedelta(0, 0, _int(rng, 15)), "interval"),
    "int enum": FieldType(Size, lambda rng: rng.choice(list(Size)), "smallint"),
    "enum": FieldType(Colour, lambda rng: rng.choice(list(Colour)), "colour"),
    "Literal": FieldType(Literal["red", "blue"], lambda rng: rng.choice(["red", "blue"]), "colour"),
    "ints": FieldType(list[int], _some(_int), "nested_domain[]", False),
    "texts": FieldType(list[str], _some(_text), "text[]", False),
    "decimals": FieldType(list[Decimal], _some(_decimal), "prices", False),
    "set": FieldType(set[int], lambda rng: set(_some(_int)(rng)), "numeric[]", False),
    "tuple": FieldType(tuple[str, int], lambda rng: (_text(rng), _int(rng)), "jsonb", False),
    "map": FieldType(dict[str, Decimal], lambda rng: {_text(rng): _decimal(rng)}, "jsonb", False),
    "class": FieldType(Line | None, lambda rng: rng.choice([None, _line(rng)]), "jsonb", False),
    "classes": FieldType(list[Line], _some(_line), "jsonb[]", False),
}
IN_FILES = FIELD_TYPES | {
    "optional uuid": FieldType(UUID | None, lambda rng: rng.choice([None, _uuid(rng)]), ""),
    "optional text": FieldType(str | None, lambda rng: rng.choice([None, "", _text(rng)]), ""),
    "digits": FieldType(str, lambda rng: str(_int(rng, 5)), ""),
    "instants": FieldType(list[datetime], _some(_aware), ""),
    "durations": FieldType(list[timedelta], _some(FIELD_TYPES["duration"].draw), ""),
}
"""With the types whose spelling in a file is easily mistaken."""
POSTGRES_TYPES = """
CREATE TYPE colour AS ENUM ('blue', 'red'); CREATE DOMAIN prices AS numeric(30,6)[];
CREATE DOMAIN inner_domain AS bigint; CREATE DOMAIN nested_domain AS inner_domain
"""
