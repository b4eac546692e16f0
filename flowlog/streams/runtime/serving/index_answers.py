"""Answers HTTP queries on a table's secondary indexes and top-N rankings.

Their arguments come as text; `http_routes` describes them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from itertools import islice
from typing import Any

import anyio

from flowlog.errors import FlowlogError
from flowlog.streams.connection.ranking_feed import RankingFeed
from flowlog.streams.queries.index_arguments import argument_from_text
from flowlog.streams.queries.index_queries import index_named, index_query, ranked_rows
from flowlog.streams.queries.local import QueryService, ReadOptions
from flowlog.streams.queries.query import Query, Row
from flowlog.streams.queries.texts import time_span
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.web.events import KEEP_ALIVE, KEEP_ALIVE_S, data_line, event


def index_query_of_texts(
    node: StoreNode, name: str, texts: Sequence[str], *bounds: str | None
) -> Query:
    """See `index_query`. The bounds are its `from_value` and `to_value`."""
    index = index_named(node, name, is_ranking=False)
    values = [argument_from_text(index, place, text) for place, text in enumerate(texts)]
    low, high = (
        None if bound is None else argument_from_text(index, len(values), bound) for bound in bounds
    )
    return index_query(node, index, values, low, high)


def ranking_reader(
    tables: QueryService, node: StoreNode, name: str, texts: Sequence[str], at: str | None
) -> Callable[[ReadOptions], list[Row]]:
    """The function that reads a ranking for the group that the texts name."""
    index = index_named(node, name, is_ranking=True)
    group = [
        argument_from_text(index, *place_and_text)
        for place_and_text in enumerate(texts[: index.groups])
    ]
    group += texts[index.groups :]  # `ranked_rows` says that there are too many.

    def read(options: ReadOptions) -> list[Row]:
        at_ms = None if at is None else time_span(at, None, tables.now_ms())[0]
        return list(islice(ranked_rows(tables, node, index, group, at_ms, options), index.top))

    return read


async def ranking_events(feed: RankingFeed[Any]) -> AsyncIterator[bytes]:
    """A server-sent event for each of the feed's items."""
    with feed:
        try:
            while not feed.is_closed:
                answer = None
                with anyio.move_on_after(KEEP_ALIVE_S):
                    answer = await anext(feed, None)
                yield KEEP_ALIVE if answer is None else data_line(answer) + b"\n"
        except FlowlogError as error:
            yield event("failed", {"error": str(error), "code": error.code})
