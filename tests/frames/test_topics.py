"""A topic as Arrow batches, by the direct client and by librdkafka."""

from decimal import Decimal
from uuid import uuid4

import pyarrow as pa
import pytest
from confluent_kafka import TopicPartition

from flowlog.client import offsets
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.errors import FlowlogError
from flowlog.frames import raw, topics
from flowlog.frames.source import ColumnsChangedError, Selection
from tests.frames.logs import START_MS, cluster_of, opened, producer_of, send, write
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture
def cluster(flowlog_broker):
    return cluster_of(flowlog_broker)


@pytest.fixture(params=["direct", "librdkafka"])
def _each_client(request, monkeypatch):
    if request.param == "librdkafka":
        monkeypatch.setattr(raw, "codec", None)


each_client = pytest.mark.usefixtures("_each_client")


@each_client
def test_a_row_has_the_fields_of_the_value_and_the_parts_of_the_record(
    flowlog_broker, flowlog_topic, cluster
):
    topic = flowlog_topic(partitions=2)
    headers = [("trace", b"\xff"), ("trace", None)]
    first = {"key": "é", "value": {"n": 1}, "partition": 1, "timestamp": 5, "headers": headers}
    send(producer_of(flowlog_broker), topic, [first, {"value": None, "partition": 1}])
    with opened(cluster, topic) as (source, watch):
        table = source.read_all()
    assert table.drop_columns("_timestamp").to_pydict() == {
        "n": [1, None],
        "_key": ["é", None],
        "_partition": [1, 1],
        "_offset": [0, 1],
        "_headers": [[{"key": key, "value": value} for key, value in headers], []],
        "_deleted": [False, True],
    }
    assert table["_timestamp"][0].value == 5000
    assert (watch.read_count, watch.total_count, watch.warnings) == (2, 2, {})


@each_client
def test_only_what_was_committed_at_the_opening_is_read(flowlog_broker, flowlog_topic, cluster):
    topic = flowlog_topic()
    producer = producer_of(flowlog_broker, **{"transactional.id": uuid4().hex})
    producer.init_transactions()
    for n, end in enumerate([producer.commit_transaction, producer.abort_transaction] * 2):
        producer.begin_transaction()
        send(producer, topic, [{"value": {"n": n}}])
        end()
    producer.begin_transaction()
    send(producer, topic, [{"value": {"n": 4}}])
    with opened(cluster, topic) as (source, watch):
        producer.commit_transaction()
        part = Partition(topic, 0)
        wait_until(lambda: offsets.last_stable_offsets(cluster, [part])[part] == 10)
        assert source.read_all()["n"].to_pylist() == [0, 2]
    assert "an open transaction hides" in watch.warnings["open"]


@each_client
def test_a_selection_limits_what_is_fetched(flowlog_broker, flowlog_topic, cluster):
    topic = flowlog_topic(partitions=2)
    write(flowlog_broker, topic, [{"n": n} for n in range(100)], partitions=2)
    selection = Selection({1: OffsetRange(0, 45)}, START_MS + 81_000, START_MS + 87_000)
    with opened(cluster, topic) as (source, watch):
        assert source.read_all(selection)["n"].to_pylist() == [81, 83, 85]
    assert watch.read_count == 5


@each_client
def test_records_that_are_deleted_meanwhile_are_an_error(flowlog_broker, flowlog_topic, cluster):
    topic = flowlog_topic()
    write(flowlog_broker, topic, [{"n": n} for n in range(10)])
    with opened(cluster, topic) as (source, _):
        for future in cluster.admin.delete_records([TopicPartition(topic, 0, 4)]).values():
            future.result()
        with pytest.raises(FlowlogError, match="lost its records at offset 0"):
            source.read_all()


def test_a_record_that_does_not_decode_is_an_error_or_a_warning(
    flowlog_broker, flowlog_topic, cluster
):
    topic = flowlog_topic()
    write(flowlog_broker, topic, [{"n": 1}, b'{"n": 2', {"n": 3}])
    with opened(cluster, topic) as (source, _), pytest.raises(FlowlogError) as raised:
        source.read_all()
    assert f"the value at offset 1 of {topic}-0 cannot be decoded" in str(raised.value)
    with opened(cluster, topic, on_error="null") as (source, watch):
        assert source.read_all()["n"].to_pylist() == [1, None, 3]
    (warning,) = watch.warnings.values()
    assert warning.startswith("1 could not be decoded and became null; the first is the value at")


@pytest.mark.parametrize(
    ("odd", "column", "cell"),
    [({"n": 1.5}, "n", 1.5), ({"n": "x"}, "n", "x"), ({"n": 1, "new": True}, "new", True)],
)
def test_a_record_outside_the_sample_widens_the_columns(
    flowlog_broker, flowlog_topic, cluster, odd, column, cell
):
    topic = flowlog_topic()
    write(flowlog_broker, topic, [odd if n == 1500 else {"n": n} for n in range(3000)])
    with opened(cluster, topic) as (source, _):
        with pytest.raises(ColumnsChangedError):
            list(source.scan())
        assert source.read_all()[column][1500].as_py() == cell


def test_batches_are_bounded(flowlog_broker, flowlog_topic, cluster):
    topic = flowlog_topic()
    write(flowlog_broker, topic, [b"x" * 100_000] * 120)
    with opened(cluster, topic) as (source, _):
        batches = list(source.scan(["value"]))
    assert sum(map(len, batches)) == 120
    assert max(one.nbytes for one in batches) < 3 * raw.BATCH_BYTES


def test_an_empty_topic_has_the_columns_of_the_record(flowlog_topic, cluster):
    with opened(cluster, flowlog_topic()) as (source, _):
        table = source.read_all()
    assert (len(table), table.schema.field("_offset").type) == (0, pa.int64())


@pytest.mark.parametrize("numbers", [["1", str(2**60), "0.5"], ["0.5", "0.0000001", f"{2**60}"]])
def test_a_sample_of_all_records_holds_the_numbers_of_every_batch(
    flowlog_broker, flowlog_topic, cluster, monkeypatch, numbers
):
    def one_by_one(*arguments):
        for batch in raw.read_raw(*arguments):
            yield from (batch[at : at + 1] for at in range(len(batch)))

    monkeypatch.setattr(topics, "read_raw", one_by_one)
    write(flowlog_broker, topic := flowlog_topic(), [f'{{"n":{n}}}'.encode() for n in numbers])
    with opened(cluster, topic, samples_all=True) as (source, _):
        assert [batch["n"][0].as_py() for batch in source.scan()] == list(map(Decimal, numbers))
