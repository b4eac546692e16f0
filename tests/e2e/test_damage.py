"""Flipped bytes and kill -9: a consumer gets every record but those in the batches that were hit.

For those it gets an error, once for each place, and can go on behind it. Three flips here;
`FLOWLOG_FLIPS=100` for more.
"""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from flowlog.cli.main import main
from flowlog.testing.broker_process import BrokerProcess

RECORDS = 20_000
FLIPS = int(os.environ.get("FLOWLOG_FLIPS", "3"))
TOPIC = "orders"
SEGMENT_BYTES = 300_000


def value(offset: int) -> bytes:
    return b"%08d" % offset * 10


def produce(bootstrap: str, start: int, end: int) -> None:
    """Every record acknowledged, each at the offset that is its value."""
    offsets: list[int] = []
    producer = Producer(
        {"bootstrap.servers": bootstrap, "batch.num.messages": 50, "linger.ms": 5, "acks": "all"}
    )
    for i in range(start, end):
        producer.produce(
            TOPIC,
            value(i),
            partition=0,
            on_delivery=lambda error, message: offsets.append(message.offset()),
        )
        producer.poll(0)
    assert producer.flush(60) == 0
    assert offsets == list(range(start, end)), "an offset was used again, or left out"


def consume(bootstrap: str, end: int) -> tuple[set[int], list[int]]:
    """The offsets that were read, and those at which an error came; all values are right."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "g", "check.crcs": True})
    consumer.assign([TopicPartition(TOPIC, 0, 0)])
    read: set[int] = set()
    errors: list[int] = []
    position, silence = 0, 0
    while position < end:
        message = consumer.poll(1)
        if message is None:
            silence += 1
            assert silence < 60, f"nothing comes at {position}"
            continue
        silence = 0
        error = message.error()
        if error is None:
            offset = message.offset()
            assert message.value() == value(offset)
            assert offset == position, "records were passed over in silence"
            read.add(offset)
            position = offset + 1
        else:
            assert error.code() == KafkaError.INVALID_MSG, error
            errors.append(position)
            position += 1
            consumer.seek(TopicPartition(TOPIC, 0, position))
    consumer.close()
    return read, errors


def flip_bytes(data_dir: Path, rng: random.Random) -> None:
    logs = [
        path
        for path in sorted(data_dir.glob("*/*.log"))
        if value(0)[:4] in path.read_bytes()[:2000] and path.stat().st_size > 10_000
    ]
    assert len(logs) > 4, "several segments"
    for _ in range(FLIPS):
        path = rng.choice(logs)
        with path.open("r+b") as file:
            at = rng.randrange(path.stat().st_size - 10_000)  # The very end may pass for torn.
            file.seek(at)
            (byte,) = file.read(1)
            file.seek(at)
            file.write(bytes([byte ^ (1 << rng.randrange(8))]))


@pytest.mark.thorough
def test_a_flipped_byte_and_a_crash_cost_no_more_than_the_batch_that_was_hit(
    tmp_path: Path,
) -> None:
    seed = int(os.environ.get("FLOWLOG_FLIP_SEED") or random.randrange(10**6))
    print(f"seed {seed}: FLOWLOG_FLIP_SEED={seed} flips the same")
    rng = random.Random(seed)
    properties = {"log.segment.bytes": str(SEGMENT_BYTES)}
    broker = BrokerProcess(tmp_path, properties)
    broker.start()
    try:
        produce(broker.bootstrap, 0, RECORDS)
        broker.kill()
        flip_bytes(tmp_path, rng)
        broker.start()
        read, errors = consume(broker.bootstrap, RECORDS)
        assert len(read) + len(errors) == RECORDS
        assert 0 < len(errors) <= FLIPS * 60, "more is lost than the batches that were hit"
        produce(broker.bootstrap, RECORDS, RECORDS + 100)
        broker.kill()
        broker.start()
        again, errors_again = consume(broker.bootstrap, RECORDS + 100)
        assert again - read == set(range(RECORDS, RECORDS + 100))
        assert errors_again == errors
    finally:
        broker.kill()


@pytest.mark.thorough
def test_groups_whose_offsets_are_damaged_are_refused_until_the_log_is_salvaged(
    tmp_path: Path,
) -> None:
    """An older commit must not pass for the newest; the groups of other partitions go on."""
    broker = BrokerProcess(tmp_path, {"offsets.topic.num.partitions": "2"})
    broker.start()
    try:
        produce(broker.bootstrap, 0, 100)
        for offset in (10, 20, 30):
            for group in GROUPS:
                commit(broker.bootstrap, group, offset)
        broker.kill()
        log = next(p for p in tmp_path.glob("*/*.log") if GROUPS[0].encode() in p.read_bytes())
        data = bytearray(log.read_bytes())
        data[data.rindex(GROUPS[0].encode(), 0, data.rindex(GROUPS[0].encode()))] ^= 1
        log.write_bytes(data)
        is_shared = GROUPS[1].encode() in data
        broker.start()
        assert committed(broker.bootstrap, GROUPS[0]) is None
        assert committed(broker.bootstrap, GROUPS[1]) == (None if is_shared else 30)
        assert any("cannot be loaded" in line and "salvage" in line for line in broker.lines)
        broker.stop()
        assert main(["log", "salvage", "--execute", str(tmp_path)]) == 0
        broker.start()
        assert [committed(broker.bootstrap, group) for group in GROUPS] == [30, 30]
    finally:
        broker.kill()


GROUPS = ("first-group", "second-group")


def commit(bootstrap: str, group: str, offset: int) -> None:
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": group})
    consumer.commit(offsets=[TopicPartition(TOPIC, 0, offset)], asynchronous=False)
    consumer.close()


def committed(bootstrap: str, group: str) -> int | None:
    """None if the group's coordinator does not serve it."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": group})
    try:
        (found,) = consumer.committed([TopicPartition(TOPIC, 0)], timeout=5)
    except KafkaException:
        return None
    finally:
        consumer.close()
    offset: int = found.offset
    return offset
