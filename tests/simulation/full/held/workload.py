"""Producers with old timestamps, and groups that hold their topics and commit offsets."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.config.group_keys import HELD_TOPICS
from flowlog.broker.controller.image import ResourceType
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import messages
from tests.simulation.full.client import GROUP_KEY, Client
from tests.simulation.full.tiered.setting import configure
from tests.simulation.full.workload import CREATE_TOPICS, OFFSET_COMMIT, PRODUCE

DELETE_GROUPS: Final = (42, 2)
HELD, TABLE, FREE = TOPICS = "held", "table", "free"
"""`TABLE` is compacted, and has one key. No group holds `FREE`."""
BATCH: Final = build_batch([Record(b"k", b"v", (), 1)])
SEGMENT_RECORDS: Final = 3


class HoldingWorkload:
    """The clients' requests, and what they know of the outcomes."""

    def __init__(self, node_ids: Sequence[int]) -> None:
        self.is_writing = False
        self.written: dict[str, dict[int, float]] = {topic: {} for topic in TOPICS}
        """When each acknowledged record was first sent, by topic and offset."""
        self.holders: dict[str, Sequence[str]] = {}
        """The topics of each group, from the acknowledgement until the request to delete it."""
        self.read = Counter[tuple[str, str]]()
        """The highest offset that a group has tried to commit in a topic."""
        self._node_ids = node_ids
        self._client = Client(node_ids)

    def end_of(self, topic: str) -> int:
        return max(self.written[topic], default=-1) + 1

    def first_unread(self, topic: str) -> float:
        holders = (group for group, topics in self.holders.items() if topic in topics)
        return min((self.read[group, topic] for group in holders), default=float("inf"))

    async def create_topics(self) -> None:
        m = messages.create_topics
        for name in TOPICS:
            settings = {
                "internal.segment.bytes": str(SEGMENT_RECORDS * len(BATCH)),
                "cleanup.policy": "compact" if name == TABLE else "delete",
                "min.insync.replicas": "2",
            }
            configs = tuple(m.CreatableTopicConfig(name=k, value=v) for k, v in settings.items())
            topic = m.CreatableTopic(
                name=name, num_partitions=1, replication_factor=3, configs=configs
            )
            request = m.CreateTopicsRequest(topics=(topic,))
            row = await self._client.call(None, CREATE_TOPICS, request, lambda r: r.topics[0])
            assert not row.error_code, row

    async def write(self) -> None:
        """Write to all topics for as long as `is_writing`."""
        await asyncio.gather(*map(self._write, TOPICS))

    async def _write(self, name: str) -> None:
        m, client = messages.produce.request, Client(self._node_ids, name)
        rows = (m.PartitionProduceData(index=0, records=BATCH),)
        topics = (m.TopicProduceData(name=name, partition_data=rows),)
        request = m.ProduceRequest(acks=-1, timeout_ms=2_000, topic_data=topics)
        while self.is_writing:
            sent_s = asyncio.get_running_loop().time()
            row = await client.call(
                0, PRODUCE, request, lambda r: r.responses[0].partition_responses[0]
            )
            assert not row.error_code, row
            self.written[name][row.base_offset] = sent_s
            await asyncio.sleep(random.uniform(0, 0.4))

    async def hold(self, group: str, *topics: str) -> None:
        settings = {HELD_TOPICS: ",".join(topics)}
        await configure(self._client, settings, kind=ResourceType.GROUP, name=group)
        self.holders[group] = topics

    async def read_some(self, group: str) -> None:
        """Commit an offset in the first half of what the group has not read in each topic."""
        m = messages.offset_commit
        for name in self.holders[group]:
            unread_count = self.end_of(name) - self.read[group, name]
            self.read[group, name] += random.randint(0, unread_count // 2)
            row = m.OffsetCommitRequestPartition(committed_offset=self.read[group, name])
            topics = (m.OffsetCommitRequestTopic(name=name, partitions=(row,)),)
            request = m.OffsetCommitRequest(group_id=group, topics=topics)
            done = await self._client.call(
                (GROUP_KEY, group), OFFSET_COMMIT, request, lambda r: r.topics[0].partitions[0]
            )
            assert not done.error_code, done

    async def delete_group(self, group: str) -> None:
        del self.holders[group]
        request = messages.delete_groups.DeleteGroupsRequest(groups_names=(group,))
        row: Any = await self._client.call(
            (GROUP_KEY, group), DELETE_GROUPS, request, lambda r: r.results[0]
        )
        assert row.error_code in (ErrorCode.none, ErrorCode.group_id_not_found), row
