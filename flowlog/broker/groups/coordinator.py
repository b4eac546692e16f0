"""`GroupCoordinator`: runs the pure state machines of groups for request handlers, and does their I/O.

A method returns its response, or an awaitable if the request is parked or the log commits later, so
a heartbeat costs a function call. Client errors and unavailable shards are reported in the
response, not raised.

A *shard* is a coordinator's state for one partition of its internal topic.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock, ExpiryTime
from flowlog.broker.admin.topics import OFFSETS_TOPIC
from flowlog.broker.groups.classic.group import ClassicGroup
from flowlog.broker.groups.consumer.group import ConsumerGroup
from flowlog.broker.groups.consumer.heartbeat import ConsumerHeartbeat
from flowlog.broker.shard_runtime.machine import (
    CommitLog,
    CoordinatorMarker,
    Decision,
)
from flowlog.broker.shard_runtime.runtime import (
    Answer,
    Decide,
    ShardState,
    answer_or_error,
    result_of,
)
from flowlog.broker.shard_runtime.shards import Coordinator, Shards
from flowlog.broker.share_partitions.persister import SharePersister
from flowlog.errors import KafkaError

from . import offset_requests, views
from .context import (
    GroupConfig,
    GroupContext,
    MemberListener,
    SettingsSource,
    Topics,
    default_settings,
    ignore_member,
    no_topics,
)
from .group import GroupListing
from .modern_draft import HeartbeatResult, not_found, not_of_kind
from .offset_requests import NO_EPOCH
from .requests import (
    CommitRequest,
    CommitResult,
    FetchedOffsets,
    Join,
    JoinResult,
    LeaveResult,
    LeavingMember,
    Sync,
    SyncResult,
    WantedOffsets,
)
from .shard import GroupShard
from .share_coordinator import ShareGroupCoordinator
from .views import ConsumerGroupView, GroupView

logger = logging.getLogger(__name__)


class GroupCoordinator(Coordinator[GroupShard]):
    """The coordinator of the groups assigned to this broker: their membership and their offsets."""

    def __init__(
        self,
        config: GroupConfig,
        clock: Clock,
        open_log: Callable[[int], CommitLog],
        *,
        share_persister: SharePersister,
        partition_count: Callable[[], int | None] = lambda: None,
        topics: Topics | None = None,
        settings: SettingsSource = default_settings,
        on_share_member_lost: MemberListener = ignore_member,
        expiry: ExpiryTime | None = None,
    ) -> None:
        """Args:
        share_persister: where share groups' states are kept.
        topics: the cluster's topics, which members of the newer protocols are assigned.
        settings: the per-group settings.
        on_share_member_lost: frees what a silent member of a share group holds.
        expiry: time source for expiring committed offsets; by default one per shard.
        """
        self.config = config
        topics = topics or no_topics()
        self._clock = clock
        shards = Shards(
            OFFSETS_TOPIC,
            clock=clock,
            new_machine=lambda: GroupShard(
                GroupContext(config, topics, settings, on_share_member_lost, expiry or ExpiryTime())
            ),
            open_log=open_log,
        )
        super().__init__(shards, partition_count, config.offsets_topic_partitions)
        self.share = ShareGroupCoordinator(self._shard, topics, share_persister)

    async def topic_deleted(self, topic: str, topic_id: UUID | None = None) -> None:
        """Remove every group's offsets in a deleted topic; return once that is committed.

        If the topic id is given, offsets committed meanwhile to a recreated topic are kept. If the
        write fails, the shard logs the failure and the offsets expire by age.
        """
        for shard in self._shards:
            await shard.wait_loaded()
            with suppress(KafkaError):
                shard.check_active()
                decision = offset_requests.forget_topic(shard.machine, topic, topic_id)
                await result_of(shard.write(decision))
                if topic_id is not None:
                    await self.share.topic_deleted(shard, topic_id)

    async def rewind_to_ends(self, ends: Mapping[tuple[str, int], int]) -> None:
        """Rewind committed offsets that exceed `ends`, the log end offsets by topic and index.

        Otherwise groups would skip the next records, which reuse the lost offsets.
        """
        for shard in self._shards:
            await shard.wait_loaded()
            with suppress(KafkaError):
                shard.check_active()
                decision = offset_requests.rewind_to_ends(shard.machine, ends)
                await result_of(shard.write(decision))
                for record in decision.records:
                    logger.warning("groups.anew: %s resumes at the end of %s-%d", *record[:3])

    # Members.

    def join(self, request: Join) -> Answer[JoinResult]:
        """JoinGroup; parked until the join phase of the rebalance completes."""

        def failed(error: ErrorCode) -> JoinResult:
            return JoinResult(error, request.member_id)

        if not request.group_id:
            return failed(ErrorCode.invalid_group_id)
        config = self.config
        if not (
            config.min_session_timeout_ms
            <= request.session_timeout_ms
            <= config.max_session_timeout_ms
        ):
            return failed(ErrorCode.invalid_session_timeout)
        return self._write(request.group_id, lambda shard, now: shard.join(request, now), failed)

    def sync(self, request: Sync) -> Answer[SyncResult]:
        """SyncGroup; parked until the leader's assignment is committed."""
        if not request.group_id:
            return SyncResult(ErrorCode.invalid_group_id)
        return self._write(
            request.group_id, lambda shard, now: shard.sync(request, now), SyncResult
        )

    def heartbeat(
        self, group_id: str, member_id: str, group_instance_id: str | None, generation_id: int
    ) -> ErrorCode:
        """Heartbeat; always succeeds while the group is loading, as in Kafka."""
        if not group_id:
            return ErrorCode.invalid_group_id
        try:
            shard = self._shard(group_id)
        except KafkaError as error:
            is_loading = error.error_code is ErrorCode.coordinator_load_in_progress
            return ErrorCode.none if is_loading else error.error_code
        now_ms = self._clock.monotonic_ms()
        answer = shard.machine.heartbeat(
            group_id, member_id, group_instance_id, generation_id, now_ms
        )
        if answer is not ErrorCode.none:  # the next deadline may now be earlier
            shard.write(Decision(answer))
        return answer

    def leave(self, group_id: str, members: Sequence[LeavingMember]) -> Answer[LeaveResult]:
        """LeaveGroup, each member with its own outcome."""
        if not group_id:
            return LeaveResult(ErrorCode.invalid_group_id)
        return self._write(
            group_id, lambda shard, now: shard.leave(group_id, members, now), LeaveResult
        )

    def consumer_heartbeat(self, request: ConsumerHeartbeat) -> Answer[HeartbeatResult]:
        """ConsumerGroupHeartbeat, for members that join, stay or leave."""
        return answer_or_error(
            lambda: self._shard(request.group_id).execute(
                lambda shard, now: shard.consumer_heartbeat(request, now)
            ),
            lambda error: HeartbeatResult(error.error_code, error.message),
        )

    # Offsets. The empty group id is valid here, as old clients expect.

    def commit_offsets(self, commit: CommitRequest) -> Answer[CommitResult]:
        """OffsetCommit; the rows' partitions are known to exist."""
        return self._write(
            commit.group_id,
            lambda shard, now: offset_requests.commit(shard, commit, now),
            CommitResult,
        )

    def fetch_offsets(
        self,
        group_id: str,
        wanted: Sequence[WantedOffsets] | None,
        member_id: str | None = None,
        member_epoch: int = NO_EPOCH,
    ) -> Answer[FetchedOffsets]:
        """OffsetFetch, of some partitions by topic, or (None) of all that the group has.

        Only committed state is returned, whether or not the client asked for stable offsets.
        """

        def read() -> Answer[FetchedOffsets]:
            shard = self._shard(group_id)
            self._shards.check_current()
            found = offset_requests.fetch(shard.machine, group_id, wanted, member_id, member_epoch)
            return shard.read(found)

        return answer_or_error(read, lambda error: FetchedOffsets(error.error_code))

    def end_transaction(self, partition: int, marker: CoordinatorMarker) -> Answer[ErrorCode]:
        """WriteTxnMarkers in a `__consumer_offsets` partition: commit or abort pending offsets."""
        decision = offset_requests.end_transaction(marker)
        return answer_or_error(
            lambda: self._shards.get(partition).write(decision), lambda error: error.error_code
        )

    def delete_offsets(
        self, group_id: str, partitions: Sequence[tuple[str, int]]
    ) -> Answer[CommitResult]:
        """OffsetDelete of (topic, partition) pairs."""
        if not group_id:
            return CommitResult(ErrorCode.invalid_group_id)
        return self._write(
            group_id,
            lambda shard, _: offset_requests.delete_offsets(shard, group_id, partitions),
            CommitResult,
        )

    # Administration.

    def delete_group(self, group_id: str) -> Answer[ErrorCode]:
        """DeleteGroups, one group."""
        with suppress(KafkaError):  # `_write` hits the same error and reports it
            if self.share.is_share_group(group_id):
                return self.share.delete_group(group_id)
        return self._write(
            group_id,
            lambda shard, _: offset_requests.delete_group(shard, group_id),
            lambda error: error,
        )

    def describe(self, group_id: str) -> GroupView:
        """A classic group as it is now.

        Raises:
            KafkaError: GROUP_ID_NOT_FOUND: there is none, or one of another kind; or it is not
                served here, or not yet.
        """
        group = self._shard(group_id).machine.groups.get(group_id)
        if group is None:
            raise not_found(group_id)
        if not isinstance(group, ClassicGroup):
            raise not_of_kind("classic", group_id)
        return views.describe_classic_group(group)

    def describe_consumer_group(self, group_id: str) -> ConsumerGroupView:
        """A KIP-848 group as it is now.

        Raises:
            KafkaError: the group does not exist, or it is not served here, or not yet.
        """
        group = self._shard(group_id).machine.groups.get(group_id)
        if group is None:
            raise not_found(group_id)
        if not isinstance(group, ConsumerGroup):
            raise not_of_kind("consumer", group_id)
        return views.describe_consumer_group(group)

    def loaded_shards(self) -> list[GroupShard]:
        """The shards that this broker serves, for reading."""
        return [shard.machine for shard in self._shards if shard.state is ShardState.ACTIVE]

    def list_groups(self) -> list[GroupListing]:
        """Every group of this broker.

        Raises:
            KafkaError: any of them is being loaded, or this broker is cut off.
        """
        rows: list[GroupListing] = []
        for shard in self._shards.all_active():
            rows += (group.listing() for group in shard.machine.groups.values())
        return rows

    def _write[R](
        self, group_id: str, decide: Decide[GroupShard, R], failed: Callable[[ErrorCode], R]
    ) -> Answer[R]:
        """Execute a request whose response has an error code but no error message."""
        return answer_or_error(
            lambda: self._shard(group_id).execute(decide), lambda error: failed(error.error_code)
        )
