"""An app with what the third release adds: connectors, schemas and dead letters.

Numbers come from several sources, and go to several targets. DEPOT_DATABASE adds a source and a sink of
PostgreSQL, and DEPOT_TEXT_FILES the sinks that need 0.4.0.
"""

import os
import time
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import flowlog as fl

HOME, DATABASE = Path.cwd(), os.environ.get("DEPOT_DATABASE")
CATALOG = {"uri": f"sqlite:///{HOME}/catalog.db", "warehouse": f"file://{HOME}/warehouse"}


@dataclass
class Parcel:
    id: int
    origin: str


@dataclass
class Delivery:
    number: int
    origin: str
    price: Decimal
    at: datetime


app = fl.App("depot", partitions=2, on_error=fl.dlq())
parcels = app.topic("parcels", value=fl.avro(Parcel))


@app.source("counter")
def counter(position: int | None) -> Iterator[tuple[Parcel, int]]:
    number = position or 0
    while True:
        while (HOME / f"counter-{number + 1}").exists():
            number += 1
            yield Parcel(number, "function"), number
        time.sleep(0.1)


def keyed(parcel: Parcel) -> fl.Rec[str, Parcel]:
    return fl.rec(parcel, key=parcel.origin)


sources = [
    counter,
    app.source("files", fl.io.files(HOME / "*.csv", value=Parcel, settle="100ms")),
    app.source("log-lines", fl.io.tail(HOME / "parcels.log", value=Parcel)),
]
if DATABASE:
    sources.append(app.source("rows", fl.io.postgres(DATABASE, table="parcels", value=Parcel)))
for place, source in enumerate(sources):
    app.stream(source, name=f"keyed-{place}", to=parcels)(keyed)


@app.stream(parcels)
def deliveries(parcel: Parcel) -> Delivery:
    if parcel.id == 2 and not (HOME / "repaired").exists():
        raise ValueError("the second parcel is damaged")
    at = datetime(2026, 1, parcel.id, tzinfo=UTC)
    return Delivery(parcel.id, parcel.origin, Decimal(parcel.id) / 4, at)


totals = app.table(deliveries, name="totals", agg=fl.agg(total=fl.sum("number")))

deliveries.to(fl.io.parquet(HOME / "archive", max_age="200ms", key=()))
deliveries.to(fl.io.iceberg("lake", "depot.rows", properties=CATALOG, max_age="200ms", key=()))
totals.to(fl.io.sql(f"sqlite:///{HOME}/totals.db", table="totals", key="origin"))
if DATABASE:
    deliveries.to(fl.io.sql(DATABASE, table="deliveries", key=()))
if os.environ.get("DEPOT_TEXT_FILES"):
    deliveries.to(fl.io.csv(HOME / "out" / "deliveries.csv", key=()))
    deliveries.to(fl.io.jsonl(HOME / "out" / "deliveries.jsonl", key=()))
