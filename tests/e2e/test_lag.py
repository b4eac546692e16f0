"""Lag through the client: from a flowlog broker, and from brokers that do not know its question."""

import json
import time
from contextlib import closing
from uuid import uuid4

import pytest
from confluent_kafka import Producer

from flowlog.cli.main import main
from flowlog.client.groups import alter_offsets
from flowlog.client.lag.group_offsets import group_lag, lag_notes
from flowlog.client.lag.unread import unread_records
from flowlog.client.offsets import Partition, last_stable_offsets
from flowlog.client.topics import NewTopic, create_topic, delete_records
from flowlog.testing.cluster_process import ClusterProcess
from flowlog.wire import unread
from tests.e2e.clients.sharing import ConfluentShareMember, Verdict
from tests.e2e.group_config import set_group_config
from tests.e2e.scraping import cluster_of
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e


@pytest.mark.parametrize("timestamps", ["CreateTime", "LogAppendTime"])
@pytest.mark.parametrize(
    "kind",
    [
        pytest.param("flowlog", marks=pytest.mark.thorough),
        pytest.param("silent", marks=pytest.mark.thorough),
        pytest.param("kafka", marks=pytest.mark.kafka),
    ],
)
def test_lag_is_the_wait_of_the_oldest_committed_record(request, monkeypatch, kind, timestamps):
    broker = request.getfixturevalue("kafka" if kind == "kafka" else "flowlog_broker")
    if kind == "silent":
        monkeypatch.setattr(unread, "unread_rows", lambda response: ())
    cluster, name = cluster_of(broker), f"lag-{uuid4().hex[:8]}"
    create_topic(cluster, NewTopic(name, 1, 1, {"message.timestamp.type": timestamps}))
    producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": name})
    producer.init_transactions(60)
    before_s = time.time()
    for end in producer.commit_transaction, producer.abort_transaction:  # Markers at 2 and 5.
        producer.begin_transaction()
        for _ in range(2):
            producer.produce(name, b"value", partition=0, timestamp=1)
        producer.flush(60)
        end(60)
    one = Partition(name, 0)
    wait_until(lambda: last_stable_offsets(cluster, [one])[one] == 6, what="the markers")

    positions = [(one, offset) for offset in (0, 1, 2, 6, 99)]
    gone = Partition(f"{name}-gone", 0), 0
    now_ms = int(time.time() * 1000) + 1
    found = unread_records(cluster, [*positions, gone], now_ms=now_ms, read_timeout_s=60)
    assert found.keys() == set(positions)
    # Another broker's count leaves out only what comes before the first waiting record.
    counts = [2, 1, 0, 0, 0] if kind == "flowlog" else [6, 5, 0, 0, 0]
    assert [found[position].count for position in positions] == counts
    assert [found[position].waited_s for position in positions[2:]] == [0, 0, 0]

    alter_offsets(cluster, name, {one: 1})
    [lag] = group_lag(cluster, name, now_ms=int(time.time() * 1000) + 1, read_timeout_s=60)
    if kind == "flowlog" or timestamps == "LogAppendTime":
        assert 0 <= lag.lag_seconds <= time.time() - before_s + 0.2
        assert lag_notes([lag]) == []
    else:
        assert lag.lag_seconds is None
        assert "cannot tell" in lag_notes([lag])[0]

    for _ in range(2):
        producer.begin_transaction()
        producer.produce(name, b"value", partition=0)
        producer.commit_transaction(60)
    wait_until(lambda: last_stable_offsets(cluster, [one])[one] == 10, what="the markers")
    delete_records(cluster, {one: 10})
    found = unread_records(cluster, [(one, 1), (one, 9)], now_ms=now_ms)
    assert (found[one, 1].count, found[one, 1].deleted, found[one, 9].deleted) == (0, 9, 0)


@pytest.fixture
def two_brokers(tmp_path):
    names = ("default", "offsets.topic", "share.coordinator.state.topic")
    settings = {f"{name}.replication.factor": "1" for name in names}
    with ClusterProcess(tmp_path, settings, count=2) as cluster:
        yield cluster.brokers[1]


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param("flowlog_broker"),
        pytest.param("two_brokers", marks=pytest.mark.slow),  # One lacks a partition.
        pytest.param("kafka", marks=pytest.mark.kafka),
    ],
)
def test_the_groups_command_shows_a_share_group(request, capsys, kind):
    broker, name = request.getfixturevalue(kind), f"jobs-{uuid4().hex[:8]}"

    def groups(*arguments, fails=False):
        code = main(["groups", *arguments, "-b", broker.bootstrap, "-ojson", "--timeout", "60"])
        out, err = capsys.readouterr()
        assert bool(code) == fails, err
        assert "may include acknowledged" not in err
        return err if fails else json.loads(out or "null")

    def progress(column):
        return [row[column] for row in groups("lag", name)]

    create_topic(cluster_of(broker), NewTopic(name, 2, 1, {}))
    producer = Producer(
        {"bootstrap.servers": broker.bootstrap, "enable.idempotence": True, "log_level": 0}
    )

    def send(partition, count):
        for _ in range(count):
            producer.produce(name, b"job", partition=partition)
        assert not producer.flush(60)

    set_group_config(broker.bootstrap, name, share_auto_offset_reset="earliest")
    with closing(ConfluentShareMember(broker.bootstrap, name, [name], "explicit")) as member:
        seen = set()

        def take():
            """Accept all but offset 2."""
            for record in member.poll(0.2):
                seen.add((record.partition, record.offset))
                member.acknowledge(
                    record, Verdict.RELEASE if record.offset == 2 else Verdict.ACCEPT
                )
            member.commit()
            return len(seen)

        send(0, 1)
        wait_until(lambda: take() == 1, what="the first partition")
        send(1, 1)
        wait_until(lambda: take() == 2, what="the second partition")
        send(1, 4)
        wait_until(lambda: take() == 6, what="the records")
        assert {"group": name, "state": "stable", "type": "share"} in groups("list")
        described = groups("describe", name)
        [one] = groups("members", name)
        assert (described["type"], described["members"]) == ("share", [one])
        assert len(one["partitions"]) == 2
        assert {row["member_id"] for row in described["partitions"]} == {one["member_id"]}
        assert "GROUP_NOT_EMPTY" in groups("delete", name, "--yes", fails=True)
    wait_until(lambda: groups("describe", name)["state"] == "empty", what="the member's leave")
    send(0, 3)
    wait_until(lambda: progress("lag") == [3, 1], what="the stored progress")
    assert progress("end_offset") == [4, 5]
    first, second = progress("committed_offset")
    assert (first, second) == (1, 2) or (kind == "kafka" and first <= 1 and second <= 2)
    assert "SHARE_GROUP" in groups("reset", name, "--to", "0", "-t", name, "--execute", fails=True)
    groups("delete", name, "--yes")
    assert "GROUP_NOT_FOUND" in groups("describe", name, fails=True)
