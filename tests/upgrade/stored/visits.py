"""An app with each step that has a new layout after 2c315a43. As a script, it follows a table."""

import sys

import flowlog as fl
from flowlog.errors import FlowlogError

app = fl.App("visits", partitions=2)
clicks, views = (app.topic(name, key=str, value=int) for name in ("clicks", "views"))
GRACE = "1m"


def number(click: int) -> int:
    return click


@app.join(clicks, views, within="20s", grace=GRACE, how="left")
def pairs(click: int, view: int | None) -> str:
    return f"{click} {view}"


tables = {
    "sessions": clicks.count(name="sessions", window=fl.session("5s", grace=GRACE), emit="close"),
    "hops": app.table(
        clicks,
        name="hops",
        agg=fl.agg(n=fl.count(), most=fl.max(number)),
        window=fl.hopping("40s", every="4s", grace=GRACE),
        emit="close",
    ),
}
pairs.to("pairs-out")
for name, table in tables.items():
    table.to(f"{name}-out")

if __name__ == "__main__":
    with app.connect(sys.argv[1]) as client:
        for table in tables.values():
            try:
                list(client.changes(table, snapshot=True, timeout="60s"))
            except FlowlogError as error:
                print(error.code)
