"""Runs views over a simulated database on workers that get killed, and checks each commit of each view.

python -m tests.views.bank --seeds 500
python -m tests.views.bank --first 17 --seeds 1 --show      # one seed, with its events

Each table has a source of its own, which splits transactions and snapshots into chunks, lags and stops.
After each commit, a view must show the database as it was after some transaction, and never go back.
Some seeds add a view with a backfill, rebuild the app or a part of it, roll that back, resync a source, or restore the database.
"""

from __future__ import annotations

import argparse
import sys
from bisect import bisect_left
from collections import Counter, defaultdict
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from random import Random
from unittest.mock import patch

import flowlog as fl
from flowlog.streams.log_positions import LogProgress, position_headers
from flowlog.streams.operators.gathering import inbox
from flowlog.streams.operators.operator import Operator
from flowlog.streams.runtime.results import commit_batch_writer
from flowlog.streams.stored.changelog import INPUTS_KEY, MIXED_HEADER
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.simulation import commands

from .every_commit import FalseAnswerError

ACCOUNTS = 6


@dataclass(frozen=True)
class Row:
    id: int
    account: int
    amount: int


class Database:
    """Tables of `Row`s, with a log of their transactions."""

    def __init__(self, name="main", first_lsn=1_000):
        self.name, self.lsn = name, first_lsn
        self.states = [defaultdict(dict)]
        """The tables at first, and after each transaction."""
        self.log = []
        """Each transaction's LSN, and its changes as table, key and row."""
        self.stopped = set()
        self.restore_count = 0

    def commit(self, *changes):
        tables = defaultdict(dict, {name: dict(rows) for name, rows in self.states[-1].items()})
        for table, key, row in changes:
            if row is None:
                del tables[table][key]
            else:
                tables[table][key] = row
        self.states.append(tables)
        self.log.append((self.lsn, changes))
        self.lsn += 10

    def restore(self):
        """Begin another log, with lower positions. Each source stops until it is resynced."""
        self.log, self.lsn = [], 100
        self.restore_count += 1


class TableSource:
    """A source like `fl.io.postgres`, for a table of a `Database`."""

    def __init__(self, database, table, seed=0):
        self._database, self._table, self._random = database, table, Random(f"{seed} {table}")
        self.info = fl.io.SourceInfo(description=table, value=Row, key=int, has_snapshot=True)

    def log_progress(self, positions):
        if not (at := positions.get("at")):
            return None
        complete_lsn = at["lsn"] - 1 if "snapshot" in positions else None
        written_lsn = at["lsn"] - (not at["count"])
        names = frozenset([self._database.name])
        return LogProgress(names, at["first"] - 1, complete_lsn, written_lsn)

    def read(self, run):
        database, positions = self._database, dict(run.positions)
        while self._table in database.stopped and not positions:
            yield fl.io.Chunk()
            run.wait(0.05)
        lsn, state = database.lsn, len(database.states) - 1
        first = {"first": lsn, "lsn": lsn, "count": 0, "copied": 0, "state": state}
        at = positions.get("at") or first | {"log": database.restore_count}
        while True:
            before, records = at, []
            if self._table not in database.stopped and at["log"] == database.restore_count:
                if "snapshot" not in positions:
                    at, records = self._copy(at, run)
                    if not records:
                        positions["snapshot"] = True
                        yield fl.io.Chunk(positions={"snapshot": True, "at": at})
                else:
                    at, records = self._follow(at, run)
            yield fl.io.Chunk(records, {"at": at} if at != before else {})
            if not records or self._random.random() < 0.2:
                run.wait(self._random.choice((0.01, 0.05, 0.3)))

    def _copy(self, at, run):
        rows = sorted(self._database.states[at["state"]][self._table].items())
        rows = rows[at["copied"] :][: self._random.choice((1, 3, 50))]
        headers = position_headers(run.generation, at["first"] - 1)
        records = [fl.rec(row, key=key, headers=headers) for key, row in rows]
        return at | {"copied": at["copied"] + len(rows)}, records

    def _follow(self, at, run):
        log, records, limit = self._database.log, [], self._random.choice((1, 2, 5, 50))
        for lsn, changes in log[bisect_left(log, (at["lsn"],)) :]:
            own = [(key, row) for table, key, row in changes if table == self._table]
            done = at["count"] if lsn == at["lsn"] else 0
            taken = own[done:][: limit - len(records)]
            headers = position_headers(run.generation, lsn)
            records += [fl.rec(row, key=key, headers=headers) for key, row in taken]
            if done + len(taken) < len(own):
                return at | {"lsn": lsn, "count": done + len(taken)}, records
        return at | {"lsn": self._database.lsn, "count": 0}, records


def _sums(rows):
    sums = Counter()
    for row in rows:
        sums[row.account] += row.amount
    return sums


def _total(rows):
    return [(sum(row.amount for row in rows) if rows else None, len(rows))]


def _books(tables):
    ordered, paid = _sums(tables["orders"].values()), _sums(tables["payments"].values())
    return [(account, amount, paid.get(account)) for account, amount in ordered.items()]


VIEWS = {
    "total": (
        "select sum(amount) as amount, count(*) as n from accounts",
        lambda tables: _total(tables["accounts"].values()),
    ),
    "owned": (
        "select sum(amount) as amount, count(*) as n from doubled",
        lambda tables: _total(
            [replace(x, amount=x.amount * 2) for x in tables["accounts"].values() if x.amount > 0]
        ),
    ),
    "unpaid": (
        "select o.id from orders o where not exists (select 1 from payments p where p.id = o.id)",
        lambda tables: [(key,) for key in tables["orders"].keys() - tables["payments"].keys()],
    ),
    "settled": (
        "select o.id from orders o join payments p on p.id = o.id",
        lambda tables: [(key,) for key in tables["orders"].keys() & tables["payments"].keys()],
    ),
    "paid": (
        "select account, sum(amount) as amount from payments group by all",
        lambda tables: list(_sums(tables["payments"].values()).items()),
    ),
    "books": (
        "select o.account, sum(o.amount) as amount, any_value(p.amount) as paid"
        " from orders o left join paid p on p.account = o.account group by all",
        _books,
    ),
    "entries": (
        "select account, sum(amount) as amount from ledger group by all",
        lambda tables: list(_sums(tables["ledger"].values()).items()),
    ),
}
"""Each view's query, and its rows for the database's tables."""
TABLES = "accounts", "orders", "payments"


def bank(database, views=tuple(VIEWS), *, seed=0, backfilled="", partitioned=False, **options):
    """The app, with these of the `VIEWS`. Each new row of `settled` goes to the topic `receipts`."""
    app = fl.App("bank", **options)
    for name in TABLES:
        app.table(app.source(name, TableSource(database, name, seed)))
    if "entries" in views:
        app.source("ledger", TableSource(database, "ledger", seed))
    app.view("positive", "select id, amount from accounts where amount > 0", partitioned=True)
    app.view("doubled", "select id, amount * 2 as amount from positive", partitioned=True)
    for name in views:
        view = app.view(name, VIEWS[name][0], backfill=name == backfilled, partitioned=partitioned)
        if name == "settled":

            @app.stream(view, to="receipts")
            def receipt(row: dict) -> int:
                return row["id"]

    return app


def open_accounts(database):
    database.commit(*(("accounts", n, Row(n, n, 100)) for n in range(ACCOUNTS)))


def transact(database, random):
    """Commit a random transaction. It may change a row twice."""
    tables, number, changes = database.states[-1], len(database.states), []
    accounts, kind = dict(tables["accounts"]), random.random()
    for at in range(random.choice((1, 1, 2, 6)) if kind < 0.5 else 0):
        amount = random.randrange(1, 150)
        for side, change in enumerate((-amount, amount)):
            key = random.randrange(ACCOUNTS)
            accounts[key] = replace(accounts[key], amount=accounts[key].amount + change)
            entry = Row(number * 100 + at * 2 + side, key, change)
            changes += ("accounts", key, accounts[key]), ("ledger", entry.id, entry)
    unpaid = sorted(tables["orders"].keys() - tables["payments"].keys())
    if kind > 0.9 and unpaid:
        order = tables["orders"][key := random.choice(unpaid)]
        changes.append(random.choice((("orders", key, None), ("payments", key, order))))
    elif kind > 0.4:
        order = Row(number, random.randrange(3), random.randrange(1, 50))
        changes += [("orders", number, order), ("payments", number, order)][: 1 + (kind < 0.8)]
    database.commit(*changes)


def answers(cluster, app, view):
    """The view's rows after each commit that has left it with one answer. A rebuild copies no headers."""
    topology, table = app.topology(), {}
    [node] = (node for _, node in topology.tables() if node.name == view)
    for message in cluster.read(topology.changelog_of(node)):
        if message.key() != INPUTS_KEY:
            table[message.key()] = message.value()
        elif (headers := dict(message.headers() or ())) and MIXED_HEADER not in headers:
            rows = (node.result_of(state) for state in table.values() if state is not None)
            yield Counter(tuple(node.result_serde.decode(row).values()) for row in rows)


def check_view(cluster, app, view, database, *, is_current=True):
    """Raises FalseAnswerError unless the view has shown only the database's states, in their order."""
    first = 0 if view == "entries" else 1  # Only a stream's source may begin after the steps.
    states = [Counter(VIEWS[view][1](tables)) for tables in database.states[first:]]
    place, answer = 0, Counter()
    for answer in answers(cluster, app, view):
        if answer not in states[place:]:
            what = "has gone back to" if answer in states else "has shown the false rows"
            raise FalseAnswerError(f"{view} of {app.topology().app} {what} {sorted(answer)}")
        place = states.index(answer, place)
    assert not is_current or answer == states[-1], f"{view} has {answer}, and not {states[-1]}"


class Story:
    """The run of one seed."""

    def __init__(self, seed, event=None):
        self.random = random = Random(seed)
        events = "none", "backfill", "rebuild", "partial rebuild", "resync", "restore", "rollback"
        self.event = event or events[seed % len(events)]
        self.database = Database()
        self._seed, self._partitions = seed, random.choice((1, 2, 3))
        self._views = [view for view in VIEWS if view != "entries" or self.event != "restore"]

    def _app(self, views=None, **options):
        options |= {"seed": self._seed, "partitions": self._partitions}
        return bank(self.database, views or self._views, **options)

    def run(self):
        random, database = self.random, self.database
        open_accounts(database)
        for _ in range(random.choice((0, 20))):
            transact(database, random)
        self._late_view = random.choice(("owned", "unpaid", "books"))
        first = [x for x in self._views if self.event != "backfill" or x != self._late_view]
        apps = [self._app(first)]
        with ExitStack() as stack:
            if has_small_steps := random.random() < 0.5:
                stack.enter_context(patch.object(commit_batch_writer, "PART_BYTES", 60))
                stack.enter_context(patch.object(inbox, "STEP_BYTES", 1))
                stack.enter_context(patch.object(Operator, "step_rows", 2))
            faults = Faults(slows_workers=not has_small_steps and random.random() < 0.7)
            simulation = WorkerSimulation(apps[0], self._seed, faults=faults, runs_connectors=True)
            self.simulation = stack.enter_context(closing(simulation))
            simulation.start_workers(random.choice((1, 2, 3)))
            self._work(3)
            simulation.settle(0.5)
            self._work(2, fault_count=random.choice((0.1, 2)))
            if new := self._cause_event(apps[0]):
                apps.append(new)
            self._work(2, fault_count=random.choice((0.1, 2)))
            simulation.settle(1)
            self._check(apps)

    def _work(self, duration_s, fault_count=0.0):
        """Commit transactions for so long. A source may stop for a while."""
        random, simulation, stopped = self.random, self.simulation, self.database.stopped
        self._plan_transactions(duration_s)
        if random.random() < 0.4:
            table = random.choice(TABLES)
            simulation.plan(random.uniform(0, 1), lambda: stopped.add(table))
            simulation.plan(random.choice((1.5, 6)), lambda: stopped.discard(table))
        if fault_count:
            simulation.disturb(duration_s, fault_count)
        else:
            simulation.run_for(duration_s)

    def _plan_transactions(self, duration_s):
        for _ in range(int(duration_s * 5)):
            delay_s = self.random.uniform(0, duration_s)
            self.simulation.plan(delay_s, lambda: transact(self.database, self.random))

    def _cause_event(self, app):
        """Returns the new code, if there is any."""
        simulation, random, new = self.simulation, self.random, None
        if self.event == "backfill":
            simulation.deploy(new := self._app(backfilled=self._late_view))
            simulation.start_workers(2)
        elif self.event.endswith(("rebuild", "rollback")):
            simulation.settle(0.25)
            self._plan_transactions(6)
            is_partial = self.event == "partial rebuild" or (
                self.event == "rollback" and random.random() < 0.5
            )
            tables = random.choice((["books", "total"], ["total"])) if is_partial else []
            rebuild = commands.rebuild(simulation, new := self._app(version=2), tables=tables)
            simulation.finish(simulation.command(rebuild))
            if self.event == "rollback":
                simulation.settle(0.25)
                self._plan_transactions(6)
                simulation.finish(
                    simulation.command(commands.rollback(simulation, new := self._app()))
                )
        elif self.event != "none":
            simulation.settle(0.25)
            if self.event == "restore":
                self.database.restore()
            self._plan_transactions(3)
            for table in TABLES if self.event == "restore" else [random.choice(TABLES)]:
                simulation.finish(simulation.command(commands.resync_source(app, table)))
        return new

    def _check(self, apps):
        cluster, database = self.simulation.cluster, self.database
        for view in self._views:
            check_view(cluster, apps[-1], view, database)
            if apps[0].version != apps[-1].version:
                check_view(cluster, apps[0], view, database, is_current=False)
        receipts = sorted(int(message.value()) for message in cluster.read("receipts"))
        assert [(key,) for key in receipts] == sorted(VIEWS["settled"][1](database.states[-1]))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--show", action="store_true")
    options, failed_count = parser.parse_args(), 0
    for seed in range(options.first, options.first + options.seeds):
        story = Story(seed)
        try:
            story.run()
        except Exception as error:
            failed_count += 1
            print(f"seed {seed}, {story.event}: {type(error).__name__}: {error}", flush=True)
            if options.show:
                print("\n".join(story.simulation.events))
                raise
    print(f"{options.seeds - failed_count} passed, {failed_count} failed")
    return bool(failed_count)


if __name__ == "__main__":
    sys.exit(main())
