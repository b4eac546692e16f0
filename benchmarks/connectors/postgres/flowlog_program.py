"""`JOB BOOTSTRAP URL NAME`: NAME is that of the table, and of the app."""

from __future__ import annotations

import sys

import msgspec

import flowlog as fl


class Sale(msgspec.Struct):
    id: int
    shop: str
    cents: int
    weight: float
    note: str


def main(job: str, bootstrap: str, url: str, name: str) -> None:
    app = fl.App(name)
    if job == "source":
        app.source(f"{name}.public.{name}", fl.io.postgres(url, table=name, value=Sale))
    else:
        sales = app.topic("sales", key=int, value=Sale)
        rows = app.table(sales) if job == "upsert" else sales
        rows.to(fl.io.sql(url, table=name, key="id"))
    app.run(bootstrap)


if __name__ == "__main__":
    main(*sys.argv[1:])
