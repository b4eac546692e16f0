"""Writes to targets, reads files and derives schemas, with whichever release runs it.

    python typed_targets.py FOLDER [POSTGRES_URL]

It writes the same row at each run, goes on from the positions of the last run, and prints JSON.
"""

import enum
import json
import sys
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Final, Generic, Literal, NewType, NotRequired, TypedDict, TypeVar
from uuid import UUID, uuid4

import msgspec
import pydantic

import flowlog as fl

T = TypeVar("T")
U = TypeVar("U")
NOON = datetime(2026, 1, 1, 12)


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


@dataclass
class Line:
    price: Decimal = Decimal("0.5")
    due: date | None = None
    parts: "list[Line]" = field(default_factory=list)


@dataclass
class Reading(Generic[T, U]):
    number: T
    name: U
    took: timedelta = timedelta(seconds=5)
    either: int | float = 1
    fixed: Final[str] = "a"
    at: datetime = NOON
    line: Line = field(default_factory=Line)
    tags: dict[str, int] = field(default_factory=dict)
    anything: Any = "text"
    colour: Colour = Colour.RED


class Named(msgspec.Struct, Generic[T], rename="upper"):
    name: T


class Priced(pydantic.BaseModel):
    total: Decimal = pydantic.Field(Decimal("1.5"), alias="Total", max_digits=9, decimal_places=2)
    at: pydantic.NaiveDatetime = NOON
    lines: list[Line] = [Line()]
    ref: UUID = UUID(int=1)


class Paid(msgspec.Struct, tag=True, rename="camel"):
    paid_at: Annotated[datetime, msgspec.Meta(tz=False)] | None = None


class Lost(msgspec.Struct, tag="a.lost"):
    sizes: frozenset[int] = frozenset({2, 1})


class Sparse(TypedDict):
    id: NewType("Id", int)
    note: NotRequired[str]


@dataclass
class Count(Reading[int, str]):
    pass


def result_type():
    app = fl.App("shop")
    results = fl.agg(sum=fl.sum("number"), mean=fl.mean("either"), all=fl.collect("number"))
    table = app.table(app.topic("in", value=Count), agg=results, name="results")
    return table._as_node().value_serde.row_type


ROWS = {
    "results": (str, "k", result_type(), {"sum": 9, "mean": 1.5, "all": [9]}),
    "generic": (datetime, NOON, Reading[int, str], Reading(9, "a")),
    "struct": (tuple[timedelta, tuple[int, ...]], (timedelta(1), (1,)), Named[str], Named("a")),
    "model": (str, "k", Priced, Priced()),
    "plain": (int, 1, list[int], [1]),
}
DEFAULTS = [
    *((str | None, "a"), (int | str | None, "a"), (None | float, 1), (bytes, b"\xff")),
    *((Literal["b", "a"], "a"), (Colour | None, Colour.BLUE), (Decimal | None, Decimal("-1.5"))),
    *((datetime, NOON.replace(tzinfo=UTC)), (time, time(1)), (tuple[date, ...], (NOON.date(),))),
    (UUID, field(default_factory=uuid4)),
    (Line | None, field(default_factory=Line)),
    (dict[int, Colour], field(default_factory=dict)),
]
Defaults = make_dataclass("Defaults", [(f"f{at}", *one) for at, one in enumerate(DEFAULTS)])
SCHEMAS = {
    Defaults: Defaults(),
    Priced: Priced(),
    Paid | Lost: Paid(),
    Sparse: {"id": 1, "note": ""},
}


def write(folder, urls):
    lake = {"uri": f"sqlite:///{folder}/catalog.db", "warehouse": (folder / "lake").as_uri()}
    for name, (key_type, key, value_type, value) in ROWS.items():
        types = {"key_type": key_type, "value_type": value_type}
        run = fl.io.SinkRun(id="a", topic="t", partitions=[0], is_table=True, **types)
        for sink in (
            *(fl.io.sql(url, table=name) for url in (f"sqlite:///{folder}/shop.db", *urls)),
            fl.io.parquet(folder / name),
            fl.io.iceberg("lake", f"shop.{name}", properties=lake),
        ):
            with sink.open(run) as writer:
                stored, row = writer.stored_offsets().get(0), fl.io.SinkRow(key, value, 0, 0, ())
                writer.write(fl.io.SinkBatch(0, [row], stored, (stored or 0) + 1))


def schemas():
    for kind, value in SCHEMAS.items():
        for form in fl.avro, fl.json_schema:
            app = fl.App("shop")
            serde = app.topic("t", value=form(kind)).value_serde
            with app.test():
                serde.encode(value)
                yield app._registry.get().schema(1).text


def new_rows(folder):
    stored, waits = folder / "positions.json", []
    positions = json.loads(stored.read_text()) if stored.exists() else {}
    run = fl.io.SourceRun(app="a", name="s", positions=dict(positions), wait=waits.append)
    for chunk in fl.io.files(folder / "in", value=dict, settle="0s").read(run):
        yield from chunk.records
        positions |= chunk.positions
        if waits:
            break
    stored.write_text(json.dumps(positions))


if __name__ == "__main__":
    write(Path(sys.argv[1]), sys.argv[2:])
    print(json.dumps({"schemas": list(schemas()), "rows": list(new_rows(Path(sys.argv[1])))}))
