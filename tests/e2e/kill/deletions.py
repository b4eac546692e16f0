"""`Deleter`: deletes records as part of the load. A deletion that succeeded must never be undone."""

from __future__ import annotations

import itertools
from contextlib import suppress
from typing import Final

from flowlog.wire import messages
from tests.conformance.connection import ClosedError
from tests.e2e.kill.history import History, LogStart
from tests.e2e.kill.load import PARTITION_COUNT, create_topic
from tests.e2e.kill.scene import PRODUCE, PRODUCE_VERSION, produce_request
from tests.e2e.routing import Leader, Router

TOPIC: Final = "trimmed"
DELETE_RECORDS, DELETE_RECORDS_VERSION = 21, 2
TIMEOUT_S: Final = 1.0


class Deleter:
    """Writes a record and deletes all before it. Only the true leader can acknowledge the write."""

    def __init__(self, bootstrap: str, history: History) -> None:
        self._history = history
        self._router = Router(bootstrap, 2 * TIMEOUT_S)
        self._partitions = itertools.cycle(range(PARTITION_COUNT))
        create_topic(bootstrap, TOPIC)

    def step(self) -> None:
        partition = next(self._partitions)
        request = produce_request(partition, topic=TOPIC, timeout_s=TIMEOUT_S)
        with suppress(ClosedError):
            response = self._router.call(
                Leader(TOPIC, partition), PRODUCE, PRODUCE_VERSION, request
            )
            row = response.responses[0].partition_responses[0]
            if row.error_code:
                self._router.refresh()
                return
            start = LogStart(partition, row.log_start_offset, is_deletion=False)
            self._history.log_starts.append(start)
            self._delete_before(partition, row.base_offset)

    def finish(self) -> None:
        self._router.close()

    def _delete_before(self, partition: int, offset: int) -> None:
        m = messages.delete_records
        rows = (m.DeleteRecordsPartition(partition_index=partition, offset=offset),)
        request = m.DeleteRecordsRequest(
            topics=(m.DeleteRecordsTopic(name=TOPIC, partitions=rows),),
            timeout_ms=int(TIMEOUT_S * 1000),
        )
        response = self._router.call(
            Leader(TOPIC, partition), DELETE_RECORDS, DELETE_RECORDS_VERSION, request
        )
        row = response.topics[0].partitions[0]
        if not row.error_code:
            start = LogStart(partition, row.low_watermark, is_deletion=True)
            self._history.log_starts.append(start)
            self._history.counts["deletions"] += 1
