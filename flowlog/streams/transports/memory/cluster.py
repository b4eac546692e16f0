"""A fake Kafka cluster for tests: topics, transactions and groups. Time passes only when told to."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import count
from math import inf
from typing import Final

from flowlog.client.configs import retention_ms
from flowlog.client.errors import topic_not_found
from flowlog.streams.partitioner import partition_of
from flowlog.streams.ports import BY_KEY, OUT_KEY, Committed, OutRow, Replicas, TopicPart

from .group import Group
from .log import Log, Message, Transaction

START_MS: Final = 1_767_225_600_000  # 2026-01-01T00:00:00Z
DAY_MS: Final = 86_400_000
RECORD_BYTES_MAX: Final = 1_000_000
TRANSACTION_TIMEOUT_S: Final = 60.0


class VirtualClock:
    """A `Clock` that moves only when somebody sleeps or calls `advance`."""

    def __init__(self, now_ms: int = START_MS) -> None:
        self.now_s = 1_000.0
        self._wall_offset_ms = now_ms - round(self.now_s * 1000)
        self.on_sleep: Callable[[float], None] = self.advance
        """What `sleep` calls. A simulation replaces it, to run the other workers meanwhile."""

    def now_ms(self) -> int:
        return self._wall_offset_ms + round(self.now_s * 1000)

    def monotonic_s(self) -> float:
        return self.now_s

    def thread_time_s(self) -> float:
        return 0.0

    def sleep(self, duration_s: float) -> None:
        self.on_sleep(duration_s)

    def advance(self, duration_s: float) -> None:
        """Move the time forward."""
        self.now_s += duration_s


@dataclass(slots=True)
class Producer:
    """The cluster's entry for a transactional id: its epoch and its open transaction.

    A new epoch fences the earlier one's user.
    """

    epoch: int = 0
    transaction: Transaction | None = None


class MemoryCluster:
    """The topics, transactions and groups that all workers of a test share."""

    def __init__(self, clock: VirtualClock | None = None, *, is_incremental: bool = True) -> None:
        """`is_incremental`: groups use the consumer protocol; else the classic one."""
        self.clock = clock or VirtualClock()
        self.id = ""
        """Set it in a test that restores a backup: clients notice a restore by another id."""
        self.topics: dict[str, list[Log]] = {}
        self.topic_ids: dict[str, str] = {}
        self.producers: dict[str, Producer] = {}
        self.settings: dict[str, dict[str, str]] = {}
        self.defaults: dict[str, str] = {}
        """The brokers' built-in settings, which topics inherit."""
        self.keeps_unread_records = True
        """Whether groups can hold topics, and retention counts from the write. False for Apache Kafka."""
        self.trims = False
        """Whether it also trims repartition and sink topics. Otherwise tests can read all of those."""
        self.away_s = -inf
        """When its broker was last away."""
        self.replicas = Replicas(1, 1)
        """What it reports for each partition."""
        self.change_count = 0
        """Grows with every write and commit."""
        self._is_incremental = is_incremental
        self.groups: dict[str, Group] = {}
        self._numbers = count(1)
        self._null_key_turn = 0

    def new_id(self, kind: str) -> str:
        """A name that is unique in this cluster, also in its first eight characters."""
        return f"{next(self._numbers):08d}-{kind}"

    # Topics

    def create_topic(
        self, name: str, partitions: int, settings: Mapping[str, str] | None = None
    ) -> None:
        """Create a topic, or replace it with an empty one."""
        self.delete_topic(name)
        self.topics[name] = [Log(name, number) for number in range(partitions)]
        self.topic_ids[name] = self.new_id("topic")
        self.settings[name] = {"max.message.bytes": str(RECORD_BYTES_MAX), **(settings or {})}

    def delete_topic(self, name: str) -> None:
        """Delete a topic, if it exists, and the offsets that groups have for it."""
        if self.topics.pop(name, None) is not None:
            del self.topic_ids[name], self.settings[name]
            for group in self.groups.values():
                group.offsets = {
                    part: commit for part, commit in group.offsets.items() if part[0] != name
                }

    def partition_counts(self) -> dict[str, int]:
        """The number of partitions of each topic."""
        return {name: len(logs) for name, logs in self.topics.items()}

    def log(self, topic: str, partition: int) -> Log:
        """A partition's log. Raises ClientError if there is no such topic."""
        if topic not in self.topics:
            raise topic_not_found(topic, self.topics)
        return self.topics[topic][partition]

    def write(
        self,
        topic: str,
        row: OutRow,
        partition: int = BY_KEY,
        transaction: Transaction | None = None,
        writer: str = "",
    ) -> Message:
        """Append a record."""
        if partition == BY_KEY and topic in self.topics:
            partition = self._choose(row[OUT_KEY], len(self.topics[topic]))
        self.change_count += 1
        log = self.log(topic, partition)
        offset = log.append(row, transaction, writer)
        log.written_ms[offset] = self.clock.now_ms()
        return Message(topic, partition, offset, row)

    def read(self, topic: str) -> list[Message]:
        """A topic's committed records, by partition."""
        return [message for log in self.topics[topic] for message in log.read()[0]]

    def clean_topics(self) -> None:
        """Apply retention and compaction, record by record. Only a test's call does that."""
        for name, logs in self.topics.items():
            for log in logs:
                self._clean(log, self.defaults | self.settings[name])

    def _clean(self, log: Log, settings: Mapping[str, str]) -> None:
        def first_within(age_ms: int) -> int:
            since_ms = self.clock.now_ms() - age_ms
            return log.first_offset_since(since_ms, counts_writes=self.keeps_unread_records)

        held_offset = self._held_offset(log)
        if "compact" in settings.get("cleanup.policy", ""):
            end_offset = first_within(int(settings.get("min.compaction.lag.ms", 0)))
            deletes_before = first_within(int(settings.get("delete.retention.ms", DAY_MS)))
            if lag_ms := settings.get("max.compaction.lag.ms"):
                held_offset = max(held_offset, first_within(int(lag_ms)))
            log.compact(deletes_before, min(end_offset, held_offset))
        if (kept_ms := retention_ms(settings)) is not None:
            is_chosen = "retention.ms" in self.settings[log.topic]
            offset = first_within(kept_ms) if is_chosen else min(first_within(kept_ms), held_offset)
            log.start_offset = max(log.start_offset, offset)

    def _held_offset(self, log: Log) -> int:
        """The first offset that a group which holds the topic has not read."""
        holders = (group for group in self.groups.values() if log.topic in group.held)
        commits = (group.offsets.get((log.topic, log.partition)) for group in holders)
        return min((commit.offset if commit else 0 for commit in commits), default=log.end_offset)

    def _choose(self, key: bytes | None, partition_count: int) -> int:
        if key is not None:
            return partition_of(key, partition_count)
        self._null_key_turn += 1
        return self._null_key_turn % partition_count

    # Transactions

    def fence(self, transactional_id: str) -> int:
        """Abort the id's open transaction, and return its new epoch."""
        producer = self.producers.setdefault(transactional_id, Producer())
        self.end_transaction_of(producer, is_aborted=True)
        producer.epoch += 1
        return producer.epoch

    def end_transaction_of(self, producer: Producer, *, is_aborted: bool) -> None:
        """Commit or abort the producer's open transaction, if it has one."""
        if producer.transaction is not None:
            self.end_transaction(producer.transaction, is_aborted=is_aborted)
            producer.transaction = None

    def end_transaction(self, transaction: Transaction, *, is_aborted: bool) -> None:
        """Commit or abort."""
        transaction.is_aborted = is_aborted
        self.change_count += 1
        for log in transaction.logs:
            log.end(transaction)
        if transaction.offsets and not is_aborted:
            self.commit_offsets(transaction.group, transaction.offsets)

    def holders_of(self, group: str, parts: Collection[TopicPart]) -> dict[str, Transaction]:
        """By transactional id, the open transactions that have one of these offsets."""
        return {
            name: transaction
            for name, producer in self.producers.items()
            if (transaction := producer.transaction) is not None
            and transaction.group == group
            and any((commit.topic, commit.partition) in parts for commit in transaction.offsets)
        }

    # Groups

    def group(self, name: str) -> Group:
        """The group of that name; a new one is empty."""
        if name not in self.groups:
            self.groups[name] = Group(self.clock.monotonic_s, is_incremental=self._is_incremental)
        return self.groups[name]

    def commit_offsets(self, group: str, offsets: Sequence[Committed]) -> None:
        """Store a group's offsets."""
        self.change_count += 1
        self.group(group).offsets.update(
            {(commit.topic, commit.partition): commit for commit in offsets}
        )

    def expire(self) -> None:
        """End the transactions and memberships whose time is over."""
        oldest_s = self.clock.now_s - TRANSACTION_TIMEOUT_S
        for name, producer in self.producers.items():
            if producer.transaction is not None and producer.transaction.started_s < oldest_s:
                self.fence(name)
        for group in self.groups.values():
            group.expire()
