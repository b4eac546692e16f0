"""What the sinks, formats and file sources of each release have made keeps its types and its meaning."""

import json
import runpy
import sqlite3
import sys
import time
from contextlib import ExitStack, closing

import psycopg
import pyarrow.parquet as pq
import pytest
from pyiceberg.catalog.sql import SqlCatalog

import flowlog as fl
from tests.io.driving import Driver
from tests.upgrade.golden.apps import stories
from tests.upgrade.golden.archive import archives
from tests.upgrade.golden.databases import loaded_dump
from tests.upgrade.golden.postgres import APPS, PostgresSite
from tests.upgrade.golden.site import for_each
from tests.upgrade.golden.tails import positions_on_this_disk
from tests.upgrade.golden.targets import ZONE, write_inputs
from tests.upgrade.releases import THIRD
from tests.upgrade.stored.typed_targets import ROWS


@pytest.fixture
def other_zone():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", ZONE)
        time.tzset()
        yield
    time.tzset()


def contents(folder, urls):
    found = []
    for name in ROWS:
        for connection in sqlite3.connect(folder / "shop.db"), *map(psycopg.connect, urls):
            with closing(connection):
                found.append(connection.execute(f'SELECT * FROM "{name}"').fetchall())
        found.append(pq.read_table(max((folder / name).glob("*.parquet"))))
        with SqlCatalog("lake", uri=f"sqlite:///{folder}/catalog.db") as catalog:
            found.append(catalog.load_table(f"shop.{name}").scan().to_arrow())
    return found


@pytest.mark.usefixtures("other_zone")
@pytest.mark.parametrize(
    "has_postgres",
    [
        pytest.param(False, marks=pytest.mark.thorough, id="files"),
        pytest.param(True, marks=pytest.mark.servers, id="postgres"),
    ],
)
@archives(THIRD)
def test_the_same_row_is_stored_as_the_release_stored_it(
    archive, has_postgres, monkeypatch, capsys
):
    with archive.unpacked("targets") as home, ExitStack() as stack:
        urls = [stack.enter_context(loaded_dump(home)).url] if has_postgres else []
        before, printed = contents(home, urls), json.loads((home / "printed.json").read_text())
        assert len(printed["rows"]) == 3
        write_inputs(home, times=2)
        monkeypatch.setattr(sys, "argv", ["", str(home), *urls])
        runpy.run_path(str(home / "code" / "typed_targets.py"), run_name="__main__")
        assert json.loads(capsys.readouterr().out) == printed
        assert contents(home, urls) == before
        assert len(list(home.glob("generic/*.parquet"))) == 2


@pytest.mark.servers
@pytest.mark.matrix
@archives(THIRD, with_not_begun=True)
def test_sinks_go_on_in_a_loaded_dump_and_sources_after_a_resync(archive):
    with archive.unpacked("postgres") as home, loaded_dump(home) as database:
        site = PostgresSite(archive, home, database)
        with site.broker():
            for_each(stories(site, APPS), "go_on")


@pytest.mark.thorough
@archives(THIRD)
def test_tail_loses_and_doubles_no_line_of_rotated_logs(archive):
    with archive.unpacked("tails") as home:
        reader = Driver(fl.io.tail(home / "app-logs" / "*.log"))
        reader.positions = positions_on_this_disk(home)
        unread = json.loads((home / "unread.json").read_text())
        assert sorted(reader.poll()) == sorted(unread)
        reader.stop()
        for path in home.glob("app-logs/*.log"):
            unread.append(f"more of {path.name}")
            with path.open("a") as log:
                print(unread[-1], file=log)
        assert sorted(reader.poll()) == sorted(unread)
        reader.stop()
