"""Implements the async methods that need `app.connect`, such as `topic.send` and `subscribe`.

`Client` has the blocking versions.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from datetime import datetime
from typing import TYPE_CHECKING, Any

from flowlog.base.awaiting import result_of
from flowlog.base.background import in_background
from flowlog.errors import ConfigError
from flowlog.registry.waiting import Pending, without_blocking
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.queries.in_step import is_in_step
from flowlog.streams.queries.texts import Time
from flowlog.streams.records import Headers
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.graph.topics import Topic

from .catching_up import CatchUp
from .connection import Connection
from .feeds import Feed
from .kafka import KafkaConnection
from .live_catch_up import LiveCatchUp
from .records import Record, Sent
from .sending import encode_record, send_record, with_token
from .sources import TableChanges, TopicRecords

if TYPE_CHECKING:
    from flowlog.streams.queries.local import QueryService


def refuse_in_step(call: str, hint: str) -> None:
    """Raises ConfigError if the caller is an async step."""
    if is_in_step():
        raise ConfigError(f"a step cannot call {call}", hint=hint)


async def send(
    connection: Connection,
    topic: Topic[Any, Any],
    value: Any,
    key: Any,
    timestamp: int | datetime | None,
    headers: Headers | None,
) -> Sent:
    """See `Topic.send`."""
    feeds = connection.starting_feeds()

    def attempt() -> Future[Sent]:
        record = without_blocking(lambda: encode_record(topic, value, key, timestamp, headers))
        for pinned in feeds:  # A feed gets what is sent after `subscribe()`.
            if not pinned.done():
                raise Pending(pinned)
        return send_record(connection, topic, record)

    sent = await result_of(await connection.send_lines[topic.name].call(attempt))
    return with_token(connection, topic.name, sent)


def subscribe(
    connection: Connection, topic: Topic[Any, Any], start: Time
) -> Feed[Record[Any, Any]]:
    """See `Topic.subscribe`."""
    source = TopicRecords(topic, start, connection.now_ms())
    return Feed(connection, source, source.decode)


def changes(connection: Connection, node: StoreNode, *, snapshot: bool) -> Feed[tuple[Any, Any]]:
    """See `Table.changes`."""
    source = TableChanges(connection, node, snapshot=snapshot)
    return Feed(connection, source, source.decode)


async def caught_up(
    connection: Connection, queries: QueryService, within: Duration, *, sinks: bool
) -> None:
    """See `App.caught_up`."""
    timeout_s = to_ms(within) / 1000
    if isinstance(connection, KafkaConnection):  # A test has processed all that was sent.
        with catching_up(LiveCatchUp(connection, queries, timeout_s, sinks=sinks)) as done:
            await result_of(done)


@contextmanager
def catching_up(wait: CatchUp) -> Iterator[Future[None]]:
    """Wait in a thread, until the block ends."""
    try:
        yield in_background(wait.run_in_time, "flowlog-catch-up-timeout")
    finally:
        wait.cancelled.set()
