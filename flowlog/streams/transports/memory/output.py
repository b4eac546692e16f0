"""Producers for the in-memory cluster of `app.test()` and the simulations."""

from __future__ import annotations

from collections.abc import Sequence

from flowlog.streams.errors import RecordTooLargeError
from flowlog.streams.ports import (
    BY_KEY,
    OUT_KEY,
    OUT_VALUE,
    CommitRefusedError,
    Committed,
    GiveUp,
    OutRow,
    Refused,
)
from flowlog.streams.state.entry import ChangelogRow

from .cluster import RECORD_BYTES_MAX, TRANSACTION_TIMEOUT_S, MemoryCluster
from .log import Transaction
from .machine import Killed, Machine
from .readers import MemoryInput


class MemoryOutput:
    """A producer that writes to the in-memory cluster at once, with or without transactions."""

    has_met_limit = False

    def __init__(
        self, cluster: MemoryCluster, machine: Machine, transactional_id: str, writer: str
    ) -> None:
        self.transactional_id = transactional_id
        self._writer = writer
        self._cluster = cluster
        self._machine = machine
        self._epoch = cluster.fence(self.transactional_id) if transactional_id else 0
        self._transaction: Transaction | None = None
        self._is_broken = False
        """Whether it has noticed that it was fenced."""

    def send(
        self, topic: str, rows: Sequence[OutRow], partition: int = BY_KEY
    ) -> Sequence[Refused]:
        transaction = self._begin()
        accepted, refused = _by_size(topic, rows, self._cluster)
        for row in accepted:
            self._cluster.write(topic, row, partition, transaction, self._writer)
        self._machine.at("sent")
        return refused

    def send_to(self, topic: str, partition: int, rows: Sequence[ChangelogRow]) -> None:
        for error, _ in self.send(topic, [(*row, None, None) for row in rows], partition):
            raise error

    def commit(self, offsets: Sequence[Committed], member: MemoryInput, give_up: GiveUp) -> bool:
        self._begin()
        self._machine.at("flushed")
        transaction = self._begin()
        if offsets and not member.group.may_commit(member.member):
            raise CommitRefusedError("the group has gone on without this member")
        group = member.group_id if offsets else ""
        if transaction is None:
            self._cluster.commit_offsets(group, offsets)
        else:
            transaction.offsets = list(offsets)
            transaction.group = group
            self._machine.at("offsets")
            self._begin()
            self._end(is_aborted=False)
        self._machine.at("committed")
        return True

    def roll_back(self) -> None:
        if self._transaction is not None and not self._machine.is_dead:
            self._is_broken = self._is_fenced
            self._end(is_aborted=True)

    def replace_failed_producer(self) -> None:
        if self._is_broken:
            self._epoch = self._cluster.fence(self.transactional_id)
            self._is_broken = False

    def end_transaction_of(self, transactional_id: str) -> None:
        self._cluster.fence(transactional_id)

    def is_expiring(self, in_s: float = 0.0) -> bool:
        expiring_s = self._cluster.clock.now_s + in_s - TRANSACTION_TIMEOUT_S / 2
        return self._transaction is not None and self._transaction.started_s < expiring_s

    def close(self) -> None:
        self.roll_back()

    @property
    def _is_fenced(self) -> bool:
        return self._cluster.producers[self.transactional_id].epoch != self._epoch

    def _begin(self) -> Transaction | None:
        """The open transaction, or a new one. Raises CommitRefusedError if it was fenced."""
        if self._machine.is_dead:
            raise Killed
        if not self.transactional_id:
            return None
        if self._transaction is None:
            self.replace_failed_producer()
        if self._is_fenced:
            self._is_broken = True
            raise CommitRefusedError("the producer was fenced")
        if self._transaction is None:
            self._transaction = Transaction(self._cluster.clock.now_s)
            self._cluster.producers[self.transactional_id].transaction = self._transaction
        return self._transaction

    def _end(self, *, is_aborted: bool) -> None:
        self._transaction = None
        if not self._is_fenced:
            producer = self._cluster.producers[self.transactional_id]
            self._cluster.end_transaction_of(producer, is_aborted=is_aborted)


class BufferedOutput:
    """A producer that writes its records only when it commits, for a worker that nobody can fence.

    So the offsets in its topics count only records: no markers, and no aborted rows.
    """

    has_met_limit = False
    transactional_id = ""
    """Without one, tasks send after each batch, so rows keep the order in which they were made."""

    def __init__(self, cluster: MemoryCluster, machine: Machine, writer: str) -> None:
        self._cluster = cluster
        self._writer = writer
        self._machine = machine
        self._waiting: list[tuple[str, int, Sequence[OutRow]]] = []

    def send(
        self, topic: str, rows: Sequence[OutRow], partition: int = BY_KEY
    ) -> Sequence[Refused]:
        accepted, refused = _by_size(topic, rows, self._cluster)
        self._waiting.append((topic, partition, accepted))
        return refused

    def send_to(self, topic: str, partition: int, rows: Sequence[ChangelogRow]) -> None:
        self._waiting.append((topic, partition, [(*row, None, None) for row in rows]))

    def commit(self, offsets: Sequence[Committed], member: MemoryInput, give_up: GiveUp) -> bool:
        self._machine.at("flushed")
        for topic, partition, rows in self._waiting:
            for row in rows:
                self._cluster.write(topic, row, partition, writer=self._writer)
        self._waiting.clear()
        if offsets and not member.group.may_commit(member.member):
            raise CommitRefusedError("the group has gone on without this member")
        self._cluster.commit_offsets(member.group_id, offsets)
        self._machine.at("committed")
        return True

    def roll_back(self) -> None:
        self._waiting.clear()

    def replace_failed_producer(self) -> None:
        """Do nothing: this producer never fails."""

    def end_transaction_of(self, transactional_id: str) -> None:
        """Do nothing: there are no other workers."""

    def is_expiring(self, in_s: float = 0.0) -> bool:
        return False

    def close(self) -> None:
        self.roll_back()


def _by_size(
    topic: str, rows: Sequence[OutRow], cluster: MemoryCluster
) -> tuple[list[OutRow], list[Refused]]:
    """The rows that the topic takes, and those that are too large."""
    accepted: list[OutRow] = []
    refused: list[Refused] = []
    bytes_max = int(cluster.settings.get(topic, {}).get("max.message.bytes", RECORD_BYTES_MAX))
    for row in rows:
        size_bytes = len(row[OUT_KEY] or b"") + len(row[OUT_VALUE] or b"")
        if size_bytes > bytes_max:
            refused.append((RecordTooLargeError(topic, size_bytes, row[OUT_KEY]), row))
        else:
            accepted.append(row)
    return accepted, refused
