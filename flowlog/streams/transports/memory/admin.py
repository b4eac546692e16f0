"""The admin client of the in-memory test cluster. Its simulated process may die after each change."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, nullcontext

from flowlog.client.errors import GROUP_NOT_EMPTY, TIMED_OUT, ClientError
from flowlog.client.groups import GroupDetail, GroupMember
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, TopicIdentity
from flowlog.streams.ports import (
    Admin,
    AdminTransaction,
    Broker,
    ClusterShape,
    Committed,
    OutRow,
    Replicas,
    TopicPart,
)

from .cluster import MemoryCluster
from .log import Log
from .machine import Killed, Machine
from .readers import MemoryReader


class MemoryAdmin(Admin):
    """An admin client that reads and changes the topics and groups of the in-memory cluster."""

    def __init__(
        self,
        cluster: MemoryCluster,
        machine: Machine | None = None,
        settings: ClientSettings | None = None,
    ) -> None:
        self.settings = settings or ClientSettings()
        self.clock = cluster.clock
        self._cluster = cluster
        self._machine = machine or Machine(cluster.clock)

    def describe_cluster(self) -> ClusterShape:
        return ClusterShape(self._cluster.id, 1, {})

    def in_background[T](self, call: Callable[[], T]) -> Future[T]:
        future = Future[T]()
        try:
            future.set_result(call())
        except ClientError as error:
            future.set_exception(error)
        return future

    def broker_count(self) -> int:
        return self.describe_cluster().broker_count

    def has_one_replica_by_default(self, topic: str) -> bool:
        return True

    def needed_brokers(
        self, topics: Collection[str], group: str, transactional_id: str
    ) -> set[Broker]:
        """No broker: a cluster in memory has no network."""
        return set()

    def silent_brokers(self, brokers: Collection[Broker]) -> set[Broker]:
        return set()

    def running_brokers(self, brokers: Collection[Broker]) -> set[Broker]:
        return set(brokers)

    def refuse_hidden(self, names: Collection[str]) -> None:
        """Refuse nothing: a cluster in memory has no ACLs."""

    def may_read_and_write(self, name: str) -> bool:
        return True

    def partition_counts(self) -> dict[str, int]:
        return self._cluster.partition_counts()

    def topic_settings(self, name: str) -> Mapping[str, str]:
        own = self._cluster.settings.get(name)
        return {} if own is None else self._cluster.defaults | own

    def has_own_setting(self, name: str, setting: str) -> bool:
        return setting in self._cluster.settings.get(name, ())

    def has_built_in_retention(self, name: str) -> bool:
        return not self.has_own_setting(name, "retention.ms")

    def alter_topic(self, name: str, settings: Mapping[str, str]) -> None:
        with self._change() as cluster:
            cluster.settings[name] = {**cluster.settings[name], **settings}

    def create_topic(self, topic: NewTopic, *, validate_only: bool = False) -> None:
        if topic.name in self._cluster.topics:
            raise ClientError(f"topic {topic.name} exists", code="TOPIC_ALREADY_EXISTS")
        if not validate_only:
            with self._change() as cluster:
                cluster.create_topic(topic.name, max(1, topic.partition_count), topic.settings)

    def add_partitions(self, name: str, total_count: int) -> None:
        with self._change() as cluster:
            logs = cluster.topics[name]
            logs += [Log(name, number) for number in range(len(logs), total_count)]

    def delete_topic(self, name: str) -> None:
        with self._change() as cluster:
            cluster.delete_topic(cluster.log(name, 0).topic)

    def describe_topics(self, names: Collection[str]) -> Mapping[str, TopicIdentity]:
        topics = self._cluster.topics
        ids = self._cluster.topic_ids
        return {name: TopicIdentity(ids[name], len(topics[name])) for name in names if name in ids}

    def replicas(self, topics: Collection[str]) -> dict[TopicPart, Replicas]:
        parts = self.partitions(topics)
        return {(part.topic, part.number): self._cluster.replicas for part in parts}

    def offset_ranges(self, parts: Collection[Partition]) -> dict[Partition, OffsetRange]:
        logs = {part: self._cluster.log(part.topic, part.number) for part in parts}
        return {part: OffsetRange(log.start_offset, log.end_offset) for part, log in logs.items()}

    def end_offsets(self, parts: Collection[Partition]) -> dict[Partition, int]:
        return {part: self._cluster.log(part.topic, part.number).end_offset for part in parts}

    def stable_offsets(self, parts: Collection[Partition]) -> dict[Partition, int]:
        return {part: self._cluster.log(part.topic, part.number).stable_offset for part in parts}

    def open_reader(
        self, *, is_strict: bool = False, is_sparse: bool = False, logs_gaps: bool = True
    ) -> MemoryReader:
        return MemoryReader(self._cluster, self._machine)

    def offsets_at(self, parts: Collection[Partition], time_ms: int) -> dict[Partition, int]:
        offsets = {}
        for part in parts:
            messages, end = self._cluster.log(part.topic, part.number).read()
            offsets[part] = next(
                (message.offset() for message in messages if message.timestamp()[1] >= time_ms), end
            )
        return offsets

    def is_compacted(self, part: Partition, start_offset: int, end_offset: int) -> bool:
        removed = self._cluster.log(part.topic, part.number).compacted
        return any(start_offset <= offset < end_offset for offset in removed)

    def writers(self, topic: str) -> set[str]:
        return {writer for log in self._cluster.topics.get(topic, ()) for writer in log.writers}

    def waited_s(self, part: Partition, offset: int) -> float | None:
        log = self._cluster.log(part.topic, part.number)
        messages, _ = log.read(offset, 1)
        written_ms = log.written_ms.get(messages[0].offset()) if messages else None
        if written_ms is None or not self._cluster.keeps_unread_records:
            return None
        return (self.clock.now_ms() - written_ms) / 1000

    def append(self, topic: str, rows: Sequence[OutRow]) -> None:
        for row in rows:
            with self._change() as cluster:
                cluster.write(topic, row, 0)

    def delete_records(self, before: Mapping[Partition, int]) -> None:
        for part, offset in before.items():
            if offset and (
                self._cluster.trims or not part.topic.endswith(("-repartition", "-sink"))
            ):
                with self._change() as cluster:
                    log = cluster.log(part.topic, part.number)
                    log.start_offset = max(log.start_offset, min(offset, log.end_offset))

    def group_names(self) -> Collection[str]:
        return [
            name for name, group in self._cluster.groups.items() if group.members or group.offsets
        ]

    def describe_group(self, group: str) -> GroupDetail:
        self._cluster.expire()
        memory_group = self._cluster.group(group)
        members = tuple(
            GroupMember(
                member.id,
                "",
                "",
                "memory",
                tuple(Partition(*part) for part in sorted(member.owned)),
            )
            for member in memory_group.members.values()
        )
        state = "stable" if memory_group.is_stable else "reconciling"
        return GroupDetail(group, state, "", memory_group.assignor, "", members)

    def commits(
        self, group: str, parts: Collection[TopicPart] | None = None, *, is_stable: bool = False
    ) -> list[Committed]:
        every = ((part.topic, part.number) for part in self.partitions(self._cluster.topics))
        if is_stable and self._cluster.holders_of(group, parts or set(every)):
            raise ClientError("an open transaction holds the offsets", code=TIMED_OUT)
        offsets = self._cluster.group(group).offsets
        return [commit for part, commit in offsets.items() if parts is None or part in parts]

    def set_offsets(
        self, group: str, offsets: Mapping[Partition, int], metadata: Mapping[Partition, str]
    ) -> None:
        commits = [
            Committed(part.topic, part.number, offset, metadata.get(part, ""))
            for part, offset in offsets.items()
        ]
        with self._change(group) as cluster:
            cluster.commit_offsets(group, commits)

    def held_topics(self, group: str) -> frozenset[str] | None:
        if not self._cluster.keeps_unread_records:
            return None
        known = self._cluster.groups.get(group)
        return known.held if known else frozenset()

    def set_held_topics(self, group: str, topics: Collection[str]) -> None:
        with self._change() as cluster:
            cluster.group(group).held = frozenset(topics)

    def delete_group(self, group: str) -> None:
        with self._change(group) as cluster:
            cluster.group(group).offsets.clear()
            cluster.group(group).held = frozenset()

    def end_transaction_of(self, transactional_id: str) -> None:
        with self._change() as cluster:
            cluster.fence(transactional_id)

    def transaction(
        self, group: str, *, is_bulk: bool = False
    ) -> AbstractContextManager[AdminTransaction]:
        return nullcontext(_HeldTransaction(lambda: self._change(group), group))

    @contextmanager
    def _change(self, empty_group: str = "") -> Iterator[MemoryCluster]:
        if self._machine.is_dead:
            raise Killed
        if empty_group and self.members(empty_group):
            raise ClientError(f"group {empty_group} has members", code=GROUP_NOT_EMPTY)
        yield self._cluster
        self._machine.at("administered")


class _HeldTransaction:
    """A transaction that buffers its records, and applies them with a group's offsets at its commit."""

    def __init__(
        self, change: Callable[[], AbstractContextManager[MemoryCluster]], group: str
    ) -> None:
        self._change = change
        self._group = group
        self._rows: list[tuple[Partition, OutRow]] = []

    def write(self, part: Partition, *rows: OutRow) -> None:
        self._rows += [(part, row) for row in rows]

    def commit(self, offsets: Mapping[Partition, tuple[int, str]]) -> None:
        entries = [Committed(part.topic, part.number, *commit) for part, commit in offsets.items()]
        with self._change() as cluster:
            for part, row in self._rows:
                cluster.write(part.topic, row, part.number, writer=self._group)
            cluster.commit_offsets(self._group, entries)
        self._rows = []

    def abort(self) -> None:
        self._rows = []
