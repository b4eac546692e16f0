"""`ShareGroupCoordinator`: the part of the group coordinator that handles share groups.

Another coordinator stores share state, so operations on that state wait for it. They run one at a
time per group, while heartbeats continue.

A *shard* is a coordinator's state for one partition of its internal topic.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final
from uuid import UUID

import anyio
from anyio.lowlevel import checkpoint
from kio.schema.errors import ErrorCode

from flowlog.broker.groups import views
from flowlog.broker.groups.context import Topic, Topics
from flowlog.broker.groups.modern import FIRST_EPOCH
from flowlog.broker.groups.modern_draft import HeartbeatResult
from flowlog.broker.groups.records.modern import LEAVE_EPOCH
from flowlog.broker.groups.records.share import NamedPartitions
from flowlog.broker.groups.shard import GroupShard
from flowlog.broker.groups.views import ShareGroupView
from flowlog.broker.shard_runtime.machine import Decision
from flowlog.broker.shard_runtime.runtime import Answer, ShardRuntime, answer_or_error, result_of
from flowlog.broker.share_partitions.persister import (
    UNINITIALIZED_START_OFFSET,
    SharePartitionKey,
    SharePersister,
    ShareStateSummary,
    check_group_id,
)
from flowlog.errors import KafkaError

from .share import draft as states
from .share.draft import ShareDraft
from .share.group import ShareGroup, missing
from .share.heartbeat import (
    Altered,
    DeletedOffsets,
    DeletedTopic,
    ShareHeartbeat,
    TopicOffsets,
    share_group,
)


class GroupLocks:
    """A lock for each group that is being worked on."""

    def __init__(self) -> None:
        self._locks: dict[str, tuple[anyio.Lock, int]] = {}  # and how many have or want it

    @asynccontextmanager
    async def of(self, group_id: str) -> AsyncIterator[None]:
        """Hold the group's lock; waiters acquire it in FIFO order."""
        lock, users = self._locks.get(group_id, (anyio.Lock(), 0))
        self._locks[group_id] = lock, users + 1
        try:
            async with lock:
                yield
        finally:
            lock, users = self._locks.pop(group_id)
            if users > 1:
                self._locks[group_id] = lock, users - 1


logger = logging.getLogger("flowlog.broker.groups")


type Shard = ShardRuntime[GroupShard]

STATES_AT_ONCE: Final = 100
NOTHING_TO_DELETE: Final = "There is no offset information to delete."


class ShareGroupCoordinator:
    """The part of the group coordinator that serves this broker's share groups.

    No method but `describe` raises `KafkaError`.
    """

    def __init__(
        self, shard_of: Callable[[str], Shard], topics: Topics, persister: SharePersister
    ) -> None:
        """Args:
        shard_of: the shard of a group's id; raises `KafkaError` while it is not served.
        """
        self._shard_of = shard_of
        self._topics = topics
        self._persister = persister
        self._locks = GroupLocks()

    # Members.

    def heartbeat(self, request: ShareHeartbeat) -> Answer[HeartbeatResult]:
        """ShareGroupHeartbeat, for members that join, stay or leave.

        Share state for newly subscribed partitions is initialised first, so that the response can
        already assign them.
        """
        return answer_or_error(
            lambda: self._heartbeat(request),
            lambda error: HeartbeatResult(error.error_code, error.message),
        )

    def _heartbeat(self, request: ShareHeartbeat) -> Answer[HeartbeatResult]:
        check_group_id(request.group_id)
        shard = self._shard_of(request.group_id)
        answer = shard.execute(lambda machine, now: machine.share_heartbeat(request, now))
        if not isinstance(answer, Awaitable) and not self._needs_states(shard, request):
            return answer
        return self._heartbeat_later(shard, request, answer)

    def _needs_states(self, shard: Shard, request: ShareHeartbeat) -> bool:
        """Whether the member is staying and a subscribed partition has no share state."""
        if request.member_epoch == LEAVE_EPOCH:
            return False
        group = shard.machine.groups.get(request.group_id)
        return isinstance(group, ShareGroup) and group.needs_share_states

    async def _heartbeat_later(
        self, shard: Shard, request: ShareHeartbeat, answer: Answer[HeartbeatResult]
    ) -> HeartbeatResult:
        first = await result_of(answer)
        if not self._needs_states(shard, request):
            return first
        if not await self._initialize_states(shard, request.group_id):
            return first
        again = request._replace(member_epoch=first.member_epoch, topics=None, rack_id=None)
        answer = shard.execute(lambda machine, now: machine.share_heartbeat(again, now))
        second = await result_of(answer)
        return second._replace(
            assignment=first.assignment if second.assignment is None else second.assignment
        )

    async def _initialize_states(self, shard: Shard, group_id: str) -> bool:
        """Initialise missing share states; return whether to rerun the heartbeat."""
        async with self._locks.of(group_id):
            group = shard.machine.groups.get(group_id)
            if not isinstance(group, ShareGroup):
                return False
            lacking = missing(group.state, self._topics)
            try:
                await change_all(
                    states.keys(group_id, lacking),
                    partial(
                        self._persister.initialize,
                        state_epoch=group.state.epoch,
                        start_offset=UNINITIALIZED_START_OFFSET,
                    ),
                )
            except KafkaError as error:
                logger.warning("share group %s has no state yet: %s", group_id, error)
                return False
            await self._decide(shard, group_id, lambda draft: states.initialized(draft, lacking))
            return True

    # Administration.

    def describe(self, group_id: str) -> ShareGroupView:
        """A share group as it is now.

        Raises:
            KafkaError: the group does not exist, or it is not served here, or not yet.
        """
        return views.describe_share_group(share_group(self._group(group_id), group_id))

    def is_share_group(self, group_id: str) -> bool:
        """Raises `KafkaError` while the group's shard is not served."""
        return isinstance(self._group(group_id), ShareGroup)

    async def delete_group(self, group_id: str) -> ErrorCode:
        """DeleteGroups, one share group, with its states."""
        try:
            shard = self._shard_of(group_id)
            async with self._locks.of(group_id):
                group = share_group(shard.machine.groups.get(group_id), group_id)
                states.check_empty(group)
                await self._delete_states(shard, group, states.known_topics(group))
                group = share_group(shard.machine.groups.get(group_id), group_id)
                states.check_empty(group)
                await result_of(shard.write(Decision(None, group.tombstones())))
        except KafkaError as error:
            return error.error_code
        return ErrorCode.none

    async def _delete_states(self, shard: Shard, group: ShareGroup, topics: set[UUID]) -> None:
        """Record the deletion in the group first, so it ignores state left over by a crash."""
        group_id = group.group_id
        gone = states.to_delete(group, topics)
        await self._decide(shard, group_id, lambda draft: states.deleting(draft, topics))
        await change_all(gone, self._persister.delete)

    async def alter_offsets(self, group_id: str, wanted: Sequence[TopicOffsets]) -> Altered:
        """AlterShareGroupOffsets: set an empty group's start offsets; create it if missing."""
        if not group_id:
            return Altered(ErrorCode.invalid_group_id)
        try:
            shard = self._shard_of(group_id)
            async with self._locks.of(group_id):
                group = shard.machine.groups.get(group_id)
                epoch = FIRST_EPOCH
                if group is not None:
                    states.check_empty(share_group(group, group_id))
                    epoch = share_group(group, group_id).state.epoch
                return await self._alter(shard, group_id, wanted, epoch)
        except KafkaError as error:
            return Altered(error.error_code, error.message)

    async def _alter(
        self, shard: Shard, group_id: str, wanted: Sequence[TopicOffsets], epoch: int
    ) -> Altered:
        rows: dict[tuple[str, int], ErrorCode] = {}
        created: dict[UUID, NamedPartitions] = {}
        for requested in wanted:
            topic = self._topics.named(requested.topic)
            for partition, offset in requested.offsets.items():
                row = requested.topic, partition
                if topic is None or not 0 <= partition < topic.partition_count:
                    rows[row] = ErrorCode.unknown_topic_or_partition
                    continue
                key = SharePartitionKey(group_id, topic.topic_id, partition)
                rows[row] = await self._set_start(key, epoch, offset)
                if rows[row] is ErrorCode.none:
                    _add(created, topic, partition)
        if created:
            await self._decide(shard, group_id, lambda draft: states.initialized(draft, created))
        return Altered(ErrorCode.none, None, rows)

    async def _set_start(self, key: SharePartitionKey, epoch: int, offset: int) -> ErrorCode:
        try:
            await self._persister.initialize(key, state_epoch=epoch, start_offset=offset)
        except KafkaError as error:
            return error.error_code
        return ErrorCode.none

    async def delete_offsets(self, group_id: str, topics: Sequence[str]) -> DeletedOffsets:
        """DeleteShareGroupOffsets: delete an empty group's state in these topics."""
        if not group_id:
            return DeletedOffsets(ErrorCode.invalid_group_id)
        try:
            shard = self._shard_of(group_id)
            async with self._locks.of(group_id):
                group = share_group(shard.machine.groups.get(group_id), group_id)
                states.check_empty(group)
                known = states.known_topics(group)
                rows = tuple(self._deleted_topic(name, known) for name in topics)
                gone = {row.topic_id for row in rows if row.error is ErrorCode.none}
                topic_ids = {topic_id for topic_id in gone if topic_id is not None}
                if topic_ids:
                    await self._delete_states(shard, group, topic_ids)
                    await self._decide(
                        shard, group_id, lambda change: states.deleted(change, topic_ids)
                    )
        except KafkaError as error:
            return DeletedOffsets(error.error_code, error.message)
        return DeletedOffsets(ErrorCode.none, None, rows)

    def _deleted_topic(self, name: str, known: set[UUID]) -> DeletedTopic:
        topic = self._topics.named(name)
        if topic is None:
            return DeletedTopic(name, None, ErrorCode.unknown_topic_or_partition)
        if topic.topic_id not in known:
            unknown = ErrorCode.unknown_topic_or_partition
            return DeletedTopic(name, None, unknown, NOTHING_TO_DELETE)
        return DeletedTopic(name, topic.topic_id, ErrorCode.none)

    def initialized_partitions(self, group_id: str) -> dict[UUID, frozenset[int]]:
        """The partitions with initialised share state; empty for an unknown group.

        Raises:
            KafkaError: its shard is not served here, or not yet.
        """
        group = self._group(group_id)
        if not isinstance(group, ShareGroup):
            return {}
        return {
            topic_id: named.partitions for topic_id, named in group.state.states.initialized.items()
        }

    async def summaries(
        self, keys: Iterable[SharePartitionKey]
    ) -> dict[SharePartitionKey, ShareStateSummary | KafkaError]:
        """Read the state summary of each share partition."""
        return await gather_results(keys, partial(self._persister.summary, leader_epoch=-1))

    async def topic_deleted(self, shard: Shard, topic_id: UUID) -> None:
        """Remove a deleted topic from the state metadata of the shard's share groups."""
        for group_id, group in tuple(shard.machine.groups.items()):
            if isinstance(group, ShareGroup) and topic_id in states.known_topics(group):
                await self._decide(
                    shard, group_id, lambda change: states.deleted(change, {topic_id})
                )

    # Internals.

    def _group(self, group_id: str) -> Any:
        return self._shard_of(group_id).machine.groups.get(group_id)

    async def _decide(
        self, shard: Shard, group_id: str, decide: Callable[[ShareDraft], Decision[None, Any]]
    ) -> None:
        shard.check_active()
        await result_of(
            shard.execute(lambda machine, now: machine.decide_share_states(group_id, decide, now))
        )


def _add(created: dict[UUID, NamedPartitions], topic: Topic, partition: int) -> None:
    before = created.get(topic.topic_id, NamedPartitions(topic.name, frozenset()))
    created[topic.topic_id] = before._replace(partitions=before.partitions | {partition})


async def gather_results[R](
    keys: Iterable[SharePartitionKey], call: Callable[[SharePartitionKey], Awaitable[R]]
) -> dict[SharePartitionKey, R | KafkaError]:
    """Collect each key's result or error, concurrently: the states may be on another broker."""
    answers: dict[SharePartitionKey, R | KafkaError] = {}

    async def collect_answer(key: SharePartitionKey) -> None:
        try:
            answers[key] = await call(key)
        except KafkaError as error:
            answers[key] = error

    async with anyio.create_task_group() as tasks:
        for number, key in enumerate(tuple(keys), 1):
            tasks.start_soon(collect_answer, key)
            if number % STATES_AT_ONCE == 0:
                await checkpoint()  # Other clients are served in between.
    return answers


async def change_all(
    keys: Iterable[SharePartitionKey], change: Callable[[SharePartitionKey], Awaitable[None]]
) -> None:
    """Like `gather_results`, but raise one of the errors, if any, after all calls finish."""
    for answer in (await gather_results(keys, change)).values():
        if answer is not None:
            raise answer
