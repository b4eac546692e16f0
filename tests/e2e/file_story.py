"""Random events around `flowlog run --data`: python -m tests.e2e.file_story --seeds 20

Files are added, late, corrected, replaced and moved away; the lookup and the code are edited; runs fail and
are killed. After each run that ends well, the tables and the sinks must be those of a model, which a fresh
run confirms at the end. After any other run, each sink must have its earlier rows or the new ones.
"""

from __future__ import annotations

import argparse
import csv
import logging
import os
import random
import signal
import sqlite3
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import chdir, closing
from importlib import import_module
from pathlib import Path

from flowlog.errors import FlowlogError

APP = """
from dataclasses import dataclass

import flowlog as fl

@dataclass
class Sale:
    at: int
    shop: str
    amount: int

@dataclass
class Shop:
    shop: str
    city: str

@dataclass
class Placed:
    city: str
    amount: int

app = fl.App("shop", partitions={partitions})
sales = app.source("sales", fl.io.files("in/*.csv", value=Sale, key="shop", settle="0s"), ts="at")
shops = app.source("shops", fl.io.files("shops.csv", value=Shop, key="shop", settle="0s"))

@app.table(sales, by=lambda sale: sale.shop, window=fl.tumbling("1d"), emit="close")
def days(total: int, sale: Sale) -> int:
    return total + {days} * sale.amount

@app.table(sales)
def last(before: int, sale: Sale) -> int:
    return {last} * sale.amount

@app.join(sales, app.table(shops))
def placed(sale: Sale, shop: Shop) -> Placed:
    return Placed(shop.city, {placed} * sale.amount)

cities = app.view("cities", "select city, {cities} * sum(amount) as n from placed group by city")
days.to(fl.io.sql("sqlite:///shop.db", table="days"))
cities.to(fl.io.csv("cities.csv"))
"""
SHOPS, CITIES, STEPS = "abcd", ("Oslo", "Rome", "Bern"), ("days", "last", "placed", "cities")
KILL_POINTS = (
    "flowlog.streams.runtime.tasks.task:Task.written",
    "flowlog.streams.runtime.connectors.sourcing:_SourceWriter._send",
    "flowlog.streams.runtime.jobs.backlog:_OwnShare.release",
    "flowlog.streams.runtime.connectors.sinking:_SinkFeeder._commit",
    "flowlog.streams.control.commands.recompute.code_record:RecordFile.write",
    "flowlog.streams.control.logs.reset_lock:ResetLock.keep",
    "flowlog.running.earlier_rows:EarlierRows.note_replaced",
)


class Story:
    """It plays in the current folder."""

    def __init__(self, seed: int) -> None:
        self.random, self.log = random.Random(seed), list[str]()
        self.files: dict[int, list[tuple[int, str, int]]] = {}
        """By the number in its name, each file's days, shops and amounts; also of those that are moved away."""
        self.moved: set[int] = set()
        self._read: set[int] = set()
        """The files that a run has read as they are now."""
        self._is_in_order = True
        """False once a file may have been read out of its turn, because others were moved away."""
        self.factors: dict[str, object] = dict.fromkeys(STEPS, 1)
        self.partitions = self.random.choice([1, 3])
        for folder in "in", "moved":
            os.mkdir(folder)
        self.edit_lookup()
        self.add()

    # Events

    def add(self) -> None:
        self._write(max(self.files, default=5) + self.random.randint(1, 3))

    def add_late(self) -> None:
        free = [one for one in range(1, max(self.files)) if one not in self.files]
        self._write(self.random.choice(free or [max(self.files) + 1]))

    def add_with_late_row(self) -> None:
        self._write(number := max(self.files) + 1, [*self._rows(number), *self._rows(2)])

    def correct(self) -> None:
        number = self._present()
        (day, shop, amount), *rest = self.files[number]
        self._write(number, [(day, shop, amount + 1), *rest])

    def replace(self) -> None:
        self._write(self._present())

    def grow(self) -> None:
        self._write(number := self._present(), [*self.files[number], *self._rows(number)])

    def move_away(self) -> None:
        if len(self.files) - len(self.moved) > 1 and (number := self._present()) in self._read:
            os.rename(f"in/day{number}.csv", f"moved/day{number}.csv")
            self.moved.add(number)

    def edit_lookup(self) -> None:
        chosen = self.random.sample(SHOPS, self.random.randint(2, 4))
        self.shops = {shop: self.random.choice(CITIES) for shop in chosen}
        _save("shops.csv", ["shop,city", *map(",".join, self.shops.items())])

    def edit_code(self) -> None:
        self.factors[self.random.choice(STEPS)] = self.random.randint(2, 9)

    def _present(self) -> int:
        return self.random.choice(sorted(self.files.keys() - self.moved))

    def _rows(self, day: int) -> list[tuple[int, str, int]]:
        choose = self.random.randint
        return [
            (day + choose(0, 1), SHOPS[choose(0, 3)], choose(1, 99)) for _ in range(choose(1, 5))
        ]

    def _write(self, number: int, rows: list[tuple[int, str, int]] | None = None) -> None:
        self.files[number] = rows = rows or self._rows(number)
        self._read.discard(number)
        lines = [f"{day * 86_400_000 + 1_735_725_600_000},{shop},{n}" for day, shop, n in rows]
        _save(f"in/day{number}.csv", ["at,shop,amount", *lines])

    # Runs

    def play(self, run_count: int) -> None:
        """Raises AssertionError."""
        events = [self.add, self.add, self.add_late, self.add_with_late_row, self.correct]
        events += [self.replace, self.grow, self.move_away, self.edit_lookup, *[self.edit_code] * 2]
        self.run()
        for _ in range(run_count):
            for event in self.random.choices(events, k=self.random.randint(1, 2)):
                self.log.append(event.__name__)
                event()
            is_earlier = min(self.files.keys() - self._read, default=99) < max(self.files)
            self._is_in_order &= not (self.moved and is_earlier)
            if (luck := self.random.random()) < 0.35:
                self.run_badly(is_killed=luck < 0.25)
            if luck > 0.1:
                self.run()
        self._move_back()
        self.run()
        os.mkdir("fresh")
        for name in "in", "shops.csv":
            os.symlink(f"../{name}", f"fresh/{name}")
        self._is_in_order = True
        with chdir("fresh"):
            self.run()

    def run(self) -> None:
        before, app = self.sinks(), self._app(self.factors)
        try:
            summary = app.run_once(data_dir="data")
        except FlowlogError as error:
            if not self.moved or error.code != "CONFIRMATION_NEEDED":
                raise
            self.log.append(f"refused: {error}")
            summary = None
        if summary is None:
            assert self.sinks() == before
            self._move_back()
            self.run()
            return
        self.log.append(f"ran: {summary.recomputed}")
        self._read = set(self.files)
        wanted, tables = self.model(), summary.tables
        assert summary.is_complete, summary
        assert self.sinks() == (wanted["days"], wanted["cities"]), (self.sinks(), wanted)
        assert {key: row["n"] for key, row in tables["cities"].rows()} == wanted["cities"]
        last = dict(tables["last"].rows())
        assert last == wanted["last"] or not self._is_in_order, (last, wanted)

    def run_badly(self, *, is_killed: bool) -> None:
        before, point, count = (
            self.sinks(),
            self.random.choice(KILL_POINTS),
            self.random.randint(1, 4),
        )
        self.log.append(f"killed at {point} {count}" if is_killed else "failed")
        self._app(self.factors if is_killed else {**self.factors, "last": "1 // 0"})
        root = str(Path(__file__).parents[2])
        command = [
            sys.executable,
            "-B",
            "-m",
            __spec__.name,
            "--kill",
            point,
            str(count * is_killed),
        ]
        done = subprocess.run(
            command, env=os.environ | {"PYTHONPATH": root}, capture_output=True, timeout=200
        )
        assert done.returncode in ((0, 1, -signal.SIGKILL) if is_killed else (1,)), done.stderr
        assert done.returncode != 1 or not is_killed or b"CONFIRMATION" in done.stderr, done.stderr
        wanted = self.model()
        for name, old, now in zip(("days", "cities"), before, self.sinks(), strict=True):
            assert now == old or (is_killed and now == wanted[name]), (name, old, now)

    def _move_back(self) -> None:
        for number in self.moved:
            os.rename(f"moved/day{number}.csv", f"in/day{number}.csv")
        self.moved.clear()

    def _app(self, factors: dict[str, object]) -> object:
        code = APP.format(partitions=self.partitions, **factors)
        Path("story_app.py").write_text(code)
        sys.modules.pop("story_app", None)
        sys.path.insert(0, os.getcwd())
        try:
            return import_module("story_app").app
        finally:
            del sys.path[0]

    # Results

    def model(self) -> dict[str, dict]:
        rows = [row for number in sorted(self.files) for row in self.files[number]]
        days, cities, last, newest = Counter(), Counter(), {}, max(row[0] for row in rows)
        for day, shop, amount in rows:
            last[shop] = self.factors["last"] * amount
            if day < newest:
                days[shop, day] += self.factors["days"] * amount
            if shop in self.shops:
                cities[self.shops[shop]] += self.factors["placed"] * self.factors["cities"] * amount
        return {
            "days": sorted((*key, n) for key, n in days.items()),
            "cities": dict(cities),
            "last": last,
        }

    def sinks(self) -> tuple[list, dict]:
        days, cities = [], {}
        with closing(sqlite3.connect("shop.db")) as database:
            if database.execute("select 1 from sqlite_master where name = 'days'").fetchone():
                day = "cast(julianday(window_start) - julianday('2025-01-01') as int)"
                days = sorted(database.execute(f"select key, {day}, value from days"))
        if os.path.exists("cities.csv"):
            with open("cities.csv", newline="") as file:
                cities = {row["city"]: int(row["n"]) for row in csv.DictReader(file)}
        return days, cities


def _save(path: str, lines: list[str]) -> None:
    Path(".draft").write_text("\n".join([*lines, ""]))
    os.replace(".draft", path)


def play(seed: int, folder: str | Path, run_count: int) -> list[str]:
    """Returns what has happened. Raises AssertionError."""
    was_off, sys.dont_write_bytecode = sys.dont_write_bytecode, True
    with chdir(folder):
        story = Story(seed)
        try:
            story.play(run_count)
        except Exception as error:
            error.add_note(f"seed {seed}: " + "; ".join(story.log))
            raise
        finally:
            sys.dont_write_bytecode = was_off
            sys.modules.pop("story_app", None)
    return story.log


def _run_until_killed(point: str, count: int) -> int:
    from flowlog.cli.main import main

    module, _, name = point.partition(":")
    owner = getattr(import_module(module), name.partition(".")[0])
    method, calls = getattr(owner, name.partition(".")[2]), iter(range(1, sys.maxsize))

    def dying(*arguments, **options):
        result = method(*arguments, **options)
        if next(calls) == count:
            os.kill(os.getpid(), signal.SIGKILL)
        return result

    setattr(owner, name.partition(".")[2], dying)
    return main(["run", "story_app.py", "--data", "data"])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--seeds", type=int, default=10)
    parser.add_argument("--runs", type=int, default=6)
    parser.add_argument("--kill", nargs=2, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.kill:
        return _run_until_killed(arguments.kill[0], int(arguments.kill[1]))
    logging.disable(logging.WARNING)
    for seed in range(arguments.first, arguments.first + arguments.seeds):
        with tempfile.TemporaryDirectory() as folder:
            os.environ["XDG_STATE_HOME"] = folder
            print(seed, "; ".join(play(seed, folder, arguments.runs)), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
