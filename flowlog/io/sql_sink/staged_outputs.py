"""SQL sink: holds a run's writes to one database in one transaction, with a savepoint for each batch.

A database's staged outputs share the transaction, because each would otherwise wait for locks that
another keeps until the run's end.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final

import sqlalchemy as sa

from flowlog.io.databases.urls import DatabaseUrl
from flowlog.streams.connectors.clearing import Losses, StagedOutputLostError
from flowlog.streams.connectors.protocols import BadRowError, ConnectorError, SinkRun

from .connecting import connected, translated
from .dialect import Dialect, Target
from .replacement import Replacement
from .writer import SqlWriter

_SAVEPOINT: Final = "SAVEPOINT flowlog_step"


@contextmanager
def open_staged_output(
    url: DatabaseUrl,
    target: Target,
    dialect: Dialect,
    run: SinkRun,
    replaced_ids: Collection[str] | None,
    shared: dict[Any, Any],
) -> Iterator[StagedSqlOutput]:
    """Add a sink to the staged output of its database; see `ClearableSink.stage_output`."""
    key = "sql", dialect.identity(url)
    transaction = shared.setdefault(key, _Transaction(url, dialect))
    replacement = transaction.add_sink(target, dialect, run, replaced_ids)
    try:
        yield StagedSqlOutput(url, target, dialect, transaction, replacement)
    finally:
        shared.pop(key, None)
        transaction.close()


@dataclass(frozen=True, slots=True)
class StagedSqlOutput:
    """One sink's `AskingStagedOutput`: its writes, hidden in an open transaction until it is published.

    Publishing it also publishes the other staged outputs of its database.
    """

    url: DatabaseUrl
    target: Target
    dialect: Dialect
    transaction: _Transaction
    replacement: Replacement

    @contextmanager
    def open(self, run: SinkRun) -> Iterator[SqlWriter]:
        connection = self.transaction.begin()
        step = self.transaction.step
        stale = self.replacement.stale
        writer = SqlWriter(self.url, self.target, self.dialect, connection, run, step, stale)
        writer.prepare()
        yield writer

    def ask_with(self, confirm: Callable[[Losses], None]) -> None:
        self.replacement.confirm = confirm

    def finish(self) -> Losses:
        self.transaction.finish()
        return self.replacement.losses()

    def publish(self) -> None:
        self.transaction.commit()


class _Transaction:
    """The transaction of one database's staged outputs, for several threads. It begins with the first writer."""

    def __init__(self, url: DatabaseUrl, dialect: Dialect) -> None:
        self._sinks: list[tuple[Target, Dialect, SinkRun]] = []
        self._tables: dict[str, Replacement] = {}
        """By each table's quoted name, its replacement, whether or not a sink asks for it."""
        self._first_steps: list[Callable[[sa.Connection], None]] = []
        """What the replacements still have to do before all writes, as sinks may share a table."""
        self._url = url
        self._dialect = dialect
        self._lock = threading.RLock()
        self._stack = ExitStack()
        self._connection: sa.Connection | None = None
        self._end = ""
        """Why it takes no more steps."""
        self._is_finished = self._is_committed = False

    def add_sink(
        self, target: Target, dialect: Dialect, run: SinkRun, replaced_ids: Collection[str] | None
    ) -> Replacement:
        """Add a sink, before the transaction begins."""
        self._sinks.append((target, dialect, run))
        replacement = self._tables.setdefault(target.quoted, Replacement(target, dialect))
        replacement.add_sink(target, dialect, replaced_ids)
        return replacement

    @property
    def _replacements(self) -> list[Replacement]:
        return [table for table in self._tables.values() if table.replaced_ids is not None]

    def begin(self) -> sa.Connection:
        """Begin the transaction unless it is open. Call it again after an error."""
        with self._lock, translated(self._url, self._dialect):
            self._check_open()
            if self._connection is None:
                for target, dialect, run in self._sinks:
                    self._prepare_tables(target, dialect, run)
                for _, dialect, _ in self._sinks:
                    dialect.staged_targets = [table.target for table in self._tables.values()]
                # PostgreSQL alters no table for which a deferred check is waiting.
                self._first_steps = [replacement.alter for replacement in self._replacements]
                self._first_steps += [replacement.begin for replacement in self._replacements]
                with ExitStack() as stack:
                    connection = stack.enter_context(connected(self._url, self._dialect))
                    connection.begin()
                    self._dialect.begin_staging(connection)
                    self._stack = stack.pop_all()
                    self._connection = connection
            while self._first_steps:
                with self.step():
                    self._first_steps[0](self._connection)
                del self._first_steps[0]
            return self._connection

    def _prepare_tables(self, target: Target, dialect: Dialect, run: SinkRun) -> None:
        """Make the changes that other apps would wait for, and those that would commit the staged output."""
        if not dialect.has_row_locks:
            return
        with connected(self._url, dialect) as connection:
            writer = SqlWriter(self._url, target, dialect, connection, run)
            writer.create_own_tables()
            if dialect.rolls_back_ddl:
                return
            if (replacement := self._tables[target.quoted]) in self._replacements:
                with connection.begin():
                    replacement.alter(connection)
            writer.prepare()

    @contextmanager
    def step(self) -> Iterator[None]:
        """A savepoint, which a staged output's writer uses in place of a transaction."""
        with self._lock:
            self._check_open()
            assert self._connection is not None
            self._run_or_lose(_SAVEPOINT)
            try:
                yield
                self._dialect.end_staging_step(self._connection)
            except BaseException as error:
                self._end_step(is_rolled_back=True)
                self._run_or_lose(f"ROLLBACK TO {_SAVEPOINT}", f"RELEASE {_SAVEPOINT}", cause=error)
                raise
            self._end_step(is_rolled_back=False)
            self._run_or_lose(f"RELEASE {_SAVEPOINT}")

    def _end_step(self, *, is_rolled_back: bool) -> None:
        for replacement in self._replacements:
            if replacement.stale is not None:
                replacement.stale.end_step(is_rolled_back=is_rolled_back)

    def finish(self) -> None:
        """Delete the stale rows, and check what has waited for all rows. Only the commit is left."""
        with self._lock:
            if self._is_finished:
                return
            with self._losing_connection():
                connection = self.begin()
                self._end_replacements(connection)
                with translated(self._url, self._dialect), self.step():
                    self._dialect.check_staged_output(connection)
            self._is_finished = True

    def commit(self) -> None:
        with self._lock:
            if self._is_committed:
                return
            try:
                self.finish()
                for replacement in self._replacements:
                    if losses := replacement.losses():
                        replacement.confirm(losses)
                with self._losing_connection(), translated(self._url, self._dialect):
                    self._dialect.commit_staged_output(self.begin())
                self._is_committed = True
            finally:
                self.close()

    @contextmanager
    def _losing_connection(self) -> Iterator[None]:
        """A block in which a broken connection loses the staged output, because no sink would try again."""
        try:
            yield
        except ConnectionError as error:
            self._end = str(error)
            raise StagedOutputLostError(self._end) from None

    def _children_first(self, connection: sa.Connection) -> list[Replacement]:
        """The replacements, each after those whose tables refer to its rows, as far as that goes."""
        with translated(self._url, self._dialect):
            left = {table: table.referring_tables(connection) for table in self._replacements}
        ordered = []
        while left:
            names = {table.target.name for table in left}
            ordered.append(min(left, key=lambda table: len(names.intersection(left[table]))))
            del left[ordered[-1]]
        return ordered

    def _end_replacements(self, connection: sa.Connection) -> None:
        """Delete the stale rows of all tables.

        A table whose stale rows are still referred to gets another try after the other tables.
        """
        left = self._children_first(connection)
        while left:
            refused: dict[Replacement, BadRowError] = {}
            for replacement in left:
                try:
                    with translated(self._url, self._dialect, has_rows=True), self.step():
                        replacement.end(connection)
                except BadRowError as error:
                    refused[replacement] = error
            if len(refused) == len(left):
                raise ConnectorError(
                    f"table {left[0].target.quoted} has rows that are no longer among the results,"
                    f" and cannot be deleted: {refused[left[0]]}",
                    hint="delete these rows yourself, or what refers to them, and run this again",
                )
            left = list(refused)

    def close(self) -> None:
        """Roll back what is not committed. A server does that by itself if the connection is lost."""
        self._end = self._end or f"{self._url}: the run's transaction has ended"
        with self._lock, suppress(sa.exc.SQLAlchemyError):
            self._stack.close()

    def _check_open(self) -> None:
        if self._end:
            raise StagedOutputLostError(self._end)

    def _run_or_lose(self, *statements: str, cause: BaseException | None = None) -> None:
        """Run statements on the savepoint, and raise StagedOutputLostError if they fail.

        A savepoint ends with its transaction, so they notice whenever that has ended.
        """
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
            raise StagedOutputLostError(self._end) from None
