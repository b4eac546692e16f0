"""Aborts open transactions when a single broker starts.

A hanging transaction is always aborted. Only a partition has it open, so its marker or its
coordinator's state was lost. The producer's next marker would decide it, and could commit records
that were never committed. After `log.dirs.start.anew` all other open transactions are aborted too:
they may have lost records, so a commit would be partial. Idle producers are then fenced as well.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable
from typing import Final

import anyio
from kio.schema.errors import ErrorCode

from flowlog.broker.replication.partitions import Partitions
from flowlog.broker.shard_runtime.runtime import result_of
from flowlog.broker.transactions.coordinator import TransactionCoordinator
from flowlog.broker.transactions.markers import Marker, MarkerPort
from flowlog.broker.transactions.requests import Filters, Initialize
from flowlog.broker.transactions.transaction import TopicPartition, TransactionState

logger = logging.getLogger(__name__)

FENCE_SECONDS: Final = 30.0
"""How long a start waits for markers. A damaged partition never takes them."""


async def abort_open_transactions(
    coordinator: TransactionCoordinator,
    partitions: Partitions,
    markers: MarkerPort,
    *,
    only_hanging: bool,
) -> None:
    """Abort open transactions and fence their producers.

    Call after loading the coordinators and before serving clients.
    """
    await _complete_overtaken(coordinator, partitions)
    open_in: dict[int, set[TopicPartition]] = {}  # by producer id
    for partition in partitions:
        for producer_id in partition.log.producers.transactions.open:
            open_in.setdefault(producer_id, set()).add((partition.topic, partition.index))
    may_abort: dict[int, bool] = {}
    for transactional_id, transaction in coordinator.list_transactions(Filters()):
        producer_id = transaction.producer_id
        state = transaction.state
        is_hanging = not transaction.partitions.issuperset(open_in.get(producer_id, ()))
        is_suspect = is_hanging or not (only_hanging or state.is_idle)
        may_abort[producer_id] = is_suspect and state is not TransactionState.PREPARE_COMMIT
        if is_suspect and not state.is_ending:
            logger.warning("transactions.lost: aborting the transaction of %s", transactional_id)
            fence = Initialize(transactional_id, coordinator.config.max_timeout_ms)
            await result_of(coordinator.initialize(fence))
    # A damaged partition of the coordinator may hold the decision for an unknown producer.
    knows_all = coordinator.has_all_partitions
    for partition in tuple(partitions):
        key = (partition.topic, partition.index)
        producers = partition.log.producers
        for producer_id, first_offset in tuple(producers.transactions.open.items()):
            entry = producers.get(producer_id)
            if entry is None or not may_abort.get(producer_id, knows_all):
                continue
            marker = Marker(
                producer_id,
                entry.epoch,
                is_commit=False,
                coordinator_epoch=max(entry.coordinator_epoch, 0),
                transaction_version=0,
            )
            written = markers.write(marker, [key])
            error = (await written if isinstance(written, Awaitable) else written)[key]
            logger.warning(
                "transactions.lost: the transaction at offset %d of %s has no marker, and %s",
                first_offset,
                partition.log.name,
                "is aborted" if error is ErrorCode.none else f"cannot be aborted: {error.name}",
            )
    if not only_hanging:
        await _replace_producer_ids(coordinator)


async def _complete_overtaken(coordinator: TransactionCoordinator, partitions: Partitions) -> None:
    """Wait for the transactions that seem to be ending, although their producers have begun the next."""
    begun = {
        (producer_id, entry.epoch)
        for partition in partitions
        for producer_id in partition.log.producers.transactions.open
        if (entry := partition.log.producers.get(producer_id)) is not None
    }
    with anyio.move_on_after(FENCE_SECONDS):
        for transactional_id, transaction in coordinator.list_transactions(Filters()):
            if transaction.bumps_epochs and transaction.producer_after in begun:
                while coordinator.describe(transactional_id).transaction.state.is_ending:
                    await coordinator.wait_for_markers(transactional_id)


async def _replace_producer_ids(coordinator: TransactionCoordinator) -> None:
    """Fence idle producers too: one may be in a later transaction that a restored backup lacks.

    A higher epoch is not enough, because the producer may have reached that epoch since.
    A producer gets a new id only once its transaction has ended.
    """
    deadline_s = anyio.current_time() + FENCE_SECONDS
    timeout_ms = coordinator.config.max_timeout_ms
    for transactional_id, _ in tuple(coordinator.list_transactions(Filters())):
        fence = Initialize(transactional_id, timeout_ms, takes_new_id=True)
        while True:
            error = (await result_of(coordinator.initialize(fence))).error
            if error is not ErrorCode.concurrent_transactions or anyio.current_time() > deadline_s:
                break
            await anyio.sleep(0.01)
        if error is not ErrorCode.none:
            logger.warning(
                "transactions.lost: %s cannot be fenced (%s). Restart that producer, or it may"
                " commit a transaction whose first records are lost",
                transactional_id,
                error.name,
            )
