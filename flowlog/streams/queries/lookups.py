"""Key lookups in a table without windows: batched in one request if possible, else one by one.

The answer for a key is a page with its row, or with none.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from .local import QueryService, ReadOptions
from .paging import Rows
from .query import PAGE_ROWS, Page, Query, key_query


def look_up(
    queries: QueryService, table: str, keys: Sequence[bytes], options: ReadOptions
) -> Iterator[Page]:
    """Yield the page of each key, in the order of the keys. Blocks, and raises as `find`."""
    is_one_answer = len(keys) > 1 and queries.shows_answers(table)
    read = _look_up_in_one_answer if is_one_answer else _look_up_together
    for start in range(0, len(keys), PAGE_ROWS):
        yield from read(queries, table, keys[start : start + PAGE_ROWS], options)


def _look_up_in_one_answer(
    queries: QueryService, table: str, keys: Sequence[bytes], options: ReadOptions
) -> Iterator[Page]:
    result = queries.scan(Query(table, keys=sorted(set(keys)), are_keys_together=True), options)
    rows = {row.key: [row] for row in result}
    page = next(iter(result.pages.values()))  # A switch of versions may bring more partitions.
    return (replace(page, rows=rows.get(key, [])) for key in keys)


def _look_up_together(
    queries: QueryService, table: str, keys: Sequence[bytes], options: ReadOptions
) -> Iterator[Page]:
    started_s = time.monotonic()
    answers = [queries.ask_owner(table, key, options) for key in keys]
    has_asked_again = False
    for index, key in enumerate(keys):
        if (page := answers[index].result()) is not None:
            yield page
            continue
        yield look_up_alone(queries, table, key, options, started_s)
        started_s = time.monotonic()
        if not has_asked_again:  # That query has found the owners, if they were not known.
            has_asked_again = True
            for later in range(index + 1, len(keys)):
                if answers[later].result() is None:
                    answers[later] = queries.ask_owner(table, keys[later], options)


def look_up_alone(
    queries: QueryService, table: str, key: bytes, options: ReadOptions, started_s: float
) -> Page:
    """The page of a key that `ask_owner` has left open. Its wait counts from `started_s`."""
    options = ReadOptions(options.wait_s, options.stale_ok, time.monotonic() - started_s)
    return page_of_key(queries.find(key_query(table, key), options))


def page_of_key(result: Rows) -> Page:
    """The result of a query for one key, as one page."""
    rows = list(result)
    [page] = result.pages.values()
    return replace(page, rows=rows)
