"""A worker is killed in the middle of a commit, and one without its state takes over."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from itertools import count
from pathlib import Path
from uuid import uuid4

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

import flowlog as fl
from flowlog.base.clock import SystemClock
from flowlog.client.choice import may_go_direct
from flowlog.client.cluster import Cluster
from flowlog.client.configs import ResourceKind, alter_settings, describe_settings
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.streams.control.watches import compaction
from flowlog.streams.losses import noted_losses
from flowlog.streams.transports.kafka.sender import end_transaction_of
from flowlog.streams.transports.shared import abandoned_commits, group_input
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.running_worker import RunningWorker, producing, read_committed
from tests.e2e.streams_chaos.rounds import BROKER
from tests.e2e.transports import DIRECT, on_both_transports
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import wait_until

APP = """
import os, signal
from pathlib import Path
import flowlog as fl
from tests.e2e.sender_traps import SEND_OFFSETS, wrap

app = fl.App("{name}", partitions=1, processing="{processing}")
numbers = app.topic("{name}-in", value=int)
numbers.to("{name}-out")
trap, seen = Path(__file__).with_name("trap"), []

@app.table(numbers)
def sums(total: int, number: int) -> int:
    seen.append(number)
    return total + number

@wrap(*SEND_OFFSETS)
def commit_or_die(commit_offsets, sender, *arguments):
    if not (seen and trap.exists()):
        seen.clear()
        return commit_offsets(sender, *arguments)
    if trap.read_text() == "committed":
        commit_offsets(sender, *arguments)
    trap.with_name("producer").write_text(sender.transactional_id)
    trap.unlink()
    os.kill(os.getpid(), signal.SIGKILL)
"""
WORKER = {"session.timeout.ms": "3000", "heartbeat.interval.ms": "500", "linger.ms": "5000"}
"""With such a linger, only a flush sends the results."""


@pytest.fixture(scope="module")
def bootstrap(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    properties = {**BROKER, "log.cleaner.backoff.ms": "100"}
    with BrokerProcess(tmp_path_factory.mktemp("broker"), properties) as broker:
        yield broker.bootstrap


class Sums:
    """An app that copies numbers and adds them up, and its worker."""

    def __init__(self, bootstrap: str, folder: Path, processing: str) -> None:
        self.name, self._bootstrap, self._folder = f"app-{uuid4().hex[:8]}", bootstrap, folder
        self.changelog = f"{self.name}-sums-changelog"
        (folder / "app.py").write_text(APP.format(name=self.name, processing=processing))
        self.worker = WorkerProcess(f"{folder}/app.py", bootstrap, folder, "worker", WORKER)
        create_topic(Cluster(ClientSettings(bootstrap=bootstrap)), NewTopic(f"{self.name}-in", 1))

    def send(self, number: int) -> None:
        with producing(self._bootstrap) as producer:
            producer.produce(f"{self.name}-in", str(number), key="k")

    def add(self, number: int) -> int:
        """Send a number that is greater than the total so far; the total once it is committed."""
        self.send(number)
        wait_until(lambda: self._total() >= number, what=f"{number} added")
        return self._total()

    def _total(self) -> int:
        return int((self.worker.ask("/v1/tables/sums/k") or {}).get("value", 0))

    def die(self, point: str, *, at_number: int) -> None:
        """Kill the worker once results are `flushed`, or offsets `committed`; its state is lost."""
        (self._folder / "trap").write_text(point)
        self.send(at_number)
        self.worker.wait_for_death()
        self.worker.lose_disk()


@pytest.mark.thorough
@on_both_transports(slow=DIRECT)
def test_compaction_keeps_the_committed_value_of_a_worker_that_died_after_its_flush(
    bootstrap: str, tmp_path: Path
) -> None:
    app, settings = Sums(bootstrap, tmp_path, "exactly_once"), ClientSettings(bootstrap=bootstrap)
    eager = {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"}

    def logged() -> list[bytes]:
        rows = read_committed(bootstrap, app.changelog, isolation="read_uncommitted")
        return [row.value() for row in rows if row.key() == b"k"]

    def is_compacted() -> bool:
        with producing(bootstrap) as producer:  # The newest segment is never compacted.
            producer.produce(app.changelog, "0", key="other")
        return len(logged()) == 1

    with closing(app.worker):
        app.worker.start()
        assert (app.add(1), app.add(10)) == (1, 11)
        app.die("flushed", at_number=100)
        assert logged() == [b"1", b"11", b"111"]
        alter_settings(Cluster(settings), ResourceKind.TOPIC, app.changelog, to_set=eager)
        end_transaction_of(settings, (tmp_path / "producer").read_text())  # as its timeout would
        wait_until(is_compacted, what="compacted")
        app.worker.start()
        assert app.add(1_000) == 1_111


@pytest.mark.thorough
@on_both_transports()
def test_at_least_once_loses_nothing_when_its_worker_is_killed(
    bootstrap: str, tmp_path: Path
) -> None:
    """Each number is a power of ten: a digit of the total says how often it was added."""
    app = Sums(bootstrap, tmp_path, "at_least_once")
    with closing(app.worker):
        app.worker.start()
        assert app.add(1) == 1
        app.die("committed", at_number=10)
        app.worker.start()
        assert app.add(100) == 111
        app.die("flushed", at_number=1_000)
        app.worker.start()
        assert app.add(10_000) in (11_111, 12_111)
    copied = [int(message.value()) for message in read_committed(bootstrap, f"{app.name}-out")]
    assert copied == [1, 10, 100, 1_000, 1_000, 10_000]


@pytest.mark.thorough
@on_both_transports()
def test_a_first_commit_that_was_abandoned_is_ended_and_no_other_transaction(
    bootstrap: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(group_input, "COMMITTED_TIMEOUT_S", 0.5)
    monkeypatch.setattr(abandoned_commits, "ABANDONED_MS", 0)
    name = f"app-{uuid4().hex[:8]}"
    app = fl.App(name, partitions=1)
    app.topic(name, value=int).count(name="seen")
    create_topic(Cluster(ClientSettings(bootstrap=bootstrap)), NewTopic(name, 1))
    with producing(bootstrap) as plain:
        plain.produce(name, "1", "k")

    def begin(transactional_id: str, group: str = "") -> Producer:
        own = {"transactional.id": transactional_id, "transaction.timeout.ms": 600_000}
        producer = Producer({"bootstrap.servers": bootstrap, **own})
        producer.init_transactions()
        producer.begin_transaction()
        producer.produce(f"{name}-out", "1")
        producer.flush()
        if group:
            with closing(Consumer({"group.id": group})) as member:
                offsets = [TopicPartition(name, 0, 1)]
                producer.send_offsets_to_transaction(offsets, member.consumer_group_metadata())
        return producer

    dead = begin(f"{name}-{'d' * 12}", name)
    alive = [begin(f"{name}-{'a' * 12}"), begin(f"{name}-b-{'a' * 12}", f"{name}-b")]
    if may_go_direct(ClientSettings(bootstrap)):  # Then the worker must not need librdkafka.
        monkeypatch.delattr("confluent_kafka.Producer")
    with RunningWorker(app, bootstrap, tmp_path) as running:
        running.wait_until(lambda: running.table("seen") == {"k": 1}, "counted")
    for producer in alive:
        producer.commit_transaction()
    with pytest.raises(KafkaException, match="FENCED"):
        dead.commit_transaction()


@pytest.mark.parametrize("age_days", [0, 30], ids=["kept", "removed"])
@pytest.mark.thorough
def test_rows_of_a_joined_table_outlast_a_short_stop_or_their_loss_is_logged(
    bootstrap: str,
    tmp_path: Path,
    age_days: int,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The rows that are kept have gaps too, for the markers of their transactions."""
    name = f"app-{uuid4().hex[:8]}"
    app, topic = fl.App(name, partitions=1), f"{name}-prices"
    config = {"segment.ms": "1", "min.cleanable.dirty.ratio": "0"}
    if age_days:  # Only lags that the user sets let compaction remove what the app has not read.
        config |= {"min.compaction.lag.ms": "0", "max.compaction.lag.ms": "1"}
    prices = app.table(app.topic(topic, value=int, config=config))
    app.join(app.topic(name, value=int), prices, name="cost")(lambda order, price: price)
    times_ms = count(SystemClock().now_ms() - 60_000 - age_days * 86_400_000, 10)

    def write(price: int) -> None:
        if age_days:
            with producing(bootstrap) as writer:
                writer.produce(topic, str(price), "k", timestamp=next(times_ms))
            return
        writer = Producer({"bootstrap.servers": bootstrap, "transactional.id": name})
        writer.init_transactions()
        writer.begin_transaction()
        writer.produce(topic, str(price), "k", timestamp=next(times_ms))
        writer.commit_transaction()

    def is_compacted() -> bool:
        with producing(bootstrap) as producer:  # The newest segment is never compacted.
            producer.produce(topic, "0", "other")
        return b"2" not in [message.value() for message in read_committed(bootstrap, topic)]

    with RunningWorker(app, bootstrap, tmp_path) as running:
        write(1)
        running.wait_until(lambda: running.table(topic) == {"k": 1}, "loaded")
    for price in 2, 3:
        write(price)
    if age_days:
        wait_until(is_compacted, what="compacted")
    with RunningWorker(app, bootstrap, tmp_path) as running:
        running.wait_until(lambda: running.table(topic).get("k") == 3, "read")
    assert ("compaction removed rows" in caplog.text) == bool(age_days)
    assert "keeps deletes" not in caplog.text, "old timestamps are no lag"
    cluster = Cluster(ClientSettings(bootstrap=bootstrap))
    found = {one.name: one.value for one in describe_settings(cluster, ResourceKind.TOPIC, topic)}
    assert found["min.compaction.lag.ms"] == str(0 if age_days else 7 * 86_400_000)


@pytest.mark.parametrize("keeps_deletes", [True, False])
@pytest.mark.thorough
def test_a_table_whose_topic_is_compacted_while_the_app_is_down(
    bootstrap: str, tmp_path: Path, keeps_deletes: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """Its old rows are still subtracted. Deletes that have expired are reported."""
    name = f"app-{uuid4().hex[:8]}"
    app, topic = fl.App(name), f"{name}-orders"
    config = {"segment.ms": "1", "min.cleanable.dirty.ratio": "0"}
    config["max.compaction.lag.ms"] = "1"  # It wins over the app's hold.
    config |= {} if keeps_deletes else {"delete.retention.ms": "1"}
    orders = app.table(app.topic(topic, value=str, partitions=1, config=config))
    orders.group_by(str.lower, name="by-customer", key=str).count(name="counts")

    def send(rows: dict[str, str | None]) -> None:
        with producing(bootstrap) as producer:
            for key, customer in rows.items():
                producer.produce(topic, customer, key)

    def is_compacted() -> bool:
        send({"other": None})  # The newest segment is never compacted.
        left = {message.offset() for message in read_committed(bootstrap, topic)}
        return not left & {0, 1, 4}  # Ada's rows, and the first delete.

    with RunningWorker(app, bootstrap, tmp_path / "first") as running:
        send({"1": "ada", "2": "ada"})
        running.wait_until(lambda: running.table("counts") == {"ada": 2}, "counted")
    send({"1": "bob", "2": "bob"})
    wait_until(is_compacted, what="compacted")
    with RunningWorker(app, bootstrap, tmp_path / "second") as running:
        running.wait_until(lambda: "bob" in running.table("counts"), "counted again")
        assert running.table("counts") == {"ada": 0, "bob": 2}
    assert ("may keep rows that were deleted" in caplog.text) != keeps_deletes


@on_both_transports()
@pytest.mark.thorough
def test_deletes_that_expire_while_a_running_app_lags_are_reported_but_not_in_a_first_load(
    bootstrap: str,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(compaction, "FRESH_MS", 0)
    name = f"app-{uuid4().hex[:8]}"
    topic, before = f"{name}-users", noted_losses()
    config = {"segment.ms": "1", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "500"}
    config["max.compaction.lag.ms"] = "1"  # It wins over the app's hold.

    def users(app_name: str) -> fl.App:
        app = fl.App(app_name)
        app.table(app.topic(topic, value=str, partitions=1, config=config))
        return app

    def send(key: str, value: str | None) -> None:
        with producing(bootstrap) as producer:
            producer.produce(topic, value, key)

    def is_delete_gone() -> bool:
        send("other", "0")  # The newest segment is never compacted.
        return b"ada" not in [message.key() for message in read_committed(bootstrap, topic)]

    with RunningWorker(users(name), bootstrap, tmp_path / "lagging") as running:
        send("ada", "1")
        running.wait_until(lambda: running.table(topic) == {"ada": "1"}, "read")
        running.before_poll(lambda reader: reader.pause([(topic, 0)]))
        send("other", "1")  # For a fetch that was sent before the pause.
        send("ada", None)
        wait_until(is_delete_gone, what="compacted")
        running.before_poll(lambda reader: reader.resume([(topic, 0)]))
        running.wait_until(lambda: running.table(topic).get("other") == "0", "caught up")
        assert "ada" in running.table(topic)
    assert f"flowlog app rebuild APP --table {topic}" in caplog.text
    assert noted_losses() - before == {"deletes": 1}

    with RunningWorker(users(f"{name}-new"), bootstrap, tmp_path / "new") as running:
        running.wait_until(lambda: running.table(topic) == {"other": "0"}, "loaded")
    assert noted_losses() - before == {"deletes": 1}
