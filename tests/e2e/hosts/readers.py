"""Readers that note when results become readable. No fault may hold them up.

A Kafka consumer would itself wait a minute for a silent broker. So each broker has a reader of its own,
which asks it for all partitions, and gets those that it leads.
"""

from __future__ import annotations

import time
from collections import Counter
from typing import Any, Final

import psycopg

from flowlog.records.committed import read_committed
from flowlog.records.record import iter_records
from flowlog.wire import messages
from tests.conformance.connection import ClosedError, RawConnection
from tests.e2e.hosts.app import PARTITIONS, SINK_TABLE, TOPICS
from tests.e2e.hosts.checker import Row, row_of
from tests.e2e.hosts.pauses import Arrivals

FETCH, FETCH_VERSION, READ_COMMITTED = 1, 10, 1
"""From version 11 on, followers answer too."""
TIMEOUT_S: Final = 2.0
MAX_BYTES: Final = 2**20
KINDS: Final = {topic: kind for kind, topic in TOPICS.items()}

Offsets = Counter[tuple[str, int]]
"""Where each partition is read next. The readers of all brokers share them."""


def read_broker(connection: RawConnection, offsets: Offsets, arrivals: Arrivals) -> None:
    asked = offsets.copy()
    try:
        response = connection.call(FETCH, FETCH_VERSION, _fetch_request(asked))
    except ClosedError:
        return
    for topic in response.responses:
        for part in filter(lambda part: part.records, topic.partitions):
            place = topic.topic, part.partition_index
            aborted = [(t.producer_id, t.first_offset) for t in part.aborted_transactions or ()]
            found = read_committed(part.records, asked[place], aborted)
            for batch in found.batches:
                for record in iter_records(batch, max_decompressed_bytes=MAX_BYTES):
                    arrivals.note(KINDS[topic.topic], row_of(record.value), time.monotonic())
            offsets[place] = found.next_offset


def _fetch_request(offsets: Offsets) -> Any:
    m = messages.fetch

    def wanted(topic: str, index: int) -> Any:
        offset = offsets[topic, index]
        return m.FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=MAX_BYTES)

    topics = tuple(
        m.FetchTopic(topic=topic, partitions=tuple(wanted(topic, n) for n in range(PARTITIONS)))
        for topic in KINDS
    )
    return m.FetchRequest(
        max_wait_ms=0,
        min_bytes=0,
        isolation_level=READ_COMMITTED,
        topics=topics,
        forgotten_topics_data=(),
    )


def read_sink(database: psycopg.Connection[Any], arrivals: Arrivals) -> None:
    for row in sink_rows(database):
        arrivals.note("sink", row, time.monotonic())


def sink_rows(database: psycopg.Connection[Any]) -> list[Row]:
    query = f"SELECT name, number, value FROM {SINK_TABLE} ORDER BY number"
    try:
        return [Row(*row) for row in database.execute(query)]
    except psycopg.errors.UndefinedTable:  # The sink creates it.
        return []
