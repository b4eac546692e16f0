"""Buffers a task's output and changelog records by topic, until they go to the producer."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, NamedTuple

from flowlog.streams.ports import OUT_KEY, OutRow, Refused, Sender, SignedRows
from flowlog.streams.state.entry import ChangelogRow
from flowlog.streams.topology.graph.nodes import Node

from .commit_batch_writer import CommitBatchWriter, Origin


class SentBy(NamedTuple):
    """The step that has called `ctx.send`, and the input message that it was processing."""

    step: Node
    message: Any


class PreparedSend(NamedTuple):
    """An encoded record of `ctx.send`. `partition` is None unless its topic has a partitioner."""

    topic: str
    partition: int | None
    row: OutRow


class Outputs:
    """A task's buffered output rows by topic, in the order in which they were made."""

    def __init__(self, refuse: Callable[[str, Refused], None]) -> None:
        """`refuse` is called for rows that cannot be written, with their topic."""
        self._refuse = refuse
        self.filters: list[Callable[[str, list[OutRow]], None]] = []
        """Each may replace or remove some of a topic's rows before they are sent."""
        self.commit_batches: CommitBatchWriter | None = None
        """Set if the task writes exchanges."""
        self._is_commit_next = False
        self._rows: dict[str, list[OutRow]] = {}
        self._partitions: dict[str, list[int]] = {}
        """For topics with a partitioner, the partition of each row."""
        self._pinned: dict[tuple[str, int], list[ChangelogRow]] = {}
        self._with_headers: list[tuple[str, int, Sequence[OutRow], Callable[[], None]]] = []
        self._signatures: dict[str, bytes] = {}
        self._quiet_since_s: dict[str, float] = {}

    @property
    def topics(self) -> Collection[str]:
        """The topics that steps write, or have sent records to."""
        return self._rows.keys()

    def has_rows(self, topic: str) -> bool:
        """Whether rows for this topic wait to be sent."""
        return bool(self._rows.get(topic))

    def row_count(self) -> int:
        """How many results could be sent before the commit."""
        return sum(map(len, self._rows.values())) - self.commit_batch_row_count()

    def commit_batch_row_count(self) -> int:
        """How many rows wait in exchanges."""
        exchanges = self.commit_batches.exchanges if self.commit_batches else ()
        return sum(len(self._rows.get(exchange, ())) for exchange in exchanges)

    def note_origin(self, exchanges: Iterable[str], origin: Origin) -> None:
        """Give this origin to those rows of the exchanges that have none yet."""
        assert self.commit_batches is not None, "it writes these exchanges"
        for exchange in exchanges:
            self.commit_batches.note_origin(exchange, len(self._rows.get(exchange, ())), origin)

    def end_commit_batch(self) -> None:
        """Let the next `drain` send the rows of the exchanges too. A commit must follow it."""
        self._is_commit_next = True

    def append_to(self, topic: str) -> Callable[[OutRow], Any]:
        """The function that adds a row for the topic; stays valid."""
        return self._rows.setdefault(topic, []).append

    def extend_to(self, topic: str) -> Callable[[Sequence[OutRow]], None]:
        """Like `append_to`, for many rows."""
        return self._rows.setdefault(topic, []).extend

    def append_at(self, topic: str, partition: int, row: OutRow) -> None:
        """Add a row for a topic with a partitioner."""
        self._rows.setdefault(topic, []).append(row)
        self._partitions.setdefault(topic, []).append(partition)

    def remove(self, topic: str, row: OutRow) -> None:
        """Remove a row that was added since the last `drain`."""
        rows = self._rows[topic]
        index = next(index for index in reversed(range(len(rows))) if rows[index] is row)
        del rows[index]
        if topic in self._partitions:
            del self._partitions[topic][index]

    def add_to(self, topic: str, partition: int, rows: Sequence[ChangelogRow]) -> None:
        """Rows for one partition, after those that are there already."""
        if rows:
            self._pinned.setdefault((topic, partition), []).extend(rows)

    def add_with_headers(
        self, topic: str, partition: int, rows: Sequence[OutRow], on_refused: Callable[[], None]
    ) -> None:
        """Rows for one partition, after all those of `add_to`. Only the last one is essential."""
        self._with_headers.append((topic, partition, rows, on_refused))

    def add_header(self, topic: str, header: tuple[str, bytes], end: int | None = None) -> None:
        """Append a header to those of a topic's rows that wait to be sent, up to the index `end`."""
        rows = self._rows.get(topic, [])
        only = [header]
        rows[:end] = [
            (key, value, time_ms, [*headers, header] if headers else only, message)
            for key, value, time_ms, headers, message in rows[:end]
        ]

    def sign(self, topic: str, signature: bytes) -> None:
        """Append this signature to every value written to a repartition topic."""
        self._signatures[topic] = signature

    def quiet_s(self, topic: str, now_s: float) -> float:
        """For how long no keyed row went to the topic, counted from the first call after one."""
        is_gather_topic = self.commit_batches is not None and topic == self.commit_batches.topic
        if self.commit_batch_row_count() if is_gather_topic else self._rows.get(topic):
            return 0.0
        return now_s - self._quiet_since_s.setdefault(topic, now_s)

    def last_row(self, topic: str) -> OutRow | None:
        """The last of a topic's rows that wait to be sent."""
        return rows[-1] if (rows := self._rows.get(topic)) else None

    def drain(self, sender: Sender) -> None:
        """Pass all buffered rows to the sender."""
        refused = (
            self._send_commit_batch(sender, self.commit_batches) if self.commit_batches else []
        )
        exchanges = self.commit_batches.exchanges if self.commit_batches else ()
        for topic, rows in self._rows.items():
            if rows and topic not in exchanges:
                refused += [(topic, refusal) for refusal in self._send(sender, topic, rows)]
                rows.clear()
                self._quiet_since_s.pop(topic, None)
        for (topic, partition), changes in self._pinned.items():
            sender.send_to(topic, partition, changes)
        self._pinned.clear()
        for topic, partition, last_rows, on_refused in self._with_headers:
            for error, row in sender.send(topic, last_rows, partition):
                if row[OUT_KEY] == last_rows[-1][OUT_KEY]:
                    raise error
                on_refused()
        self._with_headers.clear()
        for topic, refusal in refused:
            self._refuse(topic, refusal)
        if refused:
            self.drain(sender)  # the dead letters

    def _filter(self, topic: str, rows: list[OutRow]) -> None:
        for change in self.filters:
            change(topic, rows)

    def _send_commit_batch(
        self, sender: Sender, commit_batches: CommitBatchWriter
    ) -> list[tuple[str, Refused]]:
        is_due = self._is_commit_next or not commit_batches.has_transactions
        self._is_commit_next = False
        by_exchange = {
            name: rows for name in commit_batches.exchanges if (rows := self._rows.get(name))
        }
        if not (is_due and (by_exchange or commit_batches.offsets)):
            return []
        for exchange, rows in by_exchange.items():
            self._filter(exchange, rows)
        refused = list(commit_batches.send(sender, by_exchange))
        for rows in by_exchange.values():
            rows.clear()
            self._quiet_since_s.pop(commit_batches.topic, None)
        return refused

    def _send(self, sender: Sender, topic: str, rows: list[OutRow]) -> Sequence[Refused]:
        if topic not in self._partitions:
            self._filter(topic, rows)
            signature = self._signatures.get(topic)
            return sender.send(topic, rows if signature is None else SignedRows(rows, signature))
        groups: dict[int, list[OutRow]] = {}
        for partition, row in zip(self._partitions.pop(topic), rows, strict=True):
            groups.setdefault(partition, []).append(row)
        for group in groups.values():
            self._filter(topic, group)
        return [
            refusal
            for partition, group in groups.items()
            for refusal in sender.send(topic, group, partition)
        ]
