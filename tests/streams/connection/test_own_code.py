"""`send`, `caught_up`, `get`, `subscribe` and `changes`, as a user's program calls them."""

import asyncio
import gc
import json
import logging
import signal
import threading
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection

import anyio
import pytest
from confluent_kafka import Producer

import flowlog as fl
from flowlog.base.ports import free_port
from flowlog.client.offsets import Partition
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import delete_records
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.connection.writer import Writer
from flowlog.streams.errors import ProcessingError
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.testing.broker_process import BrokerProcess

WAIT = "30s"


@dataclass
class View:
    page: str


@dataclass
class Other:
    page: str


@pytest.fixture
def views(app):
    return app.topic(f"{app.name}-views", value=View)


@pytest.fixture
def totals(views):
    return views.group_by(lambda view: view.page, name="by-page").count(name="totals")


@pytest.fixture
def running(app, flowlog_broker, tmp_path):
    return lambda http=None: app.running(
        flowlog_broker.bootstrap, state_dir=str(tmp_path), http=http
    )


def run(work):
    return asyncio.run(asyncio.wait_for(work, 60))


@pytest.mark.parametrize("is_test", [True, pytest.param(False, marks=pytest.mark.thorough)])
def test_a_program_sends_waits_reads_and_follows(app, views, totals, running, is_test):
    async def program():
        async with running():
            records, changes = views.subscribe(), totals.changes()
            sent = await views.send(View("/a"), key="ada", headers=[("h", b"1")])
            record = await anext(records)
            assert (record.key, record.value, record.headers) == ("ada", View("/a"), [("h", b"1")])
            assert (record.partition, record.offset) == sent
            assert await anext(changes) == ("/a", 1)
            for count in 1, 2, 3:
                await asyncio.gather(*(views.send(View("/b"), key=str(n)) for n in range(20)))
                await app.caught_up()
                assert await totals.get("/b") == 20 * count
            async with totals.changes(snapshot=True) as rows:
                assert {await anext(rows), await anext(rows)} == {("/a", 1), ("/b", 60)}
                await views.send(View("/a"))
                assert await anext(rows) == ("/a", 2)

    if is_test:
        with app.test(partitions=2):
            run(program())
    else:
        run(program())


def test_deletes_and_windows_are_changes(app, views):
    users = app.topic("users", value=str)
    table = app.table(users)
    minutes = views.count(name="minutes", window=fl.tumbling("1m"))
    with app.test(), app.connect() as client:
        rows, windows = (client.changes(one, timeout=WAIT) for one in (table, minutes))
        client.send(users, "Ada", key="a")
        client.send(users, fl.Tombstone, key="a")
        client.send(users, "Bob", key="b")
        client.send(views, View("/"), key="a", timestamp=61_000)
        assert [next(rows), next(rows)] == [("a", "Ada"), ("a", None)]
        assert next(windows) == (fl.Windowed("a", 60_000, 120_000), 1)
        assert next(client.changes(table, snapshot=True, timeout=WAIT)) == ("b", "Bob")
        assert (client.get(table, "a"), client.get(table, "b")) == (None, "Bob")


@pytest.mark.parametrize(
    "wrong",
    [
        {"value": "/"},
        {"value": {"page": "/"}},
        {"value": Other("/")},
        {"value": View(7)},
        {"value": None},
        {"key": 7},
        {"timestamp": 1.5},
        {"timestamp": -1},
        {"headers": {"h": b"1"}},
        {"headers": [("h", 1)]},
    ],
)
def test_a_wrong_record_is_refused_and_not_sent(app, views, totals, wrong):
    with app.test() as test:
        with pytest.raises(ConfigError):
            run(views.send(**{"value": View("/"), **wrong}))
        assert test.read(views) == []


def test_send_uses_the_topics_partitioner(app, connect):
    topic = app.topic(f"{app.name}-n", value=int, partitioner=lambda key, value, n: value % n)
    topic.to(f"{app.name}-copy")
    with connect():
        assert [run(topic.send(n, key="k")).partition for n in range(4)] == [0, 1, 0, 1]


def test_an_unreadable_record_raises_and_the_feed_goes_on(app, views, totals, flowlog_broker):
    with app.connect(flowlog_broker.bootstrap) as client:
        feed = client.subscribe(views, timeout=WAIT)
        app._connection().send(views.name, OutgoingRecord(b"k", b"not JSON"))
        client.send(views, View("/"), key="k")
        with pytest.raises(FlowlogError, match="cannot read offset 0"):
            next(feed)
        assert next(feed).value == View("/")
    for call in lambda: next(feed), client.caught_up, lambda: client.get(totals, "/"):
        with pytest.raises(FlowlogError, match="has closed its connection"):
            call()


@pytest.mark.thorough
@pytest.mark.parametrize("is_trimmed", [False, True])
def test_a_slow_subscriber_gets_everything_or_an_error(app, flowlog_broker, is_trimmed):
    topic = app.topic(f"{app.name}-big", value=bytes, partitions=1)
    topic.count(name="counts")
    with app.connect(flowlog_broker.bootstrap) as client:
        feed = client.subscribe(topic, timeout=WAIT)
        for _ in range(300):
            client.send(topic, bytes(100_000))
        if not is_trimmed:
            assert [next(feed).offset for _ in range(300)] == list(range(300))
            return
        delete_records(app._connection().cluster, {Partition(topic.name, 0): 299})
        offsets = []
        with pytest.raises(FlowlogError) as raised:
            offsets.extend(record.offset for record in feed)
        assert (raised.value.code, offsets) == ("FEED_OVERTAKEN", list(range(len(offsets))))


def test_caught_up_names_what_it_waits_for(app, views, flowlog_broker):
    views.to(f"{app.name}-copy")
    with app.connect(flowlog_broker.bootstrap) as client:
        sent = client.send(views, View("/"))
        with pytest.raises(FlowlogError, match=rf"views-{sent.partition} \(at offset 0 of 1\)"):
            client.caught_up(timeout="1500ms")


@pytest.mark.thorough
def test_caught_up_waits_for_the_windows_that_a_record_in_one_partition_closes(app, views, running):
    by_page = views.group_by(lambda view: view.page, name="by-page")
    closed = by_page.count(name="closed", window=fl.tumbling("1m"), emit="close")
    seen = closed.group_by(lambda count: "all", name="all").count(name="seen")
    with running() as client:
        for minute in 0, 10:
            start_ms = 1_700_000_000_000 + minute * 60_000
            for n in range(6):
                client.send(views, View(f"/{n}"), key=f"k{n}", timestamp=start_ms)
            client.caught_up()
            client.send(views, View("/"), key="k0", timestamp=start_ms + 300_000)
            client.caught_up()
            assert client.get(seen, "all") == (13 if minute else 6)


@pytest.mark.thorough
def test_caught_up_follows_a_loop_and_waits_for_a_transaction(app, running, flowlog_broker):
    numbers = app.topic(f"{app.name}-n", value=int)

    @app.stream(numbers, to=numbers)
    def down(number: int) -> int | None:
        return number - 1 if number else None

    seen = numbers.group_by(lambda number: "all", name="all").count(name="seen")
    producer = Producer(
        {"bootstrap.servers": flowlog_broker.bootstrap, "transactional.id": app.name}
    )
    with running() as client:
        client.send(numbers, 5, key="k")
        client.caught_up()
        assert client.get(seen, "all") == 6
        producer.init_transactions()
        for end, count in (producer.abort_transaction, 6), (producer.commit_transaction, 9):
            producer.begin_transaction()
            producer.produce(numbers.name, b"2", b"k")
            producer.flush()
            with pytest.raises(FlowlogError, match="has not caught up"):
                client.caught_up(timeout="500ms")
            end()
            client.caught_up()
            assert client.get(seen, "all") == count


def test_caught_up_waits_for_the_live_version_and_names_both(app, flowlog_broker):
    from flowlog.streams.control.logs.app_logs import VersionLog

    app.topic(f"{app.name}-in", value=int).count(name="counts")
    with app.connect(flowlog_broker.bootstrap) as client:
        with closing(VersionLog(admin_of(app._connection().cluster), app.name)) as log:
            log.append(log.refresh().then(live=2))
        with pytest.raises(FlowlogError, match=r"version 2 of .* is live, .* has version 1"):
            client.caught_up(timeout="300ms")


def test_a_worker_that_fails_ends_the_block_with_its_error(app, views, running):
    @app.stream(views)
    def fail(view: View) -> None:
        raise ValueError("no such page")

    async def program():
        async with running():
            await views.send(View("/"))
            await asyncio.Event().wait()

    with pytest.raises(ProcessingError, match="no such page"):
        run(program())


@pytest.mark.thorough
def test_a_send_fails_while_the_broker_is_away(app, views, totals, tmp_path):
    with BrokerProcess(tmp_path, {}) as broker:
        block = app.connect(broker.bootstrap, settings={"delivery.timeout.ms": 500})
        client = block.__enter__()
    with pytest.raises(FlowlogError, match="no acknowledgement from"):
        client.send(views, View("/"))
    with pytest.raises(FlowlogError, match="waiting for the cluster"):
        client.caught_up(timeout="200ms")
    block.__exit__(None, None, None)
    with pytest.raises(FlowlogError, match="cannot connect"), block:
        pass


def test_sends_go_on_after_a_callback_of_the_settings_has_raised(flowlog_broker, flowlog_topic):
    raised, topic = threading.Event(), flowlog_topic()

    def on_statistics(text):
        if not raised.is_set():
            raised.set()
            raise ValueError("a bug in the callback")

    properties = {"statistics.interval.ms": 10, "stats_cb": on_statistics}
    with closing(Writer(ClientSettings(flowlog_broker.bootstrap, properties), [topic])) as writer:
        while not raised.is_set():
            writer.write(topic, OutgoingRecord(b"k", b"v")).result(30)
        assert writer.write(topic, OutgoingRecord(b"k", b"v")).result(30).offset > 0


def test_a_worker_leaves_its_host_alone_and_can_be_stopped(
    app, totals, running, flowlog_broker, tmp_path
):
    def host():
        loggers = map(logging.getLogger, ("", "uvicorn.error", "uvicorn.access"))
        settings = [(one.level, one.propagate, list(one.handlers)) for one in loggers]
        return settings, signal.getsignal(signal.SIGTERM), gc.get_threshold()

    before, stop = host(), threading.Event()
    with running("127.0.0.1:0"):
        assert host() == before
    stop.set()
    app.run(flowlog_broker.bootstrap, state_dir=str(tmp_path), stop=stop)
    assert host() == before


def events(port, path, **headers):
    with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        connection.request("GET", path, headers={"Accept": "text/event-stream", **headers})
        with connection.getresponse() as response:
            event = {}
            while line := response.readline().decode():
                name, _, text = line.rstrip("\n").partition(": ")
                event[name] = text
                if line == "\n":
                    if "data" in event:
                        row = json.loads(event["data"])
                        yield event.get("event") or (row["key"], row["value"]), event.get("id")
                    event = {}


@pytest.mark.thorough
def test_changes_over_http_resume_after_the_last_event(app, views, totals, running, flowlog_broker):
    port, path = free_port(), "/v1/tables/totals/changes"
    with running(f"127.0.0.1:{port}") as client:
        client.send(views, View("a\n\nb"))
        client.caught_up()
        with closing(events(port, path + "?snapshot=true")) as feed:
            assert [next(feed)[0] for _ in range(3)] == ["reset", ("a\n\nb", 1), "ready"]
            client.send(views, View("changes"))
            row, last_id = next(feed)
        assert row == ("changes", 1)
        client.send(views, View("/"))
        client.caught_up()
        with closing(events(port, path, **{"Last-Event-ID": last_id})) as feed:
            assert [next(feed)[0] for _ in range(2)] == ["ready", ("/", 1)]
        with closing(events(port, path, **{"Last-Event-ID": "0" * 8 + last_id[8:]})) as feed:
            assert next(feed)[0] == "reset"
        with closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", path)
            assert json.load(connection.getresponse())["value"] == 1
        last = events(port, path)
        assert next(last)[0] == "ready"
    assert list(last) == []


@pytest.mark.thorough
def test_settings_reach_the_processes_of_start(app, totals, flowlog_broker, tmp_path):
    options = {"state_dir": str(tmp_path), "http": "127.0.0.1:0"}
    with pytest.raises(FlowlogError, match=r"no\.such"):
        app.start(flowlog_broker.bootstrap, settings={"no.such": 1}, **options)


def test_a_loop_that_is_left_stops_its_follower_and_trio_works_too(app, views, totals):
    async def program():
        await views.send(View("/"))
        async for record in views.subscribe(start="earliest"):
            return record.value

    with app.test():
        assert anyio.run(program, backend="trio") == View("/")
        [follower] = app._connection()._followers
        gc.collect()
        follower.join()
        assert not follower.is_alive


def test_a_step_cannot_send_outside_its_transaction(app, views):
    @app.stream(views)
    async def echo(view: View) -> None:
        await views.send(view)

    with app.test(), pytest.raises(ProcessingError, match=r"a step cannot call topic\.send"):
        run(views.send(View("/")))


@pytest.mark.thorough
def test_caught_up_passes_patterns_sent_records_and_ordered_topics(flowlog_broker, tmp_path, app):
    app = fl.App(app.name, partitions=2, version=2)
    source = app.topic(f"in-{app.name}", value=int)
    copies = app.topic(f"{app.name}-copies", value=int)

    @app.stream(source)
    def copy(number: int, ctx: fl.Ctx) -> None:
        ctx.send(copies, number, key=str(number))

    by_parity = copies.group_by(lambda number: str(number % 2), name="parity")
    days = by_parity.count(name="days", window=fl.session("1d"))
    matching = app.topics_matching(f"more-{app.name}", value=int)
    matched = matching.group_by(lambda number: "all", name="all").count(name="matched")
    other = fl.App(f"other-{app.name}")
    more = other.topic(f"more-{app.name}", value=int)
    more.count(name="counts")
    bootstrap = flowlog_broker.bootstrap
    with (
        other.connect(bootstrap) as outside,
        app.running(bootstrap, state_dir=str(tmp_path), http="127.0.0.1:0") as client,
    ):
        for count in 1, 2:
            for number in range(10):
                client.send(source, number)
                outside.send(more, number)
            client.caught_up()
            assert client.get(matched, "all") == 10 * count
            assert [window.value for window in run(days.windows("1"))] == [5 * count]
        rows = client.changes(days, snapshot=True, timeout=WAIT)
        found = {(window.key, value) for window, value in (next(rows), next(rows))}
        assert found == {("0", 10), ("1", 10)}


def test_a_record_never_goes_to_the_cluster_of_an_outer_block(app, views, totals, flowlog_broker):
    async def elsewhere():
        async with app.connect(f"{flowlog_broker.bootstrap},{flowlog_broker.bootstrap}"):
            pass

    with app.connect(flowlog_broker.bootstrap):
        with pytest.raises(ConfigError, match="is already connected"):
            run(elsewhere())
        with app.test() as test:
            run(views.send(View("/")))
            assert len(test.read(views)) == 1


@pytest.mark.thorough
def test_changes_wait_for_the_first_worker(app, views, totals, running, flowlog_broker, caplog):
    async def program():
        async with (
            app.connect(flowlog_broker.bootstrap),
            totals.changes() as changes,
            totals.changes(snapshot=True) as rows,
        ):
            assert "waits for the first worker" in caplog.text
            await views.send(View("/"), key="ada")
            async with running():
                assert await anext(changes) == await anext(rows) == ("/", 1)

    run(program())


def test_a_wait_for_the_first_worker_ends_with_the_connection(app, totals, flowlog_broker):
    with app.connect(flowlog_broker.bootstrap) as client:
        changes = client.changes(totals, timeout=WAIT)
    with pytest.raises(FlowlogError, match="has closed its connection"):
        next(changes)


def test_a_block_goes_on_after_an_earlier_one_has_ended(app, views, totals, flowlog_broker):
    async def later(has_subscribed, has_ended):
        async with app.connect(flowlog_broker.bootstrap), views.subscribe() as feed:
            has_subscribed.set()
            await has_ended.wait()
            await views.send(View("/"))
            return (await anext(feed)).value

    async def program():
        has_subscribed, has_ended = asyncio.Event(), asyncio.Event()
        async with app.connect(flowlog_broker.bootstrap):
            task = asyncio.create_task(later(has_subscribed, has_ended))
            await has_subscribed.wait()
        has_ended.set()
        return await task

    assert run(program()) == View("/")


def test_the_nested_blocks_of_a_task_share_a_connection(app, views, totals, flowlog_broker):
    """So its feeds get its sends, and its reads are as new as its outcomes."""

    async def program():
        async with app.connect(flowlog_broker.bootstrap):
            async with app.connect(flowlog_broker.bootstrap):
                feed = views.subscribe()
            await views.send(View("/"))
            return (await anext(feed)).value

    assert run(program()) == View("/")
