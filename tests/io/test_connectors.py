"""The runtime of connectors, with a source and a sink that live in the test."""

import asyncio
import subprocess
import sys
import threading
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Iterator
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

import msgspec
import pytest
from confluent_kafka import Producer

import flowlog as fl
from flowlog.cli.apps.topology import as_dot, as_mermaid, as_text
from flowlog.client.cluster import Cluster
from flowlog.client.lag.group_offsets import group_lag
from flowlog.client.offsets import OffsetRange
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import delete_topic
from flowlog.errors import ConfigError, FlowlogError
from flowlog.registry.errors import RegistryError
from flowlog.streams.connectors.function_source import FunctionSource
from flowlog.streams.control.checks import lost_offsets
from flowlog.streams.control.creating import create
from flowlog.streams.control.resources.sink_starts import SinkPartition, start_of
from flowlog.streams.ports import Polled
from flowlog.streams.runtime.connectors.sinking import _SinkFeeder
from flowlog.streams.runtime.connectors.turn import Turn
from flowlog.streams.stored.sink_positions import SinkCommit
from flowlog.streams.transports.direct.group_input import DirectInput, InterpreterHeldError
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.streams.transports.kafka.sender import end_transaction_of
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import MemoryCluster
from flowlog.streams.transports.memory.transport import MemoryTransport
from tests.io.driving import Driver
from tests.waiting import wait_until

FLOWLOG = sys.executable, "-m", "flowlog"


class Sale(msgspec.Struct):
    shop: str
    cents: int


class ListSink:
    """Refuses negative amounts, and is away while `is_away` is set."""

    info = fl.io.SinkInfo(kind="list", description="a list")

    def __init__(self):
        self.rows, self.offsets, self.is_away = [], {}, False
        self.times_ms = []
        self.was_refused = threading.Event()

    def open(self, run):
        self.run = run
        return nullcontext(self)

    def stored_offsets(self):
        return dict(self.offsets)

    def write(self, batch):
        if self.is_away:
            self.was_refused.set()
            raise ConnectionError("away")
        assert self.offsets.get(batch.partition) == batch.stored_offset
        if any(getattr(row.value, "cents", 0) < 0 for row in batch.rows):
            raise fl.io.BadRowError("cents must not be negative")
        self.rows += [(row.key, row.value) for row in batch.rows]
        self.times_ms += [row.timestamp_ms for row in batch.rows]
        self.offsets[batch.partition] = batch.next_offset


@pytest.fixture(scope="module")
def broker():
    with fl.Broker() as broker:
        yield broker


def running(app, broker, tmp_path):
    return app.running(broker.bootstrap, state_dir=str(tmp_path), http=None)


@pytest.mark.thorough
def test_a_source_goes_on_after_a_failure_and_a_restart_and_a_table_reaches_its_sink(
    broker, tmp_path
):
    app, sink, starts, end = fl.App("through", partitions=2), ListSink(), [], [10]

    @app.source("through-sales")
    def sales(position: int | None) -> Iterator[tuple[fl.Rec[str, Sale], int]]:
        starts.append(position)
        for number in range(position or 0, end[0]):
            if number == 4 and len(starts) == 1:
                raise ConnectionError("away")
            yield fl.rec(Sale("a", number), key=f"shop-{number % 2}"), number + 1

    @app.table(sales)
    def totals(total: int, sale: Sale) -> int:
        return total + sale.cents

    totals.to(sink)
    with running(app, broker, tmp_path):
        wait_until(lambda: dict(sink.rows) == {"shop-0": 20, "shop-1": 25}, what="totals")
    end[0] = 12
    with running(app, broker, tmp_path):
        wait_until(lambda: dict(sink.rows) == {"shop-0": 30, "shop-1": 36}, what="more")

    assert starts == [None, 4, 10]
    assert (sink.run.is_table, sink.run.key_type, sink.run.value_type) == (True, str, int)


def test_a_sink_waits_for_its_target_and_sets_bad_rows_aside(broker, tmp_path):
    app, sink = fl.App("aside", on_error=fl.dlq(), partitions=1), ListSink()
    amounts = [1, 2, -3, 4, 5, -6, 7]

    @app.source("aside-sales")
    async def sales(position: int | None) -> AsyncIterator[tuple[Sale, int]]:
        for at in range(position or 0, len(amounts)):
            yield Sale("a", amounts[at]), at + 1
        await asyncio.Event().wait()

    sales.to(sink)
    letters = app.topic("aside-dlq", value=Sale)
    cluster, sink.is_away = Cluster(ClientSettings(bootstrap=broker.bootstrap)), True

    def lag():
        rows = group_lag(cluster, "aside.aside-sales-list-sink", now_ms=0)
        return sum(row.lag for row in rows)

    with running(app, broker, tmp_path) as client:
        assert sink.was_refused.wait(60)
        assert lag() > 0
        sink.is_away = False
        with client.subscribe(letters, start="earliest") as feed:
            refused = [next(feed), next(feed)]
        wait_until(lambda: lag() == 0, what="no lag")

    assert [sale.cents for _, sale in sink.rows] == [1, 2, 4, 5, 7]
    assert [record.value.cents for record in refused] == [-3, -6]


@pytest.mark.parametrize(
    ("error", "text"),
    [(fl.io.ConnectorError("column x is gone"), "column x is gone"), (KeyError("x"), "KeyError")],
)
def test_an_error_that_no_retry_mends_stops_the_worker(broker, tmp_path, error, text):
    app = fl.App("stops")

    @app.source("stops-numbers")
    def numbers(position: int | None) -> Iterator[tuple[int, int]]:
        yield from ()
        raise error

    with pytest.raises(FlowlogError, match=f"source stops/stops-numbers: .*{text}"):
        app.run(broker.bootstrap, state_dir=str(tmp_path), stop=threading.Event())


@pytest.mark.thorough
@pytest.mark.parametrize("uses_librdkafka", [False, True])
@pytest.mark.parametrize("keeps_offsets", [True, False])
def test_a_sink_writes_all_of_a_topic_that_is_made_again_during_a_write(
    broker, tmp_path, monkeypatch, keeps_offsets, uses_librdkafka
):
    if uses_librdkafka:  # With it, only the sink's own check notices the new topic.
        monkeypatch.setenv("FLOWLOG_TRANSPORT", "librdkafka")
    name = f"again-{keeps_offsets}-{uses_librdkafka}"
    cluster = Cluster(ClientSettings(bootstrap=broker.bootstrap))
    written, offsets = [], defaultdict(dict)

    def make_topic(numbers):
        create(admin_of(cluster), name, 1, {})
        producer = Producer({"bootstrap.servers": broker.bootstrap})
        for number in numbers:
            producer.produce(name, str(number).encode())
        assert producer.flush(60) == 0

    class Remaking(ListSink):
        def stored_offsets(self):
            return dict(offsets[self.run.id]) if keeps_offsets else None

        def write(self, batch):
            if not written:
                delete_topic(cluster, name)
                make_topic([1, 2, 3])
            written.extend(row.value for row in batch.rows)
            offsets[self.run.id][batch.partition] = batch.next_offset

    app = fl.App(name)
    app.topic(name, value=int).to(Remaking())
    make_topic([0])
    with running(app, broker, tmp_path):
        wait_until(lambda: 3 in written, what="the new topic's last record")
    assert (written if keeps_offsets else sorted(set(written))) == [0, 1, 2, 3]


def test_a_source_that_was_overtaken_does_not_stop_the_worker_for_its_old_positions(
    broker, tmp_path
):
    app, sink, starts = fl.App("overtaken", partitions=1), ListSink(), []

    @app.source("overtaken-numbers")
    def numbers(position: int | None) -> Iterator[tuple[int, int]]:
        starts.append(position)
        if len(starts) == 1:
            settings = ClientSettings(bootstrap=broker.bootstrap)
            end_transaction_of(settings, "overtaken.overtaken-numbers-source")
            raise fl.io.ConnectorError("the other side is past the source's position")
        if position is None:
            yield 7, 1

    numbers.to(sink)
    with running(app, broker, tmp_path):
        wait_until(lambda: sink.rows == [(None, 7)], what="written")


def test_a_position_with_numbers_as_keys_comes_back_as_it_was():
    def shards(position: dict[int, int] | None) -> Iterator[tuple[str, dict[int, int]]]:
        yield repr(position), {3: 7}

    driver = Driver(FunctionSource(shards, {}))
    for count in 1, 2:
        while len(driver.values) < count:
            driver.step()
        driver.stop()
    assert driver.values == ["None", "{3: 7}"]


def _source_of(app, items, value=Sale, **options):
    """A source that yields the items."""

    def source(position):
        for at in range(position or 0, len(items)):
            yield items[at], at + 1

    source.__annotations__ = {"position": int | None, "return": Iterator[tuple[value, int]]}
    return app.source(f"{app.name}-in", **options)(source)


@pytest.mark.thorough
def test_what_its_topic_does_not_take_is_a_bad_row_of_a_source(broker, tmp_path):
    app, sink = fl.App("typed", on_error=fl.dlq(), partitions=1), ListSink()
    items = [Sale("a", 1), "text", Sale("a", "2"), None, Sale("a" * 6000, 3), Sale("a", 4)]
    _source_of(app, items, config={"max.message.bytes": "5000"}).to(sink)
    letters = app.topic("typed-dlq", value=bytes)

    with running(app, broker, tmp_path) as client:
        wait_until(lambda: len(sink.rows) >= 2, what="written")
        assert [sale.cents for _, sale in sink.rows] == [1, 4]
        with client.subscribe(letters, start="earliest") as feed:
            assert [next(feed).value[:4] for _ in range(4)] == [b"'tex", b"Sale", b"None", b'{"sh']


@pytest.mark.thorough
def test_a_registry_that_is_away_makes_no_bad_row(broker, tmp_path):
    calls = Counter()

    def flaky(function):
        def call(given):
            calls[threading.current_thread().name, function] += 1
            if calls[threading.current_thread().name, function] == 1:
                raise RegistryError("away", code="REGISTRY_UNAVAILABLE")
            return function(given)

        return call

    class Words:
        serde = fl.serde(str, encode=flaky(str.encode), decode=flaky(bytes.decode))
        info = fl.io.SourceInfo(description="words", value=serde)

        def read(self, run):
            yield fl.io.Chunk([] if run.positions else ["a", "b"], {"is_done": True})

    app, sink = fl.App("away", on_error="skip", partitions=1), ListSink()
    app.source("away-words", Words()).to(sink)
    with running(app, broker, tmp_path):
        wait_until(lambda: len(sink.rows) == 2, what="written")
    assert sink.rows == [(None, "a"), (None, "b")]


def test_an_idle_partition_does_not_hide_that_a_sink_is_retrying():
    sink, stop = _declared_sink(owns_topic=False), threading.Event()
    polls = [Polled(ends={("sales", 0): 0}), Polled(ends={("sales", 1): 0}), Polled()]
    status, states = SimpleNamespace(state="retrying"), []

    def poll(*_, **__):
        states.append(status.state)
        if len(polls) == 1:
            stop.set()
        return polls.pop(0)

    transport = MemoryTransport(cluster := MemoryCluster())
    cluster.create_topic("sales", 2)
    turn = Turn(transport, transport.open_admin(), Mock(partitions=[0, 1]), stop)
    feeder = _SinkFeeder(sink, turn, Mock(), status)
    feeder._commits = dict.fromkeys([0, 1], SinkCommit())
    feeder._writer = Mock()
    list(feeder._write_until_over(Mock(poll=poll)))
    assert states == ["retrying", "retrying", "running"]


def _totals(name, sink, **options):
    app = fl.App(name, partitions=1, **options)
    sales = app.topic(f"{name}-sales", value=Sale)
    counts = sales.count(name="counts")
    if sink is not None:
        counts.to(sink)
    return app, sales


@pytest.mark.thorough
def test_caught_up_waits_for_sinks_unless_told_not_to(broker, tmp_path):
    app, sales = _totals("waits", sink := ListSink())
    sink.is_away = True
    with running(app, broker, tmp_path) as client:
        client.send(sales, Sale("a", 1), key="a")
        client.caught_up(sinks=False)
        with pytest.raises(FlowlogError, match="has not caught up"):
            client.caught_up(timeout="1s")
        sink.is_away = False
        client.caught_up()
        assert sink.rows == [("a", 1)]


@pytest.mark.thorough
def test_a_late_sink_says_what_it_lacks_and_gets_it_after_a_reset(broker, tmp_path, caplog):
    app, sales = _totals("late", None)
    with running(app, broker, tmp_path) as client:
        client.send(sales, Sale("a", 1), key="a")
        client.caught_up()
    app, sales = _totals("late", sink := ListSink())
    with running(app, broker, tmp_path) as client:
        client.caught_up()
    assert "sink counts-list is new, and lacks the rows that its table has already" in caplog.text
    assert sink.rows == []

    reset = ["app", "reset", "late", "--yes", "--state-dir", str(tmp_path)]
    done = subprocess.run(
        [*FLOWLOG, "-b", broker.bootstrap, *reset], capture_output=True, text=True
    )
    assert "sinks of steps and tables get all results again" in done.stderr
    with running(app, broker, tmp_path) as client:
        client.caught_up()
    assert sink.rows == [("a", 1)]


def test_a_test_reads_what_a_sink_would_get():
    app, sales = _totals("tested", counts := ListSink())
    sales.to(ListSink(), name="archive")
    with app.test() as t:
        t.send(sales, Sale("a", 1), key="a")

        assert [(row.key, row.value) for row in t.read(counts)] == [("a", 1)]
        assert [row.value for row in t.read(sales)] == [Sale("a", 1)]
        assert [row.value for row in t.read("archive")] == [Sale("a", 1)]
        assert t.read(counts) == t.read("archive") == counts.rows == []
        with pytest.raises(ConfigError, match="not a topic or a sink of the app"):
            t.read(ListSink())


def test_a_test_reads_the_time_of_ts_for_a_sink():
    app = fl.App("timed")
    sales = app.topic("sales", value=Sale, ts="cents").to(direct := ListSink())
    sales.filter(bool, name="all").to(stepped := ListSink())
    with app.test() as t:
        t.send(sales, Sale("a", 5), key="a")
        assert [row.timestamp for row in t.read(direct) + t.read(stepped)] == [5, 5]


def test_a_sink_of_a_topic_gets_the_time_of_ts(broker, tmp_path, caplog):
    app, sink = fl.App("times", on_error="skip", partitions=1), ListSink()
    items = [Sale("a", 5), Sale("a", 0), Sale("a", 7)]
    _source_of(app, items, ts=lambda sale: (sale.cents - 1) * 86_400_000).to(sink)
    with running(app, broker, tmp_path):
        wait_until(lambda: len(sink.times_ms) >= 2, what="written")
    assert sink.times_ms == [4 * 86_400_000, 6 * 86_400_000]
    assert "1969-12-31T00:00:00Z is before 1970" in caplog.text


@pytest.mark.parametrize("filled", ["hooks", "results"])
def test_what_a_source_wrote_is_not_taken_for_repeated_results(filled, caplog):
    app = fl.App("first")
    app.topic("sales", value=Sale).filter(bool, name="some").to("results")
    app.source("hooks", fl.io.webhook("/pay", value=Sale))
    cluster = MemoryCluster()
    for name in "sales", filled:
        cluster.create_topic(name, 1)
        cluster.write(name, (None, b"", 1, None, None))
    inventory = SimpleNamespace(partition_counts={"sales": 1, filled: 1})

    lost_offsets.warn_of_repeated_results(MemoryAdmin(cluster), app.topology(), inventory)
    assert ("has records already" in caplog.text) == (filled == "results")


def test_the_topology_shows_connectors():
    app = fl.App("shown")
    app.source("hooks", fl.io.webhook("/pay", value=Sale)).to(ListSink())
    document = app.topology().describe()

    assert as_text(document).splitlines()[-2:] == [
        "  source  hooks  from POST /pay  to hooks  at least once",
        "  sink    hooks-list  from hooks  to a list  exactly once",
    ]
    assert as_mermaid(document).splitlines()[-2:] == ["  c0 --> t0", "  t0 --> c1"]
    assert 'c1 [label="a list"]' in as_dot(document)


def _declared_sink(*, owns_topic):
    app = fl.App("offsets")
    sales = app.topic("sales", value=Sale)
    (sales.filter(bool, name="some") if owns_topic else sales).to(ListSink())
    return app.topology().connectors[0]


def _start(stored, committed, *, owns_topic=False):
    """The commits are those of the release 02b56778, and the topic has the offsets 10 to 19."""
    commit, position = committed and SinkCommit.decode(*committed, "id"), (stored or {}).get(0)
    facts = SinkPartition(0, OffsetRange(10, 20), stored is not None, position, commit)
    start = start_of(_declared_sink(owns_topic=owns_topic), facts)
    return start.problem or start.commit.offset


@pytest.mark.parametrize(
    ("stored", "committed", "expected"),
    [
        (None, None, 10),
        (None, (15, ""), 15),
        (None, (15, "topic id"), 15),
        (None, (15, "topic other"), 10),
        ({}, (15, "14"), 10),
        ({0: 12}, (15, "14"), 12),
        ({0: 9}, (10, "9"), 10),
        ({0: 18}, (15, "14"), 18),
    ],
)
def test_a_sink_starts_where_its_target_is(stored, committed, expected):
    assert _start(stored, committed) == expected


@pytest.mark.parametrize(
    ("owns_topic", "stored", "text"),
    [(False, {0: 5}, "starts at 10"), (False, {0: 21}, "has lost"), (True, {}, "starts at 10")],
)
def test_a_sink_refuses_to_leave_a_gap(owns_topic, stored, text):
    assert text in _start(stored, None, owns_topic=owns_topic)
    assert "has lost" in _start({0: 15}, (12, "ahead 15"))


@pytest.mark.parametrize(("position", "is_unchecked"), [(6, True), (9, True), (10, False)])
def test_a_sink_without_commits_warns_of_a_gap_that_may_hold_only_markers(position, is_unchecked):
    facts = SinkPartition(0, OffsetRange(10, 20), True, position, None)

    start = start_of(_declared_sink(owns_topic=False), facts)

    assert (start.commit.offset, start.problem, start.is_unchecked) == (10, "", is_unchecked)
    assert "starts at 10" in _start({0: 9}, None, owns_topic=True)


def test_a_target_that_was_ahead_of_its_topic_stays_refused_when_the_topic_grows(broker, tmp_path):
    app, sink = fl.App("ahead", partitions=1), ListSink()
    sales = app.topic("ahead-sales", value=Sale)
    sales.to(sink)
    sink.offsets = {0: 3}  # as after a restore of the cluster
    sink.write = Mock(side_effect=fl.io.ConnectorError("it must not write"))

    for _ in range(2):
        with pytest.raises(FlowlogError, match="up to offset 3, but the cluster has lost"):
            app.run(broker.bootstrap, state_dir=str(tmp_path), http=None)
        with app.connect(broker.bootstrap) as client:
            for cents in range(4):
                client.send(sales, Sale("a", cents))

    del sink.write
    sink.offsets = {}
    with running(app, broker, tmp_path):
        wait_until(lambda: len(sink.rows) == 8, what="written anew")


def test_a_sink_refuses_a_gap_before_its_first_write_to_a_partition():
    assert _start({}, (15, "")) == 10
    assert "from offset 4, but it starts at 10" in _start({}, (4, ""))


def test_mistakes_are_reported_when_the_app_is_declared():
    app = fl.App("mistakes")
    sales = app.topic("sales", value=Sale).to(ListSink())

    with pytest.raises(ConfigError, match="two connectors are named 'sales-list'"):
        sales.to(ListSink())
    with pytest.raises(ConfigError, match="not a topic or a sink"):
        sales.to(7)
    with pytest.raises(ConfigError, match="not a source"):
        app.source("other", "sales.csv")
    with pytest.raises(ConfigError, match="is not known"):

        @app.source("untyped")
        def untyped(position):
            yield 1, 1


def _counted_numbers(name, sink, end):
    app = fl.App(name, partitions=1, on_error=fl.dlq())

    @app.source(f"{name}-numbers")
    def numbers(position: int | None) -> Iterator[tuple[fl.Rec[str, int], int]]:
        for number in range(position or 0, end[0]):
            yield fl.rec(number, key="k"), number + 1

    numbers.count(name="counts").to(sink)
    return app, numbers


@pytest.mark.thorough
def test_a_default_worker_with_connectors_makes_no_librdkafka_client(broker, tmp_path, monkeypatch):
    monkeypatch.delenv("FLOWLOG_TRANSPORT", raising=False)
    made = Mock(side_effect=AssertionError)
    for name in "Producer", "Consumer", "admin.AdminClient":
        monkeypatch.setattr(f"confluent_kafka.{name}", made)
    app, numbers = _counted_numbers("plain", sink := ListSink(), [2])
    with running(app, broker, tmp_path) as client:
        client.send(numbers, 9, key="k")
        client.caught_up()
        wait_until(lambda: dict(sink.rows) == {"k": 3}, what="counted")
    assert not made.called


@pytest.mark.thorough
def test_connectors_follow_their_worker_to_librdkafka(broker, tmp_path, monkeypatch):
    monkeypatch.delenv("FLOWLOG_TRANSPORT", raising=False)
    app, _ = _counted_numbers("held", sink := ListSink(), end := [2])
    poll = DirectInput.poll

    def poll_after_stall(member, *arguments, **options):
        if member._terms.connector_id:
            raise InterpreterHeldError(Mock(duration_s=10))
        return poll(member, *arguments, **options)

    with running(app, broker, tmp_path):
        wait_until(lambda: dict(sink.rows) == {"k": 2}, what="counted")
        end[0] = 5
        monkeypatch.setattr(DirectInput, "poll", poll_after_stall)
        wait_until(lambda: dict(sink.rows) == {"k": 5}, what="counted on")
