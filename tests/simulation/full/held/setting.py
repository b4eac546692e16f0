"""A simulated cluster whose built-in retention lasts for seconds, and whose cleaner runs."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Final
from unittest.mock import AsyncMock, patch

from flowlog.broker.config.broker_keys import BROKER_KEYS
from flowlog.broker.coordinators import groups, lifecycle
from flowlog.broker.maintenance import housekeeping, log_cleaner, short_disks
from flowlog.broker.storage.compaction.cleaning import clean
from flowlog.broker.storage.compaction.job import CleanedGroup, CleaningJob
from tests.fakes.simulated_cluster import SimulatedBroker, simulated_cluster
from tests.fakes.simulation import World

FLOOR_BYTES: Final = 1_000
"""With less free space, a broker refuses writes."""
BOUND_BYTES: Final = 6_000
"""With less, it releases holds."""
PROPERTIES: Final = {
    "broker.session.timeout.ms": "2000",
    "log.cleaner.backoff.ms": "700",
    "log.dir.free.bytes.floor": str(FLOOR_BYTES),
    "log.retention.check.interval.ms": "400",
    "offsets.retention.check.interval.ms": "1000",
    "offsets.topic.num.partitions": "1",
}


@contextmanager
def holding_cluster(world: World, retention_ms: int) -> Iterator[list[SimulatedBroker]]:
    """`retention_ms` takes the place of the built-in week, for records and for offsets."""
    built_in = replace(BROKER_KEYS["log.retention.ms"], default=str(retention_ms))

    def group_config(config: Any) -> Any:
        return replace(groups.group_config(config), offsets_retention_ms=retention_ms)

    class Cleaner:
        """Cleans in the broker's own process."""

        stop = kill = AsyncMock()

        async def clean(self, job: CleaningJob) -> AsyncIterator[CleanedGroup]:
            [broker] = (one for one in brokers if one.process is asyncio.get_running_loop())
            for group in clean(broker.files, job, lambda _: None):
                await asyncio.sleep(0.01)
                yield group

    with (
        patch.dict(BROKER_KEYS, {built_in.name: built_in}),
        patch.object(lifecycle, "group_config", group_config),
        patch.object(log_cleaner, "CleanerProcess", Cleaner),
        patch.object(housekeeping, "MEMORY_CHECK_MS", 60_000),  # Idle timers take time.
        patch.multiple(
            short_disks,
            ROOM_MAX_BYTES=BOUND_BYTES - FLOOR_BYTES,
            SETTLE_S=0.5,
            UNCOMPACTED_MIN_MS=1_000,
        ),
        simulated_cluster(world, PROPERTIES) as brokers,
    ):
        for broker in brokers:
            broker.properties["log.cleaner.enable"] = "true"
        yield brokers
