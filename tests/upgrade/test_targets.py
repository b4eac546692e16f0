"""What the sinks, formats and file sources of a release have made keeps its types and its meaning.

So does what its `flowlog run` and `flowlog dev` have recorded in a data folder, and about their sinks.
"""

import csv
import json
import os
import shutil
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

from flowlog.base.ports import free_ports
from tests.servers.postgres import PostgresServer
from tests.upgrade import typed_targets
from tests.upgrade.releases import (
    SEVENTH,
    THIRD,
    TREE,
    WAIT_S,
    broker,
    command,
    flowlog,
    since,
    started,
    worker,
)

BOOKS = Path(__file__).parent / "stored" / "books.py"
DATA = "--data", "data"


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


class Project:
    """A folder with a copy of `stored/books.py`, its input files and its data. The targets lie beside it.

    Each file has one transfer, and each transfer gets a row with a fee in three targets.
    """

    def __init__(self, home, release):
        self.home, self.release = home, release
        self.folder, self.targets = home / "project", home / "targets"
        self.env = {
            "BOOKS_FILES": "*.jsonl",
            "BOOKS_FEES": str(self.targets),
            "BOOKS_PARTITIONS": "1",
            "XDG_STATE_HOME": str(home / "state"),
        }

    def add(self, payer):
        transfer = {"payer": payer, "payee": "shop", "cents": 10}
        (self.folder / f"{payer}.jsonl").write_text(json.dumps(transfer) + "\n")

    def flowlog(self, release, *arguments):
        options = {"cwd": self.folder, "env": os.environ | self.env}
        return json.loads(flowlog(release, "-o", "json", *arguments, **options))

    def run(self, *options, release=TREE):
        """The summary of `flowlog run`."""
        return self.flowlog(release, "run", "books.py", *DATA, *options)

    def run_dev(self, release, fees):
        ports = "--port", "0", "--http", f"127.0.0.1:{free_ports(1)[0]}"
        options = {"cwd": self.folder, "env": os.environ | self.env}
        with started(release, "dev", "books.py", *DATA, *ports, **options) as dev:
            dev.wait_until(lambda: self.fees() == fees, "the targets' rows", WAIT_S)
            dev.stop(WAIT_S)

    def fees(self):
        """By target, the payer and the fee of each row; or why a target cannot be read yet."""
        try:
            with (
                closing(sqlite3.connect(self.targets / "books.db")) as database,
                (self.targets / "fees.csv").open() as file,
            ):
                files = map(pq.read_table, self.targets.glob("fees/*.parquet"))
                parquet_rows = [row for table in files for row in table.to_pylist()]
                return {
                    "sql": sorted(database.execute("select payer, cents from fees")),
                    "csv": sorted(
                        (row["payer"], int(row["cents"])) for row in csv.DictReader(file)
                    ),
                    "parquet": sorted((row["payer"], row["cents"]) for row in parquet_rows),
                }
        except (OSError, sqlite3.OperationalError) as error:
            return str(error)

    def debits(self):
        """The rows of a view whose store has states. The tree reads them without the code."""
        entries = self.flowlog(TREE, "state", "scan", "debits", *DATA)
        return {entry["value"]["name"]: entry["value"]["cents"] for entry in entries}


def each_target(**fees):
    return dict.fromkeys(("sql", "csv", "parquet"), sorted(fees.items()))


@pytest.fixture(scope="module", params=since(SEVENTH))
def released(request, tmp_path_factory):
    """A project in which the release's `dev` and `run` have each read a file, and a copy of it."""
    folder = tmp_path_factory.mktemp("released")
    project = Project(folder / "home", request.param)
    project.folder.mkdir(parents=True)
    project.targets.mkdir()
    shutil.copy(BOOKS, project.folder)
    (project.folder / "fee").write_text("1")
    project.add("ada")
    project.run_dev(project.release, each_target(ada=1))
    project.add("bob")
    project.run(release=project.release)
    assert project.fees() == each_target(ada=1, bob=1)
    return project, shutil.copytree(project.home, folder / "copy")


@pytest.fixture
def project(released):
    """That project as the release has left it. It stays in its place, because the records have paths."""
    project, copy = released
    shutil.rmtree(project.home)
    shutil.copytree(copy, project.home)
    return Project(project.home, project.release)


def test_a_data_folder_is_read_and_goes_on_also_after_a_move(project):
    assert project.debits() == {"ada": 10, "bob": 10}
    project.folder = project.folder.rename(project.home / "moved")
    project.add("cy")
    summary = project.run("--keep-state")
    assert (summary["read"], summary["replaced"]) == ({"transfers": 1}, [])
    assert project.fees() == each_target(ada=1, bob=1, cy=1)


def test_an_edit_of_the_code_and_of_a_steps_file_is_noticed(project):
    code = project.folder / "books.py"
    code.write_text(code.read_text().replace("FEE_FACTOR = 1", "FEE_FACTOR = 20"))
    (project.folder / "fee").write_text("3")
    reason = "fee has changed, and flowlog or Python was upgraded, so an edit would not show"
    assert project.run()["recomputed"] == reason
    assert project.fees() == each_target(ada=60, bob=60)


def test_a_file_stays_withdrawn(project):
    (project.folder / "bob.jsonl").unlink()
    project.flowlog(project.release, "source", "resync", "books.py", "transfers", *DATA, "--yes")
    assert project.run()["recomputed"].startswith("the rows of bob.jsonl were withdrawn")
    assert project.fees() == each_target(ada=1)


def test_the_rows_of_a_deleted_data_folder_stop_a_worker_and_a_run_replaces_them(project, tmp_path):
    shutil.rmtree(project.folder / "data")
    with (
        broker(TREE, tmp_path / "data") as server,
        worker(TREE, "books.py", server.bootstrap, project.folder, project.env) as refused,
    ):
        assert refused.process.wait(WAIT_S) != 0
        assert "TARGET_NOT_EMPTY" in refused.log
    (project.folder / "fee").write_text("2")
    project.run("--yes")  # It asks, because the app also reads a topic.
    assert project.fees() == each_target(ada=2, bob=2)
