"""An app with a source, a sink of a stream, and sinks of a table, a gathered view and a partitioned one."""

import os

import msgspec

import flowlog as fl

FOLDER = os.environ["DEPOT_FOLDER"]


class Parcel(msgspec.Struct):
    city: str


app = fl.App("depot")
parcels = app.source("parcels", fl.io.webhook("/hooks/parcels", value=Parcel))


@app.stream(parcels)
def label(parcel: Parcel) -> Parcel:
    return parcel


@app.table(label, by=lambda parcel: parcel.city)
def per_city(count: int, parcel: Parcel) -> int:
    return count + 1


label.to(fl.io.sql(f"sqlite:///{FOLDER}/labels.db", table="labels", key=()))
per_city.to(fl.io.sql(f"sqlite:///{FOLDER}/cities.db", table="cities", key="city"))

counts = "select city, count(*) as size from parcels group by all"
cities = f"select size, count(*) as cities from ({counts}) group by all"
sizes = app.view("sizes", cities)
app.view("spread", cities, partitioned=True).to(
    fl.io.sql(f"sqlite:///{FOLDER}/spread.db", table="spread")
)
sizes.to(fl.io.sql(f"sqlite:///{FOLDER}/sizes.db", table="sizes"))
