"""`Partitions`: all partitions that this broker serves, kept in step with the metadata image.

The *image* is the cluster's metadata in memory, as built from the metadata log.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final
from uuid import UUID

import anyio.lowlevel
from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock
from flowlog.base.logs import RARELY
from flowlog.broker.controller.image import (
    NO_LEADER,
    MetadataImage,
    PartitionImage,
    ResourceType,
    TopicImage,
)
from flowlog.broker.controller.records import (
    ClearElrRecord,
    ConfigRecord,
    MetadataRecord,
    PartitionChangeRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    RemoveTopicRecord,
)
from flowlog.broker.storage.directory_survey import RESTORE
from flowlog.broker.storage.files.environment import NO_SPACE
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_manager import LogManager
from flowlog.broker.storage.partition_log import Cut, Keep, PartitionLog, RemotePart
from flowlog.errors import KafkaError, StorageError
from flowlog.records.batch import Buffer, CorruptBatchError, end_offset_of, iter_batches

from .last_copy import may_be_acknowledged, proven_committed
from .partition import Partition
from .replicas import Replicas

UNFINISHED: Final = (
    ". Transactions that were open may block read_committed consumers: flowlog txn find-hanging "
    "--max-timeout 0 shows them, and says how to end them"
)

logger = logging.getLogger(__name__)

RECORDS_AT_ONCE: Final = 50
"""Yield after this many records: opening a log takes time, and a request may create thousands."""
READ_RECENTLY_MS: Final = 30_000
"""How long a follower counts as having consumers after their last fetch."""


def reconcile_logs(image: MetadataImage, directories: LogManager) -> None:
    """Delete the leftover logs of deleted topics; set aside all other logs without a topic.

    Leftovers come from a crash between a metadata record and its work on disk. The others come from
    another time or another cluster, and nobody asked to delete them. Raises StorageError.
    """
    for topic_id, index in directories.log_keys():
        if topic_id in image.topics_by_id or topic_id in directories.reserved:
            continue
        if topic_id in image.removed_topics:
            logger.info("deleting the log %s-%d of a topic that was deleted", topic_id, index)
            directories.delete(topic_id, index)
        else:
            _keep_as_stray(directories, topic_id, index)
    for topic_id, index in directories.lost():
        if topic_id not in image.topics_by_id:
            directories.delete(topic_id, index)
    _discard_aside(directories, image.removed_topics)


def _keep_as_stray(directories: LogManager, topic_id: UUID, index: int) -> None:
    aside = directories.set_aside(topic_id, index)
    logger.error(
        "storage.stray: the metadata does not know the topic of %s-%d; its log is not served, "
        "and kept as %s. It is served again once the metadata knows its topic; -X %s=true "
        "restores it as a topic on a single broker",
        directories.strays()[topic_id, index].identity.topic,
        index,
        aside,
        RESTORE,
    )


def _discard_aside(directories: LogManager, topic_ids: Container[UUID]) -> None:
    """Records that were set aside are deleted with their topic."""
    for aside in directories.aside():
        if aside.topic_id in topic_ids:
            logger.info("deleting %s, because its topic was deleted", aside.path)
            try:
                directories.discard_aside(aside)
            except OSError as error:
                logger.warning(
                    "storage.delete: %s stays until the next start: %s", aside.path, error
                )


def _note_high_watermark(replica: Partition | Followed) -> None:
    log = replica.log
    log.checkpointed_high_watermark = max(log.checkpointed_high_watermark, replica.high_watermark)


@dataclass(slots=True)
class Followed:
    """A follower replica on this broker."""

    topic: str
    topic_id: UUID
    index: int
    log: PartitionLog
    high_watermark: int
    """The leader's high watermark, capped at this replica's log end offset."""
    leader: int = NO_LEADER
    leader_epoch: int = -1
    reader: Partition | None = None
    """Serves consumers that fetch from this follower; created on first use."""
    read_until_ms: int = 0
    """Until then the reader counts as in use."""
    backoff_ms: int = 0
    retry_ms: int = 0
    """After an error it is not fetched until then."""
    failure: tuple[int, str] | None = None
    """Since when every fetch has failed, in monotonic time, and the last reason."""
    turn: int = 0
    """Partitions are fetched in this order, so that a backlog of some does not starve the others."""
    is_copy: bool = False
    """Whether the replica comes from a copied folder, and has not been in sync since.

    Compaction keeps tombstones and markers for replicas that are behind, but not for a backup.
    """
    has_unsynced_start: bool = False
    """Whether the log start has moved, and is not on disk yet. A fetch would confirm it."""
    may_be_forked: bool = False
    """Whether the last batch must be compared with the leader's before a fetch; see `forks`."""
    waits_for_store: bool = False
    """Whether remote storage is being asked where to continue.

    That happens when the replica ends before the leader's local start.
    """

    @property
    def last_stable_offset(self) -> int:
        """The offset (exclusive) below which all transactions are committed or aborted."""
        first = self.log.first_unstable_offset
        return self.high_watermark if first is None else min(first, self.high_watermark)

    def advance(self, high_watermark: int) -> None:
        """Advance the high watermark over records that this replica already has."""
        self.high_watermark = high_watermark
        if self.reader is None:
            self.log.on_high_watermark(high_watermark)
        else:
            self.reader.follow(high_watermark)

    def truncate_to(self, end_offset: int, keep: Keep | None = None) -> None:
        """Discard the records from `end_offset` on, which the leader does not have."""
        self.log.truncate_to(end_offset, keep)
        self.high_watermark = min(self.high_watermark, self.log.log_end_offset)
        self.close_reader()

    def restart_at(self, offset: int) -> None:
        """Discard all records, and continue at this offset."""
        self.high_watermark = self.log.truncate_fully_and_start_at(offset)
        self.is_copy = False
        self.close_reader()

    def restart_after(self, remote: RemotePart, *, log_start_offset: int) -> None:
        """Discard all records, and continue after those in remote storage."""
        self.close_reader()
        self.log.restart_after(remote, log_start_offset=log_start_offset)
        self.high_watermark = remote.end_offset
        self.is_copy = False

    def would_skip_offsets(self, records: Buffer) -> bool:
        """Whether compaction has removed records between this log's end and that of `records`."""
        offset = self.log.log_end_offset
        with suppress(CorruptBatchError):  # The append reports it.
            for batch in iter_batches(records):
                if batch.next_offset - offset > batch.record_count:
                    return True
                offset = batch.next_offset
        return False

    def align_with(self, records: Buffer) -> None:
        """Move an empty log back to the first batch: DeleteRecords may have ended inside it."""
        with suppress(CorruptBatchError):  # The append reports it.
            first = next(iter_batches(records), None)
            if first and first.base_offset < self.log.log_end_offset <= first.last_offset:
                self.restart_at(first.base_offset)

    def close_reader(self) -> None:
        """Wake waiting consumers, so that they find another replica or a new reader."""
        if self.reader is not None:
            self.reader.resign()
            self.reader = None


def _begin_epoch(log: PartitionLog, image: PartitionImage) -> None:
    """Note where a leader's epoch begins, before it has written anything.

    An Apache Kafka broker that led an epoch without writing queries that epoch's end offset, which
    would otherwise be unknown.
    """
    if log.epochs.latest_epoch > image.leader_epoch:
        _correct_last_epoch(log, image.leader_epoch)
    log.epochs.assign(image.leader_epoch, log.log_end_offset)


def _correct_last_epoch(log: PartitionLog, leader_epoch: int) -> None:
    """Forget an epoch that no leader has had yet, if only the log's last batch has it.

    No checksum covers an epoch, and recovery has no later batch to compare the last one with.
    Followers would refuse that batch, and the cache would ignore all real epochs after it.
    """
    epoch, start_offset = log.epochs.entries[-1]
    try:
        batch = log.reader.read(start_offset, max_bytes=0)
    except KafkaError, StorageError:
        return  # The next reader reports it.
    if not batch or end_offset_of(batch) != log.log_end_offset:
        return
    logger.warning("storage.epochs: the last batch of %s has the damaged epoch %d", log.name, epoch)
    log.epochs.truncate_from_end(start_offset)
    if not log.epochs.entries:
        log.epochs.assign(leader_epoch, start_offset)


class Partitions:
    """This broker's partitions, which it opens, serves and drops as the metadata says."""

    def __init__(
        self,
        image: MetadataImage,
        directory: LogManager,
        group_commit: GroupCommit,
        log_config: Callable[[str], LogConfig],
        *,
        node_id: int,
        clock: Clock,
        min_isr: Callable[[str], int] = lambda _: 1,
    ) -> None:
        """`log_config` and `min_isr` give the settings in force for a topic's name."""
        self.may_lead = True
        """False until the controller has registered this incarnation of the broker.

        The previous incarnation's leadership does not count: its logs may have lost their ends.
        """
        self.incarnation_id: UUID | None = None
        """This incarnation's id. The metadata log may still yield earlier registrations."""
        self._node_id = node_id
        self._clock = clock
        self._min_isr = min_isr
        self.unreplicated_copies: list[str] = []
        """The logs of a copied folder that have no other replica to catch up from."""
        self.followed: dict[tuple[UUID, int], Followed] = {}
        """Follower replicas of partitions that other brokers lead."""
        self._image = image
        self.directories = directory
        self._group_commit = group_commit
        self.log_config = log_config
        self._by_topic: dict[str, dict[int, Partition]] = {}
        self._by_id: dict[UUID, dict[int, Partition]] = {}
        self._offline: set[tuple[UUID, int]] = set()
        """Partitions whose log is damaged, or lies in a directory that could not be opened."""

    def __iter__(self) -> Iterator[Partition]:
        for partitions in self._by_topic.values():
            yield from partitions.values()

    def local_replicas(self) -> list[Partition | Followed]:
        """Leaders and followers. Iterating over `Partitions` gives only the leaders."""
        return [*self, *self.followed.values()]

    def note_high_watermarks(self) -> None:
        """Pass the high watermarks to the logs, for their next checkpoint."""
        for replica in self.local_replicas():
            _note_high_watermark(replica)

    def truncate(
        self, followed: Followed, end_offset: int, *, leader_end: int, is_fork: bool = False
    ) -> None:
        """Truncate a follower to its leader's log; set aside what may have been acknowledged.

        Raises StorageError, also if there is no room for that: the log is then unchanged.
        """
        log = followed.log
        keep = None
        _note_high_watermark(followed)
        committed = proven_committed(
            log.checkpointed_high_watermark,
            leader_end=leader_end,
            is_compacted=log.config.is_compacted,
        )
        topic = self._image.topics_by_id.get(followed.topic_id)
        lacked = range(max(end_offset, log.local_start_offset), log.log_end_offset)
        image = None if topic is None else topic.partitions[followed.index]
        if is_fork or (
            image
            and may_be_acknowledged(image, log.epochs.entries, lacked, high_watermark=committed)
        ):
            keep = self.directories.keeper(log, is_reported=True)
        try:
            followed.truncate_to(end_offset, keep)
        except StorageError as error:
            if keep is not None and error.errno in NO_SPACE:
                logger.error(
                    "storage.aside: the leader of %s lacks offsets %d to %d, which may have been"
                    " acknowledged. This replica stays out of sync until there is room to set them"
                    " aside: %s",
                    log.name,
                    lacked[0],
                    lacked[-1],
                    error.strerror,
                    extra=RARELY,
                )
            raise
        followed.may_be_forked = image is not None and self._may_be_forked(log, image)

    def _may_be_forked(self, log: PartitionLog, image: PartitionImage) -> bool:
        """Whether the log may differ from the leader's at the same offsets and epochs.

        Metadata that went back reaches a broker only as a snapshot: its log would be refused.
        """
        return (
            self._node_id not in image.isr
            and log.local_start_offset < log.log_end_offset
            and max(1, log.epochs.latest_epoch) <= image.unclean_epoch
        )

    def fetch_again(self, followed: Followed, offset: int) -> None:
        """Empty a follower, and hold its records until the leader has them. Raises OSError."""
        log = followed.log
        if log.local_start_offset < log.log_end_offset:
            _note_high_watermark(followed)
            self.directories.keeper(log, is_reported=False)(Cut(0, 0, log.log_start_offset))
        followed.restart_at(offset)

    def replicated_logs(self) -> list[PartitionLog]:
        """The logs of followers, and of leaders that have followers."""
        led = (partition.log for partition in self if partition.replicas is not None)
        return [*led, *(replica.log for replica in self.followed.values())]

    def are_all_in_sync(self, log: PartitionLog) -> bool:
        """Whether every replica of the log's partition is in the ISR."""
        topic = self._image.topics_by_id.get(log.topic_id)
        image = None if topic is None else topic.partitions[log.partition]
        return image is not None and len(image.isr) == len(image.replicas)

    def of_topic(self, topic: str) -> Mapping[int, Partition]:
        """The topic's partitions on this broker, by index."""
        return self._by_topic.get(topic, {})

    def find(self, topic: str, index: int) -> Partition:
        """The partition by its topic's name.

        Raises:
            KafkaError: UNKNOWN_TOPIC_OR_PARTITION, or KAFKA_STORAGE_ERROR where it is offline.
        """
        try:
            return self._by_topic[topic][index]
        except KeyError:
            image = self._image.topic(topic)
            self._check_offline(None if image is None else image.topic_id, index)
            self._check_elsewhere(image, index)
            raise KafkaError(ErrorCode.unknown_topic_or_partition) from None

    def find_by_id(self, topic_id: UUID | None, index: int) -> Partition:
        """The partition by its topic's id.

        Raises:
            KafkaError: UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION for a missing index, or
                KAFKA_STORAGE_ERROR where it is offline.
        """
        partitions = None if topic_id is None else self._by_id.get(topic_id)
        if partitions is None or index not in partitions:
            self._check_offline(topic_id, index)
            if topic_id is not None:
                self._check_elsewhere(self._image.topics_by_id.get(topic_id), index)
        if partitions is None:
            raise KafkaError(ErrorCode.unknown_topic_id)
        try:
            return partitions[index]
        except KeyError:
            raise KafkaError(ErrorCode.unknown_topic_or_partition) from None

    def follower_replica(self, topic: str | None, topic_id: UUID | None, index: int) -> Partition:
        """This broker's follower replica of a partition, for a consumer (KIP-392).

        Raises KafkaError NOT_LEADER_OR_FOLLOWER: there is none.
        """
        image = self._image.topics_by_id.get(topic_id) if topic_id else None
        if topic is not None:
            image = self._image.topic(topic)
        followed = None if image is None else self.followed.get((image.topic_id, index))
        if followed is None or followed.leader == NO_LEADER:
            raise KafkaError(ErrorCode.not_leader_or_follower)
        if followed.reader is None:
            followed.reader = Partition(
                followed.topic,
                followed.topic_id,
                index,
                followed.log,
                leader_epoch=followed.leader_epoch,
                group_commit=self._group_commit,
                high_watermark=followed.high_watermark,
            )
        followed.read_until_ms = self._clock.monotonic_ms() + READ_RECENTLY_MS
        return followed.reader

    def replica_log(self, topic: str, index: int) -> PartitionLog | None:
        """The local replica's log, whether leader or follower."""
        if (led := self.of_topic(topic).get(index)) is not None:
            return led.log
        image = self._image.topic(topic)
        followed = None if image is None else self.followed.get((image.topic_id, index))
        return None if followed is None else followed.log

    def name(self, topic_id: UUID, index: int) -> str:
        """A partition for log lines: requests may name topics by their ids alone."""
        return f"{self._image.topic_name(topic_id) or topic_id}-{index}"

    def _check_offline(self, topic_id: UUID | None, index: int) -> None:
        if (topic_id, index) in self._offline:
            raise KafkaError(ErrorCode.kafka_storage_error, "the partition is offline")

    def _check_elsewhere(self, topic: TopicImage | None, index: int) -> None:
        if topic is not None and 0 <= index < len(topic.partitions):
            raise KafkaError(ErrorCode.not_leader_or_follower)

    def open_all(self) -> None:
        """Open the partitions in the image. Call `reconcile_logs` first.

        A crash between a metadata record and its work on disk leaves partitions without a log.
        """
        for key in self.directories.strays():
            exists = self.directories.has(*key) or self.directories.is_lost(*key)
            if self._is_known(*key) and not exists:
                name = self.name(*key)
                logger.warning(
                    "storage.stray: the topic of %s is known again; its log is served", name
                )
                self.directories.restore_stray(*key)
        for topic in self._image.topics.values():
            for image in topic.partitions:
                key = topic.topic_id, image.index
                log = self.directories.get(*key)
                if log is not None and log.has_damage and len(image.replicas) > 1:
                    self._handle_damage(log, image)
                if self.directories.is_given_up(*key):
                    logger.warning(
                        "storage.anew: %s is recreated empty%s",
                        self.name(*key),
                        UNFINISHED if topic.name == "__transaction_state" else "",
                    )
                if log is None and self.directories.is_lost(*key):
                    if self._node_id not in image.replicas and not self.directories.has(*key):
                        self.directories.delete(*key)  # It was reassigned just before a crash.
                    elif self._has_other_replicas(image):
                        self._recreate_replica(key)
                    else:
                        self._offline.add(key)
                        self.directories.report_lost(topic.name, *key)
                self._open(topic, image)

    def _handle_damage(self, log: PartitionLog, image: PartitionImage) -> None:
        """Truncate a replica at its damage, unless it has the only copy of the later records.

        A log with a gap would be mistaken for complete up to its end. The later records are held.
        """
        if self._has_other_replicas(image):
            try:
                end_offset = log.cut_at_damage(self.directories.keeper(log, is_reported=False))
            except StorageError as error:
                if error.errno not in NO_SPACE:
                    raise
                self._recreate_replica((log.topic_id, log.partition))
                return
            logger.error(
                "storage.damage: the replica of %s is intact up to offset %d, and fetches the rest from "
                "other brokers",
                log.name,
                end_offset,
            )
        else:
            logger.error(
                "storage.damage: the only in-sync replica of %s is damaged, and reads of the damaged "
                "offsets fail. Start the other replicas: one that has those offsets repairs it. If "
                "none has, stop this broker and run: flowlog log salvage DATA_DIR --execute",
                log.name,
            )

    def _recreate_replica(self, key: tuple[UUID, int]) -> None:
        """Hold a damaged replica's records, so that it is recreated from other brokers."""
        name = self.name(*key)
        logger.error("storage.damage: the replica of %s is recreated from other brokers", name)
        self.directories.hold(*key)

    def _has_other_replicas(self, image: PartitionImage) -> bool:
        """Whether another broker has every committed record, and so leads or could lead."""
        return bool({*image.isr, *image.elr, *image.last_known_elr} - {self._node_id})

    def _is_known(self, topic_id: UUID, index: int) -> bool:
        topic = self._image.topics_by_id.get(topic_id)
        return topic is not None and index < len(topic.partitions)

    async def on_metadata(self, records: Sequence[MetadataRecord]) -> None:
        """Apply a committed batch of metadata records, yielding to the event loop in between."""
        for number, record in enumerate(records, 1):
            if number % RECORDS_AT_ONCE == 0:
                await anyio.lowlevel.checkpoint()
            match record:
                case RegisterBrokerRecord(incarnation_id=registered) if (
                    registered == self.incarnation_id
                ):
                    self.may_lead = True
                case PartitionRecord() | PartitionChangeRecord():
                    if (topic := self._image.topics_by_id.get(record.topic_id)) is not None:
                        self._open(topic, topic.partitions[record.partition_id])
                case RemoveTopicRecord():
                    self._drop(record.topic_id)
                case ConfigRecord(resource_type=ResourceType.TOPIC):
                    self._configure(record.resource_name)
                case ConfigRecord(resource_type=ResourceType.BROKER):
                    for name in self._image.topics:
                        self._configure(name)
                case ClearElrRecord():
                    for led in tuple(self):
                        if (topic := self._image.topics_by_id.get(led.topic_id)) is not None:
                            self._open(topic, topic.partitions[led.index])

    def _open(self, topic: TopicImage, image: PartitionImage) -> None:
        if (topic.topic_id, image.index) in self._offline:
            return
        led = self._by_id.get(topic.topic_id, {}).get(image.index)
        if self._node_id not in image.replicas:
            self._drop_reassigned(topic, image, led)
        elif image.leader != self._node_id or not self.may_lead:
            self._follow(topic, image, led)
        elif led is None:
            self._lead(topic, image)
        else:
            self._update_leader(topic, image, led)

    def _update_leader(
        self, topic: TopicImage, image: PartitionImage, partition: Partition
    ) -> None:
        """Update a partition that this broker still leads; its epoch or followers may differ."""
        now_ms = self._clock.monotonic_ms()
        if len(image.replicas) == 1:
            partition.replicas = None
        elif partition.replicas is None or partition.leader_epoch != image.leader_epoch:
            end_offset = partition.log.log_end_offset
            _begin_epoch(partition.log, image)
            partition.replicas = Replicas(self._node_id, image, end_offset, now_ms)
        else:
            partition.replicas.follow(image, now_ms)
        partition.leader_epoch = image.leader_epoch
        self._count_in_sync(topic.name, image, partition)

    def _count_in_sync(self, topic: str, image: PartitionImage, partition: Partition) -> None:
        """Update `lacks_replicas` from the ISR and the minimum ISR size.

        The minimum is capped at the replication factor, excluding replicas that a reassignment is
        adding. An eligible leader replica must have all committed records, whatever the minimum is
        by now.
        """
        factor = len(image.replicas) - len(image.adding_replicas)
        needed = min(self._min_isr(topic), factor)
        partition.lacks_replicas = len(image.isr) < needed or bool(image.elr)
        partition.on_replicas_changed()

    def _lead(self, topic: TopicImage, image: PartitionImage) -> None:
        followed = self.followed.pop((topic.topic_id, image.index), None)
        if followed is not None:
            followed.close_reader()
        log = self._log(topic, image)
        replicas = high_watermark = None
        if len(image.replicas) > 1:
            now_ms = self._clock.monotonic_ms()
            _begin_epoch(log, image)
            replicas = Replicas(self._node_id, image, log.log_end_offset, now_ms)
            high_watermark = max(followed.high_watermark if followed else 0, log.local_start_offset)
        partition = Partition(
            topic.name,
            topic.topic_id,
            image.index,
            log,
            leader_epoch=image.leader_epoch,
            group_commit=self._group_commit,
            replicas=replicas,
            high_watermark=high_watermark,
        )
        self._count_in_sync(topic.name, image, partition)
        by_index = self._by_id.setdefault(topic.topic_id, {})
        by_index[image.index] = partition
        self._by_topic[topic.name] = by_index

    def _follow(self, topic: TopicImage, image: PartitionImage, led: Partition | None) -> None:
        """Become a follower: another broker leads the partition, or it has no leader."""
        followed = self.followed.get((topic.topic_id, image.index))
        if followed is None:
            log = self._log(topic, image)
            high_watermark = log.local_start_offset if led is None else led.high_watermark
            followed = Followed(topic.name, topic.topic_id, image.index, log, high_watermark)
            self.followed[topic.topic_id, image.index] = followed
        self._stop_leading(led)
        if self.may_lead and self._node_id in image.isr:
            followed.is_copy = False
        if followed.leader_epoch != image.leader_epoch:
            followed.close_reader()
            # This replica cannot be elected, nor join the ISR before it has fetched in this epoch.
            is_out_of_sync = self._node_id not in (*image.isr, *image.elr)
            if image.leader != NO_LEADER and is_out_of_sync and followed.log.has_damage:
                _note_high_watermark(followed)
                self._handle_damage(followed.log, image)
                followed.log = self._log(topic, image)  # On a full disk it is a new one.
                followed.high_watermark = min(followed.high_watermark, followed.log.log_end_offset)
        followed.may_be_forked = self._may_be_forked(followed.log, image)
        followed.leader = NO_LEADER if image.leader == self._node_id else image.leader
        followed.leader_epoch = image.leader_epoch

    def _drop_reassigned(
        self, topic: TopicImage, image: PartitionImage, led: Partition | None
    ) -> None:
        """Drop a replica that was reassigned away. `HeldLogs` deletes its records."""
        key = topic.topic_id, image.index
        self._stop_leading(led)
        if (followed := self.followed.pop(key, None)) is not None:
            followed.close_reader()
            _note_high_watermark(followed)
        if self.directories.get(*key) is not None:
            logger.info("%s-%d was reassigned; the local replica is dropped", topic.name, key[1])
            self.directories.hold(*key)

    def _stop_leading(self, led: Partition | None) -> None:
        if led is None:
            return
        led.resign()
        _note_high_watermark(led)
        by_index = self._by_id[led.topic_id]
        del by_index[led.index]
        if not by_index:
            del self._by_id[led.topic_id]
            if self._by_topic.get(led.topic) is by_index:
                del self._by_topic[led.topic]

    def _log(self, topic: TopicImage, image: PartitionImage) -> PartitionLog:
        log = self.directories.get(topic.topic_id, image.index)
        config = self.log_config(topic.name)
        if log is None:
            log = self.directories.create(topic.name, topic.topic_id, image.index, config)
        log.config = config
        return log

    def _drop(self, topic_id: UUID) -> None:
        dropped = self._by_id.pop(topic_id, {})
        for partition in dropped.values():
            if self._by_topic.get(partition.topic) is dropped:
                del self._by_topic[partition.topic]
            if partition.replicas is not None:
                partition.resign()  # Its followers will never fetch the rest.
            partition.wake_all()
            self._delete(topic_id, partition.index)
        for key in [key for key in self.followed if key[0] == topic_id]:
            self.followed.pop(key).close_reader()
            self._delete(*key)
        for key in [key for key in self._offline if key[0] == topic_id]:
            self._offline.remove(key)
            self._delete(*key)
        if topic_id not in self._image.vanished_topics:
            _discard_aside(self.directories, (topic_id,))

    def _delete(self, topic_id: UUID, index: int) -> None:
        """Delete a log with its topic, unless the metadata has only forgotten that."""
        log = self.directories.get(topic_id, index)
        has_files = self.directories.is_damaged(topic_id, index) or (log and log.has_files)
        if has_files and topic_id in self._image.vanished_topics:
            _keep_as_stray(self.directories, topic_id, index)
        self.directories.delete(topic_id, index)

    def _configure(self, name: str) -> None:
        topic = self._image.topic(name)
        if topic is None:  # It is deleted in a moment.
            return
        config = self.log_config(name)
        led = self._by_id.get(topic.topic_id, {})
        for image in topic.partitions:
            if (partition := led.get(image.index)) is not None:
                partition.log.config = config
                self._count_in_sync(name, image, partition)
            elif (followed := self.followed.get((topic.topic_id, image.index))) is not None:
                followed.log.config = config
