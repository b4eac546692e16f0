"""A run on one partition drops some repartition topics, and has the same results as with them."""

import json
import random
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.running import whole_input
from flowlog.streams.topology.analysis.single_partition import needless_repartitions
from flowlog.views.expressions import UnsupportedSqlError
from tests.streams.accepted_apps import accepted_app
from tests.streams.random_apps import Table, by_key, key_of
from tests.streams.random_changing_rows import ChangingRowsApp
from tests.streams.test_random_apps import backlog, differences, live
from tests.views.against_duckdb import Run
from tests.wire.samples import examples

HOUR_MS = 3_600_000
START_MS = 400_000 * HOUR_MS


@dataclass
class Sale:
    shop: str | None
    amount: int
    at: int


def sales_app(path="sales.jsonl", **options):
    """An app with a source, and the sales that pass a filter."""
    app = fl.App("shops", **options)
    sales = app.source("sales", fl.io.files(path, value=Sale, settle="0s"), ts="at")
    return app, sales.filter(lambda sale: sale.amount > 0, name="paid")


def add_totals(app, sales, **options):
    agg = fl.agg(sales=fl.count(), amount=fl.sum("amount"))
    return app.table(sales, name="totals", by="shop", agg=agg, **options)


def topics_of_run(app):
    topics = whole_input.WholeInputApp(app).topology().internal_topics
    return [topic.name for topic in topics if topic.name.endswith("-repartition")]


def copied(sale: Sale) -> Sale:
    return sale


def changes_its_value(sale: Sale) -> bool:
    sale.amount += 1
    return True


@pytest.fixture
def sales_file(tmp_path):
    path = tmp_path / "sales.jsonl"
    path.write_text("{}\n")
    return path


def test_only_the_run_has_no_topic_before_an_aggregate(sales_file):
    app, sales = sales_app(sales_file)
    add_totals(app, sales)
    assert topics_of_run(app) == []
    assert len(app.topology().sub_topologies) == 2


@pytest.mark.parametrize(
    "options", [{"partitions": 2}, {"on_error": "skip"}, {"on_error": fl.dlq()}], ids=str
)
def test_partitions_and_error_policies_keep_the_topic(sales_file, options):
    app, sales = sales_app(sales_file, **options)
    add_totals(app, sales)
    assert topics_of_run(app) == ["shops-totals-repartition"]


@pytest.mark.parametrize(("step", "function"), [("map", copied), ("filter", changes_its_value)])
def test_a_function_that_may_make_other_values_keeps_the_topic(sales_file, step, function):
    app, sales = sales_app(sales_file)
    add_totals(app, getattr(sales, step)(function))
    assert topics_of_run(app) == ["shops-totals-repartition"]


def test_a_window_keeps_its_topic_and_so_its_own_time(sales_file):
    app, sales = sales_app(sales_file)
    add_totals(app, sales, window=fl.tumbling("1h"))
    assert topics_of_run(app) == ["shops-totals-repartition"]


def test_a_window_does_not_share_its_task_with_a_join(sales_file):
    app, sales = sales_app(sales_file)
    add_totals(app, sales, window=fl.tumbling("1h"))
    app.source("others", fl.io.files(sales_file, value=Sale))
    query = "select shop, count(*) as pairs from sales join others using (shop) group by shop"
    app.view("pairs", query, keep_streams=True)
    assert topics_of_run(app) == ["shops-totals-repartition", "shops-flowlog-views-repartition"]


class GroupingApp(ChangingRowsApp):
    """A random app on one partition, of steps that may lose their topics."""

    def kinds_of_steps(self, steps):
        self.partitions = self.app.partitions = 1
        return [self.maximum, self.ranked, self.row_join, self.regroup, self.fold, self.sums]

    def sums(self):
        def at(now):
            events = [(time, key_of(value), value) for time, _, value in source.events]
            groups = by_key([event for event in events if event[0] <= now])
            return {key: sum(value for _, value in group) for key, group in groups.items()}

        def simple_key(value: int) -> str:
            return "z" if value < 0 else "abcd"[value % 4]

        source = self.stream(new=0.7)
        name = self.name("sums", source)
        sums = self.app.table(source.handle, by=simple_key, agg=fl.sum(lambda v: v), name=name)
        return Table(name, sums, at, source.topics, False)


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(examples(4)))
def test_both_plans_of_a_random_app_give_the_batch_results(seed):
    for number in range(100 * seed, 100 * seed + 100):
        app = accepted_app(number, kind=GroupingApp)
        usual = app.app.topology()
        if needless := needless_repartitions(usual):
            break
    assert needless
    drive = (backlog, live)[seed % 2]
    assert not differences(app, drive, app.app._compile(needless)), f"in this app:\n{app}"
    assert not differences(accepted_app(number, kind=GroupingApp), drive)


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(examples(6)))
def test_a_random_view_with_fewer_topics_equals_duckdb(seed, monkeypatch):
    for number in range(100 * seed, 100 * seed + 100):
        run = Run(number)
        try:
            app = run.declare()
        except UnsupportedSqlError:
            continue
        if needless := needless_repartitions(app.topology()):
            break
    assert needless
    monkeypatch.setattr(app, "_topology", app._compile(needless))
    monkeypatch.setattr(app, "test", lambda partitions: fl.App.test(app, partitions=1))
    run.run(app)


def add_views(app, sales):
    app.view("totals", "select shop, sum(amount) as total from paid group by shop")
    query = "select amount, sum(total) as total from sales left join totals using (shop) group by 1"
    app.view("joined", query, keep_streams=True)


@pytest.mark.thorough
@pytest.mark.parametrize("add_steps", [add_totals, add_views])
def test_both_plans_of_a_run_agree_on_records_out_of_order(sales_file, monkeypatch, add_steps):
    pick = random.Random(0)
    sales = [
        Sale(pick.choice("abc"), pick.randint(-1, 5), START_MS + pick.randrange(100 * HOUR_MS))
        for _ in range(300)
    ]
    sales.append(Sale(None, 1, START_MS))
    sales.append(Sale("far ahead", 1, 3 * START_MS))
    sales.append(Sale("latest, and filtered out", 0, START_MS + 1_000 * HOUR_MS))
    sales_file.write_text("".join(json.dumps(vars(sale)) + "\n" for sale in sales))
    monkeypatch.chdir(sales_file.parent)
    app, paid = sales_app()
    add_steps(app, paid)

    def results():
        run = app.run_once()
        rows = {name: sorted(map(repr, table.rows())) for name, table in run.tables.items()}
        return rows, run.read, run.written, run.late, run.failed, run.dropped

    fewer_topics = topics_of_run(app)
    with_fewer_topics = results()
    monkeypatch.setattr(whole_input, "needless_repartitions", lambda *_: frozenset())
    assert set(topics_of_run(app)) - set(fewer_topics)
    assert results() == with_fewer_topics
