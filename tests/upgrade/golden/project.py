"""The part of an archive with a data folder of `flowlog run` and `flowlog dev`, and their records of sinks."""

import csv
import json
import os
import shutil
import sqlite3
from contextlib import closing

import pyarrow.parquet as pq

from flowlog.base.ports import free_ports
from tests.upgrade.golden.stories.books import balances, sink_rows
from tests.upgrade.releases import SEVENTH, SIXTH, TREE, WAIT_S, flowlog, started

DATA = "--data", "data"


class Project:
    """A folder with a copy of `stored/books.py`, its input files and its data. The targets lie beside it.

    Each file has one transfer. From 0.5.0 on, each transfer gets a row with a fee in three targets.
    """

    def __init__(self, archive, home, release=TREE):
        self.home, self.release, self.has_fees = home, release, archive.is_since(SEVENTH)
        self.folder, self.targets = home / "project", home / "targets"
        self.env = os.environ | {
            "BOOKS_FILES": "*.jsonl",
            "BOOKS_FEES": str(self.targets) * self.has_fees,
            "BOOKS_DATABASE": str(self.targets / "balances.db") * (not self.has_fees),
            "BOOKS_PARTITIONS": "1" if self.has_fees else "2",
            "XDG_STATE_HOME": str(home / "state"),
        }
        for folder in self.folder, self.targets:
            folder.mkdir(exist_ok=True)
        shutil.copy(home / "code" / "books.py", self.folder)

    def add(self, payer, cents=10):
        transfer = {"payer": payer, "payee": "shop", "cents": cents}
        (self.folder / f"{payer}.jsonl").write_text(json.dumps(transfer) + "\n")

    def flowlog(self, *arguments):
        line = "-o", "json", *arguments, *DATA
        return json.loads(flowlog(self.release, *line, cwd=self.folder, env=self.env))

    def run(self, *options):
        """The summary of `flowlog run`."""
        return self.flowlog("run", "books.py", *options)

    def run_dev(self, is_done, *options):
        ports = "--port", "0", "--http", f"127.0.0.1:{free_ports(1)[0]}"
        line = "dev", "books.py", *DATA, *ports, *options
        with started(self.release, *line, cwd=self.folder, env=self.env) as dev:
            dev.wait_until(is_done, "the targets' rows", WAIT_S)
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

    def expected_balances(self):
        return balances(json.loads(path.read_text()) for path in self.folder.glob("*.jsonl"))

    def has_right_sink(self):
        return sink_rows(self.targets / "balances.db") == self.expected_balances()

    def rows(self, view):
        """They are read from the data folder, without the code."""
        entries = self.flowlog("state", "scan", view)
        return sorted((entry["value"]["name"], entry["value"]["cents"]) for entry in entries)


def each_target(**fees):
    return dict.fromkeys(("sql", "csv", "parquet"), sorted(fees.items()))


def make(archive, home):
    """`flowlog dev` reads one file, and `flowlog run` another."""
    project = Project(archive, home, archive.first)
    (project.folder / "fee").write_text("1")
    project.add("ada")
    if project.has_fees:
        project.run_dev(lambda: project.fees() == each_target(ada=1))
    else:
        project.run_dev(project.has_right_sink)
    project.add("bob")
    if archive.is_since(SIXTH):
        project.run()
    else:
        project.run_dev(project.has_right_sink)
    assert project.fees() == each_target(ada=1, bob=1) or not project.has_fees
    (project.folder / "books.py").unlink()


def make_withdrawn(archive, home):
    """The same, after the second file was withdrawn."""
    make(archive, home)
    project = Project(archive, home, archive.first)
    (project.folder / "bob.jsonl").unlink()
    project.flowlog("source", "resync", "books.py", "transfers", "--yes")
    (project.folder / "books.py").unlink()
