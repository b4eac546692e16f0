"""SQL sink: stores the records that a unique index refuses for now, so that they can be retried.

They wait in the table `flowlog_postponed` until another row gives up the value; see
`PostponingWriter`.

Each row repeats its partition's offset. If the two differ, a worker that did not know of the row has
written since, perhaps a later change of the same key. Such a row is stale, and is never written.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import Final, NamedTuple

import sqlalchemy as sa

from flowlog.streams.connectors.protocols import SinkBatch

from .dialect import Dialect, Row, Target
from .own_tables import exists, postponed_table, with_digests

log: Final = logging.getLogger("flowlog.io")


class PostponedEntry(NamedTuple):
    """A row of `flowlog_postponed`: a record that waits for a unique value to become free."""

    digest: str
    partition: int
    next_offset: int
    record: bytes


class StoredPostponed:
    """One sink's rows in `flowlog_postponed`, with the methods that read and change them.

    Its methods run within the connection's transaction.
    """

    def __init__(
        self, connection: sa.Connection, dialect: Dialect, target: Target, sink_id: str
    ) -> None:
        self.table = table = postponed_table(target.schema)
        self._connection = connection
        self._dialect = dialect
        self._execute = connection.execute
        self._owner = {"sink": sink_id, "table_name": target.name}
        self._is_own = (table.c.sink == sink_id) & (table.c.table_name == target.name)
        self._clear_at: dict[int, int] = {}
        """By partition, an offset at which it has no postponed rows. That saves a query a batch."""

    def prepare(self) -> None:
        """Create the table, and try the user's rights."""
        table = self.table
        if not exists(self._connection, table):
            self._dialect.begin_creating(self._connection)
            table.create(self._connection, checkfirst=True)
            log.info("created table %s", table.fullname)
        probe = self.digest(())  # Its own, because a staged output keeps the row's lock.
        self._execute(table.insert().values((probe, "", "", 0, 0, b"")))
        self._execute(table.update().where(table.c.digest == probe).values(next_offset=1))
        self.delete([probe])

    def add(self, batch: SinkBatch, records: Mapping[str, bytes]) -> None:
        """Postpone records, which are given by the digests of their keys."""
        self._clear_at.pop(batch.partition, None)
        shared = {**self._owner, "partition": batch.partition, "next_offset": batch.next_offset}
        if rows := [
            {**shared, "digest": digest, "record": record} for digest, record in records.items()
        ]:
            self._execute(self.table.insert(), rows)

    def supersede(self, batch: SinkBatch, keys: Iterable[Row]) -> None:
        """Discard the rows whose keys the batch changes. That waits for a retry by another worker."""
        columns = self.table.c
        if self._clear_at.pop(batch.partition, -1) == batch.stored_offset or not self._has_rows():
            self._clear_at[batch.partition] = batch.next_offset
            return
        self.delete(list({entry.digest for entry in self._lock()} & set(map(self.digest, keys))))
        update = self.table.update().where(
            self._is_own,
            columns.partition == batch.partition,
            columns.next_offset == batch.stored_offset,
        )
        self._execute(update.values(next_offset=batch.next_offset))

    def lock_all(self) -> list[PostponedEntry]:
        return self._lock() if self._has_rows() else []

    def delete(self, digests: list[str]) -> None:
        for condition in with_digests(self.table, digests):
            self._execute(self.table.delete().where(condition))

    def digest(self, key: Row) -> str:
        return sha256(ascii([*self._owner.values(), *map(str, key)]).encode()).hexdigest()[:32]

    def _lock(self) -> list[PostponedEntry]:
        """Lock and return the sink's rows. All workers lock in one order."""
        query = sa.select(*(self.table.c[name] for name in PostponedEntry._fields))
        query = query.where(self._is_own).order_by(self.table.c.digest).with_for_update()
        return [PostponedEntry(*row) for row in self._execute(query)]

    def _has_rows(self) -> bool:
        """Whether the sink has postponed rows. The table may belong to another user."""
        query = sa.select(self.table.c.digest).where(self._is_own).limit(1)
        with self._dialect.unless_denied(self._connection):
            return exists(self._connection, self.table) and bool(self._execute(query).first())
        return False
