"""A worker of a release is killed with unfinished jobs, and one of the working tree finishes them."""

import os
import sqlite3
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.streams.control.logs.erasure_log import ErasureLog
from flowlog.streams.stored.positions import ResyncStep
from flowlog.streams.transports.direct.transport import admin_of
from tests.e2e.running_worker import producing, read_committed
from tests.upgrade.releases import FOURTH, TREE, broker, since, started, variants, worker

PROGRAM = Path(__file__).parent / "stored" / "mill.py"
INPUTS = ("payments", "orders", "sales", "scores", "deliveries")
ERASED = "k7"
UNFINISHED = {
    "middle": {
        "spent: some rows are migrated",
        "points: some rows are passed on",
        "orders: some records are backfilled",
        "sales: some records are backfilled",
        "mill-by-parity-repartition: a backfill is due",
        "mill-by-points-repartition: a backfill is due",
        "visits: the history goes on",
        "mill-by-second-repartition: the history goes on",
        "deliveries: some rows are resynced",
        "erasure: some tasks have deleted",
    },
    "end": {
        "mill-by-parity-repartition: a backfill is due",
        "mill-by-points-repartition: a backfill is due",
        "mill-by-second-repartition: the history goes on",
        "erasure: all tasks have paused",
    },
}
"""What the commits say at each point where `stored/mill.py` can stall."""


class Mill:
    """Feeds `stored/mill.py`, and computes what its tables must hold."""

    def __init__(self, bootstrap, folder):
        self.bootstrap, self.folder = bootstrap, folder
        self.admin = admin_of(cluster := Cluster(ClientSettings(bootstrap)))
        self.totals, self.by_parity = Counter(), Counter()
        for name in (*INPUTS, "closed"):
            create_topic(cluster, NewTopic(name, 2, -1, {"retention.ms": "-1"}))

    def _env(self, code="new", stall=""):
        return {"MILL_CODE": code, "MILL_STALL": stall, "MILL_DATABASE": f"{self.folder}/mill.db"}

    def worker(self, release, **options):
        env = self._env(**options)
        return worker(release, PROGRAM, self.bootstrap, self.folder / "worker", env)

    def asking(self, release, *arguments):
        """A command of the release, which is killed while it waits for the worker."""
        line = *arguments, "--yes", "-b", self.bootstrap
        return started(release, *line, cwd=self.folder, env=os.environ | self._env())

    def send(self, rows):
        with producing(self.bootstrap) as producer:
            for key, amount in rows:
                self.totals[key] += amount
                self.by_parity[parity(amount)] += amount
                for topic in INPUTS:
                    producer.produce(topic, str(amount), key)

    def target(self):
        with closing(sqlite3.connect(self.folder / "mill.db")) as database:
            try:
                return dict(database.execute("SELECT * FROM stock"))
            except sqlite3.OperationalError as error:
                return str(error)

    def has_read_inputs(self):
        positions, ends = self.admin.positions("mill"), self.admin.end_offsets
        offsets = {part: one.offset for part, one in positions.items()}
        parts = self.admin.partitions(INPUTS)
        return all(offsets.get((p.topic, p.number)) == end for p, end in ends(parts).items())

    def unfinished(self):
        found, positions = set(), self.admin.positions("mill")
        for (topic, _), one in positions.items():
            for scan in one.scans:
                done = "migrated" if scan.migration else "passed on"
                found.add(f"{scan.table}: {'some' if scan.cursor.count else 'no'} rows are {done}")
            for backfill in one.backfills:
                has_begun = topic in INPUTS and 0 < backfill.offset < backfill.end_offset
                state = "some records are backfilled" if has_begun else "a backfill is due"
                found.add(f"{topic}: {state}")
            if not all(one.histories.values()):
                found.add(f"{topic}: the history goes on")
            if one.resync.step is not ResyncStep.DONE:
                found.add(f"{topic}: {'some' if one.resync.head else 'no'} rows are resynced")
        with closing(ErasureLog(self.admin, "mill")) as log:
            if log.read().unfinished:
                steps = [one.erasure for one in positions.values()]
                if all(step.has_paused for step in steps):
                    found.add("erasure: all tasks have paused")
                else:
                    some = "some" if len({step.number for step in steps}) == 2 else "all or no"
                    found.add(f"erasure: {some} tasks have deleted")
        return found

    def check(self, running):
        wanted = {
            "spent": {key: {"cents": 100 * total} for key, total in self.totals.items()},
            **dict.fromkeys(("ordered", "points", "stock"), self.totals),
            "sold": self.by_parity,  # It has other keys, so the erasure leaves it alone.
            "players": Counter(map(parity, self.totals.values())),
        }
        running.wait_until(lambda: {name: running.rows(name) for name in wanted}, wanted)
        running.wait_until(self.target, self.totals)
        # The sums of the odd and of the even seconds, in the first two windows.
        running.wait_until(self._closed_windows, sorted([1 + 3, 2 + 4, 11, 12]))

    def _closed_windows(self):
        return sorted(int(one.value()) for one in read_committed(self.bootstrap, "closed"))


def parity(amount):
    return "odd" if amount % 2 else "even"


@pytest.mark.parametrize("stall", variants(*UNFINISHED))
@pytest.mark.parametrize("release", since(FOURTH))
def test_interrupted_jobs_finish_with_the_right_results(release, stall, tmp_path):
    with broker(TREE, tmp_path / "data") as server:
        mill, wanted = Mill(server.bootstrap, tmp_path), UNFINISHED[stall]
        mill.send((f"k{number % 17}", number) for number in range(1, 52))
        with mill.worker(release, code="old") as running:
            running.wait_until(mill.has_read_inputs)
            running.wait_until(mill.target, mill.totals)
            running.stop()
        with mill.worker(release, stall=stall) as running, ExitStack() as commands:
            asked = {one for one in wanted if "erasure" in one or "resynced" in one}
            running.wait_until(mill.unfinished, wanted - asked)
            if stall == "middle":
                commands.enter_context(mill.asking(release, "sink", "resync", PROGRAM, "stock-sql"))
            commands.enter_context(mill.asking(release, "app", "forget", PROGRAM, "--key", ERASED))
            running.wait_until(mill.unfinished, wanted)
        assert mill.unfinished() == wanted
        del mill.totals[ERASED]
        mill.send([("k0", 101), ("k9", 102), ("new", 103)])
        with mill.worker(TREE) as running:
            running.wait_until(mill.unfinished, set())
            mill.check(running)
            mill.send([(ERASED, 105), ("k1", 107)])
            mill.check(running)
            running.stop()
