"""Each job alone and beside each other job, on simulated workers that are killed at every commit."""

import json
from collections import Counter
from contextlib import closing
from itertools import combinations

import pytest

import flowlog as fl
from flowlog.streams.control.logs.connector_log import note_history_end
from flowlog.streams.control.logs.resync import request_resyncs
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.queries.local import ReadOptions
from flowlog.streams.queries.query import Query
from flowlog.streams.runtime.jobs.panes import PaneHold
from flowlog.streams.runtime.jobs.replay import ReplayHold
from flowlog.streams.runtime.jobs.scheduler import Scheduler
from flowlog.streams.runtime.jobs.table import JOBS
from flowlog.streams.runtime.memory.disk import Disk
from flowlog.streams.stored.positions import END_UNKNOWN
from flowlog.streams.stored.resyncs import Resync
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.life.indexes import check_queries, check_stores
from tests.streams.runtime.jobs.small_steps import small_steps
from tests.streams.simulation import commands
from tests.streams.simulation.shop import Origin, parity
from tests.streams.spending import PER_EURO, Cents, Euros, amount, to_cents

KINDS = {
    "burst": "work that fell due together",
    "layouts": "a change of layouts",
    "migration": "a migration",
    "derived": "a migration",  # A table that is backfilled from the rows of another.
    "erasure": "an erasure",
    "backfill": "a backfill",
    "history": "the end of a history",
    "replay": "a replay",
    "resync": "a resync",
    "index": "an index build",
}
"""What a test can ask for, and the job that then has work."""
OLD_ORDERS = [(f"k{n % 6}", n) for n in range(1, 13)]
NEW_ORDERS = [("k0", 20), ("k2", 21), ("k3", 22)]
FAILING = {3, 4, 8}
CLICKERS = [f"c{n}" for n in range(7)]
ERASED = "k1"
OLD_VISITS = [("a", 25_000), ("a", 1_000), ("b", 2_000), ("a", 11_000), ("a", 3_000), ("b", 25_000)]
"""Without the history, most of these would be late."""


@pytest.fixture(autouse=True)
def _small_steps(monkeypatch):
    small_steps(monkeypatch)


def shop(jobs, failing=(), *, is_new=True):
    """The new code has what makes these jobs due."""
    app = fl.App("shop", partitions=2, on_error=fl.dlq())
    orders = app.topic("orders", key=str, value=int)
    code = jobs if is_new else ()
    kind = Cents if "migration" in code else Euros

    @app.stream(orders)
    def checked(euros: int) -> int:
        if euros in failing:
            raise ValueError(euros)
        return euros

    @app.table(checked)
    def spent(state: kind, euros: int) -> kind:
        return kind(amount(state) + euros * PER_EURO[kind])

    spent.to("out")
    checked.count(name="daily", window=fl.tumbling("1d"))
    if "migration" in code:
        spent.migrate(to_cents)
    if "derived" in code:
        spent.group_by(lambda state: "all", name="all").count(name="buyers", backfill=True)
    if "backfill" in code:
        checked.count(name="bought", backfill=True)
        checked.group_by(parity, name="by-parity").count(name="parities", backfill=True)
    if "index" in code:
        spent.index(amount)
    if "layouts" in jobs:  # The new index cannot work on panes.
        hops = checked.count(name="hops", window=fl.hopping("8s", every="1s"), emit="close")
        if is_new:
            hops.index(int, name="by-count")
    if "burst" in jobs:
        clicks = app.topic("clicks", key=str, value=int, partitions=1)
        clicks.count(name="clicked", window=fl.tumbling("10s"), emit="close").to("clicked-out")
    if "history" in jobs:
        visits = app.source("visits", Origin(None, []), history=True)
        by_parity = visits.group_by(parity, name="visits-by-parity")
        by_parity.count(name="closed", window=fl.tumbling("10s"), emit="close").to("closed-out")
    return app


class Story:
    def __init__(self, jobs, seed=0):
        self.jobs, self.seen_jobs, self.deaths = jobs, set(), set()
        old = shop(jobs, FAILING if "replay" in jobs else (), is_new=False)
        self.simulation = WorkerSimulation(old, seed, faults=Faults(slows_workers=False))
        self.app = shop(jobs)

    def close(self):
        self.simulation.close()

    def tell(self, monkeypatch, *, kills):
        simulation = self.simulation
        self._order(OLD_ORDERS)
        for key, time_ms in OLD_VISITS if "history" in self.jobs else ():
            simulation.write("visits", (key.encode(), b"1", time_ms, None, None))
        self._click(CLICKERS, 1_000)
        simulation.start_workers(1)
        simulation.settle(0.5)
        if "index" in self.jobs:  # Only rows that a store already has make an index build.
            monkeypatch.setattr(Disk, "wipe", lambda disk: None)
            simulation._stop(next(slot for slot in simulation._slots if slot.worker))
        simulation.stop_workers()
        self._written = self.rows("out", latest=False)
        self._watch(monkeypatch)
        if kills:
            simulation.dies_at = self._dies_at
        simulation.deploy(self.app)
        self._ask()
        self._order(NEW_ORDERS)
        self._click(["last"], 20_000)
        simulation.start_workers(1 if kills else 2)
        is_erasing = "erasure" in self.jobs
        erasure = is_erasing and simulation.command(commands.forget(self.app, ERASED))
        death_count = -1
        while kills and death_count < (death_count := len(self.deaths)):
            simulation.run_for(15)  # The group drops a dead worker, and the next one commits.
        if erasure:
            simulation.finish(erasure)
        simulation.settle(2.5)  # A log that is new is noticed within two seconds.

    def rows(self, topic, *, latest=True):
        rows = [(x.key(), x.value()) for x in self.simulation.cluster.read(topic)]
        return {key: json.loads(row) for key, row in dict(rows).items() if row} if latest else rows

    def table(self, name):
        node = next(node for _, node in self.app.topology().tables() if node.name == name)
        rows = self.simulation.tables.scan(Query(name), ReadOptions())
        return {row.key.decode(): node.result_serde.decode(row.value) for row in rows}

    def check(self):
        jobs, kind = self.jobs, Cents if "migration" in self.jobs else Euros
        orders = OLD_ORDERS + NEW_ORDERS
        kept = [one for one in orders if one[0] != ERASED or "erasure" not in jobs]
        counts, sums = Counter(key for key, _ in kept), Counter()
        for key, euros in kept:
            sums[key] += euros * PER_EURO[kind]
        assert self.seen_jobs >= {KINDS[one] for one in jobs}
        assert self.table("spent") == {key: kind(total) for key, total in sums.items()}
        assert self.table("daily") == counts
        assert self.rows("out").keys() == {key.encode() for key in counts}
        if "layouts" in jobs:
            rows = self.simulation.tables.scan(Query("hops"), ReadOptions())
            found = sorted((row.key.decode(), row.start_ms, int(row.value)) for row in rows)
            assert found == [(x, ms, counts[x]) for x in sorted(counts) for ms in (0, 1_000)]
        if "derived" in jobs:
            assert self.table("buyers") == {"all": len(counts)}
        if "backfill" in jobs:
            assert self.table("bought") == counts
            assert self.table("parities") == Counter(parity(euros) for _, euros in orders)
        if "resync" in jobs:
            again = Counter(self.rows("out", latest=False)) - Counter(self._written)
            assert {key.decode() for key, _ in again} >= counts.keys()
            assert [*self.rows("out").values()] == [
                {kind.__name__.lower(): sums[key.decode()]} for key in self.rows("out")
            ]
        if "replay" in jobs:
            assert [one.state for one in self._letters().read()] == ["replayed"] * len(FAILING)
        if "burst" in jobs:
            closed = self.rows("clicked-out", latest=False)
            assert sorted(key[:2].decode() for key, _ in closed) == CLICKERS
        if "index" in jobs:
            check_queries(self.simulation.tables, self.app.topology())
        if "history" in jobs:
            assert sorted(row for _, row in self.rows("closed-out", latest=False)) == [b"1", b"3"]

    def _order(self, orders):
        for key, euros in orders:
            self.simulation.write("orders", (key.encode(), b"%d" % euros, 1_000, None, None))

    def _click(self, keys, time_ms):
        for key in keys if "burst" in self.jobs else ():
            self.simulation.write("clicks", (key.encode(), b"1", time_ms, None, None))

    def _letters(self):
        return AppLetters(self.simulation.admin, "shop", self.app.topology())

    def _ask(self):
        admin = self.simulation.admin
        if "replay" in self.jobs:
            self._letters().ask(self._letters().read(), "waiting")
        if "resync" in self.jobs:
            request_resyncs(admin, "shop", [Resync("spent")], "test")
        if "history" in self.jobs:
            note_history_end(admin, "shop", "visits")

    def _watch(self, monkeypatch):
        run = Scheduler.run

        def watched(scheduler, *arguments):
            self.seen_jobs.update(scheduler.unfinished())
            run(scheduler, *arguments)
            check_stores(self.simulation)

        monkeypatch.setattr(Scheduler, "run", watched)

    def _dies_at(self, point):
        """Once before and once after each commit that would store other progress than any before."""
        if "index" in self.jobs and KINDS["index"] not in self.seen_jobs:
            return False  # A store that is restored gets its index on the way.
        tasks = [task for one in self.simulation.sessions() for task in one.tasks.running.values()]
        progress = sorted(map(progress_of, tasks))
        replayed = sum(len(task.holds.of(ReplayHold).due) for task in tasks)
        death = point, *progress, replayed
        if point not in ("offsets", "committed") or death in self.deaths:
            return False
        self.deaths.add(death)
        assert len(self.deaths) < 100, "the job makes no progress"
        return True


def progress_of(task):
    """Without the offsets in repartition topics, which grow by the watermarks of each new worker."""
    fields = task.holds.position_fields()
    fields["backfills"] = [
        one if one.topic in task.external_topics else one.end_offset == END_UNKNOWN
        for one in fields["backfills"]
    ]
    if task.holds.of(PaneHold).holds_steps:
        fields["rows"] = list(task.stores["hops"].scan(b"", None))
    return repr((task.id, [task.next_offsets.get(one) for one in task.external_topics], fields))


def tell(jobs, monkeypatch, *, kills, seed=0):
    with closing(Story(jobs, seed)) as story:
        story.tell(monkeypatch, kills=kills)
        story.check()
        assert len(story.deaths) > 3 or not kills


def test_each_job_has_a_story():
    in_the_contract = "the end of the input"  # It waits for all others, and nothing follows it.
    in_the_file_story = "the backlog of files"  # Only `flowlog dev` and `flowlog run` start it.
    # See test_clock.py, test_passing_failures.py and test_gathered_views.py in tests/views.
    of_views = "rows that go by the clock", "the report of failed rows", "the rows of removed views"
    of_calls = "the records that wait for calls"  # See simulation/test_calls.py.
    of_outboxes = "the move of async steps"  # See tests/upgrade/test_outboxes.py.
    of_banks = "the wait for whole transactions"  # See tests/views/test_transactions.py.
    elsewhere = of_calls, of_outboxes, of_banks, in_the_contract, in_the_file_story, *of_views
    assert {job.name for job in JOBS} == {*KINDS.values(), *elsewhere}


@pytest.mark.thorough
@pytest.mark.parametrize("job", KINDS)
def test_a_job_is_killed_at_every_commit(job, monkeypatch):
    tell({job}, monkeypatch, kills=True)


@pytest.mark.parametrize("kills", [False, True])
@pytest.mark.parametrize("pair", list(combinations(KINDS, 2)), ids="-".join)
@pytest.mark.thorough
@pytest.mark.matrix
def test_two_jobs_overlap(pair, kills, monkeypatch):
    tell(set(pair), monkeypatch, kills=kills)


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(2))
def test_all_jobs_overlap(seed, monkeypatch):
    tell(set(KINDS), monkeypatch, kills=False, seed=seed)
