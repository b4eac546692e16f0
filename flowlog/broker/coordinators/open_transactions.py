"""After records were given up (`log.dirs.start.anew`), no transaction may stay open.

One that its coordinator has open may have lost records, so a commit would be partial. One that only
a partition has open lost its marker or its coordinator's state. The producer's next marker would
decide it, and could commit records that were aborted.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable

from kio.schema.errors import ErrorCode

from flowlog.broker.replication.partitions import Partitions
from flowlog.broker.shard_runtime.runtime import result_of
from flowlog.broker.transactions.coordinator import TransactionCoordinator
from flowlog.broker.transactions.markers import Marker, MarkerPort
from flowlog.broker.transactions.requests import Filters, Initialize
from flowlog.broker.transactions.transaction import TransactionState

logger = logging.getLogger(__name__)


async def abort_open_transactions(
    coordinator: TransactionCoordinator, partitions: Partitions, markers: MarkerPort
) -> None:
    """Abort all undecided transactions. The coordinators are loaded; no client is served yet."""
    may_abort: dict[int, bool] = {}  # by producer id
    for transactional_id, transaction in coordinator.list_transactions(Filters()):
        if transaction.state is TransactionState.ONGOING:
            logger.warning("transactions.anew: aborting the transaction of %s", transactional_id)
            fence = Initialize(transactional_id, coordinator.config.max_timeout_ms)
            await result_of(coordinator.initialize(fence))
        may_abort[transaction.producer_id] = (
            transaction.state is not TransactionState.PREPARE_COMMIT
        )
    # A damaged partition of the coordinator may hold the decision for an unknown producer.
    knows_all = coordinator.has_all_partitions
    for partition in tuple(partitions):
        key, producers = (partition.topic, partition.index), partition.log.producers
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
                "transactions.anew: the transaction at offset %d of %s has no marker, and %s",
                first_offset,
                partition.log.name,
                "is aborted" if error is ErrorCode.none else f"cannot be aborted: {error.name}",
            )
