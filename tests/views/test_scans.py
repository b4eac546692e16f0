"""A scan of a gathered view gives one answer, also while a large change is being published."""

import json
import threading
from collections import Counter
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import httpx
import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from flowlog.cli.apps import state
from flowlog.cli.main import cli
from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.client.settings import ClientSettings
from flowlog.streams.connection.following import Batch
from flowlog.streams.connection.sources import TableChanges
from flowlog.streams.errors import MixedAnswersError, TableMovingError
from flowlog.streams.queries import local, open_reads, query
from flowlog.streams.queries.local import LocalTables, ReadOptions
from flowlog.streams.queries.query import Query, key_query
from flowlog.streams.queries.reading import Reader
from flowlog.streams.queries.row_filter import FilteredRead, RowFilter
from flowlog.streams.runtime.serving.http_server import HttpServer
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.stored.changelog import Restoring
from tests.views.large_change import ORDERS, Order, Rate, is_answer, running, set_rate, shop
from tests.waiting import wait_until

CHANGELOG = "shop-priced-changelog"
ALL = Query("priced", limit=7)


def rates_in(rows):
    return [json.loads(row.value)["rate"] for row in rows]


def scanned(simulation, asked=ALL):
    return simulation.tables.scan(asked, ReadOptions())


@contextmanager
def after_each_commit(action):
    written = Task.written

    def acting(task, *arguments):
        written(task, *arguments)
        if task.pipeline.views:
            action()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Task, "written", acting)
        yield


def begin_large_change(simulation):
    tasks = [task for one in simulation.sessions() for task in one.tasks.running.values()]
    [store] = (task.stores["priced"] for task in tasks if task.pipeline.views)
    set_rate(simulation, 2)
    wait_until(lambda: store.position().is_mixed, step=lambda: simulation.run_for(0.001))


def by_filter(simulation, view):
    read = FilteredRead("read", [RowFilter()])
    return rates_in(scanned(simulation, Query("priced", filtered=read)))


def by_keys(simulation, view):
    reader = Reader(view._as_node(), simulation.tables)
    return [row["rate"] for row in reader.values(range(ORDERS), ReadOptions())]


READS = {
    "scan": lambda simulation, view: rates_in(scanned(simulation)),
    "index": lambda simulation, view: rates_in(scanned(simulation, replace(ALL, index="rate"))),
    "filter": by_filter,
    "get_many": by_keys,
}


@pytest.fixture
def without_last_answers(monkeypatch):
    """As in a task that has started during the large change."""
    monkeypatch.setattr(Task, "last_answer_of", lambda task, table: None)


@pytest.mark.parametrize("has_last_answer", [True, False])
@pytest.mark.parametrize("kind", READS)
def test_a_read_during_a_large_change_gives_one_answer_or_has_to_wait(
    kind, has_last_answer, monkeypatch, request
):
    monkeypatch.setattr(query, "PAGE_BYTES", 100)
    if not has_last_answer:
        request.getfixturevalue("without_last_answers")
    app, view = shop()
    view.index("rate", name="rate")
    outcomes = Counter()

    def read():
        try:
            rates = READS[kind](simulation, view)
        except TableMovingError as error:
            outcomes[str(error)] += 1
        else:
            assert is_answer(rates), rates
            outcomes[rates[0]] += 1

    with running(app) as simulation, after_each_commit(read):
        set_rate(simulation, 2)
        simulation.settle(1)
        assert simulation.tables._last_answer_of("priced") is None
    waits = () if has_last_answer else ["view priced is publishing a large change"]
    assert outcomes.keys() == {1, *waits, 2}


def test_a_scan_that_begins_during_a_large_change_outlasts_it_and_other_scans():
    with running(shop()[0]) as simulation:
        begin_large_change(simulation)
        rows = scanned(simulation)
        first = next(rows)
        assert rates_in(scanned(simulation)) == [1] * ORDERS
        simulation.settle(1)
        assert rates_in([first, *rows]) == [1] * ORDERS


def test_scans_wait_after_the_task_has_restarted_during_a_large_change():
    with running(shop()[0]) as simulation:
        begin_large_change(simulation)
        for session in simulation.sessions():
            session.tasks.roll_back()
        with pytest.raises(TableMovingError, match="is publishing a large change"):
            next(scanned(simulation))


def test_lookups_go_on_during_a_large_change():
    seen = set()

    def look_up():
        found = (simulation.tables.find(key_query("priced", key), ReadOptions()) for key in keys)
        seen.add(frozenset(rate for rows in found for rate in rates_in(rows)))

    with running(shop()[0]) as simulation, after_each_commit(look_up):
        keys = [row.key for row in scanned(simulation)]
        set_rate(simulation, 2)
        simulation.settle(1)
    assert {1, 2} in seen


def test_all_pages_of_a_scan_have_the_answer_at_its_start():
    with running(shop()[0]) as simulation:
        rows = scanned(simulation)
        first = next(rows)
        set_rate(simulation, 2)
        simulation.settle(1)
        assert rates_in([first, *rows]) == [1] * ORDERS
        assert rates_in(scanned(simulation)) == [2] * ORDERS
        assert not simulation.tables._open_reads._reads


def test_a_scan_of_a_partitioned_view_keeps_no_snapshot():
    with running(shop(partitioned=True)[0]) as simulation:
        rows = scanned(simulation)
        first = next(rows)
        set_rate(simulation, 2)
        simulation.settle(1)
        assert set(rates_in([first, *rows])) == {1, 2}


def test_a_scan_fails_if_its_snapshot_is_gone(monkeypatch):
    with running(shop()[0]) as simulation:
        rows = scanned(simulation)
        next(rows)
        monkeypatch.setattr(open_reads, "IDLE_S", 0)
        simulation.tables._open_reads._close_abandoned()
        with pytest.raises(TableMovingError, match="at which this scan began"):
            list(rows)


@pytest.mark.usefixtures("without_last_answers")
def test_a_local_scan_waits_for_the_end_of_a_large_change(monkeypatch):
    app, view = shop()
    with running(app) as simulation:
        begin_large_change(simulation)
        monkeypatch.setattr(local, "time", SimpleNamespace(monotonic=int, sleep=simulation.run_for))
        assert [row["rate"] for _, row in view.local.items()] == [2] * ORDERS


@pytest.mark.usefixtures("without_last_answers")
def test_a_plain_step_cannot_wait_and_gets_a_warning(caplog):
    app, view = shop()
    view.map(lambda row: len(list(view.local.items())), name="sizes", value=int).to("sizes")
    with running(app) as simulation:
        set_rate(simulation, 2)
        simulation.settle(1)
        assert rates_in(scanned(simulation)) == [2] * ORDERS
    assert "a plain step scans view priced, whose task has started" in caplog.text


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(6))
def test_scans_give_answers_while_workers_die_during_large_changes(seed):
    def read():
        with suppress(TableMovingError):
            assert is_answer(rates_in(scanned(simulation)))

    with running(shop()[0], seed) as simulation, after_each_commit(read):
        for rate in range(2, 6):
            set_rate(simulation, rate)
            simulation.disturb(1, 3)
        simulation.settle(1)
        assert rates_in(scanned(simulation)) == [5] * ORDERS


# Readers of the changelog


@pytest.fixture(scope="module")
def changelog():
    """The app, its view's table, and the records of two answers."""
    app, view = shop()
    with running(app) as simulation:
        set_rate(simulation, 2)
        simulation.settle(1)
        return app, view._as_node(), simulation.cluster.read(CHANGELOG)


def test_a_standby_can_be_scanned_only_at_the_end_of_an_answer(changelog):
    _, node, messages = changelog
    store, seen = MemoryStore(), set()
    reads = open_reads.OpenReads(lambda table: True, lambda table: None)
    for message in messages:
        Restoring(node, store, 0).apply([message])
        try:
            page = reads.next_ordered_page(store, node, Query("priced"), 0)
        except MixedAnswersError:
            continue
        rates = rates_in(page.rows)
        assert is_answer(rates)
        seen.update(rates)
    assert seen == {1, 2}


def test_the_snapshot_of_a_feed_is_one_answer_whenever_the_feed_starts(changelog):
    app, node, messages = changelog
    part, seen = Partition(CHANGELOG, 0), set()
    records = list(map(ReceivedRecord.of, messages))
    for end in (record.offset + 1 for record in records if record.headers):
        connection = SimpleNamespace(topology=app.topology(), queries=LocalTables(None))
        connection.partitions = lambda topics: [part]
        connection.offsets = lambda parts, at, end=end: {part: end}
        for size in 1, 7:
            source = TableChanges(connection, node, snapshot=True)
            source.start(connection)
            batches = (records[start : start + size] for start in range(0, len(records), size))
            chunks = (source.take(Batch(some, {part: some[-1].offset + 1})) for some in batches)
            rows = next(filter(None, chunks)).items
            rates = [source.decode(row)[1]["rate"] for row in rows]
            assert is_answer(rates)
            seen.update(rates)
    assert seen == {1, 2}


# HTTP


@pytest.fixture
def served():
    app, view = shop()
    view.index("number", name="number")
    with app.test() as t:
        with t.backlog():
            for number in range(ORDERS):
                t.send("orders", Order(number, "eur"), key=f"o{number}")
        t.send("rates", Rate("eur", 1), key="eur")
        names = "topology", "running", "now_ms", "partition_count"
        worker = SimpleNamespace(**{name: getattr(t._worker, name) for name in names})
        worker.connectors, worker.has_all_rows = SimpleNamespace(endpoints=()), threading.Event()
        worker.query_refusal_reason = lambda: None
        worker.has_all_rows.set()
        server = HttpServer(worker, t._worker.tables, "127.0.0.1:0", ClientSettings())
        address = server.start()
        try:
            with httpx.Client(base_url=f"http://{address}/v1", trust_env=False) as client:
                yield SimpleNamespace(
                    address=address,
                    get=lambda path, **params: client.get(path, params=params).json(),
                    set_rate=lambda rate: t.send("rates", Rate("eur", rate), key="eur"),
                    reads=t._worker.tables._open_reads,
                )
        finally:
            server.stop()


def rates_of(*pages):
    return [entry["value"]["rate"] for page in pages for entry in page["entries"]]


@pytest.mark.parametrize("path", ["/tables/priced", "/indexes/priced/number"])
@pytest.mark.parametrize("limit", [4, ORDERS - 1])
def test_a_cursor_goes_on_in_the_answer_of_the_first_page(served, path, limit):
    pages = [served.get(path, limit=limit)]
    while after := pages[-1]["next"]:
        served.set_rate(len(pages) + 1)
        pages.append(served.get(path, limit=limit, after=after))
    assert rates_of(*pages) == [1] * ORDERS
    assert not any("warnings" in page for page in pages)


@pytest.mark.parametrize("names_no_snapshot", [False, True])
def test_a_cursor_without_its_snapshot_goes_on_with_a_warning(
    served, monkeypatch, names_no_snapshot
):
    monkeypatch.setattr(open_reads, "CURSORS_MAX", 1)
    first = served.get("/tables/priced", limit=10)
    after = first["next"].rpartition(".")[0] if names_no_snapshot else first["next"]
    served.set_rate(2)
    served.get("/tables/priced", limit=10)
    rest = served.get("/tables/priced", after=after)
    assert rates_of(first, rest) == [1] * 10 + [2] * (ORDERS - 10)
    assert "may be of a later one" in rest["warnings"][0]


def test_only_a_cursor_of_a_gathered_view_keeps_a_snapshot(served):
    assert served.get("/tables/priced", limit=ORDERS)["next"] is None
    assert served.get("/tables/orders", limit=4)["next"].count(".") == 1
    assert not served.reads._reads


def test_the_command_does_not_warn_of_pages_that_have_one_snapshot(served, monkeypatch):
    monkeypatch.setattr(state, "PAGE_ROWS", 7)
    arguments = ["state", "find", "priced", "number", "--all", "--http", served.address]
    result = CliRunner().invoke(cli, arguments)
    assert (len(result.stdout.splitlines()), result.stderr) == (ORDERS, "")
