"""Random events around `flowlog run --data`: python -m tests.e2e.file_story --seeds 20

Files are added, late, corrected, replaced, copied, renamed, withdrawn and moved away; the lookup and the
code are edited; the project moves; runs fail and are killed; `flowlog dev`, plain workers and runs
without the data folder take turns.
After each start that ends well, the tables and the sinks must be those of a model, which a fresh run
confirms for every fifth seed. All the while, a reader must find each sink's earlier rows or the new ones.
"""

from __future__ import annotations

import argparse
import csv
import io
import logging
import multiprocessing
import os
import random
import shutil
import signal
import sqlite3
import sys
import tempfile
import threading
import traceback
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir, closing, contextmanager, redirect_stderr, redirect_stdout
from importlib import import_module
from pathlib import Path
from unittest import mock

import pytest

from flowlog.cli.main import main as flowlog_command
from flowlog.errors import FlowlogError
from flowlog.running.data_folder import open_for_run
from flowlog.streams.control.commands.recompute.code_record import unsafe_for_workers
from tests.cli.test_dev_process import Dev, wait_until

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

app = fl.App("shop", partitions={partitions}, wait="2s")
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
sales.to(fl.io.sql("sqlite:///shop.db", table="sales"))
"""
TABLE_SINKS = """
days.to(fl.io.sql("sqlite:///shop.db", table="days"))
cities.to(fl.io.csv("cities.csv"))
"""
SHOPS, CITIES, STEPS = "abcd", ("Oslo", "Rome", "Bern"), ("days", "last", "placed", "cities")
SINKS = "days", "cities", "sales"
READ_PAUSE_S = 0.03
KILL_POINTS = (
    "flowlog.streams.runtime.tasks.task:Task.written",
    "flowlog.streams.runtime.connectors.sourcing:_SourceWriter._send",
    "flowlog.streams.runtime.jobs.backlog:_OwnHold.release",
    "flowlog.streams.runtime.connectors.sinking:_SinkFeeder._commit",
    "flowlog.streams.control.commands.recompute.code_record:RecordFile.write",
    "flowlog.streams.control.logs.reset_lock:ResetLock.keep",
    "flowlog.io.sql_sink.staged_outputs:StagedSqlOutput.publish",
    "flowlog.running.earlier_rows:EarlierRows.note_replaced",
)


class Story:
    """One seed's events, in a project below the current folder."""

    def __init__(self, seed: int) -> None:
        self.random, self.log = random.Random(seed), list[str]()
        self.files: dict[int, list[tuple[int, str, int]]] = {}
        """By the number in its name, each file's days, shops and amounts; also of those that are moved away."""
        self._names: dict[int, str] = {}
        """Also of withdrawn files, whose numbers are not used again."""
        self._renamed: set[int] = set()
        """These stay as they are until the next run, or they would count as new files."""
        self.moved: set[int] = set()
        self._read: set[int] = set()
        """The files that a run has read as they are now."""
        self._is_in_order = True
        """False once a file may have been read out of its turn, because others were moved away."""
        self.factors: dict[str, object] = dict.fromkeys(STEPS, 1)
        self.partitions = self.random.choice([1, 3])
        os.mkdir("project")
        os.chdir("project")
        for folder in "in", "moved":
            os.mkdir(folder)
        self.edit_lookup()
        self.add()
        self.add()

    # Events

    def add(self) -> None:
        self._write(max(self._names, default=5) + self.random.randint(1, 3))

    def add_late(self) -> None:
        free = [one for one in range(1, max(self.files)) if one not in self._names]
        self._write(self.random.choice(free or [max(self._names) + 1]))

    def add_with_late_row(self) -> None:
        self._write(number := max(self._names) + 1, [*self._rows(number), *self._rows(2)])

    def correct(self) -> None:
        number = self._present()
        (day, shop, amount), *rest = self.files[number]
        self._write(number, [(day, shop, amount + 1), *rest])

    def replace(self) -> None:
        self._write(self._present())

    def grow(self) -> None:
        self._write(number := self._present(), [*self.files[number], *self._rows(number)])

    def move_away(self) -> None:
        if len(self._changeable()) > 1 and (number := self._present()) in self._read:
            os.rename(self._path(number), self._path(number, "moved"))
            self.moved.add(number)

    def copy(self) -> None:
        """A copy beside its original is a new file."""
        original = self._present()
        self._write(max(self._names) + 1, self.files[original])

    def rename(self) -> None:
        if len(self._changeable()) > 1 and (number := self._present()) in self._read:
            old_path = self._path(number)
            self._names[number] += "r"
            os.rename(old_path, self._path(number))
            self._renamed.add(number)

    def delete(self) -> None:
        """Withdraw a file. The command would take the archived ones too."""
        if len(self._changeable()) > 1 and (number := self._present()) in self._read:
            self._move_back()
            os.remove(self._path(number))
            del self.files[number]
            self._save_code(self.factors)
            exit_code, errors = _command("source resync story_app.py sales --data data --yes")
            assert exit_code == 0, errors

    def move_project(self) -> None:
        """As `mv` does, or as `cp -r`, which gives the files new times."""
        new_folder = f"{os.getcwd()}m"
        if self.random.random() < 0.5 or self._renamed:
            os.rename(os.getcwd(), new_folder)
        else:
            shutil.copytree(".", new_folder, copy_function=shutil.copy)
        os.chdir(new_folder)

    def edit_lookup(self) -> None:
        chosen = self.random.sample(SHOPS, self.random.randint(2, 4))
        self.shops = {shop: self.random.choice(CITIES) for shop in chosen}
        save_lines("shops.csv", ["shop,city", *map(",".join, self.shops.items())])

    def edit_code(self) -> None:
        self.factors[self.random.choice(STEPS)] = self.random.randint(2, 9)

    def _present(self) -> int:
        return self.random.choice(self._changeable())

    def _changeable(self) -> list[int]:
        return sorted(self.files.keys() - self.moved - self._renamed)

    def _path(self, number: int, folder: str = "in") -> str:
        return f"{folder}/{self._names[number]}.csv"

    def _rows(self, day: int) -> list[tuple[int, str, int]]:
        choose = self.random.randint
        return [
            (day + choose(0, 1), SHOPS[choose(0, 3)], choose(1, 99)) for _ in range(choose(1, 5))
        ]

    def _write(self, number: int, rows: list[tuple[int, str, int]] | None = None) -> None:
        self.files[number] = rows = rows or self._rows(number)
        self._read.discard(number)
        lines = [f"{day * 86_400_000 + 1_735_725_600_000},{shop},{n}" for day, shop, n in rows]
        self._names.setdefault(number, f"day{number}")
        save_lines(self._path(number), ["at,shop,amount", *lines])

    # Runs

    def play(self, run_count: int) -> None:
        """Raises AssertionError."""
        events = [self.add, self.add, self.add_late, self.add_with_late_row, self.correct]
        events += [self.replace, self.grow, self.move_away, self.edit_lookup, *[self.edit_code] * 2]
        events += [self.copy, self.rename, self.delete, self.move_project] * 2
        self.run()
        for _ in range(run_count):
            for event in self.random.choices(events, k=self.random.randint(1, 3)):
                self.log.append(event.__name__)
                event()
            is_earlier = min(self.files.keys() - self._read, default=99) < max(self.files)
            self._is_in_order &= not (self.moved and is_earlier)
            if (luck := self.random.random()) < 0.35:
                self.run_badly(is_killed=luck < 0.25)
            if luck > 0.1:
                self._start_somehow()
        if self.moved or not self.log[-1].startswith("ran: "):
            self._move_back()
            self.run()

    def _start_somehow(self) -> None:
        luck = self.random.random()
        if luck < 0.12:
            self.run_dev()
            return
        self.run()
        if luck < 0.3:
            self.run_worker()
        elif luck < 0.45:
            self.start_on_other_data()
        elif luck < 0.55:
            self.run_whole_input()
            take_back = self.run_dev if luck < 0.5 else self.run
            take_back()

    def confirm_with_fresh_run(self) -> None:
        os.mkdir("fresh")
        for name in "in", "shops.csv":
            os.symlink(f"../{name}", f"fresh/{name}")
        self._is_in_order = True
        with chdir("fresh"):
            self.run()

    def run(self) -> None:
        before, app = self.sinks(), self._app(self.factors)
        try:
            with self._reading():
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
        self._note_all_read()
        wanted, tables = self.model(), summary.tables
        assert summary.is_complete, summary
        assert self.sinks() == self._wanted_sinks(), (self.sinks(), wanted)
        assert {key: row["n"] for key, row in tables["cities"].rows()} == wanted["cities"]
        last = dict(tables["last"].rows())
        assert last == wanted["last"] or not self._is_in_order, (last, wanted)

    def run_badly(self, *, is_killed: bool) -> None:
        if is_killed:
            self._run_and_kill()
        else:
            self.log.append("failed")
            before = self.sinks()
            with (
                self._reading(),
                pytest.raises(FlowlogError, match=r"ZeroDivision|Nothing has changed"),
            ):
                self._app({**self.factors, "last": "1 // 0"}).run_once(data_dir="data")
            assert self.sinks() == before
        if unsafe_for_workers(Path("data/code")) and self.random.random() < 0.5:
            self.log.append("worker after an interruption")
            self._expect_refusal(self._app(self.factors), "data", "has not ended")

    def _run_and_kill(self) -> None:
        point = self.random.choice(KILL_POINTS)
        count = self.random.randint(1, 3)
        self.log.append(f"killed at {point} {count}")
        self._save_code(self.factors)
        processes = multiprocessing.get_context("forkserver")  # It imports all this only once.
        processes.set_forkserver_preload(
            [
                "pytest",
                "flowlog.cli.main",
                "flowlog.running.once",
                "flowlog.io.sql_sink.staged_outputs",
                "duckdb",
            ]
        )
        process = processes.Process(target=_run_until_killed, args=(point, count, dict(os.environ)))
        with self._reading():
            process.start()
            process.join(200)
            exit_code = process.exitcode
            process.kill()
        assert exit_code in (0, -signal.SIGKILL)

    def run_dev(self) -> None:
        self.log.append("dev")
        self._move_back()
        self._save_code(self.factors)
        with (
            self._reading(is_at_once=False),
            mock.patch.dict(os.environ, PYTHONDONTWRITEBYTECODE="1"),
        ):
            dev = Dev("story_app.py", "--data", "data", "--http", "127.0.0.1:0", cwd=Path.cwd())
            try:
                dev.wait_line("worker started")
                wait_until(lambda: self.sinks() == self._wanted_sinks(), "dev has all results")
            finally:
                exit_code = dev.end(signal.SIGINT)
        assert exit_code == 0

    def run_worker(self) -> None:
        """A plain worker recomputes nothing, so it gets a file that makes no row late."""
        self.log.append("worker")
        number = max(self._names) + 2
        self._write(number, [(number, shop, amount) for _, shop, amount in self._rows(number)])
        app = self._app(self.factors)
        with (
            self._reading(is_at_once=False),
            open_for_run("data") as data,
            app.running(data.settings.bootstrap, http=None, state_dir=str(data.folder.state_dir)),
        ):
            wait_until(
                lambda: self.sinks()[1:] == self._wanted_sinks()[1:], "the worker has written"
            )

    def start_on_other_data(self) -> None:
        """The sinks of tables are left out, because any data may upsert their rows."""
        self.log.append("other data")
        app = self._app(self.factors, sinks="")
        self._expect_refusal(app, None, "could write rows twice")
        with self._reading(), pytest.raises(FlowlogError, match="could write rows twice"):
            app.run_once()

    def run_whole_input(self) -> None:
        """A run of other code without the data folder replaces the rows of all sinks."""
        self.log.append("whole input")
        self._app(dict.fromkeys(STEPS, 100)).run_once(yes=True)
        assert self.sinks() != self._wanted_sinks()

    def _expect_refusal(self, app: object, data_dir: str | None, message: str) -> None:
        before = self.sinks()
        with (
            open_for_run(data_dir) as data,
            pytest.raises(FlowlogError, match=message),
            app.running(
                data.settings.bootstrap, http=None, state_dir=str(data.folder.state_dir)
            ) as client,
        ):
            client.caught_up(timeout="2m")
        assert self.sinks() == before

    def _move_back(self) -> None:
        for number in self.moved:
            os.rename(self._path(number, "moved"), self._path(number))
        self.moved.clear()

    def _note_all_read(self) -> None:
        self._read = set(self.files)
        self._renamed.clear()

    def _save_code(self, factors: dict[str, object], sinks: str = TABLE_SINKS) -> None:
        Path("story_app.py").write_text(APP.format(partitions=self.partitions, **factors) + sinks)
        sys.modules.pop("story_app", None)

    def _app(self, factors: dict[str, object], sinks: str = TABLE_SINKS) -> object:
        self._save_code(factors, sinks)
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
            "sales": sorted(row[1:] for row in rows),
        }

    def _wanted_sinks(self) -> tuple:
        wanted = self.model()
        return wanted["days"], sorted(wanted["cities"].items()), wanted["sales"]

    @contextmanager
    def _reading(self, *, is_at_once: bool = True) -> Iterator[None]:
        """Read the sinks during the block. Unless they change at once, they may be on their way."""
        before = self.sinks()
        wanted = self._wanted_sinks()
        ended = threading.Event()

        def read() -> None:
            is_last = False
            while not is_last:
                is_last = ended.wait(READ_PAUSE_S)
                for name, old, now, new in zip(SINKS, before, self.sinks(), wanted, strict=True):
                    assert now in (old, new) or not is_at_once, (name, old, now, new)
                    assert now or not (old and new), f"{name} is empty"
                    if name == "sales" and now != old:
                        assert Counter(old) & Counter(new) <= Counter(now) <= Counter(new), now

        with ThreadPoolExecutor() as pool:
            reading = pool.submit(read)
            try:
                yield
            finally:
                ended.set()
                reading.result()

    def sinks(self) -> tuple[list, list, list]:
        days, cities, sales = [], [], []
        with closing(sqlite3.connect("shop.db", timeout=60)) as database:
            if database.execute("select 1 from sqlite_master where name = 'days'").fetchone():
                day = "cast(julianday(window_start) - julianday('2025-01-01') as int)"
                days = sorted(database.execute(f"select key, {day}, value from days"))
                sales = sorted(database.execute("select shop, amount from sales"))
        if os.path.exists("cities.csv"):
            with open("cities.csv", newline="") as file:
                cities = sorted((row["city"], int(row["n"])) for row in csv.DictReader(file))
        return days, cities, sales


def save_lines(path: str, lines: list[str]) -> None:
    Path(".draft").write_text("\n".join([*lines, ""]))
    os.replace(".draft", path)


def play(seed: int, folder: str | Path, run_count: int) -> list[str]:
    """Returns what has happened. Raises AssertionError."""
    was_off, sys.dont_write_bytecode = sys.dont_write_bytecode, True
    with chdir(folder):
        story = Story(seed)
        try:
            story.play(run_count)
            if seed % 5 == 1:
                story.confirm_with_fresh_run()
        except BaseException as error:
            error.add_note(f"seed {seed}: " + "; ".join(story.log))
            raise
        finally:
            sys.dont_write_bytecode = was_off
            sys.modules.pop("story_app", None)
    return story.log


def _command(text: str) -> tuple[int, str]:
    """Run a command of flowlog in this process. Return its exit code, and its notes and errors."""
    path = list(sys.path)
    with redirect_stderr(io.StringIO()) as errors, redirect_stdout(io.StringIO()):
        exit_code = flowlog_command(text.split())
    sys.path[:] = path  # It would find the app of an earlier folder there.
    return exit_code, errors.getvalue()


def _run_until_killed(point: str, count: int, environment: dict[str, str]) -> None:
    os.environ.update(environment)
    sys.dont_write_bytecode = True
    module, _, name = point.partition(":")
    owner = getattr(import_module(module), name.partition(".")[0])
    method, calls = getattr(owner, name.partition(".")[2]), iter(range(1, sys.maxsize))

    def dying(*arguments, **options):
        result = method(*arguments, **options)
        if next(calls) == count:
            os.kill(os.getpid(), signal.SIGKILL)
        return result

    setattr(owner, name.partition(".")[2], dying)
    exit_code, errors = _command("run story_app.py --data data")
    assert exit_code == 0 or "CONFIRMATION" in errors, errors


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--seeds", type=int, default=10)
    parser.add_argument("--runs", type=int, default=6)
    arguments = parser.parse_args()
    logging.disable(logging.WARNING)
    failed_count = 0
    for seed in range(arguments.first, arguments.first + arguments.seeds):
        with tempfile.TemporaryDirectory() as folder:
            os.environ["XDG_STATE_HOME"] = folder
            try:
                print(seed, "; ".join(play(seed, folder, arguments.runs)), flush=True)
            except Exception, pytest.fail.Exception:
                traceback.print_exc()
                failed_count += 1
    print(f"{arguments.seeds - failed_count} seeds passed, and {failed_count} failed")
    return 1 if failed_count else 0


if __name__ == "__main__":
    sys.exit(main())
