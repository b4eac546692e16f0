"""The part of an archive in which `stored/typed_targets.py` has written rows of many types."""

import os
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq

from tests.upgrade.golden.databases import dump, new_database
from tests.upgrade.releases import python

ZONE = "JST-9"


def write_inputs(folder, *, times):
    """The input files have their one row so many times."""
    (folder / "in").mkdir(exist_ok=True)
    (folder / "in/a.csv").write_bytes(b"a;b\r\n" + b'"x\r\ny";1,5\r\n\r\n' * times)
    (folder / "in/a.jsonl").write_bytes(b'{"a": 1} \r\n\n' * times)
    maps = pa.array([{"k": {1: 2}}] * times, pa.map_(pa.string(), pa.map_(pa.int8(), pa.int8())))
    at = pa.array([1_000_000_001] * times, pa.timestamp("ns", "Europe/Berlin"))
    others = {"d": [Decimal("9.50")] * times, "b": [b"\xff"] * times, "f": [float("inf")] * times}
    pq.write_table(pa.table({"maps": maps, "at": at, **others}), folder / "in/a.parquet")


def make(archive, home):
    write_inputs(home, times=1)
    with new_database() as database:
        line = home / "code" / "typed_targets.py", home, database.url
        printed = python(archive.first, *line, cwd=home, env=os.environ | {"TZ": ZONE})
        dump(database, home)
    (home / "printed.json").write_text(printed)
