"""Data of a newer release is refused, and no file is changed first."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.controller.control_records import KRaftVersion, control_batch
from flowlog.broker.controller.records import FeatureLevelRecord, encode_record
from flowlog.broker.coordinator_topics import COORDINATOR_TOPICS
from flowlog.broker.shard_runtime.machine import CoordinatorRecord
from flowlog.broker.shard_runtime.partition_commit_log import PartitionCommitLog
from flowlog.broker.storage.producer_snapshots import encode_snapshot
from flowlog.broker.storage.producer_state import ProducerStateTable
from flowlog.errors import ConfigError, KafkaError
from flowlog.records.batch import iter_batches
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.broker.local_broker import LocalBroker
from tests.broker.new_topics import create_topic
from tests.broker.node.test_data_folders import METADATA, START_ANEW, TOPICS, Home, Running, serves

pytestmark = pytest.mark.anyio

CHECKPOINT, MARKED = b"2\nanother layout\n", b"version 2\nanother layout\n"
SNAPSHOT = "00000000000000000001.snapshot"
IN_FOLDER = {
    "meta.properties": b"version=3\nchecksum=another kind\n",
    "recovery-point-offset-checkpoint": CHECKPOINT,
    "log-start-offset-checkpoint": CHECKPOINT,
    "replication-offset-checkpoint": CHECKPOINT,
    "cleaner-offset-checkpoint": CHECKPOINT,
    ".kafka_cleanshutdown": CHECKPOINT,
    "log-directories": CHECKPOINT,
    "partition-directories": CHECKPOINT,
    "clock-ahead": CHECKPOINT,
    "shutdown-epoch": CHECKPOINT,
    "written-logs": MARKED,
}
IN_LOG = {
    "partition.metadata": b"version: 2\n",
    "leader-epoch-checkpoint": CHECKPOINT,
    "00000000000000000000.lost": CHECKPOINT,
    "00000000000000000000.txnindex": b"\0\1" + bytes(40),
    SNAPSHOT: b"\0\2" + encode_snapshot(ProducerStateTable())[2:],
}
IN_METADATA = {
    "quorum-state": b'{"data_version":2}',
    "folder-stamp": MARKED,
    "committed-offset": MARKED,
    "cluster.id": MARKED,
}


def batch_of(value: bytes, key: bytes | None = None) -> bytes:
    return build_batch([Record(key, value, (), 1)], is_control=key is not None)


NEWER_METADATA = {
    "type": batch_of(bytes([1, 99, 0])),
    "version": batch_of(bytes([1, 2, 9])),
    "frame": batch_of(bytes([2, 2, 0])),
    "level": batch_of(encode_record(FeatureLevelRecord("metadata.version", 31))),
    "feature": batch_of(encode_record(FeatureLevelRecord("next.version", 1))),
    "control type": batch_of(b"\0\0", key=b"\0\0\0\x63"),
    "control version": batch_of(b"\0\7", key=b"\0\0\0\6"),
    "quorum": control_batch([KRaftVersion(2)], timestamp_ms=1),
}


@pytest.fixture
async def home(tmp_path: Path) -> Home:
    home = Home(tmp_path)
    await home.fill()
    return home


def contents(home: Home) -> dict[Path, object]:
    paths = home.first.parent.rglob("*")
    return {path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes()) for path in paths}


@contextmanager
def replaced(path: Path, data: bytes) -> Iterator[None]:
    original = path.read_bytes() if path.exists() else None
    path.write_bytes(data)
    yield
    if original is None:
        path.unlink()
    else:
        path.write_bytes(original)


async def is_refused_untouched(home: Home, path: Path, data: bytes, message: str) -> None:
    with replaced(path, data):
        before = contents(home)
        for settings in {}, START_ANEW:
            with pytest.raises(ConfigError, match=message):
                async with Running(*home.both, settings=settings):
                    pass
        assert contents(home) == before, path


async def test_a_newer_file_in_any_folder_is_refused(home: Home) -> None:
    log = next(home.second.glob("*-0"))
    for folder, files in (
        (home.second, IN_FOLDER),
        (log, IN_LOG),
        (home.first / METADATA, IN_METADATA),
    ):
        for name, data in files.items():
            await is_refused_untouched(home, folder / name, data, f"{name} was written by a newer")
    async with Running(*home.both) as client:
        await serves(client, TOPICS)


async def test_newer_metadata_in_the_log_or_a_snapshot_is_refused(home: Home) -> None:
    log = home.first / METADATA / f"{0:020d}.log"
    end = struct.pack(">q", list(iter_batches(log.read_bytes()))[-1].next_offset)
    for batch in NEWER_METADATA.values():
        await is_refused_untouched(home, log, log.read_bytes() + end + batch[8:], "newer flowlog")
    log.unlink()
    for batch in NEWER_METADATA.values():
        snapshot = log.with_name(f"{99:020d}-{1:010d}.checkpoint")
        await is_refused_untouched(home, snapshot, batch, "newer flowlog")


async def test_a_folder_of_apache_kafka_is_refused(home: Home) -> None:
    await is_refused_untouched(home, home.second / "bootstrap.checkpoint", b"", "Apache Kafka")


async def test_garbage_is_not_taken_for_a_newer_format(home: Home) -> None:
    log = next(home.second.glob("*-0"))
    (log / SNAPSHOT).write_bytes(b"\0\2" + b"garbage" * 9)
    (log / "leader-epoch-checkpoint").write_bytes(b"garbage")
    async with Running(*home.both) as client:
        await serves(client, TOPICS)


async def test_a_coordinator_serves_nothing_from_a_log_with_a_newer_record(caplog) -> None:

    async with LocalBroker() as broker:
        server = broker._server
        for topic in COORDINATOR_TOPICS:
            new = topic.as_new(server.config)
            await create_topic(server._services.topics, new)
            partition = server._node.partitions.find(new.name, 0)
            coordinator = server._coordinators._by_topic[new.name]
            coordinator.unload(0)
            key = b"\0\0\0\1g" + bytes(20) if "share" in new.name else b"\0\0\0\1g\0\1t\0\0\0\0"
            PartitionCommitLog(partition, server._clock).append([CoordinatorRecord(key, b"\0\x63")])
            caplog.clear()
            await coordinator.load(0)
            assert "99. If a newer flowlog wrote it" in caplog.text
            with pytest.raises(KafkaError) as refused:
                coordinator._shards.get(0)
            assert refused.value.error_code is ErrorCode.not_coordinator
            assert partition.log.log_end_offset == 1
