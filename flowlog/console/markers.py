"""Web console: counts transaction markers, to leave them out of the rates of topics and groups.

The console polls the cluster's offsets. Each poll is a *sample*, and a rate comes from the
offsets between two samples. This works on any Kafka cluster.

The leader tells whether a partition has transactional producers. Only then are its batches fetched,
within a budget, and only their headers are looked at.

Markers distort a rate most where transactions are small, and those ranges are the cheapest to
fetch. An offset that is not checked counts as a record, so the rate is then an upper bound.
Producers' sequence numbers would not do: since KIP-890, they begin again with each transaction.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from kio.schema.errors import ErrorCode

from flowlog.client.cluster import Cluster
from flowlog.client.direct.rows import grouped
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.client.transactions import producers_request
from flowlog.errors import FlowlogError
from flowlog.records.batch import CorruptBatchError, RecordBatchView, iter_batches
from flowlog.wire import messages

PARTITIONS_MAX: Final = 1000
"""Of one sample's partitions that have advanced, so many are looked at."""
OFFSETS_MAX: Final = 10_000
"""A longer range is not fetched, because the budget would hardly reach its end."""
PRODUCERS_MAX: Final = 100
"""A partition with more producers is fetched from then on, because their list has no limit."""
ROUNDS: Final = 4
ROUND_BYTES: Final = 256 << 10
"""Over all brokers. A broker exceeds its share if its first batch is larger."""
PARTITION_BYTES_MIN: Final = 8 << 10
DENIED_PAUSE_S: Final = 3600.0
"""After a denial, when to ask again. Each denial is a line in the audit log."""


class Advance(NamedTuple):
    """The offsets that were written or read between two samples. `end` is exclusive."""

    partition: Partition
    start: int
    end: int


@dataclass(slots=True)
class MarkerTally:
    """How many markers an advance has before the offset `checked_to`."""

    advance: Advance
    checked_to: int
    markers: int = 0

    @property
    def is_exact(self) -> bool:
        return self.checked_to >= self.advance.end

    @property
    def records(self) -> int:
        """Each offset that is not checked counts as a record."""
        return self.advance.end - self.advance.start - self.markers

    def take(self, fetched_from: int, batches: Sequence[RecordBatchView]) -> None:
        """Go on through these batches, unless that would skip offsets."""
        if batches and fetched_from <= self.checked_to:
            left = range(self.checked_to, self.advance.end)
            self.markers += sum(batch.is_control and batch.base_offset in left for batch in batches)
            self.checked_to = max(self.checked_to, batches[-1].next_offset)


class MarkerCounter:
    """A counter of the transaction markers in offset ranges.

    One counter serves successive samples. It is not thread-safe.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._wire = cluster.wire
        self._leaders: Mapping[Partition, int] = {}
        self._watched_from: dict[Partition, int] = {}
        """Earlier offsets may have markers of producers that the broker has forgotten."""
        self._must_fetch: set[Partition] = set()
        self._denied_until_s: dict[str, float] = {}

    def watch(self, ends: Mapping[Partition, int], leaders: Mapping[Partition, int]) -> None:
        """Note the partitions of a new sample, and forget all others."""
        self._leaders = {part: leaders[part] for part in ends}
        self._watched_from = {
            p: min(end, self._watched_from.get(p, end)) for p, end in ends.items()
        }
        self._must_fetch &= ends.keys()
        now_s = time.monotonic()
        self._denied_until_s = {t: due for t, due in self._denied_until_s.items() if due > now_s}

    def count(self, advances: Iterable[Advance]) -> dict[Advance, MarkerTally]:
        """Tally the markers of each advance.

        Earlier advances get the budget first. A failure only leaves tallies that are not exact.
        """
        tallies = {advance: MarkerTally(advance, advance.start) for advance in advances}
        askable = grouped(
            (a.partition, t) for a, t in tallies.items() if self._may_ask(a.partition)
        )
        chosen = dict(list(askable.items())[:PARTITIONS_MAX])
        if self._wire.is_direct:
            with suppress(FlowlogError):
                self._settle_without_transactions(chosen)
                self._fetch_rest(chosen)
        return tallies

    def _may_ask(self, part: Partition) -> bool:
        return part in self._leaders and part.topic not in self._denied_until_s

    def _settle_without_transactions(self, tallies: Mapping[Partition, list[MarkerTally]]) -> None:
        def request(led: list[Partition]) -> Any:
            return producers_request((part.topic, part.number) for part in led)

        responses = self._ask([p for p in tallies if p not in self._must_fetch], request, (0, 0))
        for part, row in self._rows((t.name, t) for response in responses for t in response.topics):
            producers = row.active_producers
            if len(producers) > PRODUCERS_MAX or any(map(_is_transactional, producers)):
                self._must_fetch.add(part)
                continue
            for tally in tallies[part]:
                if tally.advance.start >= self._watched_from[part]:
                    tally.checked_to = tally.advance.end

    def _fetch_rest(self, tallies: dict[Partition, list[MarkerTally]]) -> None:
        """A request has one offset for each partition, so groups that are behind take more rounds."""
        left_bytes = ROUNDS * ROUND_BYTES
        for _ in range(ROUNDS):
            offsets: dict[Partition, int] = {}
            for part in filter(self._may_ask, tallies):
                for tally in tallies[part]:
                    if 0 < tally.advance.end - tally.checked_to <= OFFSETS_MAX:
                        offsets.setdefault(part, tally.checked_to)
            if not offsets or left_bytes <= 0:
                return
            fetched = self._fetch(offsets)
            tallies = {part: tallies[part] for part in fetched}  # A failure is not tried again.
            for part, data in fetched.items():
                left_bytes -= len(data)
                with suppress(CorruptBatchError):
                    batches = list(iter_batches(data))
                    for tally in tallies[part]:
                        tally.take(offsets[part], batches)

    def _fetch(self, offsets: Mapping[Partition, int]) -> dict[Partition, bytes]:
        m = messages.fetch.request
        share = ROUND_BYTES // len(offsets)

        def row(part: Partition) -> Any:
            size = max(share, PARTITION_BYTES_MIN)
            return m.FetchPartition(
                partition=part.number, fetch_offset=offsets[part], partition_max_bytes=size
            )

        def request(led: list[Partition]) -> Any:
            rows = grouped((part.topic, row(part)) for part in led)
            topics = [m.FetchTopic(topic=name, partitions=own) for name, own in rows.items()]
            return m.FetchRequest(
                max_wait_ms=0, min_bytes=0, max_bytes=share * len(led), topics=topics
            )

        responses = self._ask(offsets, request, (4, 12))  # Later versions need topic ids.
        found = self._rows((t.topic, t) for response in responses for t in response.responses)
        return {part: answer.records or b"" for part, answer in found}

    def _ask(
        self,
        parts: Iterable[Partition],
        request_for: Callable[[list[Partition]], Any],
        versions: tuple[int, int],
    ) -> list[Any]:
        """The responses of the leaders that answer at the first attempt."""
        led = grouped((self._leaders[part], part) for part in parts)
        requests = {leader: request_for(own) for leader, own in led.items()}
        found = self._wire.call_each(requests, versions) if requests else {}
        return [outcome for outcome in found.values() if not isinstance(outcome, ClientError)]

    def _rows(self, topics: Iterable[tuple[str, Any]]) -> Iterator[tuple[Partition, Any]]:
        """The partitions' rows that have no error. Denials are noted."""
        for name, topic in topics:
            for row in topic.partitions:
                if row.error_code == ErrorCode.topic_authorization_failed:
                    self._denied_until_s[name] = time.monotonic() + DENIED_PAUSE_S
                elif not row.error_code:
                    yield Partition(name, row.partition_index), row


def _is_transactional(producer: Any) -> bool:
    """The coordinator's epoch is -1 until the producer's first marker."""
    return bool(producer.coordinator_epoch >= 0 or producer.current_txn_start_offset >= 0)
