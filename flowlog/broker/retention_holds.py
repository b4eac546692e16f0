"""`RetentionHolds`: says up to where the built-in retention and compaction may go in each log.

A group *holds* the topics in its setting `consumer.topics.held`: their records stay until it has
committed past them. The setting is in the metadata, and the offsets are at the group's coordinator,
which is asked before each deletion or cleaning. What is not known counts as held.
See docs/decisions, 0290.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from weakref import WeakKeyDictionary

from flowlog.broker.admin.configs import ConfigAdmin
from flowlog.broker.admin.topics import INTERNAL_TOPICS
from flowlog.broker.config.group_keys import HELD_TOPICS, parse_held
from flowlog.broker.controller.image import MetadataImage, ResourceType
from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.partitions import Followed
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.segment_policy import NOT_HELD

type Replica = Partition | Followed
"""A local replica, which has its topic's name from the metadata. A log may have lost its own in a power cut."""
type ReplicasByGroup = Mapping[str, Sequence[Replica]]
type Committed = dict[tuple[str, PartitionLog], int]
"""Offsets by group and log. One is missing if there is none, or its coordinator did not answer."""


async def _none_committed(_: ReplicasByGroup) -> Committed:
    return {}


class RetentionHolds:
    """The groups that hold this broker's logs."""

    def __init__(self, image: MetadataImage, configs: ConfigAdmin) -> None:
        self.fetch_committed: Callable[[ReplicasByGroup], Awaitable[Committed]] = _none_committed
        """Asks the coordinators. The server sets it."""
        self.has_current_metadata: Callable[[], bool] = lambda: True
        """False while groups may hold topics without this broker's knowledge. The server sets it."""
        self.release_counts = Counter[tuple[str, str]]()
        """How often a short disk has released a hold, by group and topic."""
        self._image = image
        self._configs = configs
        self._groups: dict[str, list[str]] = {}
        self._groups_offset = image.offset - 1
        self._released = WeakKeyDictionary[PartitionLog, tuple[int, int]]()
        """The offset below which a log may be compacted, with the log's generation at the time."""

    @property
    def groups_by_topic(self) -> Mapping[str, Sequence[str]]:
        """The held topics, each with the groups that hold it."""
        image = self._image
        if self._groups_offset != image.offset:
            self._groups_offset = image.offset
            self._groups = {}
            for group in image.names(ResourceType.GROUP):
                text = image.overrides(ResourceType.GROUP, group).get(HELD_TOPICS, "")
                for topic in parse_held(text) - INTERNAL_TOPICS:
                    self._groups.setdefault(topic, []).append(group)
        return self._groups

    def may_be_held(self, topic: str) -> bool:
        if topic in self.groups_by_topic:
            return True
        return topic not in INTERNAL_TOPICS and not self.has_current_metadata()

    def stops_retention(self, topic: str) -> bool:
        """Whether the topic may be held, and nobody has set its `retention.ms`."""
        return self.may_be_held(topic) and not self._configs.is_set(topic, "retention.ms")

    async def look_up(self, replicas: Iterable[Replica]) -> HeldOffsets:
        """Ask how far the groups that hold these replicas have read. It waits a few seconds at most."""
        wanted: dict[str, list[Replica]] = {}
        for replica in replicas:
            for group in self.groups_by_topic.get(replica.topic, ()):
                wanted.setdefault(group, []).append(replica)
        return HeldOffsets(self, await self.fetch_committed(wanted) if wanted else {})

    def release_for_compaction(self, log: PartitionLog, end_offset: int) -> None:
        """Let the cleaner go up to this offset (exclusive), whatever is held."""
        self._released[log] = end_offset, log.flusher.generation

    def released_for_compaction(self, log: PartitionLog) -> int:
        """The offset from `release_for_compaction`; 0 if the log was truncated since."""
        end_offset, generation = self._released.get(log, (0, 0))
        return end_offset if generation == log.flusher.generation else 0


class HeldOffsets:
    """The first held offset of each log, by the answers of one look-up.

    The holders are those of the present metadata, so a hold that is newer than the look-up holds all.
    """

    def __init__(self, holds: RetentionHolds, committed: Committed) -> None:
        self._holds = holds
        self._committed = committed

    def for_retention(self, replica: Replica) -> int:
        """The offset from which no record expires. A follower waits for its leader's log start."""
        if not self._holds.stops_retention(replica.topic):
            return NOT_HELD
        is_leader = isinstance(replica, Partition) and replica.is_led_here
        return self._first_unread(replica) if is_leader else 0

    def for_compaction(self, replica: Replica) -> int:
        """The offset from which no record is compacted, on a leader and a follower alike."""
        if not self._holds.may_be_held(replica.topic):
            return NOT_HELD
        return max(self._first_unread(replica), self._holds.released_for_compaction(replica.log))

    def groups_before(self, replica: Replica, end_offset: int) -> list[str]:
        """The groups that hold records below this offset."""
        groups = self._holds.groups_by_topic.get(replica.topic, ())
        return [group for group in groups if self._offset_of(group, replica) < end_offset]

    def _offset_of(self, group: str, replica: Replica) -> int:
        return self._committed.get((group, replica.log), 0)

    def _first_unread(self, replica: Replica) -> int:
        if not self._holds.has_current_metadata():
            return 0
        groups = self._holds.groups_by_topic.get(replica.topic, ())
        return min((self._offset_of(group, replica) for group in groups), default=0)
