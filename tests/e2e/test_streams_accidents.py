"""What used to go wrong with workers on a real broker: topics made anew, slow steps, odd records."""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import patch
from uuid import uuid4

import pytest
from confluent_kafka import Producer

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.configs import ResourceKind, describe_settings
from flowlog.client.reading.positions import Anchor, Position
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic, delete_topic
from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.control.commands.reset import apply_reset, plan_reset, survey_reset
from flowlog.streams.errors import StateError
from flowlog.streams.partitioner import partition_of
from flowlog.streams.runtime.restoring import restorer
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.changelog import Restoring
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.streams.transports.shared import producer_rules
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.running_worker import RunningWorker, counting_committed, producing, read_committed

pytestmark = pytest.mark.thorough

DAY_MS = 86_400_000


@pytest.fixture
def bootstrap(flowlog_broker: Any) -> str:
    return str(flowlog_broker.bootstrap)


@pytest.fixture
def name() -> str:
    return f"app-{uuid4().hex[:8]}"


def sums(name: str, *, is_behind_by: bool) -> fl.App:
    app = fl.App(name, partitions=2)
    numbers = app.topic(f"{name}-numbers", value=int)
    by = {"by": lambda _: "k"} if is_behind_by else {}

    @app.table(numbers, name="sums", **by)  # type: ignore[call-overload, untyped-decorator]
    def add(total: int, number: int) -> int:
        return total + number

    return app


def send_numbers(bootstrap: str, name: str, numbers: list[int]) -> None:
    with producing(bootstrap) as producer:
        for number in numbers:
            producer.produce(f"{name}-numbers", str(number), key="k")


@pytest.mark.parametrize("is_running", [True, False], ids=["while it runs", "while it is down"])
@pytest.mark.parametrize("is_behind_by", [False, True], ids=["own key", "by="])
def test_a_source_topic_made_anew_is_not_read_from_the_middle(
    bootstrap: str, name: str, tmp_path: Path, is_behind_by: bool, is_running: bool
) -> None:
    """All of the new topic counts, or the worker refuses: offsets of the old one were committed."""
    cluster = Cluster(ClientSettings(bootstrap=bootstrap))

    def make_anew() -> None:
        delete_topic(cluster, f"{name}-numbers")
        create_topic(cluster, NewTopic(f"{name}-numbers", 2))
        send_numbers(bootstrap, name, [7, 7, 7])

    with RunningWorker(sums(name, is_behind_by=is_behind_by), bootstrap, tmp_path) as running:
        send_numbers(bootstrap, name, list(range(1, 11)))
        running.wait_until(lambda: running.table("sums") == {"k": 55}, "summed")
        if is_running:
            make_anew()
            running.thread.join(3)  # it may notice, and stop
            assert running.error is None or isinstance(running.error, StateError)
    if not is_running:
        make_anew()
    refused = ""
    try:
        with RunningWorker(sums(name, is_behind_by=is_behind_by), bootstrap, tmp_path) as running:
            running.wait_until(lambda: running.table("sums") == {"k": 76}, "summed on")
    except StateError as error:
        refused = error.code
    assert refused == "" or (is_running and refused == "TOPIC_REPLACED")


def test_topics_of_tables_keep_every_key(
    bootstrap: str, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = Cluster(ClientSettings(bootstrap=bootstrap))
    app = fl.App(name, partitions=1)
    customers = app.table(f"{name}-customers", value=str)
    app.global_table(f"{name}-countries", value=str)

    @app.join(app.topic(f"{name}-orders", value=int), customers)
    def greet(order: int, customer: str) -> None: ...

    create_topic(cluster, NewTopic(f"{name}-countries", 1, settings={"retention.ms": "1000000"}))

    prepare_topics(admin_of(cluster), app.topology())

    def policy(topic: str) -> str | None:
        settings = describe_settings(cluster, ResourceKind.TOPIC, f"{name}-{topic}")
        return next(one.value for one in settings if one.name == "cleanup.policy")

    assert (policy("customers"), policy("orders")) == ("compact", "delete")
    [warning] = [one.message for one in caplog.records if "would lack rows" in one.message]
    assert f"flowlog topics alter {name}-countries -s cleanup.policy=compact" in warning


def test_state_of_another_cluster_is_not_trusted(bootstrap: str, name: str, tmp_path: Path) -> None:
    with RunningWorker(sums(name, is_behind_by=False), bootstrap, tmp_path / "state") as running:
        send_numbers(bootstrap, name, [1, 2, 3])
        running.wait_until(lambda: running.table("sums") == {"k": 6}, "summed")
    with BrokerProcess(tmp_path / "other") as other:
        app = sums(name, is_behind_by=False)
        with RunningWorker(app, other.bootstrap, tmp_path / "state") as running:
            send_numbers(other.bootstrap, name, [10, 20])
            running.wait_until(lambda: running.table("sums") == {"k": 30}, "summed there")


def test_a_restore_reads_what_was_committed_behind_an_open_transaction(
    bootstrap: str, name: str, tmp_path: Path
) -> None:
    """A stale worker wrote to the changelog and died. Readers stop there until it is aborted."""
    stale = Producer({"bootstrap.servers": bootstrap, "transactional.id": f"{name}-stale"})
    stale.init_transactions(30)
    with RunningWorker(sums(name, is_behind_by=False), bootstrap, tmp_path / "first") as running:
        stale.begin_transaction()
        stale.produce(f"{name}-sums-changelog", "99", key="k", partition=partition_of(b"k", 2))
        assert stale.flush(30) == 0
        send_numbers(bootstrap, name, [1, 2])
        running.wait_until(lambda: running.table("sums") == {"k": 3}, "summed")

    def abort_once_it_waits(record: logging.LogRecord) -> bool:
        if "open transaction" in record.msg:
            stale.abort_transaction(30)
        return True

    restorer.log.addFilter(abort_once_it_waits)
    try:
        with RunningWorker(sums(name, is_behind_by=False), bootstrap, tmp_path / "new") as running:
            assert running.table("sums") == {"k": 3}
    finally:
        restorer.log.removeFilter(abort_once_it_waits)


def test_a_task_commits_while_another_is_restored(
    bootstrap: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with RunningWorker(sums(name, is_behind_by=False), bootstrap, tmp_path / "first") as running:
        send_numbers(bootstrap, name, [1, 2])
        running.wait_until(lambda: running.table("sums") == {"k": 3}, "summed")
    is_held, may_go_on, apply = threading.Event(), threading.Event(), Restoring.apply
    other = next(key for key in "abcd" if partition_of(key.encode(), 2) != partition_of(b"k", 2))

    def hold(restoring: Restoring, messages: list[Any]) -> None:
        if any(message.key() == b"k" for message in messages):
            is_held.set()
            may_go_on.wait()
        apply(restoring, messages)

    def committed(key: str) -> list[bytes]:
        changelog = read_committed(bootstrap, f"{name}-sums-changelog")
        return [message.value() for message in changelog if message.key() == key.encode()]

    monkeypatch.setattr(Restoring, "apply", hold)
    running = RunningWorker(sums(name, is_behind_by=False), bootstrap, tmp_path / "new")
    monkeypatch.setattr(running, "is_ready", is_held.is_set)
    with running:
        try:
            with producing(bootstrap) as producer:
                producer.produce(f"{name}-numbers", "4", key="k")
                producer.produce(f"{name}-numbers", "5", key=other)
            running.wait_until(lambda: committed(other) == [b"5"], "committed during the restore")
        finally:
            may_go_on.set()
        running.wait_until(lambda: running.table("sums") == {"k": 7, other: 5}, "restored")


@pytest.mark.parametrize("is_async", [False, True], ids=["def", "async def"])
def test_a_worker_with_slow_steps_keeps_its_partitions(
    bootstrap: str, name: str, tmp_path: Path, is_async: bool
) -> None:
    """All records together take longer than the group waits for a poll, and one of them longer
    than a session."""
    app = fl.App(name, partitions=1)
    numbers = app.topic(f"{name}-numbers", value=int)
    out = app.topic(f"{name}-out", value=int)
    done: Counter[int] = Counter()

    def work(number: int) -> int:
        time.sleep(6.5 if number == 0 else 0.03)
        done[number] += 1
        return number

    async def wait(number: int) -> int:
        import asyncio

        await asyncio.sleep(6.5 if number == 0 else 0.03)
        done[number] += 1
        return number

    app.stream(numbers, to=out)(wait if is_async else work)
    limits = {"session.timeout.ms": "6000", "max.poll.interval.ms": "9000"}
    send_topic = Cluster(ClientSettings(bootstrap=bootstrap))
    create_topic(send_topic, NewTopic(f"{name}-numbers", 1))
    send_numbers(bootstrap, name, [*range(1, 301), 0])
    with RunningWorker(app, bootstrap, tmp_path, **limits) as running:
        running.wait_until(lambda: len(done) == 301, "done")
    assert set(done.values()) == {1}, "records were worked on again"
    assert sorted(int(m.value()) for m in read_committed(bootstrap, f"{name}-out")) == [*range(301)]


def test_a_record_may_take_longer_than_a_transaction(
    bootstrap: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The broker ends transactions that take too long, and with them what other tasks have done."""
    monkeypatch.setattr(producer_rules, "TRANSACTION_TIMEOUT_MS", 2_000)
    app = fl.App(name, partitions=2)
    numbers = app.topic(f"{name}-numbers", value=int)
    out = app.topic(f"{name}-out", value=int)

    @app.stream(numbers, to=out)
    def work(number: int) -> int:
        time.sleep(4 if number == 0 else 0)
        return number

    create_topic(Cluster(ClientSettings(bootstrap=bootstrap)), NewTopic(f"{name}-numbers", 2))
    with producing(bootstrap) as producer:
        for number in range(100):
            producer.produce(f"{name}-numbers", str(number), partition=int(number == 0))
    with RunningWorker(app, bootstrap, tmp_path) as running:
        running.wait_until(lambda: len(read_committed(bootstrap, f"{name}-out")) >= 100, "done")
    found = [int(message.value()) for message in read_committed(bootstrap, f"{name}-out")]
    assert sorted(found) == [*range(100)]


@dataclass
class Job:
    size: int
    at: int


@pytest.mark.parametrize("policy", [fl.dlq(), "skip"], ids=["dead letters", "skip"])
def test_results_that_a_topic_refuses_go_where_on_error_says(
    bootstrap: str, name: str, tmp_path: Path, policy: Any
) -> None:
    """Too large for the client or the topic, or of a time that no record or not this topic takes."""
    now_ms = time.time_ns() // 1_000_000
    app = fl.App(name, partitions=1, on_error=policy)
    jobs = app.topic(f"{name}-jobs", value=Job, ts="at")
    out = app.topic(f"{name}-out", value=str, config={"max.message.bytes": "20000"})

    @app.stream(jobs, to=out)
    def work(job: Job) -> str:
        return "x" * job.size

    bad = [(30_000, now_ms), (3_000_000, now_ms), (1, now_ms + 2 * DAY_MS), (2, 2**62), (3, -5)]
    with RunningWorker(app, bootstrap, tmp_path) as running, producing(bootstrap) as producer:
        for size, at in [(500, now_ms)] * 100 + bad + [(600, now_ms)] * 100:
            producer.produce(f"{name}-jobs", f'{{"size": {size}, "at": {at}}}')
        producer.flush()
        running.wait_until(
            lambda: len(read_committed(bootstrap, f"{name}-out")) >= 200, "the good ones"
        )
        sizes = Counter(len(m.value()) for m in read_committed(bootstrap, f"{name}-out"))
        assert sizes == {500: 100, 600: 100}
        if policy != "skip":
            letters = read_committed(bootstrap, f"{name}-dlq")
            assert len(letters) == len(bad), [letter.value() for letter in letters]
    assert running.error is None


def test_a_time_far_ahead_gets_through_repartition_topics(
    bootstrap: str, name: str, tmp_path: Path
) -> None:
    app = fl.App(name, partitions=2)
    jobs = app.topic(f"{name}-jobs", value=Job, ts="at")
    jobs.group_by(lambda job: str(job.size), name="by-size").count(name="counts")
    with RunningWorker(app, bootstrap, tmp_path) as running:
        with producing(bootstrap) as producer:
            at = time.time_ns() // 1_000_000 + 30 * DAY_MS
            producer.produce(f"{name}-jobs", f'{{"size": 1, "at": {at}}}')
        running.wait_until(lambda: running.table("counts") == {"1": 1}, "counted")


def test_a_table_that_a_step_asks_is_loaded_first(
    bootstrap: str, name: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The backlog of both is there when the app starts, for the first time and again."""
    app = fl.App(name, partitions=3)
    customers = app.table(f"{name}-customers", value=str)
    orders = app.topic(f"{name}-orders", value=int)
    out = app.topic(f"{name}-out", value=str)

    @app.stream(orders, to=out)
    async def greet(order: int) -> str:
        return f"{order} {await customers.get(f'c{order}')}"

    cluster = Cluster(ClientSettings(bootstrap=bootstrap))
    for topic in ("customers", "orders"):
        create_topic(cluster, NewTopic(f"{name}-{topic}", 3))
    expected: set[str] = set()
    for end in 30_000, 60_000:
        with producing(bootstrap) as producer:
            for number in range(end - 30_000, end):
                producer.produce(f"{name}-customers", f"n{number}", key=f"c{number}")
            for number in range(end - 500, end):
                producer.produce(f"{name}-orders", str(number))
                expected.add(f"{number} n{number}")
        with RunningWorker(app, bootstrap, tmp_path) as running:
            running.wait_until(
                lambda: len(read_committed(bootstrap, out.name)) == len(expected), "greeted"
            )
        assert {one.value().decode() for one in read_committed(bootstrap, out.name)} == expected
    assert caplog.text.count("a step queries table") == 1


@pytest.mark.parametrize("worker_count", [1, 2])
@pytest.mark.parametrize("event_count", [80_000, pytest.param(1_000_000, marks=pytest.mark.slow)])
def test_windows_behind_by_are_whole_on_a_backlog(
    bootstrap: str, name: str, tmp_path: Path, worker_count: int, event_count: int
) -> None:
    """Partitions are read at different speeds; nothing that is late by less than the grace is lost."""
    size_ms, keys = 10_000, 20
    cluster = Cluster(ClientSettings(bootstrap=bootstrap))
    create_topic(cluster, NewTopic(f"{name}-events", 4, settings={"retention.ms": "-1"}))
    base_ms = time.time_ns() // 1_000_000 // size_ms * size_ms - event_count * 10
    expected: Counter[tuple[str, int]] = Counter()
    with producing(bootstrap) as producer:
        for number in range(event_count):
            at = base_ms + number * 10 + number * 7919 % 900
            key = str(number % keys)
            expected[key, at // size_ms * size_ms] += 1
            producer.produce(f"{name}-events", key, timestamp=at, partition=number * 31 % 4)
            if number % 10_000 == 0:
                producer.poll(0)
        end_ms = base_ms + event_count * 10 + 60_000
        for partition in range(4):
            producer.produce(f"{name}-events", "end", timestamp=end_ms, partition=partition)

    def make_app() -> fl.App:
        app = fl.App(name, partitions=4)
        events = app.topic(f"{name}-events", value=str)
        app.table(
            events,
            by=lambda event: event,
            window=fl.tumbling(size_ms, grace="1s"),
            emit="close",
            late=f"{name}-late",
            agg=fl.agg(n=fl.count()),
            name="windows",
        ).to(f"{name}-closed")
        return app

    def process_half(task: Task, limit: int, **options: Any) -> int:
        """Leave the second half of each partition unprocessed, so that the restart falls there."""
        if f"{name}-events" in task.next_offsets:
            limit = min(limit, event_count // 8 - task.next_offsets[f"{name}-events"])
        return process(task, limit, **options) if limit > 0 else 0

    process = Task.process
    create_topic(cluster, NewTopic(f"{name}-closed", 4))
    with counting_committed(bootstrap, f"{name}-closed", 4) as closed_count:
        with (
            patch.object(Task, "process", process_half),
            RunningWorker(make_app(), bootstrap, tmp_path / "one") as running,
        ):
            running.wait_until(lambda: closed_count() > 0, "at work")
        assert len(read_committed(bootstrap, f"{name}-closed")) < len(expected), "not in the middle"
        with RunningWorker(make_app(), bootstrap, tmp_path / "one") as running:
            if worker_count == 2:
                with RunningWorker(make_app(), bootstrap, tmp_path / "two") as second:
                    second.wait_until(lambda: closed_count() >= len(expected), "closed")
            running.wait_until(lambda: closed_count() >= len(expected), "closed")
    found = Counter(
        {
            (m.key()[:-8].decode(), int.from_bytes(m.key()[-8:], "big")): int(m.value()[5:-1])
            for m in read_committed(bootstrap, f"{name}-closed")
        }
    )
    assert read_committed(bootstrap, f"{name}-late") == []
    assert found == expected


def test_what_a_running_app_gets_partition_by_partition_is_not_late(
    bootstrap: str, name: str, tmp_path: Path
) -> None:
    """An app that had nothing to do gets an hour of records at once."""
    cluster = Cluster(ClientSettings(bootstrap=bootstrap))
    create_topic(cluster, NewTopic(f"{name}-events", 2))
    app = fl.App(name, partitions=1)
    events = app.topic(f"{name}-events", value=str)
    app.table(
        events,
        by=lambda event: event,
        window=fl.tumbling("1s"),
        emit="close",
        late=f"{name}-late",
        agg=fl.agg(n=fl.count()),
        name="windows",
    ).to(f"{name}-closed")

    def are_idle() -> bool:
        positions = admin_of(cluster).positions(name)
        return all(
            (f"{name}-events", partition) in positions
            and positions[f"{name}-events", partition].is_idle
            for partition in range(2)
        )

    start_ms = time.time_ns() // 1_000_000 - 2 * 3_600_000
    with RunningWorker(app, bootstrap, tmp_path) as running:
        with producing(bootstrap) as producer:
            for partition in range(2):
                producer.produce(f"{name}-events", "begin", partition=partition, timestamp=start_ms)
        running.wait_until(are_idle, "idle")
        for partition in range(2):
            with producing(bootstrap) as producer:
                for second in range(3_600):
                    at = start_ms + 10_000 + second * 1_000
                    producer.produce(f"{name}-events", "x", partition=partition, timestamp=at)
        running.wait_until(are_idle, "idle again")
        running.wait_until(
            lambda: len(read_committed(bootstrap, f"{name}-closed")) == 3_600, "closed"
        )
    assert read_committed(bootstrap, f"{name}-late") == []


def test_a_renamed_by_does_not_drop_the_records_in_flight(
    bootstrap: str, name: str, tmp_path: Path
) -> None:
    def worker(step: str) -> RunningWorker:
        app = fl.App(name, partitions=1)
        app.topic(f"{name}-numbers", value=int).by(lambda _: "k", name=step).count(name="n")
        return RunningWorker(app, bootstrap, tmp_path)

    with worker("old") as running:
        send_numbers(bootstrap, name, [1])
        running.wait_until(lambda: running.table("n") == {"k": 1}, "counted")
    with producing(bootstrap) as producer:
        producer.produce(f"{name}-old-repartition", "2", key="k")
    with pytest.raises(StateError, match="has unprocessed records"), worker("new"):
        pass
    with worker("old") as running:
        running.wait_until(lambda: running.table("n") == {"k": 2}, "drained")
    with worker("new") as running:
        send_numbers(bootstrap, name, [3])
        running.wait_until(lambda: running.table("n") == {"k": 3}, "counted after the rename")


def test_a_reset_to_the_end_keeps_the_rows_of_a_derived_table(
    bootstrap: str, name: str, tmp_path: Path
) -> None:
    app, cluster = fl.App(name, partitions=1), Cluster(ClientSettings(bootstrap=bootstrap))
    app.table(f"{name}-numbers", value=int).filter(bool, name="kept")
    prepare_topics(admin_of(cluster), topology := app.topology())
    send_numbers(bootstrap, name, [7])
    admin, end = admin_of(cluster), Position(Anchor.END)
    apply_reset(admin, plan_reset(survey_reset(admin, name, topology, end, tmp_path)))
    with RunningWorker(app, bootstrap, tmp_path) as running:
        running.wait_until(lambda: running.table("kept") == {"k": 7}, "derived again")


def pack(order: str, customer: str) -> str:
    return f"{order} for {customer}"


@pytest.mark.parametrize("is_running", [True, False], ids=["while it runs", "before its start"])
def test_a_join_waits_for_rows_that_an_open_transaction_hides(
    bootstrap: str, name: str, tmp_path: Path, is_running: bool
) -> None:
    app = fl.App(name, partitions=1)
    orders, customers = app.topic(f"{name}-orders", value=str), app.table(f"{name}-c", value=str)
    app.join(orders, customers, name="parcels")(pack).count(name="joined")
    prepare_topics(
        admin_of(Cluster(ClientSettings(bootstrap=bootstrap))), app.topology(), partitions=1
    )
    other = Producer({"bootstrap.servers": bootstrap, "transactional.id": name})
    other.init_transactions()
    running = RunningWorker(app, bootstrap, tmp_path)

    def inputs() -> dict[str, tuple[int, bool]]:
        tasks = list(running.worker.running().values())
        return {
            one.name: (len(one), one.progress.is_behind) for t in tasks for one in t.inputs.topics
        }

    with ExitStack() as stack:
        if is_running:
            stack.enter_context(running)
        other.begin_transaction()
        other.produce(f"{name}-c", "never committed", "bob")
        other.flush()
        with producing(bootstrap) as producer:
            producer.produce(f"{name}-c", "Ada", "ada")
        if is_running:
            running.wait_until(lambda: inputs()[f"{name}-c"] == (0, True), "waiting")
        with producing(bootstrap) as producer:
            producer.produce(orders.name, "a book", "ada")
        if not is_running:
            # It cannot get ready while the transaction keeps its table from loading.
            running.is_ready = lambda: running.worker.own_address != ""  # type: ignore[method-assign]
            stack.enter_context(running)
        running.wait_until(lambda: inputs().get(orders.name) == (1, False), "holding the order")
        other.abort_transaction()
        running.wait_until(lambda: running.table("joined") == {"ada": 1}, "joined")


def test_a_missing_topic_gets_as_many_partitions_as_the_one_it_is_joined_with(
    bootstrap: str, name: str
) -> None:
    cluster, app = Cluster(ClientSettings(bootstrap=bootstrap)), fl.App(name)
    create_topic(cluster, NewTopic(f"{name}-orders", 3))
    orders, customers = app.topic(f"{name}-orders", value=str), app.table(f"{name}-c", value=str)
    app.join(orders, customers, name="parcels")(pack)
    assert prepare_topics(admin_of(cluster), app.topology())[f"{name}-c"] == 3
