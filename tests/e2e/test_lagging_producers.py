"""Two real workers give the batch answer while a producer lags or pauses."""

import time
from contextlib import ExitStack, closing, contextmanager
from uuid import uuid4

import pytest
from confluent_kafka import Producer

import flowlog as fl
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.pytest_plugin import BROKER_PROPERTIES
from tests.e2e.running_worker import RunningWorker, producing

pytestmark = pytest.mark.thorough

ROUND_S = 0.1
"""The rate of the load. Each round has a record for each producer."""


def new_app(**options):
    name = f"lag-{uuid4().hex[:8]}"
    return name, fl.App(name, partitions=2, **options)


@contextmanager
def two_workers(app, bootstrap, folder, **options):
    with ExitStack() as stack:
        workers = [
            stack.enter_context(RunningWorker(app, bootstrap, folder / name, **options))
            for name in "ab"
        ]
        workers[0].wait_until(lambda: all(one.worker.running() for one in workers), "shared")
        yield stack.enter_context(app.connect(bootstrap))
    assert [one.error for one in workers] == [None, None]


def total_of(app, counts):
    @app.stream(counts)
    def closed(count: int) -> fl.Rec[str, int]:
        return fl.rec(count, key="all")

    return app.table(closed, name="total", agg=fl.agg(clicks=fl.sum(lambda count: count)))


def rounds(count):
    """Each round's number and its event time."""
    start_ms = time.time_ns() // 10**9 * 1000 - 3_600_000
    for number in range(count):
        yield number, start_ms + round(number * ROUND_S * 1000)
        time.sleep(ROUND_S)  # It paces the load, and waits for nothing.


def test_a_join_finds_all_pairs_if_the_payments_are_five_seconds_behind(each_broker, tmp_path):
    name, app = new_app(wait="5m")
    orders, payments = (app.topic(f"{name}-{one}", value=int) for one in ("orders", "payments"))

    @app.join(orders, payments, within="100ms", grace="1s", how="left")
    def paid(order: int, payment: int | None) -> bool:
        return order == payment

    outcomes = paid.by(str, name="outcome").count(name="outcomes")
    with two_workers(app, each_broker.bootstrap, tmp_path) as client:
        for number, time_ms in rounds(100):
            if number < 50:
                client.send(orders, number, key=str(number), timestamp=time_ms)
            else:
                number -= 50
                client.send(payments, number, key=str(number), timestamp=time_ms - 5_000)
        with producing(each_broker.bootstrap) as producer:  # Time then waits for no partition.
            for topic, partition in ((t.name, n) for t in (orders, payments) for n in (0, 1)):
                producer.produce(topic, b"0", b"end", partition, timestamp=time_ms + 60_000)
        client.caught_up()
        assert [client.get(outcomes, key) for key in ("True", "False")] == [52, None]


@pytest.mark.parametrize("transport", ["direct", "librdkafka"])
def test_no_click_is_late_if_one_producer_pauses_for_four_seconds(each_broker, tmp_path, transport):
    name, app = new_app(wait="5m")
    clicks = app.topic(f"{name}-clicks", value=int).by(lambda page: page % 4, name="page", key=int)
    closed = clicks.count(name="counts", window=fl.tumbling("500ms"), emit="close")
    total = total_of(app, closed)
    with two_workers(app, each_broker.bootstrap, tmp_path, transport=transport) as client:
        with producing(each_broker.bootstrap) as producer:
            held = []
            for number, time_ms in rounds(60):
                producer.produce(f"{name}-clicks", str(number), partition=0, timestamp=time_ms)
                held.append((number, time_ms))
                while held and not 10 <= number < 50:
                    page, at_ms = held.pop(0)
                    producer.produce(f"{name}-clicks", str(page), partition=1, timestamp=at_ms)
            for partition in 0, 1:
                producer.produce(
                    f"{name}-clicks", "0", partition=partition, timestamp=time_ms + 9_000
                )
        client.caught_up()
        assert client.get(total, "all") == {"clicks": 120}


@pytest.mark.parametrize("through", ["by", "two by", "merge"])
def test_after_caught_up_the_windows_beside_a_silent_partition_are_closed(
    flowlog_broker, tmp_path, through
):
    name, app = new_app(wait="2s")
    numbers = stream = app.topic(f"{name}-in", value=int)
    if through == "merge":
        stream = stream.merge(app.topic(f"{name}-silent", value=int))
    if through == "two by":

        @app.stream(stream.by(str, name="first"))
        def kept(number: int, _: fl.State[int]) -> int:
            return number

        stream = kept
    stream = stream if through == "merge" else stream.by(str, name="keyed")
    counts = stream.count(name="counts", window=fl.tumbling("1s"), emit="close")
    total = total_of(app, counts)
    with two_workers(app, flowlog_broker.bootstrap, tmp_path) as client:
        start_ms = time.time_ns() // 10**6
        for count in range(3):
            client.send(numbers, 7, key="k", timestamp=start_ms + 5_000 * count)
            client.caught_up()
            assert client.get(total, "all") == ({"clicks": count} if count else None)


@pytest.mark.parametrize("transport", ["direct", "librdkafka"])
def test_no_click_is_late_if_the_worker_is_back_before_a_producer(tmp_path, transport):
    """The only broker is away for longer than the wait, and partition 1 is a minute behind."""
    name, app = new_app(wait="6s")
    clicks = app.topic(f"{name}-clicks", value=int).by(str, name="page")
    total = total_of(app, clicks.count(name="counts", window=fl.tumbling("1s"), emit="close"))
    now_ms = time.time_ns() // 10**6

    def click(*seconds):
        with producing(broker.bootstrap) as producer:
            for partition, second in enumerate(seconds):
                producer.produce(
                    f"{name}-clicks", "1", partition=partition, timestamp=now_ms + second * 1000
                )

    with BrokerProcess(tmp_path / "broker", BROKER_PROPERTIES) as broker:
        with RunningWorker(
            app, broker.bootstrap, tmp_path / "state", transport=transport
        ) as worker:
            worker.wait_until(worker.worker.running, "running")
            click(0, -70)
            click(0, -60)
            with app.connect(broker.bootstrap) as client:
                worker.wait_until(lambda: client.get(total, "all"), "a window has closed")
            broker.stop()
            time.sleep(7)  # The outage.
            broker.start()
            time.sleep(7)  # The producer's pause before it connects again.
            click(1, -50)
            click(9, 9)
            with app.connect(broker.bootstrap) as client:
                client.caught_up()
                assert client.get(total, "all") == {"clicks": 6}
        assert worker.error is None


@pytest.mark.parametrize("transport", ["direct", "librdkafka"])
def test_windows_close_while_a_producer_aborts_all_its_transactions(
    each_broker, tmp_path, transport
):
    name, app = new_app(wait="1s")
    topic = f"{name}-clicks"
    clicks = app.topic(topic, value=int).by(str, name="page")
    total = total_of(app, clicks.count(name="counts", window=fl.tumbling("500ms"), emit="close"))
    failing = Producer({"bootstrap.servers": each_broker.bootstrap, "transactional.id": name})
    failing.init_transactions(30)
    with (
        closing(failing),
        two_workers(app, each_broker.bootstrap, tmp_path, transport=transport) as client,
        producing(each_broker.bootstrap) as producer,
    ):
        for number, time_ms in rounds(600):
            producer.produce(topic, "1", partition=0, timestamp=time_ms)
            if not number:
                producer.produce(topic, "1", partition=1, timestamp=time_ms)
            failing.begin_transaction()
            failing.produce(topic, "1", partition=1, timestamp=time_ms)
            failing.flush(30)
            failing.abort_transaction(30)
            if (client.get(total, "all") or {"clicks": 0})["clicks"] > 20:
                return
        pytest.fail("no windows have closed")
