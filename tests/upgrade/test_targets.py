"""What the sinks, formats and file sources of a release have made keeps its types and its meaning."""

import json
import os
import sqlite3
import subprocess
from contextlib import closing
from decimal import Decimal
from pathlib import Path

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyiceberg.catalog.sql import SqlCatalog

from tests.servers.postgres import PostgresServer
from tests.upgrade import typed_targets
from tests.upgrade.releases import THIRD, TREE, command, since


def run(release, folder, urls, *, times):
    """The input files have their one row so many times."""
    (folder / "in").mkdir(exist_ok=True)
    (folder / "in/a.csv").write_bytes(b"a;b\r\n" + b'"x\r\ny";1,5\r\n\r\n' * times)
    (folder / "in/a.jsonl").write_bytes(b'{"a": 1} \r\n\n' * times)
    maps = pa.array([{"k": {1: 2}}] * times, pa.map_(pa.string(), pa.map_(pa.int8(), pa.int8())))
    at = pa.array([1_000_000_001] * times, pa.timestamp("ns", "Europe/Berlin"))
    others = {"d": [Decimal("9.50")] * times, "b": [b"\xff"] * times, "f": [float("inf")] * times}
    pq.write_table(pa.table({"maps": maps, "at": at, **others}), folder / "in/a.parquet")
    program = [Path(command(release)).with_name("python"), typed_targets.__file__, folder, *urls]
    return json.loads(
        subprocess.check_output(program, cwd=folder, env=os.environ | {"TZ": "JST-9"})
    )


def contents(folder, urls):
    found = []
    for name in typed_targets.ROWS:
        for connection in sqlite3.connect(folder / "shop.db"), *map(psycopg.connect, urls):
            with closing(connection):
                found.append(connection.execute(f'SELECT * FROM "{name}"').fetchall())
        found.append(pq.read_table(max((folder / name).glob("*.parquet"))))
        with SqlCatalog("lake", uri=f"sqlite:///{folder}/catalog.db") as catalog:
            found.append(catalog.load_table(f"shop.{name}").scan().to_arrow())
    return found


@pytest.mark.parametrize("release", since(THIRD))
def test_the_same_row_is_stored_as_the_release_stored_it(release, tmp_path):
    with PostgresServer({"fsync": "off"}) as server:
        urls = [server.url]
        released = run(release, tmp_path, urls, times=1)
        before = contents(tmp_path, urls)
        assert len(released["rows"]) == 3
        assert run(TREE, tmp_path, urls, times=2) == released
        assert contents(tmp_path, urls) == before
        assert len(list(tmp_path.glob("generic/*.parquet"))) == 2
