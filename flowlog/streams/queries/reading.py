"""Table queries in Python: typed keys and values, from this process or from any worker."""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache, partial
from itertools import chain, islice
from typing import Any, Final

from msgspec.structs import replace

from flowlog.base.logs import RARELY
from flowlog.errors import ConfigError
from flowlog.registry.errors import RegistryError
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.errors import NotHereError, StateError
from flowlog.streams.queries.in_step import is_in_step
from flowlog.streams.queries.local import WAIT_S, QueryService, ReadOptions
from flowlog.streams.queries.lookups import look_up, look_up_alone, page_of_key
from flowlog.streams.queries.paging import Cursor, Rows
from flowlog.streams.queries.query import Page, Query, Row, key_query, key_range_query
from flowlog.streams.queries.retention import incomplete_text
from flowlog.streams.queries.texts import Time, time_span
from flowlog.streams.queries.write_tokens import After, write_of
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.nodes import StoreNode

log: Final = logging.getLogger("flowlog.streams.reading")

WAIT: Final[Duration] = round(WAIT_S * 1000)
ROWS_AT_A_TIME: Final = 100


@dataclass(frozen=True)
class Window[V]:
    """A window of a key: start and end as in `fl.Windowed`, its value, and whether it has closed.

    A standby may report a closed window as open, but never the other way round.
    """

    start: int
    end: int
    value: V
    closed: bool


@dataclass(frozen=True)
class Answer[T]:
    """The result of a key query, and how stale it is.

    position: the input that it reflects, as `{"clicks-3": 9120}`: the next offset by partition.
    lag: how many changelog records the standby that answered is behind; None if the
        table's owner answered, as of its last commit.
    complete_since: if `since` reaches past the windows' retention, the time in ms from which none
        is missing; else None.
    """

    value: T
    partition: int
    position: dict[str, int]
    lag: int | None
    complete_since: int | None = None


_PRODUCER_HINT: Final = (
    "a producer wrote something else there: write or delete that key in its topic"
)
_OTHER_CODE_HINT: Final = "the workers have other classes than this program: update it, or let its class ignore new fields"


class WriteWait:
    """The wait of a read for the write in its `after=`. It does nothing without one, or a second time."""

    def __init__(
        self,
        node: StoreNode,
        queries: QueryService,
        after: After,
        wait: Duration,
        keys: Iterable[Any] | None = None,
    ) -> None:
        """`keys`: those that will be read; None for all. Raises ConfigError for a bad argument."""
        self._start: Callable[[], Future[None]] | None = None
        if after is None:
            return
        if is_in_step():
            raise ConfigError(
                "a step cannot read with after=: the write may wait for that step",
                hint="join the table with @app.join",
            )
        encoded = None if keys is None else [encode_key(node, key) for key in keys]
        wait_s = to_ms(wait) / 1000
        self._start = partial(queries.await_write, write_of(after), node.name, encoded, wait_s)

    def wait(self) -> None:
        """Block until the table shows the write. Raises as `QueryService.await_write`."""
        if self._start is not None:
            self._start().result()
            self._start = None

    async def wait_async(self) -> None:
        """Like `wait`."""
        if self._start is not None:
            from flowlog.base.awaiting import result_of  # Declaring an app must not load asyncio.

            await result_of(self._start())
            self._start = None


class Scan[T](AsyncIterator[T]):
    """The rows of a table, for `async for` or a blocking `for`; they are fetched lazily."""

    def __init__(
        self,
        reader: Reader[Any, Any],
        rows: Rows,
        value_of: Callable[[Row], T],
        limit: int | None,
        first: WriteWait | None = None,
    ) -> None:
        """`first`: what to wait for before the first row is fetched."""
        self._first = first
        self._table = reader.node.name
        self._rows = rows
        self._value_of = value_of
        self._taken = islice(reader.with_keys(rows), limit)
        self._ready: deque[tuple[Row, Cursor | None]] = deque()
        self._cursor = rows.last

    @property
    def lag(self) -> int | None:
        """The largest lag of the standbys that have answered so far; see `Answer`."""
        lags = [page.lag for page in self._rows.pages.values() if page.lag is not None]
        return max(lags, default=None)

    @property
    def complete_since(self) -> int | None:
        """As in `Answer`, for the partitions that have answered so far."""
        return self._rows.complete_since_ms

    @property
    def cursor(self) -> str | None:
        """The place of the last row that was yielded, for `after=` of `Index.find`."""
        return None if self._cursor is None else str(self._cursor)

    async def __anext__(self) -> T:
        if not self._ready:
            if self._first is not None:
                await self._first.wait_async()
            self._ready = await in_thread(self._fetch)
        if not self._ready:
            raise StopAsyncIteration
        return self._take()

    def __iter__(self) -> Iterator[T]:
        if self._first is not None:
            self._first.wait()
        while True:
            self._ready = self._ready or self._fetch()
            if not self._ready:
                return
            yield self._take()

    def _fetch(self) -> deque[tuple[Row, Cursor | None]]:
        rows = deque((row, self._rows.last) for row in islice(self._taken, ROWS_AT_A_TIME))
        warn_if_incomplete(self._table, self.complete_since)
        return rows

    def _take(self) -> T:
        row, self._cursor = self._ready.popleft()
        return self._value_of(row)


class Reader[K, V]:
    """A typed reader of one table, which builds queries and decodes rows into Python values."""

    def __init__(self, node: StoreNode, queries: QueryService) -> None:
        self.node = node
        self.queries = queries
        self._key_of = node.state_key_serde.decode
        self._value_of = node.result_serde.decode
        if is_in_step():
            _warn_of_query_in_step(node.name)

    def query(self, key: K, since: Time | None = None, until: Time | None = None) -> Query:
        """A query for all rows of one key. Raises `ConfigError` if the key has the wrong type."""
        since_ms, until_ms = time_span(since, until, self.queries.now_ms())
        return key_query(
            self.node.name, encode_key(self.node, key), since_ms=since_ms, until_ms=until_ms
        )

    def range_query(
        self,
        prefix: str | bytes,
        from_key: K | None,
        to_key: K | None,
        since: Time | None = None,
        until: Time | None = None,
    ) -> Query:
        """A query for a key range; see `key_range_query`."""
        query = key_range_query(
            self.node,
            prefix.encode() if isinstance(prefix, str) else prefix,
            None if from_key is None else encode_key(self.node, from_key),
            None if to_key is None else encode_key(self.node, to_key),
        )
        since_ms, until_ms = time_span(since, until, self.queries.now_ms())
        return replace(query, since_ms=since_ms, until_ms=until_ms)

    def after(self, write: After, wait: Duration, keys: Iterable[K] | None = None) -> WriteWait:
        """The wait for a write to show in these keys, or in all."""
        return WriteWait(self.node, self.queries, write, wait, keys)

    async def look_up(self, key: K, *, stale_ok: bool, wait: Duration) -> Page:
        """The page with the key's row, or with none, in a table without windows."""
        table = self.node.name
        encoded = encode_key(self.node, key)
        with suppress(NotHereError):
            return page_of_key(self.queries.find_at_once(key_query(table, encoded)))
        from flowlog.base.awaiting import result_of  # Declaring an app must not load asyncio.

        options = read_options(wait, stale_ok)
        started_s = time.monotonic()
        if page := await result_of(self.queries.ask_owner(table, encoded, options)):
            return page
        return await in_thread(
            lambda: look_up_alone(self.queries, table, encoded, options, started_s)
        )

    def values(self, keys: Iterable[K], options: ReadOptions) -> list[V | None]:
        """The value of each key, or None, in a table without windows. Blocks."""
        encoded = [encode_key(self.node, key) for key in keys]
        pages = look_up(self.queries, self.node.name, encoded, options)
        return [self.value(page.rows[0]) if page.rows else None for page in pages]

    def answer(self, page: Page) -> Answer[V | None]:
        """The value in the page of one key, and where it comes from."""
        value = self.value(page.rows[0]) if page.rows else None
        return Answer(value, page.partition, page.position, page.lag)

    def ask(self, key: K, options: ReadOptions) -> Answer[V | None]:
        """Like `values` for one key, with where the value comes from. Blocks."""
        [page] = look_up(self.queries, self.node.name, [encode_key(self.node, key)], options)
        return self.answer(page)

    def windows(
        self, query: Query, options: ReadOptions, limit: int | None
    ) -> Answer[list[Window[V]]]:
        """The windows of one key, and where they come from. Blocks."""
        rows = self.queries.find(query, options)
        first = list(islice(rows, 1))  # Even without a row, that tells where the key is.
        windows = list(map(self.window, islice(chain(first, rows), limit)))
        [page] = rows.pages.values()
        return Answer(windows, page.partition, page.position, page.lag, rows.complete_since_ms)

    def scan(
        self, query: Query, options: ReadOptions, limit: int | None, first: WriteWait | None = None
    ) -> Scan[tuple[K, Any]]:
        """The keys of a `range_query`, each with its value or its window."""
        if self.node.window is not None:
            return Scan(self, self.queries.scan(query, options), self.window_item, limit, first)
        rows = self.queries.scan(replace(query, wanted_rows=limit), options)
        return Scan(self, rows, self.item, limit, first)

    def with_keys(self, rows: Iterable[Row]) -> Iterator[Row]:
        """Yield the rows whose keys can be decoded; warn about the first that cannot.

        A fold keeps such a row forever, so raising would stop every scan at that row.
        """
        is_warned = False
        for row in rows:
            try:
                self._key_of(row.key)
            except Exception as error:  # a serde may raise anything on invalid input
                if not is_warned:
                    is_warned = True
                    self._warn_of_key(row.key, error)
            else:
                yield row

    def _warn_of_key(self, key: bytes, error: Exception) -> None:
        log.warning(
            "%s: skipping rows whose keys are not %s (see key=), the first is %r: %s",
            self.node.name,
            self.node.state_key_serde.name,
            key,
            error,
        )

    def value(self, row: Row) -> V:
        """The value of a row.

        Raises:
            StateError: ROW_UNREADABLE, the value cannot be decoded.
        """
        try:
            return self._value_of(row.value)  # type: ignore[no-any-return]
        except RegistryError:
            raise
        except Exception as error:  # a serde may raise anything on invalid input
            raise StateError(
                f"table {self.node.name} has a row that cannot be read, of key {row.key!r}:"
                f" {error}{self.queries.version_note()}",
                code="ROW_UNREADABLE",
                hint=_PRODUCER_HINT if self.node.mirrors_topic else _OTHER_CODE_HINT,
            ) from error

    def item(self, row: Row) -> tuple[K, V]:
        """Key and value. Raises as `value`."""
        return self._key_of(row.key), self.value(row)

    def window(self, row: Row) -> Window[V]:
        """A window without its key. Raises as `value`."""
        return Window(row.start_ms, row.end_ms, self.value(row), row.is_closed)

    def window_item(self, row: Row) -> tuple[K, Window[V]]:
        """Key and window. Raises as `value`."""
        return self._key_of(row.key), self.window(row)


def encode_key(node: StoreNode | DeclaredSink, key: Any) -> bytes:
    """Encode the key. Reject one of the wrong type, which would silently not be found."""
    serde = node.state_key_serde
    try:
        encoded = serde.encode(key)
        back = serde.decode(encoded)
        is_key = back == key or type(back) is type(key)
    except Exception:  # a serde may raise anything on invalid input
        is_key = False
    if not is_key:
        raise ConfigError(
            f"{key!r} is not a key of table {node.name}", hint=f"its keys are {serde.name}"
        )
    return encoded


def listed_keys[K](keys: Iterable[K]) -> list[K]:
    """The keys of a `get_many`. Reject a single text, whose letters would be looked up."""
    if isinstance(keys, str | bytes):
        raise ConfigError(f"get_many takes several keys, not {keys!r}", hint=f"pass [{keys!r}]")
    return list(keys)


@cache
def _warn_of_query_in_step(table: str) -> None:
    log.warning(
        "a step queries table %s, and gets it as of its last commit: that may be before or after the"
        " step's record. To get the row as of the record, use @app.join",
        table,
    )


def warn_if_incomplete(table: str, complete_since_ms: int | None) -> None:
    """Log that an answer may lack windows, for callers that get only the windows."""
    if complete_since_ms is not None:
        log.warning("%s", incomplete_text(table, complete_since_ms), extra=RARELY)


def _warning_if_incomplete(table: str, rows: Rows) -> Iterator[Row]:
    first = list(islice(rows, 1))  # By then every partition has answered.
    warn_if_incomplete(table, rows.complete_since_ms)
    yield from first
    yield from rows


@contextmanager
def naming_versions(queries: QueryService, *kinds: type[Exception]) -> Iterator[None]:
    """Have errors of these kinds name both versions, if the code is not the live version's."""
    try:
        yield
    except kinds as error:
        if (note := queries.version_note()) and note.strip(" ()") not in str(error):
            error.args = (f"{error}{note}",)
        raise


def read_options(wait: Duration, stale_ok: bool, after: After = None) -> ReadOptions:
    """Build `ReadOptions` from the user's arguments. A standby may lack the write in `after`."""
    return ReadOptions(to_ms(wait) / 1000, stale_ok and after is None)


async def in_thread[T](function: Callable[[], T]) -> T:
    """Call a function in a thread, so that waiting for other workers does not block the event loop."""
    import anyio.to_thread

    return await anyio.to_thread.run_sync(function, abandon_on_cancel=True)


class LocalView[K, V]:
    """A read-only view of this process's partitions of a table, as of the last commit."""

    def __init__(self, reader: Callable[[], Reader[K, V]]) -> None:
        """The view may be made before the app runs."""
        self._new_reader = reader

    def __getitem__(self, key: K) -> V:
        """The value.

        Raises:
            KeyError: the key has none.
            NotHereError: this process does not own the key's partition.
        """
        value = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def get(self, key: K, default: V | None = None) -> V | None:
        """The value, or the default."""
        reader = self._new_reader()
        row = next(reader.queries.find_here(reader.query(key)), None)
        return default if row is None else reader.value(row)

    def get_many(self, keys: Iterable[K]) -> list[V | None]:
        """The value of each key, or None, in the order of the keys."""
        return [self.get(key) for key in listed_keys(keys)]

    def scan(
        self, prefix: str | bytes = "", *, from_key: K | None = None, to_key: K | None = None
    ) -> Iterator[tuple[K, V]]:
        """Keys and values in the order of the keys' bytes; see `Table.scan`."""
        reader = self._new_reader()
        rows = reader.queries.scan_here(reader.range_query(prefix, from_key, to_key))
        return map(reader.item, reader.with_keys(rows))

    def items(self) -> Iterator[tuple[K, V]]:
        """All keys and values."""
        return self.scan()


class LocalWindows[K, V]:
    """A read-only view of this process's partitions of a windowed table, as of the last commit."""

    def __init__(self, reader: Reader[K, V]) -> None:
        self._reader = reader

    def windows(
        self, key: K, *, since: Time | None = None, until: Time | None = None
    ) -> list[Window[V]]:
        """The key's windows, the oldest first; see `WindowedTable.windows`.

        Raises:
            NotHereError: this process does not own the key's partition.
        """
        query = self._reader.query(key, since, until)
        rows = _warning_if_incomplete(query.table, self._reader.queries.find_here(query))
        return list(map(self._reader.window, rows))

    def scan(
        self,
        prefix: str | bytes = "",
        *,
        from_key: K | None = None,
        to_key: K | None = None,
        since: Time | None = None,
        until: Time | None = None,
    ) -> Iterator[tuple[K, Window[V]]]:
        """Keys and windows, the oldest windows first; see `WindowedTable.scan`."""
        query = self._reader.range_query(prefix, from_key, to_key, since, until)
        rows = _warning_if_incomplete(query.table, self._reader.queries.scan_here(query))
        return map(self._reader.window_item, self._reader.with_keys(rows))
