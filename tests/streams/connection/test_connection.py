"""Raw records, the same with a broker and in `app.test()`."""

from queue import SimpleQueue

import pytest

from flowlog.client.offsets import Partition
from flowlog.client.records import OutgoingRecord
from flowlog.errors import FlowlogError

WAIT_S = 30


@pytest.fixture
def topic(app):
    declared = app.topic(f"{app.name}-in", value=bytes)
    declared.count(name="counts")
    return declared.name


def write(connection, topic, value, **options):
    record = OutgoingRecord(b"k", value, **{"partition": 1, **options})
    return connection.send(topic, record).result(WAIT_S)


def take(queue, count):
    values = []
    while len(values) < count:
        values += [record.value for record in queue.get(timeout=WAIT_S).records]
    return values


def test_many_records_keep_their_order_and_each_learns_its_offset(app, topic, connect):
    with connect():
        connection = app._connection()
        records = [OutgoingRecord(b"k", b"%d" % n, (("h", b"v"),), 1) for n in range(200)]
        futures = [connection.send(topic, record) for record in records]
        assert [future.result(WAIT_S) for future in futures] == [(1, n) for n in range(200)]
        found = list(connection.read(Partition(topic, 1), 5, 8))
        assert [(one.value, one.headers) for one in found] == [
            (value, (("h", b"v"),)) for value in (b"5", b"6", b"7")
        ]
        assert len(list(connection.read(Partition(topic, 1)))) == 200
        assert list(connection.read(Partition(topic, 0))) == []


def test_a_follower_starts_now_at_the_start_at_a_time_or_at_offsets(app, topic, connect):
    with connect():
        connection = app._connection()
        for number, value in enumerate((b"a", b"b", b"c"), 1):
            write(connection, topic, value, timestamp_ms=1000 * number)
        starts = ["now", "earliest", 1500, {Partition(topic, 1): 2}]
        queues = [SimpleQueue() for _ in starts]
        for start, queue in zip(starts, queues, strict=True):
            connection.follow([topic], queue.put, queue.put, start=start)
        write(connection, topic, b"d")
        for queue, expected in zip(queues, (b"d", b"abcd", b"bcd", b"cd"), strict=True):
            assert b"".join(take(queue, len(expected))) == expected


def test_closing_ends_followers_and_refuses_later_calls(app, topic, connect):
    errors = SimpleQueue()
    with connect():
        connection = app._connection()
        connection.follow([topic], lambda batch: None, errors.put)
        last = connection.send(topic, OutgoingRecord(b"k", b"v", partition=0))
    assert last.result(0) == (0, 0)
    assert errors.get(timeout=WAIT_S).code == "NOT_CONNECTED"
    with pytest.raises(FlowlogError, match="has closed its connection"):
        write(connection, topic, b"late")
    with pytest.raises(FlowlogError, match="is not connected"):
        app._connection()


def test_a_worker_in_this_process_writes_what_a_follower_gets(app, flowlog_broker, tmp_path):
    topic = app.topic(f"{app.name}-in", value=bytes)
    topic.map(bytes.upper, name="upper", value=bytes).to(f"{app.name}-out")
    with app.running(flowlog_broker.bootstrap, state_dir=str(tmp_path), http=None):
        connection, queue = app._connection(), SimpleQueue()
        connection.follow([f"{app.name}-out"], queue.put, queue.put)
        write(connection, topic.name, b"a")
        assert take(queue, 1) == [b"A"]
