"""A global table is what its topic is, also when that is deleted or made anew."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from confluent_kafka import Producer

import flowlog as fl
from flowlog.base.clock import SystemClock
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic, delete_topic
from flowlog.streams.partitioner import partition_of
from flowlog.streams.runtime.restoring import global_tables
from flowlog.streams.transports.kafka.transport import KafkaTransport
from tests.e2e.running_worker import RunningWorker, producing

pytestmark = pytest.mark.e2e


def reader_of(cluster: Cluster, rows: global_tables.GlobalRows) -> global_tables.GlobalReader:
    transport = KafkaTransport(cluster.settings)
    admin = transport.open_admin()
    return global_tables.GlobalReader(transport, admin, admin, rows, lambda: 0.0)


def test_a_global_table_follows_its_topic_when_that_is_deleted_and_made_anew(
    flowlog_broker: Any,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr(global_tables, "POLL_INTERVAL_S", 0.2)
    monkeypatch.setattr(global_tables, "RECHECK_AFTER_S", 0.1)
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    app = fl.App(name, partitions=1)
    rates = app.global_table(f"{name}-rates", value=int)
    prices = app.global_table(f"{name}-prices", value=int)
    app.topic(f"{name}-orders", value=str).map(str.upper).to(f"{name}-out")
    cluster = Cluster(ClientSettings(bootstrap=bootstrap))
    with RunningWorker(app, bootstrap, tmp_path) as running:
        with producing(bootstrap) as producer:
            for number in range(5):
                producer.produce(rates.name, str(number), key=f"old-{number}")
            producer.produce(prices.name, "7", key="apple")
        running.wait_until(lambda: len(dict(rates.items())) == 5, "read")

        delete_topic(cluster, rates.name)
        running.wait_until(lambda: dict(rates.items()) == {}, "empty")
        assert f"global table {rates.name} is empty: its topic was deleted" in caplog.text

        create_topic(cluster, NewTopic(rates.name, 3))
        with producing(bootstrap) as producer:
            for number in range(4):
                producer.produce(rates.name, str(number), key=f"new-{number}")
        running.wait_until(
            lambda: dict(rates.items()) == {f"new-{number}": number for number in range(4)},
            "what the new topic holds",
        )
        assert f"reloading global table {rates.name}" in caplog.text
        assert dict(prices.items()) == {"apple": 7}


# IT/GlobalKTableEOSIntegrationTest#shouldNotRestoreAbortedMessages
def test_a_global_table_has_no_aborted_rows(flowlog_broker: Any, tmp_path: Path) -> None:
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    app = fl.App(name, partitions=1)
    rates = app.global_table(f"{name}-rates", value=int)
    app.topic(f"{name}-orders", value=str).to(f"{name}-out")
    create_topic(Cluster(ClientSettings(bootstrap=bootstrap)), NewTopic(rates.name, 1))
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": name})
    producer.init_transactions(30)
    for key, end in ("no", producer.abort_transaction), ("yes", producer.commit_transaction):
        producer.begin_transaction()
        producer.produce(rates.name, "1", key=key)
        assert producer.flush(30) == 0
        end(30)
    with RunningWorker(app, bootstrap, tmp_path) as running:
        running.wait_until(lambda: rates.get("yes") == 1, "read")
        assert rates.get("no") is None


def test_a_global_table_is_not_loaded_while_a_transaction_hides_rows(flowlog_broker: Any) -> None:
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    app, cluster = fl.App(name), Cluster(ClientSettings(bootstrap=bootstrap))
    app.global_table(name, value=int)
    create_topic(cluster, NewTopic(name, 1))
    other = Producer({"bootstrap.servers": bootstrap, "transactional.id": name})
    other.init_transactions()
    other.begin_transaction()
    other.produce(name, "1", "USD")
    other.flush()
    with producing(bootstrap) as producer:
        producer.produce(name, "2", "EUR")
    [table] = app.topology().global_tables
    rows = global_tables.GlobalRows([table])
    with closing(reader_of(cluster, rows)) as reader:
        with ThreadPoolExecutor() as pool:
            loaded = pool.submit(reader.start)
            assert not wait([loaded], timeout=1).done
            other.abort_transaction()
            loaded.result()
        assert [rows.reader_of(table)(key) for key in (b"USD", b"EUR")] == [None, 2]


def test_a_broker_that_is_away_is_no_damage_to_a_global_table() -> None:
    app, cluster = fl.App("app"), Cluster(ClientSettings(bootstrap="127.0.0.1:1", timeout_s=0.2))
    app.global_table("rates", value=int)
    rows = global_tables.GlobalRows(app.topology().global_tables)
    with pytest.raises(ClientError):  # The worker tries again after this one.
        reader_of(cluster, rows).start()


def test_of_a_key_in_several_partitions_the_newest_row_counts(
    flowlog_broker: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    app = fl.App(name, partitions=1)
    rates = app.global_table(f"{name}-rates", value=str)
    app.topic(f"{name}-orders", value=str).to(f"{name}-out")
    create_topic(Cluster(ClientSettings(bootstrap=bootstrap)), NewTopic(rates.name, 2))
    now_ms = SystemClock().now_ms()
    with producing(bootstrap) as producer:
        for key, newer in ("a", 0), ("b", 1):
            producer.produce(rates.name, "old", key, 1 - newer, timestamp=now_ms - 1)
            producer.produce(rates.name, "new", key, newer, timestamp=now_ms)
        for key in "01234567":  # With equal timestamps, the key's own partition counts.
            home = partition_of(key.encode(), 2)
            producer.produce(rates.name, "old", key, 1 - home, timestamp=now_ms)
            producer.produce(rates.name, "new", key, home, timestamp=now_ms)
    with RunningWorker(app, bootstrap, tmp_path):
        assert dict(rates.items()) == dict.fromkeys("ab01234567", "new")
    assert caplog.text.count("has keys in several partitions") == 1


def test_no_record_misses_a_rule_that_was_written_before_it(
    flowlog_broker: Any, tmp_path: Path
) -> None:
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    app = fl.App(name, partitions=2)
    rules, events = app.global_table(f"{name}-rules", value=int), app.topic(name, value=int)
    found = {}

    @app.join(events, rules, history="1d")
    def note(number: int, rules: Any) -> None:
        found[number] = sum(rules.values())

    with RunningWorker(app, bootstrap, tmp_path) as running, producing(bootstrap) as producer:
        for number in range(40):
            for _ in range(200):  # Their reader needs longer than the record's.
                producer.produce(rules.name, str(number), key="limit", timestamp=number + 1)
            producer.flush()
            producer.produce(name, str(number), timestamp=number + 1)
        producer.flush()
        running.wait_until(lambda: len(found) == 40, "joined")
    assert found == {number: number for number in range(40)}
