"""Migrations, backfills, histories, resyncs and erasures that a killed worker has left: `stored/mill.py`."""

import sqlite3
from collections import Counter
from contextlib import ExitStack, closing

from tests.upgrade.golden.story import Story
from tests.upgrade.releases import FOURTH

INPUTS = "payments", "orders", "sales", "scores", "deliveries"
ERASED, FIRST_COUNT = "k7", 51
RESYNC_DONE = 2


class Mill(Story):
    """Each job has done one small batch."""

    name, program, oldest = "mill", "mill.py", FOURTH
    keeps_state = False
    stall = "middle"
    unfinished = frozenset(
        {
            "spent: some rows are migrated",
            "points: some rows are passed on",
            "orders: some records are backfilled",
            "sales: some records are backfilled",
            "by-parity-repartition: a backfill is due",
            "by-points-repartition: a backfill is due",
            "visits: the history goes on",
            "by-second-repartition: the history goes on",
            "deliveries: some rows are resynced",
            "erasure: some tasks have deleted",
        }
    )
    """What the commits must say when the worker is killed."""

    def __init__(self, site):
        super().__init__(site)
        self.env = {"MILL": self.name, "MILL_CODE": "new"}
        self.inputs = [f"{self.name}-{name}" for name in INPUTS]
        self.outputs = [f"{self.name}-closed"]

    def begin(self):
        self.client.create([*self.inputs, *self.outputs], 2)
        self.pay((f"k{number % 17}", number) for number in range(1, FIRST_COUNT + 1))
        with self.worker(MILL_CODE="old") as running:
            self.wait_until_read(running, self.inputs)
            running.wait_until(self.target, self.totals(erased=None))
            running.stop()

    def interrupt(self):
        """The commands are killed while they wait for the worker."""
        with self.start_worker(MILL_STALL=self.stall) as running, ExitStack() as commands:
            asked = {one for one in self.unfinished if "erasure" in one or "resynced" in one}
            running.wait_until(self.jobs, self.unfinished - asked)
            if self.stall == "middle":
                commands.enter_context(self.started("sink", "resync", self.path, "stock-sql"))
            commands.enter_context(self.started("app", "forget", self.path, "--key", ERASED))
            running.wait_until(self.jobs, self.unfinished)
        assert self.jobs() == self.unfinished
        self.pay([("k0", 101), ("k9", 102), ("new", 103)])

    def resume(self, running):
        self.check(running)
        # The erasure's second entry says from where on the key's records count again.
        running.wait_until(lambda: len(self.client.read(f"{self.name}.flowlog-erasures")) > 1)
        self.pay([(ERASED, 105), ("k1", 107)])
        self.check(running)

    def pay(self, rows):
        self.send((topic, key, str(amount)) for key, amount in rows for topic in self.inputs)

    def totals(self, erased=ERASED):
        totals = Counter()
        for number, one in enumerate(self.sent(self.inputs[0])):
            if one.key != erased or number >= FIRST_COUNT:
                totals[one.key] += int(one.value)
        return totals

    def expected_tables(self):
        totals, sold = self.totals(), Counter()
        for one in self.sent(self.inputs[0]):
            sold[parity(int(one.value))] += int(one.value)
        return {
            "spent": {key: {"cents": 100 * total} for key, total in totals.items()},
            **dict.fromkeys(("ordered", "points", "stock"), totals),
            "sold": sold,  # It has other keys, so the erasure leaves it alone.
            "players": Counter(map(parity, totals.values())),
        }

    def expected_outputs(self):
        """The windows have the sums of the odd and of the even seconds."""
        return {"target": self.totals(), "windows": sorted([1 + 3, 2 + 4, 11, 12])}

    def found_outputs(self, records):
        windows = sorted(int(one.value()) for one in records[self.outputs[0]])
        return {"target": self.target(), "windows": windows}

    def target(self):
        with closing(sqlite3.connect(self.folder / "mill.db")) as database:
            try:
                return dict(database.execute("SELECT * FROM stock"))
            except sqlite3.OperationalError as error:
                return str(error)

    def jobs(self):
        """The unfinished ones, from the commits of a release."""
        found, erasures = set(), []
        for topic, commit in self.client.commits(self.name):
            topic = topic.removeprefix(f"{self.name}-")
            for table, migration, _, (_, count) in commit.get("rw", ()):
                done = "migrated" if migration else "passed on"
                found.add(f"{table}: {'some' if count else 'no'} rows are {done}")
            for _, _, offset, end_offset, *_ in commit.get("b", ()):
                has_begun = topic in INPUTS and 0 < offset < end_offset
                state = "some records are backfilled" if has_begun else "a backfill is due"
                found.add(f"{topic}: {state}")
            if not all(commit.get("hs", {}).values()):
                found.add(f"{topic}: the history goes on")
            _, step, head = commit.get("rs", (0, RESYNC_DONE, ""))
            if step != RESYNC_DONE:
                found.add(f"{topic}: {'some' if head else 'no'} rows are resynced")
            erasures.append(commit.get("er", (0, False)))
        if erasures and all(has_paused for _, has_paused in erasures):
            found.add("erasure: all tasks have paused")
        elif len({number for number, _ in erasures}) == 2:
            found.add("erasure: some tasks have deleted")
        return found


class LateMill(Mill):
    """The jobs that wait for all tasks lack only their last step."""

    name, stall = "late-mill", "end"
    unfinished = frozenset(
        {
            "by-parity-repartition: a backfill is due",
            "by-points-repartition: a backfill is due",
            "by-second-repartition: the history goes on",
            "erasure: all tasks have paused",
        }
    )


def parity(amount):
    return "odd" if amount % 2 else "even"
