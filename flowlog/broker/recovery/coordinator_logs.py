"""Builds the records that repair the coordinators' state when a cluster is recovered with losses.

They fence transactional producers, and rewind groups to the ends of the surviving logs. The
coordinators' logs are read without a running broker.

Each function finds nothing to do when it is called again.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from uuid import UUID

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.coordinators.groups import group_config
from flowlog.broker.coordinators.share import share_state_config
from flowlog.broker.groups.context import GroupContext
from flowlog.broker.groups.offset_requests import rewind_to_ends
from flowlog.broker.groups.shard import GroupShard
from flowlog.broker.shard_runtime.machine import CoordinatorRecord, LogEntry, Machine, Now
from flowlog.broker.shard_runtime.partition_commit_log import read_entries
from flowlog.broker.share_partitions.state.shard import ShareStateShard
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.transactions import records
from flowlog.broker.transactions.transaction import Transaction


def read_transactions(log: PartitionLog) -> dict[bytes, Transaction]:
    """The transactions in a partition of `__transaction_state`, by their records' keys."""
    latest = {
        stored.key: stored for stored in read_entries(log) if isinstance(stored, CoordinatorRecord)
    }
    decoded = ((key, records.decode(entry)) for key, entry in latest.items())
    return {key: record.transaction for key, record in decoded if record and record.transaction}


def forget_transactions(log: PartitionLog) -> list[LogEntry]:
    """Tombstones for all transactional ids, whose producers are then fenced.

    A higher epoch would not do: a producer may have reached it in the records that were lost.
    """
    return [CoordinatorRecord(key, None) for key in read_transactions(log)]


def rewind_groups(log: PartitionLog, ends: Mapping[tuple[str, int], int]) -> list[LogEntry]:
    """Records that move committed offsets back to `ends`, so that no new record is skipped."""
    shard = GroupShard(GroupContext(group_config(BrokerConfig())))
    _replay(shard, read_entries(log))
    return [shard.encode(record) for record in rewind_to_ends(shard, ends).records]


def rewind_share_groups(
    log: PartitionLog, ends: Mapping[tuple[UUID, int], int], now_ms: int
) -> list[LogEntry]:
    """As `rewind_groups`, for a partition of `__share_group_state`."""
    shard = ShareStateShard(share_state_config(BrokerConfig()), lambda *_: True)
    _replay(shard, read_entries(log))
    return [shard.encode(record) for record in shard.rewind_to_ends(ends, Now(0, now_ms)).records]


def _replay[Rec](machine: Machine[Rec], entries: Iterable[LogEntry]) -> None:
    for entry in entries:
        if (record := machine.decode(entry)) is not None:
            machine.replay(record)
