"""Workers against a broker: topics, state, restarts, several workers, errors, questions."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.groups import delete_group, describe_group
from flowlog.client.offsets import end_offsets, partitions_of
from flowlog.client.settings import ClientSettings
from flowlog.streams.errors import ProcessingError, StateError
from flowlog.streams.windows.kinds import WindowKind
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.running_worker import RunningWorker
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e

PARTITIONS = 4


class WordCount:
    """A fresh app with topics of its own."""

    def __init__(self, bootstrap: str, state: Path) -> None:
        self.bootstrap = bootstrap
        self.state = state
        self.name = f"words-{uuid4().hex[:8]}"
        self.table = "counts"
        self.sent: Counter[str] = Counter()
        self._producer = Producer(
            {"bootstrap.servers": bootstrap, "partitioner": "murmur2_random", "linger.ms": 5}
        )

    def make_app(self, **options: Any) -> fl.App:
        app = fl.App(self.name, partitions=PARTITIONS, **options)
        lines = app.topic(f"{self.name}-lines", value=str)

        @app.stream(lines)
        def words(line: str) -> Iterator[str]:
            if line == "poison":
                raise ValueError("poisoned")
            yield from line.split()

        counts = words.group_by(lambda w: w, name="by-word").count(name=self.table)
        counts.to(app.topic(f"{self.name}-totals", value=int))
        return app

    def send(self, count: int, word: str = "w") -> None:
        for n in range(count):
            line = f"{word}{n % 10} {word}{n % 3}"
            self.sent.update(line.split())
            self._producer.produce(f"{self.name}-lines", line.encode())
        self._producer.flush()

    def send_line(self, line: str) -> None:
        self._producer.produce(f"{self.name}-lines", line.encode())
        self._producer.flush()

    def cluster(self) -> Cluster:
        return Cluster(ClientSettings(bootstrap=self.bootstrap))

    @contextmanager
    def worker(self, state: str = "one", **options: Any) -> Iterator[WordWorker]:
        running = WordWorker(self, state, **options)
        try:
            yield running
        finally:
            running.stop()


class WordWorker(RunningWorker):
    """A worker of the word count, which starts at once."""

    def __init__(
        self,
        words: WordCount,
        state: str,
        *,
        standbys: bool = False,
        protocol: str = "",
        **options: Any,
    ) -> None:
        settings = {"group.protocol": protocol} if protocol else {}
        app = words.make_app(**options)
        super().__init__(app, words.bootstrap, words.state / state, standbys=standbys, **settings)
        self.thread.start()
        wait_until(lambda: self.is_ready() or self.error is not None, what="ready")

    def counts(self) -> dict[str, int]:
        """The entries of the partitions that this worker has."""
        entries = self.ask("/v1/tables/counts?limit=1000&local=true")["entries"]
        return {entry["key"]: entry["value"] for entry in entries}


@pytest.fixture
def words(each_broker: Any, tmp_path: Path) -> WordCount:
    return WordCount(each_broker.bootstrap, tmp_path)


def counted(words: WordCount, *workers: WordWorker) -> Callable[[], bool]:
    def all_counted() -> bool:
        found: Counter[str] = Counter()
        for running in workers:
            assert running.error is None, running.error
            found.update(running.counts())
        return found == words.sent

    return all_counted


def test_a_worker_makes_its_topics_and_counts(words: WordCount) -> None:
    with words.worker() as running:
        words.send(500)
        wait_until(counted(words, running), what="counted")
        key = running.ask("/v1/tables/counts/w1")
        assert (key["value"], key["role"]) == (words.sent["w1"], "active")
        assert running.ask("/v1/tables/counts/nothing") == 404
        assert running.ask("/v1/tables/none/w1") == 404
        assert running.ask("/readyz") == {"status": "ready"}
        assert running.ask("/v1/topology")["app"] == words.name
        steps = [task["steps"] for task in running.ask("/v1/tasks")["tasks"]]
        counts = [one["counts"]["records"] for one in steps if "counts" in one]
        assert sum(counts) == sum(words.sent.values())
        [table] = running.ask("/v1/tables")["tables"]
        assert (table["name"], table["partitions"]) == ("counts", list(range(PARTITIONS)))
    cluster = words.cluster()
    for topic in ("by-word-repartition", "counts-changelog"):
        assert len(cluster.partitions_of(f"{words.name}-{topic}")) == PARTITIONS


def test_outputs_end_with_the_totals(words: WordCount) -> None:
    with words.worker() as running:
        words.send(300)
        wait_until(counted(words, running), what="counted")
    assert read_latest(words, f"{words.name}-totals") == words.sent


@pytest.mark.parametrize("state", ["one", "other"], ids=["with its state", "from the changelog"])
@pytest.mark.thorough
def test_a_restarted_worker_goes_on_where_it_was(words: WordCount, state: str) -> None:
    with words.worker("one") as running:
        words.send(400)
        wait_until(counted(words, running), what="counted")
    words.send(100, "later")
    with words.worker(state) as running:
        wait_until(counted(words, running), what="counted on")


@pytest.mark.thorough
@pytest.mark.parametrize(
    "window", [fl.session("1h"), fl.hopping("2h", every="1h")], ids=["session", "hopping"]
)
def test_aggregates_over_windows_are_restored_from_the_changelog(
    words: WordCount, window: WindowKind
) -> None:
    def make_app() -> fl.App:
        app = fl.App(words.name, partitions=PARTITIONS)
        app.table(
            app.topic(f"{words.name}-lines", value=str, ts=lambda _line: 10_000_000),
            by=lambda line: line,
            window=window,
            agg=fl.agg(n=fl.count(), size=fl.mean(len), median=fl.quantile(len, 0.5)),
            name="lines",
        )
        return app

    words.make_app = make_app  # type: ignore[method-assign]

    def has_counted(running: WordWorker, count: int) -> Callable[[], bool]:
        def counted() -> bool:
            assert running.error is None, running.error
            answer = running.ask("/v1/tables/lines/line")
            values = [] if answer == 404 else [window["value"] for window in answer["windows"]]
            return bool(values) and all(value["n"] == count for value in values)

        return counted

    with words.worker("one") as running:
        for _ in range(3):
            words.send_line("line")
        wait_until(has_counted(running, 3), what="counted")
    with words.worker("other") as running:
        words.send_line("line")
        wait_until(has_counted(running, 4), what="counted on")
        [entry, *_] = running.ask("/v1/tables/lines")["entries"]
        assert (entry["key"], entry["value"]["size"]) == ("line", 4.0)


# IT/KStreamRepartitionIntegrationTest#shouldGoThroughRebalancingCorrectly
@pytest.mark.thorough
def test_two_workers_share_and_one_takes_over(words: WordCount) -> None:
    with words.worker("one") as one:
        words.send(300)
        wait_until(counted(words, one), what="counted by one")
        with words.worker("two") as two:
            wait_until(
                lambda: (
                    bool(two.ask("/v1/tables")["tables"][0]["partitions"])
                    and one.is_ready()
                    and two.is_ready()
                ),
                what="shared",
            )
            words.send(300, "both")
            wait_until(counted(words, one, two), what="counted by both")
            assert 0 < len(two.counts()) < len(words.sent)
            forwarded = [one.ask(f"/v1/tables/counts/{word}") for word in words.sent]
            assert [answer["value"] for answer in forwarded] == list(words.sent.values())
        words.send(300, "after")
        wait_until(counted(words, one), what="taken over")


@pytest.mark.thorough
@pytest.mark.parametrize("each_broker", ["flowlog_broker"], indirect=True)  # Kafka's stay classic.
def test_a_group_goes_over_to_the_new_protocol_worker_by_worker(words: WordCount) -> None:
    with words.worker("two") as new:
        with words.worker("one", protocol="classic") as old:
            wait_until(lambda: partitions_of_all(old, new) == [*range(PARTITIONS)], what="shared")
            words.send(300)
            wait_until(counted(words, old, new), what="counted by both")
            assert describe_group(words.cluster(), words.name).type == "consumer"
        words.send(300, "after")
        wait_until(counted(words, new), what="taken over")


def partitions_of_all(*workers: WordWorker) -> list[int]:
    """Of the table, those of all workers; nothing while one of them has none."""
    here = [running.ask("/v1/tables")["tables"][0]["partitions"] for running in workers]
    return sorted(n for numbers in here for n in numbers) if all(here) else []


# IT/RestoreIntegrationTest#shouldRecycleStateFromStandbyTaskPromotedToActiveTaskAndNotRestore
@pytest.mark.thorough
def test_a_standby_takes_over_without_a_restore(words: WordCount) -> None:
    with words.worker("one", standbys=True) as one:
        with words.worker("two", standbys=True) as two:
            wait_until(lambda: one.is_ready() and two.is_ready(), what="ready")
            wait_until(
                lambda: all(
                    len(running.ask("/v1/tables")["tables"][0]["partitions"]) == 2
                    for running in (one, two)
                ),
                what="shared",
            )
            words.send(300)
            wait_until(counted(words, one, two), what="counted by both")
            theirs = len(two.counts())
            assert theirs > 0
            wait_until(lambda: one.worker.standby_count() == 2, what="copies")
            wait_until(lambda: one.worker.standby_lag() == 0, what="copies that are up to date")
            before = one.worker.state.restored_count
        wait_until(counted(words, one), what="taken over")
        assert one.worker.state.restored_count == before


@pytest.mark.thorough
def test_a_failing_function_stops_its_worker_and_keeps_what_was_done(words: WordCount) -> None:
    with words.worker() as running:
        words.send(50)
        wait_until(counted(words, running), what="counted")
        words.send_line("poison")
        running.thread.join(30)
        assert isinstance(running.error, ProcessingError)
        assert "ValueError: poisoned" in str(running.error)
    words.send(50, "more")
    with words.worker(on_error=fl.dlq()) as running:
        wait_until(counted(words, running), what="counted on")
    [letter] = read(words, f"{words.name}-dlq")
    assert letter.value() == b"poison"
    assert dict(letter.headers())["__streams.errors.message"] == b"poisoned"


@pytest.mark.thorough
def test_state_without_offsets_is_refused_and_with_moved_offsets_kept(words: WordCount) -> None:
    with words.worker("one") as running:
        words.send(100)
        wait_until(counted(words, running), what="counted")
    cluster = words.cluster()
    delete_group(cluster, words.name)
    with words.worker("two") as running:
        wait_until(lambda: running.error is not None, what="refused")
        assert isinstance(running.error, StateError)
        assert f"the offsets of {words.name}-lines are gone" in str(running.error)
    move_offsets_to_end(words, f"{words.name}-lines", f"{words.name}-by-word-repartition")
    with words.worker("two") as running:
        words.send(100)
        wait_until(counted(words, running), what="counted on")


@pytest.mark.thorough
def test_a_renamed_table_is_refused_and_its_old_name_keeps_its_state(words: WordCount) -> None:
    with words.worker() as running:
        words.send(100)
        wait_until(counted(words, running), what="counted")
    words.table = "totals"
    with words.worker() as running:
        assert isinstance(running.error, StateError)
        assert running.error.code == "STORE_RENAMED"
        assert 'name="counts" keeps it' in running.error.hint
    words.table = "counts"
    with words.worker() as running:
        wait_until(counted(words, running), what="there again")


def move_offsets_to_end(words: WordCount, *topics: str) -> None:
    """As a tool does: offsets without metadata."""
    cluster = words.cluster()
    parts = [part for topic in topics for part in partitions_of(cluster, topic)]
    consumer = Consumer({"bootstrap.servers": words.bootstrap, "group.id": words.name})
    try:
        consumer.commit(
            offsets=[
                TopicPartition(part.topic, part.number, end)
                for part, end in end_offsets(cluster, parts).items()
            ],
            asynchronous=False,
        )
    finally:
        consumer.close()


def read(words: WordCount, topic: str) -> list[Any]:
    """All committed records of a topic, each partition in order."""
    left = {part.number for part in partitions_of(words.cluster(), topic)}
    consumer = Consumer(
        {
            "bootstrap.servers": words.bootstrap,
            "group.id": uuid4().hex,
            "auto.offset.reset": "earliest",
            "enable.partition.eof": True,
        }
    )
    found = []
    try:
        consumer.subscribe([topic])
        while left:
            for message in consumer.consume(1000, 1.0):
                if message.error() is None:
                    found.append(message)
                else:
                    assert message.error().name() == "_PARTITION_EOF"
                    left.discard(message.partition())
    finally:
        consumer.close()
    return found


def read_latest(words: WordCount, topic: str) -> dict[str, int]:
    return {m.key().decode(): int(m.value()) for m in read(words, topic)}


@pytest.mark.slow
def test_a_worker_outlasts_a_broker_that_is_away_for_longer_than_its_transactions_live(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(
        "flowlog.streams.transports.shared.producer_rules.TRANSACTION_TIMEOUT_MS", 2_000
    )
    monkeypatch.setattr("flowlog.streams.transports.shared.producer_rules.START_WAIT_S", 1.0)
    with BrokerProcess(tmp_path / "broker", {"offsets.topic.num.partitions": "4"}) as broker:
        words = WordCount(broker.bootstrap, tmp_path)
        with words.worker() as worker:
            words.send(100)
            wait_until(counted(words, worker), what="counted")
            words.send(100)
            broker.kill()
            # It depends on whether the reader or the sender notices first.
            signs = "cannot initialize transactions yet", "; trying again", "could be fetched"
            wait_until(
                lambda: any(sign in caplog.text for sign in signs) or worker.error is not None,
                what="without a broker for long",
                deadline_s=60,  # A worker with nothing to commit warns after 30 s.
            )
            assert worker.error is None, worker.error
            broker.start()
            wait_until(
                lambda: worker.ask("/v1/tables/counts") != 503 and counted(words, worker)(),
                what="counted again",
            )
