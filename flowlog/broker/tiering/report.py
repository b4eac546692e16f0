"""Tiered storage: builds the operators' report of how much of each log is local or remote.

It uses what the broker already knows, and sends no request to the object store.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.partitions import Followed
from flowlog.wire.tiers import BrokerTiers, PartitionTiers

if TYPE_CHECKING:
    from .service import Tiering


def report_tiers(tiering: Tiering, replicas: Iterable[Partition | Followed]) -> BrokerTiers:
    report = BrokerTiers(tiering.store.name, {}, [])
    if tiering.problem:
        report.problems[report.store] = tiering.problem
    for replica in replicas:
        log = replica.log
        if (status := tiering.status(log)) is None:
            continue
        if not isinstance(replica, Partition):
            if status.problem:
                report.problems[log.name] = status.problem
            continue
        is_known = tiering.catalogue(log).head is not None or not log.log_end_offset
        report.partitions.append(
            PartitionTiers(
                topic=log.topic,
                partition=log.partition,
                local_start_offset=log.local_start_offset,
                local_bytes=log.size_bytes,
                remote_end_offset=status.remote_end_offset if status.remote_bytes else None,
                remote_bytes=status.remote_bytes if is_known else None,
                pending_bytes=status.pending_bytes,
                upload_lag_seconds=status.lag_ms / 1000,
                aside_bytes=status.aside_bytes,
                problem=status.problem,
            )
        )
    return report
