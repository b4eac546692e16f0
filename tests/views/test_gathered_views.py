"""A gathered view publishes only true answers: through commit batches, large changes, jobs and deployments."""

import json
from contextlib import closing
from dataclasses import dataclass

import pytest

from flowlog.errors import FlowlogError
from flowlog.streams.operators.gathering import inbox
from flowlog.streams.operators.gathering.commit_batches import (
    Load,
    Part,
    pack,
    pack_rows,
    unpack_part,
    unpack_rows,
)
from flowlog.streams.operators.gathering.inbox import Inbox
from flowlog.streams.operators.gathering.staged_rows import StagedRows
from flowlog.streams.runtime.jobs import due_results
from flowlog.streams.runtime.jobs.due_results import DueResultsJob
from flowlog.streams.runtime.results import commit_batch_writer
from flowlog.streams.runtime.results.commit_batch_writer import CommitBatchWriter
from flowlog.streams.runtime.steps.pipeline import Pipeline
from flowlog.streams.runtime.steps.views_task import ViewsTask
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.topology.graph.nodes import MapNode
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.runtime.jobs.small_steps import small_steps
from tests.views.against_duckdb import run_seed
from tests.views.every_commit import BusyRun, FalseAnswerError, PartitionedRun
from tests.views.shop import REVENUE, Order, fill, rows, shop
from tests.views.split_records import SplittingRun

GATHER_TOPIC = "shop-flowlog-views-repartition"
TOTALS = "select customer, sum(total) as total from orders group by customer"


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(8))
def test_each_commit_of_generated_views_is_an_answer_of_duckdb(seed):
    assert run_seed(seed, kind=BusyRun) in ("rows", "empty")


@pytest.mark.thorough
@pytest.mark.parametrize("seed", [28, 36, 84])
def test_seeds_that_have_found_a_view_that_never_published(seed):
    assert run_seed(seed, kind=BusyRun) == "rows"


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(6))
def test_no_commit_of_generated_views_shows_half_a_record(seed):
    assert run_seed(seed, kind=SplittingRun) in ("rows", "empty")


@pytest.mark.thorough
def test_that_check_finds_a_step_that_falsely_states_to_keep_records_whole(monkeypatch):
    monkeypatch.setattr(MapNode, "keeps_records_whole", True)
    assert finds_a_false_answer(SplittingRun)


def finds_a_false_answer(kind):
    try:
        for seed in range(40):
            run_seed(seed, kind=kind)
    except FalseAnswerError:
        return True
    return False


@pytest.mark.slow
def test_that_check_finds_false_rows_in_partitioned_views():
    assert finds_a_false_answer(PartitionedRun)


@pytest.mark.slow
def test_that_check_finds_a_view_that_holds_no_rows_back(monkeypatch):
    monkeypatch.setattr(ViewsTask, "_is_settled", lambda self, view: True)
    assert finds_a_false_answer(BusyRun)


# Commit batches


@dataclass
class Message:
    at: int

    def offset(self):
        return self.at


def part(offset, name, *, exchange="c", changelog_id="1"):
    """The row for an inbox of a part such as "A2*": the second and last of writer A."""
    rows = pack_rows([(b"key", name.encode(), 1, None)])
    data = pack(Part(name.endswith("*"), [Load(exchange, "log", changelog_id, rows)]))
    return name[0].encode(), data, 1, Message(offset), 1


def emitted(box, *parts):
    box.process(parts)
    deliveries = box.advance(0) if box.due is None else []
    while box.due is not None:
        deliveries += box.take_due(1)
    return [message.value().decode() for _, messages in deliveries for message in messages]


def restarted(box, store, exchanges):
    store.write(box.flush().changes, store.position())
    return Inbox(store, exchanges)


@pytest.mark.parametrize("commit_at", range(5))
def test_an_inbox_emits_whole_commit_batches_once_whenever_it_restarts(commit_at):
    store = MemoryStore()
    parts = [part(offset, name) for offset, name in enumerate(["A1", "B1", "B2*", "A2*"])]
    box = Inbox(store, {"c": "1"})
    values = emitted(box, *parts[:commit_at])
    assert values == ["B1", "B2*", "A1", "A2*"][: 2 * max(0, commit_at - 2)]
    box = restarted(box, store, {"c": "1"})
    assert values + emitted(box, *parts[commit_at:]) == ["B1", "B2*", "A1", "A2*"]
    restarted(box, store, {"c": "1"})
    assert list(store.scan(b"", None)) == []


def test_an_inbox_keeps_rows_for_later_code_and_drops_those_of_a_deleted_view():
    store = MemoryStore()
    box = Inbox(store, {"c": "1"})
    parts = part(0, "A1*", exchange="new"), part(1, "A2*", changelog_id="0"), part(2, "A3*")
    assert emitted(box, *parts) == ["A3*"]
    box = restarted(box, store, {"c": "1", "new": "1"})
    assert emitted(box, part(3, "A4*", exchange="new")) == ["A1*", "A4*"]


class SmallTopic:
    """A sender that refuses records of over 1,000 bytes."""

    def __init__(self):
        self.parts = []

    def send(self, topic, records, partition):
        if len(records[0][1]) > 1_000:
            return [(ValueError("too large"), records[0])]
        self.parts.append(unpack_part(records[0][1]))
        return []


@pytest.mark.parametrize("large_at", [None, 0, 20, 39])
def test_a_commit_is_one_commit_batch_of_parts_that_fit_the_topic(large_at):
    app = shop()
    app.view("totals", TOTALS)
    [exchange] = (write.exchange for part in app.topology().sub_topologies for write in part.writes)
    values = [b"%d" % number * (2_000 if number == large_at else 50) for number in range(40)]
    rows = [(b"key", value, 1, None, None) for value in values]
    writer, sender = (
        CommitBatchWriter([exchange], "orders-0", {}, has_transactions=True),
        SmallTopic(),
    )
    refused = [row[1] for _, (_, row) in writer.send(sender, {exchange.name: rows})]
    assert refused == ([] if large_at is None else [values.pop(large_at)])
    assert [part.is_last for part in sender.parts] == [False] * (len(sender.parts) - 1) + [True]
    loads = [load for part in sender.parts for load in part.loads]
    assert [row.value() for load in loads for row in unpack_rows(load, 0)] == values


# Large changes


@dataclass
class Rate:
    factor: int


def with_rates(**options):
    app = shop(**options)
    app.table("rates", value=Rate)
    paid = "select o.customer, o.total * r.factor as paid from orders o join rates r on o.code = r._key"
    app.view("paid", paid).to("paid-out")
    total = app.view("total", "select sum(paid) as paid from paid")
    total.to("total-out")
    return app, total


@pytest.fixture
def _small_steps(monkeypatch):
    small_steps(monkeypatch)
    monkeypatch.setattr(inbox, "STEP_BYTES", 1)
    monkeypatch.setattr(commit_batch_writer, "PART_BYTES", 300)


@pytest.fixture
def held_counts(monkeypatch):
    """How many rows each commit has held back."""
    counts, keep = [], StagedRows._keep

    def counting(held, flushed):
        counts.append(len(flushed.changes))
        keep(held, flushed)

    monkeypatch.setattr(StagedRows, "_keep", counting)
    return counts


def send_orders(t, count):
    with t.one_commit():
        t.send("rates", Rate(1), key="1")
        for number in range(count):
            t.send("orders", Order(f"c{number}", 1), key=f"o{number}")


def totals_of(t):
    return [record.value["paid"] for record in t.read("total-out")]


@pytest.mark.usefixtures("_small_steps")
def test_a_change_that_takes_many_commits_publishes_one_total(held_counts):
    app, _ = with_rates()
    with app.test() as t:
        send_orders(t, 30)
        assert totals_of(t) == [None, 30]
        t.read("paid-out")
        held_counts.clear()
        t.send("rates", Rate(2), key="1")
        assert len(held_counts) > 10
        assert totals_of(t) == [60]
        assert [record.value["paid"] for record in t.read("paid-out")] == [2] * 30


@pytest.mark.usefixtures("_small_steps")
def test_an_erasure_leaves_no_staged_row_and_no_false_total():
    app, total = with_rates()
    with app.test(partitions=2) as t:
        send_orders(t, 30)
        t.read("total-out")
        t.forget("1", tables=["rates"])
        assert totals_of(t) == [None]
        assert rows(total) == [(None,)]
        for task in t._worker.running().values():
            for name, store in task.stores.items():
                assert "flowlog" not in name or not list(store.scan(b"", None)), name


@pytest.mark.usefixtures("_small_steps")
def test_rows_that_expire_together_publish_one_count(held_counts):
    app = shop()
    sql = "select count(*) as n from orders o where o.at > now() - interval 200 days"
    app.view("recent", sql).to("out")
    with app.test() as t:
        with t.one_commit():
            for number in range(30):
                t.send("orders", Order("ada", 1), key=f"o{number}")
        held_counts.clear()
        t.advance("400d")
        assert held_counts
        assert [record.value["n"] for record in t.read("out")] == [0, 30, 0]


@pytest.mark.usefixtures("_small_steps")
@pytest.mark.parametrize("source", ["orders", "totals"])
def test_a_backfill_publishes_only_its_end(source):
    def made(*, is_added):
        app = shop()
        app.view("totals", TOTALS)
        if is_added:
            app.view("all", f"select sum(total) as n from {source}", backfill=True).to("out")
        return app

    with made(is_added=False).test(partitions=2) as t:
        for number in range(20):
            t.send("orders", Order(f"c{number}", 1), key=f"o{number}")
        t.deploy(made(is_added=True))
        t.send("orders", Order("ada", 1), key="last")
        t.deploy(made(is_added=True))
        assert [record.value["n"] for record in t.read("out")] == [20, 21]


# Deployments


def with_views(*names, **options):
    app = shop(partitions=2, **options)
    app.view("revenue", REVENUE)
    for name in names:
        app.view(name, "select sum(total) as total from orders", backfill=True).to(f"{name}-out")
    return app


def write_order(simulation, number):
    order = json.dumps({"customer": "ada", "total": 1}).encode()
    simulation.write("orders", (b"o%d" % number, order, 1, None, None))


def last_total(simulation):
    return json.loads(simulation.cluster.read("total-out")[-1].value())["total"]


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(12))
def test_a_view_that_is_added_while_workers_restart_one_by_one_gets_every_row(seed):
    faults = Faults(ends_workers=False, loses_work=False, loses_disks=False)
    with closing(WorkerSimulation(with_views(), seed, faults=faults)) as simulation:
        simulation.start_workers(3)
        simulation.wait_for_group()
        for number in range(60):
            simulation.plan(number / 10, lambda number=number: write_order(simulation, number))
        simulation.run_for(2)
        simulation.deploy(with_views("total"), is_rolling=True)
        simulation.run_for(4)
        simulation.settle(1)
        assert last_total(simulation) == 60


def test_a_removed_view_is_refused_until_its_changelogs_are_deleted():
    with with_views("total").test() as t:
        fill(t)
        t.deploy(with_views())
        t.send("orders", Order("ada", 100), key="o9")
        with pytest.raises(FlowlogError, match="total cannot be backfilled"):
            t.deploy(with_views("total"))
        for topic in list(t._worker.cluster.topics):
            if topic.startswith("shop-total-"):
                t._worker.admin.delete_topic(topic)
        t.deploy(with_views("total"))
        assert t.read("total-out")[-1].value == {"total": 148}


def test_rows_on_their_way_to_a_removed_view_go_with_its_changelog():
    def kept_count():
        [task] = (task for task in t._worker.running().values() if task.pipeline.views)
        return len(list(task.stores["flowlog-views"].scan(b"", None)))

    with with_views("total").test() as t:
        fill(t)
        [exchange] = (name for name in t._worker.topology.channel_names() if "total" in name)
        t.deploy(with_views())
        load = Load(exchange, "shop-total-changelog", "", pack_rows([(b"all", b"", 1, None)]))
        t._worker.cluster.write(
            GATHER_TOPIC, (b"orders-0", pack(Part(True, [load])), 1, None, None), 0, None
        )
        t.send("orders", Order("ada", 100), key="o9")
        t.deploy(with_views())
        assert kept_count() == 1
        t._worker.admin.delete_topic("shop-total-changelog")
        t.deploy(with_views())
        assert kept_count() == 0


def test_without_transactions_each_part_is_a_commit_batch(monkeypatch):
    monkeypatch.setattr(commit_batch_writer, "PART_BYTES", 1)
    app = with_views("total", processing="at_least_once")
    with closing(WorkerSimulation(app, 0)) as simulation:
        for number in range(20):
            write_order(simulation, number)
        simulation.start_workers(1)
        simulation.settle(1)
        parts = [unpack_part(x.value()) for x in simulation.cluster.read(GATHER_TOPIC) if x.key()]
        assert len(parts) >= 20
        assert all(part.is_last for part in parts)
        assert last_total(simulation) == 20


# At full size


@pytest.mark.slow
@pytest.mark.parametrize("count", [30_000, 200_000])
def test_jobs_publish_only_true_totals_in_bounded_commits_when_a_change_meets_many_rows(
    count, monkeypatch
):
    step = DueResultsJob.step  # The test's clock would never end its turn.
    monkeypatch.setattr(DueResultsJob, "step", lambda job, hold, _: step(job, hold, lambda: True))
    monkeypatch.setattr(due_results, "DEFERRED_ROWS_MAX", 0)
    sizes, flush = [], Pipeline._add_flushed

    def measuring(pipeline, stage, flushed, *arguments):
        if stage.node.name.startswith("paid"):
            sizes.append(len(flushed.changes))
        flush(pipeline, stage, flushed, *arguments)

    app, _ = with_rates()
    with app.test(partitions=2) as t:
        t.send("rates", Rate(1), key="1")
        with t.backlog():
            for number in range(count):
                t.send("orders", Order("ada", 1), key=f"o{number}")
        assert totals_of(t)[-1] == count
        monkeypatch.setattr(Pipeline, "_add_flushed", measuring)
        t.send("rates", Rate(2), key="1")
        assert totals_of(t) == [2 * count]

        app, _ = with_rates()
        app.view("most", "select count(*) as n from paid where paid > 1", backfill=True).to(
            "most-out"
        )
        t.deploy(app)
        assert [record.value["n"] for record in t.read("most-out")] == [count]

        t.forget("1", tables=["rates"])
        assert totals_of(t) == [None]
        assert [record.value["n"] for record in t.read("most-out")] == [0]
        assert 0 < max(sizes) <= 25_000

        t.send("rates", Rate(3), key="1")
        assert totals_of(t) == [3 * count]
        app, total = with_rates(version=2)
        t.deploy(app)
        assert set(totals_of(t)) <= {3 * count}
        assert rows(total) == [(3 * count,)]
