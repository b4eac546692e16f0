"""SQL queries: runs a query again as records arrive."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Mapping
from typing import Any, Final

from flowlog.client.cluster import Cluster
from flowlog.client.offsets import OffsetRange
from flowlog.errors import FlowlogError
from flowlog.frames.source import Watch
from flowlog.frames.topics import TopicSource, committed_ranges

from .result_cells import Cells
from .session import Query, Result

POLL_S: Final = 0.25
RERUN_S: Final = 1.0
"""The least pause before a query reads all its records again. A slow one pauses as long as it ran."""
_CLOCK: Final = re.compile(r"(?i)\b(now|ago|today|current_\w+|localtime\w*|get_current_\w+)\b")


def follow(
    cluster: Cluster,
    query: Query,
    cells: Cells,
    show: Callable[[Result, bool], None],
    after_run: Callable[[], None],
) -> None:
    """Call `show` with each result, and whether it replaces the earlier ones. It never returns.

    A query that takes each record of one topic by itself runs on the new records. Any other
    runs on all of them, and is shown if its result has changed.

    Raises:
        FlowlogError: as `Query.run`.
    """
    if not query.is_select:
        raise FlowlogError("only a SELECT can be followed", code="SQL_ERROR")
    shown: list[Any] | None = None
    while True:
        started_s = time.monotonic()
        was_shown = False
        try:
            with query.run(cells) as result:
                is_whole = not (query.needs.is_row_by_row and _reads_one_topic(query))
                rows = None if result.rest else list(result.held)
                if is_whole:
                    was_shown = rows is None or rows != shown
                else:  # A header must wait for the columns.
                    was_shown = rows != [] or not query.catalog.topics[0].is_blank
                if was_shown:
                    show(result, is_whole)
                shown = rows
        except FlowlogError as error:
            blank = [topic for topic in query.catalog.topics if topic.is_blank]
            if was_shown or error.code != "SQL_ERROR" or not blank:
                raise
            query.watch.warnings["waiting"] = f"waiting for records in {blank[0].name}: {error}"
            after_run()
            _wait_for_records(cluster, query.catalog.topics, keeps_old=True)
            continue
        after_run()
        if not query.catalog.sources:
            raise FlowlogError("the query reads no topic or table to follow", code="SQL_ERROR")
        if not is_whole:
            _wait_for_records(cluster, query.catalog.topics, keeps_old=False)
            continue
        time.sleep(max(RERUN_S, time.monotonic() - started_s))
        if query.catalog.forget_tables() or _CLOCK.search(query.text):
            _advance(cluster, query.catalog.topics, keeps_old=True)
        else:
            _wait_for_records(cluster, query.catalog.topics, keeps_old=True)


def _reads_one_topic(query: Query) -> bool:
    names = [("main", topic.name.lower()) for topic in query.catalog.topics]
    return len(query.needs.scans) == 1 and next(iter(query.needs.scans)) in names


def _wait_for_records(cluster: Cluster, topics: list[TopicSource], *, keeps_old: bool) -> None:
    while True:
        time.sleep(POLL_S)
        if _advance(cluster, topics, keeps_old=keeps_old):
            return


def _advance(cluster: Cluster, topics: list[TopicSource], *, keeps_old: bool) -> bool:
    """Move the topics' ends. Returns whether any has moved."""
    found = committed_ranges(cluster, [source.name for source in topics], Watch())
    has_moved = False
    for topic in topics:
        ends = {number: offsets.end for number, offsets in topic.ranges.items()}
        ranges = found[topic.name]
        if ranges != topic.ranges:
            has_moved |= ends != {number: offsets.end for number, offsets in ranges.items()}
            topic.move_to(ranges if keeps_old else _after(ends, ranges, topic.name))
    return has_moved


def _after(
    ends: Mapping[int, int], ranges: Mapping[int, OffsetRange], topic: str
) -> dict[int, OffsetRange]:
    for number, end in ends.items():
        if number not in ranges or ranges[number].end < end:
            raise FlowlogError(
                f"{topic}-{number} no longer reaches offset {end}: it was truncated or made anew",
                code="RECORDS_DELETED",
            )
    return {
        n: OffsetRange(ends.get(n, offsets.start), offsets.end) for n, offsets in ranges.items()
    }
