"""A run's drafts of the tables of one database: one open transaction, in which each batch is a savepoint.

The drafts share it, because each would otherwise wait for locks that another keeps until the run's end.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

import sqlalchemy as sa

from flowlog.io.databases.urls import DatabaseUrl
from flowlog.streams.connectors.clearing import DraftLostError
from flowlog.streams.connectors.protocols import SinkRun

from .connecting import connected, translated
from .dialect import Dialect, Target
from .inspecting import SqlInspection
from .own_tables import exists
from .target_rows import table_of
from .writer import SqlWriter

_SAVEPOINT: Final = "SAVEPOINT flowlog_step"


@contextmanager
def open_draft(
    inspection: SqlInspection,
    run: SinkRun,
    replaced_ids: Collection[str] | None,
    shared: dict[Any, Any],
) -> Iterator[SqlDraft]:
    """See `ClearableSink.draft`."""
    url, dialect = inspection.url, inspection.dialect
    if dialect.has_row_locks:
        _create_tables(inspection, run, replaced_ids)
    dialect.is_draft = True
    key = "sql", dialect.identity(url)
    transaction = shared.setdefault(key, _Transaction(url, dialect))
    if replaced_ids is not None:
        clear = partial(inspection.clear_in, own_ids=replaced_ids, may_drop=dialect.rolls_back_ddl)
        transaction.clearings.append(clear)
    try:
        yield SqlDraft(url, inspection.target, dialect, transaction, run.counts_rows)
    finally:
        shared.pop(key, None)
        transaction.close()


def _create_tables(
    inspection: SqlInspection, run: SinkRun, replaced_ids: Collection[str] | None
) -> None:
    """Those that other apps would wait for, and those whose creation would commit the draft."""
    url, target, dialect = inspection.url, inspection.target, inspection.dialect
    with connected(url, dialect) as connection:
        writer = SqlWriter(url, target, dialect, connection, run)
        writer.create_own_tables()
        if dialect.rolls_back_ddl:
            return
        with translated(url, dialect), connection.begin():
            if replaced_ids is not None and not exists(connection, table_of(target)):
                inspection.clear_in(connection, replaced_ids, may_drop=False)
        writer.prepare()


@dataclass(frozen=True, slots=True)
class SqlDraft:
    """A `Draft`. Publishing it also publishes the other drafts of its database."""

    url: DatabaseUrl
    target: Target
    dialect: Dialect
    transaction: _Transaction
    counts_rows: bool

    @contextmanager
    def open(self, run: SinkRun) -> Iterator[SqlWriter]:
        run = replace(run, counts_rows=run.counts_rows or self.counts_rows)
        connection, step = self.transaction.begin(), self.transaction.step
        writer = SqlWriter(self.url, self.target, self.dialect, connection, run, step)
        writer.prepare()
        yield writer

    def publish(self) -> None:
        self.transaction.commit()


class _Transaction:
    """For several threads. It begins with the first writer, when all drafts have created their tables."""

    def __init__(self, url: DatabaseUrl, dialect: Dialect) -> None:
        self.clearings: list[Callable[[sa.Connection], None]] = []
        """Those that are still to do. They come before all writes, as sinks may share a table."""
        self._url, self._dialect = url, dialect
        self._lock = threading.RLock()
        self._stack = ExitStack()
        self._connection: sa.Connection | None = None
        self._end = ""
        """Why it takes no more steps."""
        self._is_committed = False

    def begin(self) -> sa.Connection:
        """Call it again after an error."""
        with self._lock, translated(self._url, self._dialect):
            self._check_open()
            if self._connection is None:
                with ExitStack() as stack:
                    connection = stack.enter_context(connected(self._url, self._dialect))
                    connection.begin()
                    self._dialect.begin_draft(connection)
                    self._connection, self._stack = connection, stack.pop_all()
            while self.clearings:
                with self.step():
                    self.clearings[0](self._connection)
                del self.clearings[0]
            return self._connection

    @contextmanager
    def step(self) -> Iterator[None]:
        """What is a transaction for a writer without a draft."""
        with self._lock:
            self._check_open()
            assert self._connection is not None
            self._run_or_lose(_SAVEPOINT)
            try:
                yield
                self._dialect.end_draft_step(self._connection)
            except BaseException as error:
                self._run_or_lose(f"ROLLBACK TO {_SAVEPOINT}", f"RELEASE {_SAVEPOINT}", cause=error)
                raise
            self._run_or_lose(f"RELEASE {_SAVEPOINT}")

    def commit(self) -> None:
        with self._lock:
            if self._is_committed:
                return
            try:
                connection = self.begin()
                with translated(self._url, self._dialect):
                    connection.commit()
                self._is_committed = True
            except ConnectionError as error:
                self._end = str(error)
                raise DraftLostError(self._end) from None
            finally:
                self.close()

    def close(self) -> None:
        """Roll back what is not committed. A server does that by itself if the connection is lost."""
        self._end = self._end or f"{self._url}: the run's transaction has ended"
        with self._lock, suppress(sa.exc.SQLAlchemyError):
            self._stack.close()

    def _check_open(self) -> None:
        if self._end:
            raise DraftLostError(self._end)

    def _run_or_lose(self, *statements: str, cause: BaseException | None = None) -> None:
        """A savepoint goes with its transaction, so these statements notice every end of that."""
        assert self._connection is not None
        try:
            for statement in statements:
                self._connection.exec_driver_sql(statement)
        except BaseException as error:
            reason = cause or error
            text = self._url.text_of(getattr(reason, "orig", None) or reason)
            self._end = f"{self._url} has rolled back the run's transaction: {text}"
            self.close()
            if not (isinstance(error, Exception) and isinstance(reason, Exception)):
                raise reason from None
            raise DraftLostError(self._end) from None
