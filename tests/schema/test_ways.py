"""Kinds of class, by field types, by ways in, by ways out: each value arrives equal and sorts the same."""

import random
from datetime import UTC, datetime
from itertools import cycle, product
from uuid import UUID

import msgspec
import pyarrow.parquet as pq
import pytest

from flowlog.errors import ConfigError
from tests.schema.cases import CLASSES, FIELD_TYPES, IN_FILES, POSTGRES_TYPES, in_tokyo
from tests.schema.ways import (
    FORMATS,
    THROUGH_A_BROKER,
    WAYS_IN,
    WAYS_OUT,
    Trip,
    _topic,
    _written_by,
    loaded_back,
    plain,
)

pytestmark = pytest.mark.thorough

REFUSED = {
    ("avro", "duration"): (ConfigError, "has no Avro type"),
    ("avro", "NamedTuple"): (ConfigError, "has no Avro type"),
    # These declarations allow other values, so only the value can be refused.
    ("avro", "naive"): (ValueError, "give it a time zone"),
    ("json_schema", "float"): (msgspec.DecodeError, "malformed"),
}
"""By the way in, and the kind of class or the field type."""
SORTED_AS_TEXT = {("sqlite", "decimal")}
"""SQLite has no type that both keeps all digits and sorts as a number."""
HARD_TO_SPELL = {"duration", "instants", "optional uuid", "optional text"}
NOT_LOADED_BACK = {
    "float": {"sql jsonl"},
    "duration": {"sql jsonl"},
    "durations": {"sql csv", "sql jsonl"},
    "bytes": {"sql csv", "sql jsonl"},
}
"""SQL writes an infinity as a string, an interval as 00:01:30, and bytes as escaped text."""


def comparable(value, is_set=False):
    """A time without a zone is equal to the same clock reading in UTC."""
    value = msgspec.structs.asdict(value) if isinstance(value, msgspec.Struct) else plain(value)
    if isinstance(value, dict):
        return {name: comparable(one) for name, one in value.items()}
    if isinstance(value, list):
        return (sorted if is_set else list)(map(comparable, value))
    if isinstance(value, datetime) and value.tzinfo is None:
        return value.replace(tzinfo=UTC)
    return str(value) if isinstance(value, UUID) else value


@in_tokyo()
def check(kind, name, routes, folder, pg=None, broker=None):
    field, rng = FIELD_TYPES[name], random.Random(f"{kind} {name}")
    values = [field.draw(rng) for _ in range(12)] + [float("-inf")] * (name == "float")
    trip, arrived = Trip(CLASSES[kind](field.hint), field, values, folder, pg, broker), {}
    expected = [(at, comparable(one, name == "set")) for at, one in enumerate(values)]
    in_order = sorted(expected, key=lambda pair: pair[::-1]) if field.is_ordered else expected
    for way_in, way_out in routes:
        if refusal := REFUSED.get((way_in, kind)) or REFUSED.get((way_in, name)):
            with pytest.raises(refusal[0], match=refusal[1]):
                WAYS_IN[way_in](trip)
            way_in = "json"
        if way_in not in arrived:
            arrived[way_in] = WAYS_IN[way_in](trip)
            # The sink that has written this file gave its plain datetimes a zone.
            assert arrived[way_in] == trip.rows or (way_in, name) == ("parquet", "naive"), way_in
        trip.way_in = way_in
        pairs = WAYS_OUT[way_out](trip, arrived[way_in])
        found = [(at, comparable(one, name == "set")) for at, one in pairs]
        assert sorted(found) == expected, (way_in, way_out)
        assert found == in_order or (way_out, name) in SORTED_AS_TEXT, (way_in, way_out)


def local(ways):
    return [
        name for name in ways if not name.startswith(("postgres", "iceberg", *THROUGH_A_BROKER))
    ]


EACH_TYPE = list(zip(cycle(CLASSES), FIELD_TYPES))


@pytest.mark.parametrize(("kind", "name"), EACH_TYPE)
def test_each_type_takes_each_local_way(kind, name, tmp_path):
    ins, outs = local(WAYS_IN), local(WAYS_OUT)
    routes = [(ins[at % len(ins)], outs[at % len(outs)]) for at in range(max(len(ins), len(outs)))]
    check(kind, name, routes, tmp_path)


@pytest.mark.parametrize(("kind", "name"), EACH_TYPE)
def test_each_type_reaches_iceberg(kind, name, tmp_path):
    check(kind, name, [("json", "iceberg")], tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "name"), EACH_TYPE)
def test_each_type_reaches_sql_exports_and_the_console(kind, name, tmp_path, broker):
    routes = [
        *product(["json"], THROUGH_A_BROKER),
        (random.Random(name).choice([*FORMATS][1:]), "sql and export"),
    ]
    check(kind, name, routes, tmp_path, broker=broker)


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        pytest.param(
            kind, name, marks=pytest.mark.thorough if name in HARD_TO_SPELL else pytest.mark.slow
        )
        for kind, name in zip(cycle(["dataclass", "renamed Struct", "pydantic"]), IN_FILES)
    ],
)
def test_each_type_loads_back_from_our_own_files(kind, name, tmp_path, broker):
    field, rng = IN_FILES[name], random.Random(name)
    values = [field.draw(rng) for _ in range(12)]
    trip = Trip(CLASSES[kind](field.hint), field, values, tmp_path, broker=broker)
    refused = set()
    # `sql` and `export` write the same Parquet.
    for way in [*product(["export", "sql"], ["csv", "jsonl"]), ("export", "parquet")]:
        try:
            assert loaded_back(*way, trip) == trip.rows, way
        except msgspec.DecodeError, ValueError:
            refused.add(" ".join(way))
    assert refused == NOT_LOADED_BACK.get(name, set())


@pytest.mark.servers
@pytest.mark.parametrize(("kind", "name"), EACH_TYPE)
def test_each_type_is_copied_within_postgres(kind, name, tmp_path, pg):
    pg.sql(POSTGRES_TYPES)
    check(kind, name, product(["postgres"], ["postgres", "postgres, own table"]), tmp_path, pg)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "name"), list(product(CLASSES, FIELD_TYPES)))
def test_every_combination(kind, name, tmp_path, pg):
    pg.sql(POSTGRES_TYPES)
    check(kind, name, product(WAYS_IN, sorted(WAYS_OUT.keys() - THROUGH_A_BROKER)), tmp_path, pg)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "name"), list(product(CLASSES, FIELD_TYPES)))
def test_every_combination_through_a_broker(kind, name, tmp_path, broker):
    """The other ways in give the same topic as JSON does."""
    is_list = kind == "NamedTuple" and name in ("int", "optional", "NewType", "int enum")
    formats = [one for one in FORMATS if not (is_list and one == "json_schema")]
    check(kind, name, product(formats, THROUGH_A_BROKER), tmp_path, broker=broker)


@pytest.mark.slow
def test_a_json_schema_of_a_named_tuple_of_one_type_gives_a_list(tmp_path, broker):
    """The schema declares a list. Queries that were written for 0.2.0 name its column."""
    field = FIELD_TYPES["int"]
    trip = Trip(CLASSES["NamedTuple"](int), field, [7, 8], tmp_path, None, broker)
    trip.way_in = "json_schema"
    topic, _ = _topic(trip, trip.rows)
    path = _written_by(trip, ".parquet", "sql", f"select value from {topic}", "--file")
    assert pq.read_table(path)["value"].to_pylist() == [[0, 7], [1, 8]]
