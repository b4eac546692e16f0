"""`Site`: a cluster under test with a target for its backups, and ways to write, read and restore."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

from flowlog.backup.cut import Cut, CutTaker
from flowlog.backup.manifest import Manifest
from flowlog.backup.restoring import restore
from flowlog.backup.taking import take_backup
from flowlog.backup.target import Target
from flowlog.base.object_store.places import open_store
from flowlog.broker.embedded import Broker
from flowlog.cli.main import main
from flowlog.client.settings import ClientSettings
from tests.e2e.waiting import ask_committed

FEW_SHARDS = {
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.num.partitions": "2",
    "share.coordinator.state.topic.num.partitions": "2",
}


class Row(NamedTuple):
    partition: int
    offset: int
    key: bytes | None
    value: bytes | None
    timestamp: tuple[int, int]
    headers: Any


def read(bootstrap: str, topic: str) -> list[Row]:
    """The committed records, by partition and offset."""
    settings = {"group.id": "reader", "enable.partition.eof": True, "fetch.wait.max.ms": 10}
    consumer = Consumer({"bootstrap.servers": bootstrap, "enable.auto.commit": False, **settings})
    try:
        partitions = consumer.list_topics(topic, 30).topics[topic].partitions
        consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in partitions])
        rows, unread = [], set(partitions)
        while unread:
            one = consumer.poll(30)
            assert one is not None, f"{topic} has no end"
            if error := one.error():
                assert error.code() == KafkaError._PARTITION_EOF, error
                unread.discard(one.partition())
            else:
                place = one.partition(), one.offset()
                rows.append(Row(*place, one.key(), one.value(), one.timestamp(), one.headers()))
    finally:
        consumer.close()
    return sorted(rows, key=lambda row: row[:2])


def committed(bootstrap: str, group: str, topic: str) -> tuple[int, str | None]:
    """A group's offset in partition 0, and its metadata."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": group})
    try:
        [found] = ask_committed(consumer, [TopicPartition(topic, 0)])
    finally:
        consumer.close()
    return found.offset, found.metadata


def table(rows: Iterable[Row]) -> dict[bytes | None, bytes]:
    return {key: value for key, value in {row.key: row.value for row in rows}.items() if value}


class Site:
    def __init__(self, bootstrap: str, folder: Path) -> None:
        self.bootstrap = bootstrap
        self.folder = folder
        self.place = folder / "target"
        self.target = Target(open_store(str(self.place)))
        self.notices: list[str] = []
        self._numbers = count()

    def run(self, *words: str) -> None:
        assert main([*words, "-b", self.bootstrap]) == 0

    def send(self, topic: str, pairs: Iterable[tuple[str, str | None]], **options: Any) -> None:
        """Each record is a batch of its own."""
        producer = Producer({"bootstrap.servers": self.bootstrap, "batch.num.messages": 1})
        for key, value in pairs:
            producer.produce(topic, value, key, **options)
        assert producer.flush(30) == 0

    def back_up(self, *, is_full: bool = False) -> Manifest:
        settings = ClientSettings(self.bootstrap)
        notice = self.notices.append
        return take_backup(settings, self.target, is_full=is_full, notice=notice).manifest

    def restore(self, number: int | None = None) -> Path:
        folder = self.folder / f"restored-{next(self._numbers)}"
        restore(self.target, self.target.manifest(number), folder)
        return folder

    @contextmanager
    def restored(self, number: int | None = None) -> Iterator[str]:
        """The address of a broker that serves the backup."""
        with Broker(data_dir=self.restore(number)) as broker:
            yield broker.bootstrap

    def was_told(self, text: str) -> bool:
        return any(text in notice for notice in self.notices)


def after_next_cut(monkeypatch: pytest.MonkeyPatch, act: Callable[[CutTaker], object]) -> None:
    """Have `act` run once, between a cut and its copies."""
    take_cut, left = CutTaker.take_cut, [act]

    def take_and_act(brokers: CutTaker) -> Cut:
        cut = take_cut(brokers)
        if left:
            left.pop()(brokers)
        return cut

    monkeypatch.setattr(CutTaker, "take_cut", take_and_act)


def numbered(start: int, end: int) -> list[tuple[str, str]]:
    return [(f"key{number}", f"value{number}") for number in range(start, end)]
