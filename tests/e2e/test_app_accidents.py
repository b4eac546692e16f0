"""Others change an app's topics or offsets, or the broker loses its last records."""

from __future__ import annotations

import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from os import kill
from pathlib import Path
from uuid import uuid4

import pytest
from confluent_kafka.admin import NewPartitions

import flowlog as fl
from flowlog.base.clock import SystemClock
from flowlog.client.cluster import Cluster
from flowlog.client.committed import committed_entries
from flowlog.client.configs import ResourceKind, alter_settings
from flowlog.client.direct import fetching
from flowlog.client.groups import alter_offsets, delete_group
from flowlog.client.offsets import Partition
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic, delete_records, delete_topic
from flowlog.errors import FlowlogError
from flowlog.records.native import codec
from flowlog.streams.control.checks.offset_checks import missing_input
from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.running_worker import RunningWorker, producing, read_committed
from tests.e2e.streams_chaos.rounds import BROKER, WORKER
from tests.streams.runtime.small_apps import Add, summing

pytestmark = pytest.mark.thorough


class Counter:
    """An app that counts keys, directly or behind a repartition topic."""

    def __init__(self, bootstrap: str, folder: Path, *, repartitions: bool = False) -> None:
        self.name, self.bootstrap, self._folder = f"app-{uuid4().hex[:8]}", bootstrap, folder
        self.cluster = Cluster(ClientSettings(bootstrap=bootstrap))
        self.changelog, self.input = f"{self.name}-seen-changelog", Partition(self.name, 0)
        self._app = fl.App(self.name, partitions=1)
        source = self._app.topic(self.name, value=int)
        (source.repartition(name="again") if repartitions else source).count(name="seen")

    def worker(self, disk: str = "first", **options: bool) -> RunningWorker:
        return RunningWorker(self._app, self.bootstrap, self._folder / disk, **WORKER, **options)  # type: ignore[arg-type]  # only client settings

    def count(self, running: RunningWorker, key: str) -> dict[str, int]:
        """Send the key twice; the table once it has it."""
        with producing(self.bootstrap) as producer:
            for _ in range(2):
                producer.produce(self.name, "1", key)
        running.wait_until(lambda: running.table("seen").get(key) == 2, f"{key} counted")
        return running.table("seen")

    def run_once(self) -> Counter:
        with self.worker() as running:
            self.count(running, "old")
        return self

    def refusal(self) -> str:
        """The code of the error with which a worker on a new disk stops."""
        running = self.worker("second")
        with suppress(FlowlogError), running:
            running.wait_until(lambda: False, "stopped")
        running.thread.join()
        assert isinstance(running.error, FlowlogError)
        return running.error.code

    def set_offset(self, offset: int, *, keeps_metadata: bool) -> None:
        entries = committed_entries(self.cluster, self.name)
        metadata = entries[0].metadata if keeps_metadata else ""
        alter_offsets(self.cluster, self.name, {self.input: offset}, {self.input: metadata})


@pytest.fixture(scope="module")
def bootstrap(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with BrokerProcess(tmp_path_factory.mktemp("broker"), BROKER) as broker:
        yield broker.bootstrap


def test_a_changelog_that_is_not_compacted_is_refused_and_so_is_its_loss(
    bootstrap: str, tmp_path: Path
) -> None:
    app = Counter(bootstrap, tmp_path).run_once()
    topic = app.cluster, ResourceKind.TOPIC, app.changelog
    alter_settings(*topic, to_set={"cleanup.policy": "delete"})
    assert app.refusal() == "TOPIC_MISCONFIGURED"
    delete_records(app.cluster, {Partition(app.changelog, 0): 1})
    alter_settings(*topic, to_set={"cleanup.policy": "compact"})
    reader, topics = fl.App("reader"), [app.name, app.changelog]
    for topic in topics:
        reader.topic(topic, value=bytes).to("out")
    notes = missing_input(admin_of(app.cluster), topics, reader.topology())
    assert [note.split()[0] for note in notes if "is compacted" in note] == [app.changelog]
    assert app.refusal() == "INPUT_MISSING"


def test_a_changelog_that_was_created_anew_is_refused(bootstrap: str, tmp_path: Path) -> None:
    app = Counter(bootstrap, tmp_path).run_once()
    delete_topic(app.cluster, app.changelog)
    create_topic(app.cluster, NewTopic(app.changelog, 1, -1, {"cleanup.policy": "compact"}))
    assert app.refusal() == "TOPIC_DELETED"


def test_a_commit_does_not_wait_for_a_changelog_that_was_deleted(
    bootstrap: str, tmp_path: Path
) -> None:
    name, cluster = f"app-{uuid4().hex[:8]}", Cluster(ClientSettings(bootstrap=bootstrap))
    app = fl.App(name, partitions=1)

    @app.table(app.topic(name, value=int))
    def total(state: int, number: int) -> int:
        if state:
            delete_topic(cluster, f"{name}-total-changelog")
        return state + number

    endless = {"transaction.timeout.ms": "900000", "topic.metadata.propagation.max.ms": "900000"}
    running = RunningWorker(app, bootstrap, tmp_path, **endless)  # type: ignore[arg-type]  # only client settings
    with running, producing(bootstrap) as producer:
        producer.produce(name, "1", "key")
        running.wait_until(lambda: running.table("total") == {"key": 1}, "committed")
        producer.produce(name, "1", "key")
        with pytest.raises(FlowlogError, match="was deleted"):
            running.wait_until(lambda: False, "stopped")


def test_nothing_is_committed_after_an_input_has_grown(bootstrap: str, tmp_path: Path) -> None:
    """A producer may already have placed the record by the new count."""
    name, cluster = f"app-{uuid4().hex[:8]}", Cluster(ClientSettings(bootstrap=bootstrap))
    app = fl.App(name, partitions=1)

    @app.stream(app.topic(name, value=int), to=f"{name}-out")
    def grow(number: int, last: fl.State[int]) -> int:
        cluster.admin.create_partitions([NewPartitions(name, 2)])[name].result()
        return number

    with RunningWorker(app, bootstrap, tmp_path) as running, producing(bootstrap) as producer:
        producer.produce(name, "1", "key")
        with pytest.raises(FlowlogError, match="partition count"):
            running.wait_until(lambda: False, "stopped")
    assert read_committed(bootstrap, f"{name}-out") == []


@pytest.mark.parametrize("transport", ["auto", "librdkafka"])
def test_a_foreign_event_stops_a_worker_that_is_busy_with_commands(
    bootstrap: str, tmp_path: Path, transport: str
) -> None:
    app, sums = summing(f"app-{uuid4().hex[:8]}", partitions=1)
    [topics] = app.topology().aggregate_topics()
    worker = RunningWorker(app, bootstrap, tmp_path, transport=transport)
    with worker as running, app.connect(bootstrap) as client:
        client.execute(sums, "a", Add(1))
        with producing(bootstrap) as producer:
            producer.produce(topics.events, '{"type":"Added","amount":1}', "a")
        with pytest.raises(FlowlogError) as caught:
            running.wait_until(lambda: not client.send(sums.commands, Add(1), key="a"), "stopped")
    assert caught.value.code == "EVENTS_BROKEN"


@pytest.mark.skipif(codec is None, reason="needs the native codec")
def test_commands_are_decided_while_their_events_are_not_fetched_back(
    bootstrap: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fetching, "REST_MS", 10**9)
    app, sums = summing(f"app-{uuid4().hex[:8]}", partitions=1)
    worker = RunningWorker(app, bootstrap, tmp_path, transport="direct")
    with worker as running, app.connect(bootstrap) as client:
        assert [client.execute(sums, "a", Add(1)).state for _ in range(3)] == [1, 2, 3]
        [task] = running.worker._session.tasks.running.values()
        assert task.record_count == 3
        monkeypatch.undo()
        running.wait_until(lambda: task.record_count == 9, "read back")


def test_a_topic_that_differs_from_its_config_is_reported(
    bootstrap: str, caplog: pytest.LogCaptureFixture
) -> None:
    name, cluster = f"app-{uuid4().hex[:8]}", Cluster(ClientSettings(bootstrap=bootstrap))
    create_topic(cluster, NewTopic(name, 1))
    app, config = fl.App(name), {"retention.ms": "-1"}
    app.topic(name, value=int, config=config).to(app.topic(f"{name}-out", value=int, config=config))
    prepare_topics(admin_of(cluster), app.topology())
    [warning] = [line for line in caplog.messages if "config=" in line]
    assert f"topics alter {name} -s retention.ms=-1" in warning


def test_offsets_that_were_set_back_with_their_metadata_are_refused(
    bootstrap: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    app = Counter(bootstrap, tmp_path).run_once()
    app.set_offset(1, keeps_metadata=True)
    assert app.refusal() == "OFFSETS_MOVED"
    app.set_offset(2, keeps_metadata=False)
    caplog.clear()
    with app.worker():
        assert "another program has set the offsets" in caplog.text


def test_deleted_offsets_before_a_repartition_are_refused(bootstrap: str, tmp_path: Path) -> None:
    app = Counter(bootstrap, tmp_path, repartitions=True).run_once()
    [kept] = [one for one in committed_entries(app.cluster, app.name) if one.topic != app.name]
    part = Partition(kept.topic, 0)
    delete_group(app.cluster, app.name)
    alter_offsets(app.cluster, app.name, {part: kept.offset}, {part: kept.metadata})
    assert app.refusal() == "OFFSETS_MOVED"


@pytest.mark.parametrize("keeps_running", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_a_worker_gives_up_the_commits_that_the_broker_has_lost(
    tmp_path: Path, keeps_running: bool, caplog: pytest.LogCaptureFixture
) -> None:
    data, backup, settings = tmp_path / "broker", tmp_path / "backup", dict(BROKER)

    def restore(broker: BrokerProcess) -> None:
        broker.kill()
        shutil.rmtree(data)
        backup.rename(data)
        broker.properties["log.dirs.start.anew"] = "true"
        broker.start()

    with BrokerProcess(data, settings) as broker:
        app = Counter(broker.bootstrap, tmp_path)
        with app.worker() as running:
            app.count(running, "old")
            kill(broker.pid, signal.SIGSTOP)
            shutil.copytree(data, backup)
            kill(broker.pid, signal.SIGCONT)
            app.count(running, "lost")
            if keeps_running:
                restore(broker)
                assert app.count(running, "new") == {"old": 2, "new": 2}
        if not keeps_running:
            restore(broker)
            with app.worker("second") as running:
                for key in "abc":  # Then the changelog is longer than the first disk remembers.
                    table = app.count(running, key)
            with app.worker() as running:
                assert running.table("seen") == table
    assert "commits that the cluster has lost" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["direct", "librdkafka"])
def test_a_standby_gives_up_the_commits_that_the_broker_has_lost(
    tmp_path: Path, transport: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FLOWLOG_TRANSPORT", transport)
    data, backup = tmp_path / "broker", tmp_path / "backup"

    def send(key: str) -> None:
        with producing(broker.bootstrap) as producer:
            producer.produce(app.name, "1", key)

    def copied(running: RunningWorker) -> set[bytes]:
        found = running.worker.standby_of("seen", 0)
        return {key for key, _ in found[0].scan(b"", None)} if found else set()

    with BrokerProcess(data, dict(BROKER)) as broker, ExitStack() as stack:
        app = Counter(broker.bootstrap, tmp_path)
        stops = {name: stack.enter_context(ExitStack()) for name in "ab"}
        workers = {
            name: stops[name].enter_context(app.worker(name, standbys=True)) for name in "ab"
        }
        first = workers["a"]
        send("old")
        first.wait_until(lambda: {b"old"} in map(copied, workers.values()), "copied")
        kill(broker.pid, signal.SIGSTOP)
        shutil.copytree(data, backup)
        kill(broker.pid, signal.SIGCONT)
        send("lost")
        first.wait_until(lambda: any(b"lost" in copied(x) for x in workers.values()), "copied")
        broker.kill()
        shutil.rmtree(data)
        backup.rename(data)
        broker.properties["log.dirs.start.anew"] = "true"
        broker.start()
        for key in "xyz":
            send(key)
        keys = {b"old", b"x", b"y", b"z"}
        first.wait_until(lambda: keys in map(copied, workers.values()), "copied again")
        owner, standby = sorted(workers, key=lambda name: len(copied(workers[name])))
        stops[owner].close()
        assert app.count(workers[standby], "new") == {"old": 1, "x": 1, "y": 1, "z": 1, "new": 2}


def test_results_that_their_topics_refuse_become_dead_letters(
    bootstrap: str, tmp_path: Path
) -> None:
    name, now_ms = f"app-{uuid4().hex[:8]}", SystemClock().now_ms()
    app = fl.App(name, partitions=1, on_error=fl.dlq())
    hours = app.topic(name, value=int, ts=lambda hours: now_ms + hours * 3_600_000)
    hours.to(app.topic(f"{name}-out", value=int, config={"cleanup.policy": "compact"}))
    hours.count(name="seen").to(f"{name}-counts")
    create_topic(Cluster(ClientSettings(bootstrap=bootstrap)), NewTopic(name, 1))
    with producing(bootstrap) as producer:
        for key, ahead in ("a", 0), ("b", 2), ("b", 2), (None, 0), ("c", 0):
            producer.produce(name, str(ahead), key)

    def keys(topic: str) -> list[bytes]:
        return sorted(one.key() or b"" for one in read_committed(bootstrap, f"{name}-{topic}"))

    with RunningWorker(app, bootstrap, tmp_path) as running:
        running.wait_until(lambda: "c" in running.table("seen"), "counted")
    assert keys("out") == keys("counts") == [b"a", b"c"]
    assert keys("dlq") == [b"", b"b", b"b", b"b"]
