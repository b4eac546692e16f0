"""A topic of one partition that keeps its few records forever; workers agree through their order."""

from __future__ import annotations

import time
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.client.consuming import RecordReader
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.offsets import Partition
from flowlog.client.producing import RecordWriter
from flowlog.client.records import OutgoingRecord, ReceivedRecord
from flowlog.client.topics import NewTopic, create_topic, with_new_topic
from flowlog.streams.formats import FORMAT, check_format

_SETTINGS: Final = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}
_REPLICAS: Final = 3
"""Whatever the broker's default: the topic is tiny, and no worker starts without it."""
_FORMAT_HEADER: Final = "flowlog.format"


def check_entry(record: ReceivedRecord) -> None:
    """Raises NewerFormatError if a later release has written the record."""
    if found := dict(record.headers).get(_FORMAT_HEADER):
        check_format(found.decode(errors="replace"), f"topic {record.topic}")


def read_log(cluster: Cluster, topic: str, offset: int = 0) -> list[ReceivedRecord]:
    """The records from an offset to the current end.

    Raises:
        ClientError: the cluster does not respond.
    """
    return cluster.retry(lambda: _read_to_end(cluster, topic, offset))


def _read_to_end(cluster: Cluster, topic: str, offset: int) -> list[ReceivedRecord]:
    records: list[ReceivedRecord] = []
    deadline_s = time.monotonic() + cluster.timeout_s
    with RecordReader(cluster, group=None, committed_only=True) as reader:
        reader.assign({Partition(topic, 0): offset})
        while time.monotonic() < deadline_s:
            for item in reader.poll(0.02):  # A poll waits for a full batch.
                if isinstance(item, Partition):
                    return records
                check_entry(item)
                records.append(item)
    raise ClientError(f"cannot read topic {topic} to its end", code=TIMED_OUT)


def append_to_log(cluster: Cluster, topic: str, *values: bytes) -> None:
    """Append records; create the topic if necessary.

    Raises:
        ClientError: the cluster rejects the record or does not respond.
    """
    metadata = cluster.metadata()
    if topic not in metadata.topics:
        _create(cluster, topic, _REPLICAS if len(metadata.brokers) >= _REPLICAS else -1)
    with with_new_topic(cluster, lambda: RecordWriter(cluster, topic)) as writer:
        for value in values:
            writer.write(
                OutgoingRecord(None, value, ((_FORMAT_HEADER, b"%d" % FORMAT),), partition=0)
            )
    if writer.first_error is not None:
        raise writer.first_error


def _create(cluster: Cluster, topic: str, replicas: int) -> None:
    try:
        create_topic(cluster, NewTopic(topic, 1, replicas, _SETTINGS))
    except ClientError as error:
        if replicas > 0 and error.code in ("POLICY_VIOLATION", "INVALID_REPLICATION_FACTOR"):
            _create(cluster, topic, -1)
        elif error.code != "TOPIC_ALREADY_EXISTS":
            raise
