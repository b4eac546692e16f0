"""The ways into a topic and out of it. A new one is a function, and an entry at the end.

A way in takes a `Trip`, and returns the rows that a step would get. A way out also takes those rows,
and returns the pairs of `id` and `x` that another library reads, in the order of `x` and then `id` as
that library sorts them. A way raises `ConfigError` for a type that it refuses.
"""

import csv
import dataclasses
import enum
import json
import re
import sqlite3
from contextlib import closing
from datetime import timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import duckdb
import msgspec
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq

import flowlog as fl
from flowlog.cli.main import main
from flowlog.client.offsets import OffsetRange
from flowlog.client.topics import NewTopic, create_topic
from flowlog.frames.raw import read_raw
from flowlog.frames.source import Watch
from flowlog.sql.locked import Limits
from flowlog.sql.locked_process import first_rows
from flowlog.streams.serdes.resolve import serde_for
from tests.frames.logs import cluster_of, declare, write
from tests.io.driving import Driver
from tests.io.lake import batch_of, run_of
from tests.schema.cases import FieldType
from tests.sql.asking import asking


@dataclasses.dataclass
class Trip:
    cls: Any
    field: FieldType
    values: list
    folder: Path
    pg: Any = None
    broker: Any = None
    way_in: str = "json"
    topics: dict = dataclasses.field(default_factory=dict)

    @property
    def rows(self):
        return [self.cls(id=at, x=one) for at, one in enumerate(self.values)]

    @property
    def order(self):
        return ["x", "id"] if self.field.is_ordered else ["id"]

    def path(self, suffix=""):
        return self.folder / f"t{uuid4().hex}{suffix}"

    def parsed(self, value):
        """Text, as the field's type. For the types that a target documents as text."""
        if not isinstance(value, str):
            return value
        if self.field.is_ordered:
            return msgspec.convert(value, self.field.hint)
        return msgspec.json.decode(value, type=self.field.hint)


def plain(value):
    """Without classes of the tests."""
    if dataclasses.is_dataclass(value):
        return dataclasses.asdict(value)
    if isinstance(value, list | set):
        return list(map(plain, value))
    return value.value if isinstance(value, enum.Enum) else value


def _through_format(form, trip):
    app = fl.App("shop")
    serde = app.topic("in", value=form(trip.cls)).value_serde
    with app.test():
        return [serde.decode(serde.encode(row)) for row in trip.rows]


def _read(trip, path, **options):
    driver = Driver(fl.io.files(path, value=trip.cls, settle="0s", **options))
    driver.poll()
    driver.stop()
    assert driver.bad_rows == []
    return driver.values


def _from_csv(trip):
    with (path := trip.path(".csv")).open("w", newline="") as file:
        csv.writer(file).writerow(["id", "x"])
        for at, (row, value) in enumerate(zip(trip.rows, trip.values, strict=True)):
            if isinstance(value, bytes):  # as the class's own JSON spells them
                stored = json.loads(serde_for(trip.cls).encode(row))
                value = list(stored.values() if isinstance(stored, dict) else stored)[1]
            is_json = value is not None and not trip.field.is_ordered
            cell = msgspec.json.encode(value).decode() if is_json else plain(value)
            csv.writer(file).writerow([at, cell])
    return _read(trip, path)


def _from_json(form, trip):
    lines = list(map(serde_for(trip.cls).encode, trip.rows))
    text = b"\n".join(lines) if form == "jsonl" else b"[%s]" % b",\n".join(lines)
    (path := trip.path()).write_bytes(text)
    return _read(trip, path, format=form)


def _from_parquet(trip):
    return _read(trip, _parquet_folder(trip, trip.rows) / "*.parquet")


def _from_postgres(trip):
    from tests.io.databases.reader import Reader

    table = _postgres_table(trip, trip.rows, is_own=True)
    with closing(Reader(trip.pg, trip.cls, table=table, slot=table)) as reader:
        reader.copy()
        assert reader.bad_rows == []
        rows = [value for _, value in reader.take(len(trip.values))]
    trip.pg.sql(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active"
    )
    return rows


def _write(sink, trip, rows):
    """Twice, as a table: the second batch replaces a row."""
    pairs = list(enumerate(rows))
    with sink.open(run_of(trip.cls, key_type=int, is_table=True)) as writer:
        writer.write(batch_of(None, pairs))
        writer.write(batch_of(len(pairs), pairs[:1]))


def _parquet_folder(trip, rows):
    with fl.io.parquet(folder := trip.path(), key=()).open(run_of(trip.cls)) as writer:
        writer.write(batch_of(None, [(None, row) for row in rows]))
    return folder


def _arrow_pairs(trip, table):
    column = table["x"].combine_chunks()
    keys = pa.table({"id": table["id"], "x": getattr(column, "storage", column)})
    order = pa.compute.sort_indices(keys, [(name, "ascending") for name in trip.order])
    rows = table.take(order).to_pylist(maps_as_pydicts="strict")
    is_text = not trip.field.is_ordered or trip.field.hint is UUID
    return [(row["id"], trip.parsed(row["x"]) if is_text else row["x"]) for row in rows]


def _to_parquet(trip, rows):
    return _arrow_pairs(trip, pq.read_table(_parquet_folder(trip, rows)))


def _with_durations(trip, pairs):
    is_duration = trip.field.hint is timedelta
    return [(at, timedelta(microseconds=x) if is_duration else x) for at, x in pairs]


def _to_iceberg(trip, rows):
    from pyiceberg.catalog.sql import SqlCatalog

    properties = {"uri": f"sqlite:///{trip.path()}", "warehouse": trip.path().as_uri()}
    _write(fl.io.iceberg("lake", "shop.rows", properties=properties), trip, rows)
    with SqlCatalog("lake", **properties) as catalog:
        table = catalog.load_table("shop.rows").scan().to_arrow()
    return _with_durations(trip, _arrow_pairs(trip, table))


def _to_sqlite(trip, rows):
    _write(fl.io.sql(f"sqlite:///{(path := trip.path())}", table="t"), trip, rows)
    with closing(sqlite3.connect(path)) as connection:
        pairs = connection.execute(
            f"SELECT id, x FROM t ORDER BY {', '.join(trip.order)}"
        ).fetchall()
    return _with_durations(trip, [(at, trip.parsed(x)) for at, x in pairs])


def _postgres_table(trip, rows, *, is_own):
    table = trip.path().name
    if is_own:
        trip.pg.sql(f"CREATE TABLE {table} (id int PRIMARY KEY, x {trip.field.column})")
    _write(fl.io.sql(trip.pg.url, table=table, key="id"), trip, rows)
    return table


def _to_postgres(is_own, trip, rows):
    table = _postgres_table(trip, rows, is_own=is_own)
    order = 'x COLLATE "C", id' if trip.field.hint is str else ", ".join(trip.order)
    if trip.field.is_ordered:
        return trip.pg.sql(f"SELECT id, x FROM {table} ORDER BY {order}")
    pairs = trip.pg.sql(f"SELECT id, to_json(x)::text FROM {table} ORDER BY id")
    return [(at, trip.parsed(x)) for at, x in pairs]


def _to_frames(trip, rows):
    """Through a step on frames, and then `to_arrow`."""
    app = fl.App("shop")
    source, out = (app.topic(name, value=trip.cls) for name in ("in", "out"))

    @app.stream(source, to=out)
    def copy(frame: pl.DataFrame) -> pl.DataFrame:
        return frame

    with app.test() as t, app.connect() as client:
        with t.backlog():
            for row in rows:
                t.send_raw("in", source.value_serde.encode(row))
        return _arrow_pairs(trip, client.to_arrow(out))


def _topic(trip, rows):
    """A topic with the rows and their published type, in the format of the way in; and the name of `x`."""
    if trip.way_in not in trip.topics:
        cluster, name = cluster_of(trip.broker), trip.path().name
        create_topic(cluster, NewTopic(name, 1))
        serde = declare(
            cluster, name, value=FORMATS.get(trip.way_in, FORMATS["json"])(trip.cls)
        ).value_serde
        write(trip.broker, name, map(serde.encode, rows))
        trip.topics[trip.way_in] = name, serde.data_type().fields[1].stored_name
    return trip.topics[trip.way_in]


def _query(trip, rows):
    topic, x = _topic(trip, rows)
    return f"select id, {x} as x from {topic} order by {', '.join(trip.order)}"


def _written_by(trip, suffix, *command):
    path = trip.path(suffix)
    assert main(["-b", trip.broker.bootstrap, *command, str(path)]) == 0
    return path


def _with_tuples(trip, pairs):
    """A tuple of several types is a list of text, with a warning."""
    is_tuple = trip.field.hint == tuple[str, int]
    return [(at, (x[0], int(x[1])) if is_tuple else x) for at, x in pairs]


def _sql_table(trip, rows):
    return pq.read_table(_written_by(trip, ".parquet", "sql", _query(trip, rows), "--file"))


def _to_sql(trip, rows):
    """`export` must write the same table."""
    queried, (topic, _) = _sql_table(trip, rows), _topic(trip, rows)
    exported = pq.read_table(_written_by(trip, ".parquet", "export", topic, "--values-only"))
    assert exported.rename_columns(["id", "x"]).equals(queried.sort_by("id"))
    return _with_tuples(trip, [row.values() for row in queried.to_pylist(maps_as_pydicts="strict")])


def _to_text_export(form, trip, rows):
    """The files source reads it back. A number must be one in JSON too."""
    topic, x = _topic(trip, rows)
    path = _written_by(
        trip, f".{form}", "export", topic, "--values-only", *["--keep-formulas"] * (form == "csv")
    )
    if form == "jsonl" and trip.field.hint is Decimal:
        assert f'"{x}":"' not in path.read_text()
    cls = msgspec.defstruct("Row", [("id", int), ("x", trip.field.hint)], rename={"x": x})
    has_spellings = trip.field.hint in (bytes, timedelta)
    if has_spellings and hasattr(trip.cls, "model_fields") and "json" in trip.way_in:
        cls = trip.cls  # The file has pydantic's spelling, as the topic does.
    if form == "jsonl" and trip.field.hint is float and trip.way_in != "json":
        path.write_text(re.sub('"(-?Infinity)"', r"\1", path.read_text()))  # documented as strings
    found = _read(dataclasses.replace(trip, cls=cls), path)
    found.sort(key=lambda one: [plain(getattr(one, name)) for name in trip.order])
    return [(one.id, one.x) for one in found]


def loaded_back(command, form, trip):
    """What an app reads after the rows were written to a file, and `produce` has loaded that."""
    trip.way_in, cluster, copy = "json", cluster_of(trip.broker), trip.path().name
    topic, x = _topic(trip, trip.rows)
    words = (
        [topic, "--values-only"]
        if command == "export"
        else [f"select id, {x} from {topic}", "--file"]
    )
    path = _written_by(trip, f".{form}", command, *words)
    create_topic(cluster, NewTopic(copy, 1))
    serde = declare(cluster, copy, app="copy", value=trip.cls).value_serde
    options = ["--format", "csv"] * (form == "csv")
    assert main(["-b", trip.broker.bootstrap, "produce", copy, str(path), *options]) == 0
    batches = read_raw(cluster, copy, {0: OffsetRange(0, len(trip.values))}, Watch())
    return [serde.decode(one) for raw in batches for one in raw["value"].to_pylist()]


def _to_console(trip, rows):
    """Its query page gets text and the name of a type, from which DuckDB makes the values again."""
    with asking(cluster_of(trip.broker), is_locked=True) as ask:
        [found] = first_rows(lambda _: ask.session, _query(trip, rows), Limits(), None)
    texts, kind = [x for _, x in found.rows], found.columns[1][1]
    result = duckdb.sql(f"select unnest(?::varchar[])::{kind}", params=[texts])
    values = (
        result.to_arrow_table()[0].to_pylist()
        if "ZONE" in kind
        else [x for (x,) in result.fetchall()]
    )
    return _with_tuples(trip, zip([int(at) for at, _ in found.rows], values, strict=True))


FORMATS = {
    "json": lambda cls: cls,
    "avro": fl.avro,
    "json_schema": fl.json_schema,
    "msgpack": fl.msgpack,
}
THROUGH_A_BROKER = {
    "sql and export": _to_sql,
    "export csv": partial(_to_text_export, "csv"),
    "export jsonl": partial(_to_text_export, "jsonl"),
    "console": _to_console,
}
WAYS_IN = {
    **{name: partial(_through_format, form) for name, form in FORMATS.items()},
    "csv": _from_csv,
    "json lines": partial(_from_json, "jsonl"),
    "json array": partial(_from_json, "json"),
    "parquet": _from_parquet,
    "postgres": _from_postgres,
}
WAYS_OUT = {
    "parquet": _to_parquet,
    "iceberg": _to_iceberg,
    "sqlite": _to_sqlite,
    "frames": _to_frames,
    **THROUGH_A_BROKER,
    "postgres": partial(_to_postgres, False),
    "postgres, own table": partial(_to_postgres, True),
}
