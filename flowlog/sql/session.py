"""Runs SQL statements on Kafka topics and on the tables of apps, with DuckDB.

`Session` holds DuckDB's connection; a `Query` is one statement with its sources. A topic's columns
may come from a *sample* of its records, so a statement starts again if it meets other fields or
types.
"""

from __future__ import annotations

import re
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import duckdb

from flowlog.client.access.people import UNRESTRICTED, Actor
from flowlog.client.cluster import Cluster
from flowlog.errors import FlowlogError
from flowlog.frames.known import KnownTopics
from flowlog.frames.records import UndecodedError
from flowlog.frames.source import ColumnsChangedError, Source, Watch
from flowlog.frames.topics import TopicSource
from flowlog.registry.display import open_decoder

from . import lockdown
from .advice import (
    blob_warnings,
    text_warning,
    type_hint,
    type_warnings,
    undecoded_hint,
    whole_row_warnings,
)
from .catalog import MAIN, Catalog, Decoding
from .databases import LockedDatabase, open_database
from .hidden_fields import selecting_statements, topics_to_search
from .needs import Needs, describes, selection_of, syntax_tree
from .problems import Problem, keyword_hint, quoting_hint
from .result_cells import HAS_MONTHS, Cells, SelectList, conversions, result_schema
from .row_versions import version_warnings
from .stored_types import keys_in_other_case, stored_type_attempts
from .text_uses import query_tree, wanted_text
from .views import UNREAD, Views

MEMORY_BYTES: Final = 1 << 30
HELD_BYTES: Final = 32 << 20
"""So much of a result is held back. Until then, a statement can start again with wider columns."""
SMALL_RECORDS: Final = 200_000
"""Topics of this size are read whole for DESCRIBE, or if a statement does not fit their samples."""
_BATCH_ROWS: Final = 2048
_SHOW_TABLES: Final = re.compile(r"(?i)(\s|--.*\n)*show\s+(all\s+)?tables[\s;]*(--.*\s*)?")


@dataclass(slots=True)
class Result:
    """The rows of a statement. It has no columns if the statement gives none."""

    names: list[str] = field(default_factory=list)
    types: list[str] = field(default_factory=list)
    """As DuckDB names them."""
    schema: Any = None
    """Of the batches."""
    held: deque[Any] = field(default_factory=deque)
    rest: Iterator[Any] | None = None
    """None if all batches are held."""

    def batches(self) -> Iterator[Any]:
        """Each once. Raises `FlowlogError`."""
        while self.held:
            yield self.held.popleft()
        yield from self.rest or ()


@contextmanager
def _keeping_ctrl_c() -> Iterator[None]:
    """In the main thread, DuckDB replaces a KeyboardInterrupt with a RuntimeError."""
    try:
        yield
    except RuntimeError as error:
        if str(error) == "Query interrupted":
            raise KeyboardInterrupt from None
        raise


class Session:
    """A DuckDB session over a cluster's topics and tables, which runs one statement at a time.

    Views, macros and settings last until `stack` is closed.
    """

    def __init__(
        self,
        cluster: Cluster,
        stack: ExitStack,
        decoding: Decoding,
        *,
        memory_bytes: int = MEMORY_BYTES,
        is_locked: bool = False,
        actor: Actor = UNRESTRICTED,
        known: KnownTopics | None = None,
        database: LockedDatabase | None = None,
    ) -> None:
        """Beyond `memory_bytes`, DuckDB uses temporary files; if it `is_locked`, it fails.

        `actor` must have the right to each table, as workers are asked with the shared token.
        `known` and `database` are from earlier sessions of the same login.
        """
        self._actor = actor
        self._known = known or KnownTopics()
        self.cluster = cluster
        self._decoding = decoding
        self._is_locked = is_locked
        self._schemas = open_decoder(cluster, stack, decoding.registry)
        self._stopping = threading.Event()
        with _keeping_ctrl_c():
            if is_locked:
                database = database or stack.enter_context(closing(LockedDatabase(memory_bytes)))
                self.connection = database.open(stack)
            else:
                self.connection = open_database(stack, memory_bytes)
        self._thread = stack.enter_context(ThreadPoolExecutor(1, "flowlog-sql"))

    @_keeping_ctrl_c()
    def split(self, text: str) -> list[str]:
        """The statements in a text. Raises SQL_ERROR."""
        try:
            text.encode()
            statements = self.connection.extract_statements(text)
        except UnicodeEncodeError:
            raise FlowlogError("the query is not UTF-8", code="SQL_ERROR") from None
        except duckdb.Error as error:
            hint = quoting_hint(text) or keyword_hint(self.connection, text)
            raise Problem(error).error(text, hint=hint) from None
        if "\0" in text:
            raise FlowlogError("the query has a NUL character", code="SQL_ERROR")
        if any(statement.type == duckdb.StatementType.TRANSACTION for statement in statements):
            raise FlowlogError("each statement is a transaction of its own", code="SQL_ERROR")
        return [statement.query for statement in statements]

    @contextmanager
    def query(self, text: str) -> Iterator[Query]:
        """`text` is one statement. Raises SQL_REFUSED."""
        if self._is_locked:
            lockdown.check_query(self.connection, text)
        with _keeping_ctrl_c(), ExitStack() as stack:
            watch = Watch(self._check)
            catalog = Catalog(
                self.cluster, self._decoding, self._schemas, stack, watch, self._actor, self._known
            )
            yield Query(self, text, catalog, watch)

    def _check(self) -> None:
        if self._stopping.is_set():
            raise FlowlogError("the statement has ended")

    def call[T](self, work: Callable[[], T]) -> T:
        """Let DuckDB work in another thread, so that Ctrl-C is noticed at once and stops it."""
        future = Future[T]()  # Our own: Ctrl-C may come before `submit` returns one.

        def run() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(work())
                except BaseException as error:
                    future.set_exception(error)

        try:
            self._thread.submit(run)
            while not wait([future], 0.1).done:  # A signal that another thread gets wakes nobody.
                pass
        except BaseException:
            self._stopping.set()
            future.cancel()
            while not future.done():
                self.connection.interrupt()
                wait([future], 0.02)
            raise
        return future.result()

    @contextmanager
    def transaction(self, views: Views) -> Iterator[None]:
        """At its end the scans are closed, and what is not committed is rolled back."""
        self._roll_back()  # Ctrl-C may have cut the last one's end short.
        self.connection.begin()
        try:
            yield
        finally:
            self._stopping.set()
            views.close()
            self._roll_back()

    def _roll_back(self) -> None:
        """There may be no transaction. After Ctrl-C, the connection may even be closed."""
        try:
            with suppress(duckdb.TransactionException, duckdb.ConnectionException):
                self.connection.rollback()
        finally:
            self._stopping.clear()


class Query:
    """A statement, which may be run several times. Each run reads its topics up to the same end offsets."""

    def __init__(self, session: Session, text: str, catalog: Catalog, watch: Watch) -> None:
        self.catalog = catalog
        self.watch = watch
        self.needs = Needs()
        """Of the last run."""
        self.rewrite: Callable[[], str] | None = None
        """Gives the text of each attempt, if that depends on the types of the sources.

        Such a statement always reads the types that DESCRIBE shows, and never the stored ones.
        """
        self._session = session
        self._connection = session.connection
        self.text = _listing(catalog) if _SHOW_TABLES.fullmatch(text) else text
        self._type = self._connection.extract_statements(self.text)[0].type
        self._plans = True
        self._has_months = False
        self._tree = syntax_tree(self._connection, self.text)
        self._attempts: Iterator[str] | None = None
        self._type_error: BaseException | None = None
        """What the attempts with stored types are to avoid."""
        self._as_stored: dict[Source, set[str]] = {}
        """The columns that are read as stored in all attempts."""
        self._described: set[str] = set()
        self._searched: set[str] = set()
        self._warned: set[str] = set()
        catalog.open_dotted(text)

    @property
    def is_select(self) -> bool:
        return bool(self._type == duckdb.StatementType.SELECT)

    @contextmanager
    def run(self, cells: Cells | SelectList, *, rows_max: int | None = None) -> Iterator[Result]:
        """The result, which can be read within the block.

        Raises:
            FlowlogError: SQL_ERROR, SQL_LIMIT, INVALID_RECORD, or the cluster's error.
        """
        while True:
            if self.rewrite and (text := self.rewrite()) != self.text:
                lockdown.check_query(self._connection, text)
                self._tree = syntax_tree(self._connection, text)
                self.text = text
            if describes(self._tree):
                self._look_beyond_samples()
            for topic in topics_to_search(self._tree, self.catalog.topics):
                if topic.is_sampled:
                    topic.learn_all()
            if not self.rewrite:
                self._read_texts_as_stored()
            views = Views(self._connection, self.catalog.sources)
            with ExitStack() as afterwards, self._session.transaction(views):
                try:
                    result = self._start(views, cells, rows_max)
                except (duckdb.Error, OSError, ColumnsChangedError) as error:
                    failure = views.failure or error
                else:
                    self._attempts = None
                    if not self.rewrite and self._finds_keys_in_other_case():
                        afterwards.callback(self._read_maps_as_structs)
                        continue
                    self._warn_of_versions()
                    afterwards.callback(self._warn_of_columns)
                    yield result
                    if not self.is_select:
                        views.drop()
                        self._connection.commit()
                    return
            self._recover(failure)

    def _read_texts_as_stored(self) -> None:
        """Read dates and times as they are stored where the statement wants their stored text."""
        for source in self.catalog.sources.values():
            kept = self._as_stored.setdefault(source, set())
            new = set[str]()
            for path, kind in source.respelled().items():
                column = str(path[0])
                name = [*filter(None, path)][-1]
                tree = self._tree if self.is_select else query_tree(self._connection, self.text)
                if (wanted := wanted_text(tree, name, kind)) == "stored":
                    new.add(column)
                if wanted:
                    self._warn_once([text_warning(name, is_stored=wanted == "stored")])
            if new - kept:
                kept |= new
                source.read_as_stored(kept)

    def _finds_keys_in_other_case(self) -> bool:
        is_found = False
        for source in self.catalog.sources.values():
            for column, key in keys_in_other_case(source, self.text):
                if column not in self._as_stored.setdefault(source, set()):
                    is_found = True
                    self._as_stored[source].add(column)
                    self.watch.warnings[f"case {column}"] = (
                        f"the statement reads {column} as stored, where text compares as text,"
                        f" because it writes the key {key!r} in another case"
                    )
        return is_found

    def _read_maps_as_structs(self) -> None:
        for source, columns in self._as_stored.items():
            source.read_as_stored(columns)

    def _look_beyond_samples(self) -> None:
        for topic in self.catalog.topics:
            if topic.options.samples_all or topic.name in self._described:
                continue
            self._described.add(topic.name)
            topic.sample_both_ends()
            if sum(offsets.record_count for offsets in topic.ranges.values()) <= SMALL_RECORDS:
                topic.learn_all()
            else:
                self.watch.warnings[f"sample {topic.name}"] = (
                    f"the columns and types of {topic.name} are those of a sample;"
                    " flowlog sql --sample all looks at every record"
                )

    def _warn_of_versions(self) -> None:
        for text, gap in version_warnings(self.catalog, self._tree, self.needs):
            self._warn_once([text])
            self.watch.gaps += [gap] if gap else []

    def _warn_of_columns(self) -> None:
        self._warn_once(type_warnings(self.catalog.sources, self.needs))
        self._warn_once(whole_row_warnings(self._tree, self.needs))

    def _warn_once(self, warnings: list[str]) -> None:
        """Give each warning once, however often the statement runs."""
        for text in warnings:
            if text not in self._warned:
                self._warned.add(text)
                self.watch.warnings[text] = text

    def _start(self, views: Views, cells: Cells | SelectList, rows_max: int | None) -> Result:
        self.needs = views.create(self.text, plans=self._plans, needs_rows=rows_max != 0)
        self.watch.read_count = self.watch.total_count = 0
        relation = self._session.call(self._relation)
        if relation is None:
            return Result()
        if not self.is_select and relation.columns in (["Count"], ["Success"]):
            self._session.call(relation.fetchall)
            return Result()
        if self._type == duckdb.StatementType.EXPLAIN:
            relation = relation.project("unnest(string_split(trim(#2, chr(10)), chr(10))) as plan")
        names = relation.columns
        types = relation.types
        if cells in ("flat", "json"):
            self._warn_once(blob_warnings(names, types))
        if rows_max is not None:
            relation = relation.limit(rows_max)
        relation = relation.project(
            cells(names, types)
            if callable(cells)
            else conversions(names, types, cells, has_months=self._has_months)
        )
        reader = self._session.call(lambda: views.read(relation, _BATCH_ROWS))
        schema = reader.schema if callable(cells) else result_schema(reader.schema, types)
        if schema != reader.schema:
            reader = (batch.cast(schema) for batch in reader)
        result = Result(names, list(map(str, types)), schema)
        size_bytes = 0
        while (batch := self._next(reader)) is not None:
            result.held.append(batch)
            if (size_bytes := size_bytes + batch.nbytes) > HELD_BYTES:
                result.rest = self._rest(reader, views)
                break
        return result

    def _relation(self) -> Any:
        try:
            return self._connection.sql(self.text)
        except duckdb.BinderException, duckdb.CatalogException:
            if self.is_select:
                self._connection.execute(self.text)  # It fails too, and its error has the details.
            raise

    def _next(self, reader: Any) -> Any:
        return self._session.call(lambda: next(reader, None))

    def _rest(self, reader: Any, views: Views) -> Iterator[Any]:
        try:
            while (batch := self._next(reader)) is not None:
                yield batch
        except (duckdb.Error, OSError) as error:
            raise self._explained(views.failure or error) from None

    def _recover(self, failure: BaseException) -> None:
        """Remove its cause for the next attempt, or raise."""
        if isinstance(failure, ColumnsChangedError):
            self.watch.read_count = self.watch.total_count = 0
            try:
                return failure.learn()
            except ColumnsChangedError as other:
                return self._recover(other)
        if isinstance(failure, duckdb.Error | OSError):
            problem = Problem(failure)
            if missing := problem.missing_table():
                return self.catalog.open(*missing, self.text)
            if UNREAD in problem.message and self._plans:
                self._plans = False
                return None
            if HAS_MONTHS in problem.message and not self._has_months:
                self._has_months = True
                self.watch.warnings["months"] = f"{HAS_MONTHS}, so the intervals are text"
                return None
            if problem.kind in _MISFITS and self.widen():
                return None
            is_about_types = problem.may_be_about_types or problem.missing_column == "value"
            if (is_about_types or self._attempts) and not self.rewrite:
                return self._try_stored_types(failure)
        self.watch.warnings.pop("stored", None)
        raise self._explained(failure) from None

    def widen(self, selecting: Callable[[TopicSource], Iterable[str]] | None = None) -> bool:
        """Take the columns from more rows, if that is cheap. Returns whether any were left out.

        Args:
            selecting: replaces `selecting_statements` for a statement that has no text yet.
        """
        if self.catalog.sample_both_ends() or self.catalog.read_whole_tables():
            return True
        sampled = [opened for opened in self.catalog.topics if opened.is_sampled]
        if not self._is_small():
            selecting = selecting or partial(selecting_statements, self._connection, self._tree)
            return self._search_selected_records(sampled, selecting)
        for topic in sampled:
            topic.learn_all()
        return bool(sampled)

    def _search_selected_records(
        self, topics: list[TopicSource], selecting: Callable[[TopicSource], Iterable[str]]
    ) -> bool:
        """Look for more columns in the records that the statement selects, once for each topic.

        It reads no more than the statement would.
        """
        new = [opened for opened in topics if opened.name not in self._searched]
        self._searched.update(opened.name for opened in new)
        for topic in new:
            for text in selecting(topic):
                views = Views(self._connection, {(MAIN, topic.name): topic})
                with self._session.transaction(views):
                    scans = views.plan(text).scans.get((MAIN, topic.name.lower()))
                if scans and topic.is_narrowed_by(selection := selection_of(scans, topic.ranges)):
                    topic.learn_from(partial(topic.raw, selection))
        return bool(new)

    def _try_stored_types(self, failure: BaseException) -> None:
        if self._attempts is None:
            self._attempts = stored_type_attempts(
                self.catalog.sources.values(), self.text, self._as_stored
            )
            self._type_error = self._explained(failure)
        assert self._type_error is not None
        self.watch.warnings.pop("stored", None)
        if (names := next(self._attempts, None)) is None:
            self._attempts = None
            raise self._type_error from None
        self.watch.warnings["stored"] = (
            f"the statement reads {names} as stored, where text compares as text, because it fails"
            f" on the type that DESCRIBE shows: {self._type_error}"
        )

    def _is_small(self) -> bool:
        ranges = [offsets for topic in self.catalog.topics for offsets in topic.ranges.values()]
        return sum(offsets.record_count for offsets in ranges) <= SMALL_RECORDS

    def _explained(self, failure: BaseException) -> BaseException:
        if isinstance(failure, UndecodedError):
            failure.hint = undecoded_hint(failure)
        elif isinstance(failure, FlowlogError):
            failure.hint = failure.hint or _HINTS.get(failure.code, "")
        if not isinstance(failure, duckdb.Error | OSError):
            return failure
        problem = Problem(failure)
        hint = quoting_hint(self.text)
        topics = self.catalog.topics
        if problem.may_be_about_types and not hint:
            hint = type_hint(self.catalog.sources, self.text)
        if problem.kind in _MISFITS and not hint:
            if empty := [topic.name for topic in topics if not topic.columns.layout.columns]:
                hint = f"{empty[0]} has no values to take columns from"
            elif any(topic.is_sampled for topic in topics):
                hint = "the columns are those of a sample; flowlog sql --sample all finds all"
            elif self.catalog.sources and problem.kind == "Binder":
                hint = "DESCRIBE lists the columns of a topic or table"
        columns = [name for source in self.catalog.sources.values() for name in source.schema.names]
        return problem.error(self.text, columns=columns, hint=hint)


_MISFITS: Final = ("Binder", "Conversion")
"""The errors that columns from a sample can cause."""
_HINTS: Final = {
    "INVALID_RECORD": "with flowlog sql --value-format text, the column value has each record as text",
    "COLUMNS_CHANGED": "the result is incomplete; run it with --sample all",
}


def _listing(catalog: Catalog) -> str:
    """What stands for SHOW TABLES."""
    rows = ", ".join(
        "('{}', '{}')".format(name.replace("'", "''"), kind)
        for name, kind in catalog.names().items()
    )
    own = "select table_name as name, 'local' as kind from information_schema.tables"
    return f"{own} union all values {rows}" if rows else own
