"""`WatermarkReader`: records high watermarks and last stable offsets, which must never go back."""

from __future__ import annotations

import itertools
from contextlib import suppress
from typing import Final

from flowlog.wire import messages
from tests.conformance.connection import ClosedError
from tests.e2e.kill.history import History, Watermark
from tests.e2e.kill.load import PARTITION_COUNT, TOPIC
from tests.e2e.routing import Leader, Router

LIST_OFFSETS, LIST_OFFSETS_VERSION, LATEST = 2, 7, -1
WATCHED: Final = ((TOPIC, 0), ("transactions-v2", 1))
"""Topics and isolation levels."""


class WatermarkReader:
    def __init__(self, bootstrap: str, history: History) -> None:
        self._history = history
        self._router = Router(bootstrap, timeout_s=1.0)

    def step(self) -> None:
        for (topic, isolation_level), index in itertools.product(WATCHED, range(PARTITION_COUNT)):
            with suppress(ClosedError):
                self._read(topic, index, isolation_level)

    def finish(self) -> None:
        self._router.close()

    def _read(self, topic: str, index: int, isolation_level: int) -> None:
        m = messages.list_offsets
        rows = (m.ListOffsetsPartition(partition_index=index, timestamp=LATEST),)
        request = m.ListOffsetsRequest(
            replica_id=-1,
            isolation_level=isolation_level,
            topics=(m.ListOffsetsTopic(name=topic, partitions=rows),),
        )
        response = self._router.call(
            Leader(topic, index), LIST_OFFSETS, LIST_OFFSETS_VERSION, request
        )
        row = response.topics[0].partitions[0]
        if row.error_code:
            self._router.refresh()
            return
        self._history.watermarks.append(Watermark(f"{topic}-{index}", row.leader_epoch, row.offset))
        self._history.counts["watermark reads"] += 1
