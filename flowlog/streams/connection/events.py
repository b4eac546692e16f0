"""Streams a table's changes to HTTP clients as server-sent events; `http_routes` describes them.

A *feed* is one client's subscription to changes.
Its start is *pinned* once the offsets from which it reads are fixed.
"""

from __future__ import annotations

import re
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future
from typing import Any, Final
from weakref import WeakSet
from zlib import crc32

import anyio

from flowlog.base.awaiting import result_of
from flowlog.client.records import ReceivedRecord
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.errors import NotHereError
from flowlog.streams.queries.texts import key_field, value_field
from flowlog.streams.stored.changelog import STALE_AFTER_MS
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.web.events import KEEP_ALIVE, KEEP_ALIVE_S, data_line, event

from .connection import Connection
from .feeds import Pipe
from .following import Offsets
from .ranking_feed import RankingFeed
from .sources import TableChanges, offsets_of

FEEDS_MAX: Final = 100
"""Each has a consumer, with its threads and connections."""
_ID: Final = re.compile(r"([0-9a-f]{8})\.([0-9]{1,15})\.([0-9]{1,18}(?:-[0-9]{1,18})*)")
"""A checksum of the changelog's name and id, the time, and the next offset of each partition."""


class ChangeEvents:
    """The feeds of one HTTP server. They share a connection, which the first feed opens."""

    def __init__(self, connect: Callable[[], Connection]) -> None:
        self._connect = connect
        self._connection: Connection | None = None
        self._is_closed = False
        self._pipes: WeakSet[Pipe | RankingFeed[Any]] = WeakSet()
        self._lock = threading.Lock()

    def open(self, node: StoreNode, *, snapshot: bool, last_id: str) -> AsyncIterator[bytes]:
        """Block until the start is pinned. A feed that cannot resume starts with a snapshot.

        Raises:
            ConfigError: `last_id` is not an id of an event.
            NotHereError: there are too many feeds, or the worker stops.
        """
        with self._lock:
            self._check_room()
            connection = self._connection = self._connection or self._connect()
            topic = connection.topology.changelog_of(node)
            name = f"{crc32(f'{topic} {connection.identity(topic).topic_id}'.encode()):08x}"
            after = _resume_at(connection, topic, name, last_id) if last_id else None
            if node.layout.log_form is not None or node.uses_panes:
                after = (
                    None  # The rest of the changelog does not tell which of its rows have changed.
                )
            snapshot = after is None if last_id else snapshot
            source = TableChanges(
                connection, node, snapshot=snapshot, after=after, is_in_worker=True
            )
            self._pipes.add(pipe := Pipe(connection, source))
        pipe.started.result()
        return _Events(connection, node, source, pipe, name).stream(has_snapshot=snapshot)

    def shared_connection(self) -> Connection:
        """The feeds' connection, for other long requests that must end with the server.

        Raises:
            NotHereError: the worker stops.
        """
        with self._lock:
            if self._is_closed:
                raise NotHereError("this worker is stopping")
            connection = self._connection = self._connection or self._connect()
            return connection

    def add(self, feed: RankingFeed[Any]) -> None:
        """Count a ranking's feed, and end it with the others. Raises NotHereError as `open`."""
        with self._lock:
            self._check_room()
            self._pipes.add(feed)

    def _check_room(self) -> None:
        if self._is_closed:
            raise NotHereError("this worker is stopping")
        if sum(not pipe.is_closed for pipe in self._pipes) >= FEEDS_MAX:
            raise NotHereError(f"this worker already serves {FEEDS_MAX} feeds")

    def close(self) -> None:
        """End all feeds. Their clients resume at another worker, or at this one's successor."""
        with self._lock:
            self._is_closed = True
            for pipe in self._pipes:
                pipe.close()
            if self._connection is not None:
                self._connection.close()


def _resume_at(connection: Connection, topic: str, name: str, last_id: str) -> Offsets | None:
    """The offsets after the event with this id. None if changes since that event may be missing."""
    id_match = _ID.fullmatch(last_id)
    if id_match is None:
        raise ConfigError(f"Last-Event-ID {last_id[:100]!r} is not the id of an event")
    if id_match[1] != name or connection.now_ms() - int(id_match[2]) > STALE_AFTER_MS:
        return None
    after = offsets_of(topic, [int(offset) for offset in id_match[3].split("-")])
    parts = connection.partitions([topic])
    starts = connection.offsets(parts, "earliest")
    ends = connection.offsets(parts, "now")
    is_kept = len(after) == len(parts) and all(
        starts[part] <= after[part] <= ends[part] for part in parts
    )
    return after if is_kept else None


class _Events:
    """An encoder that turns the chunks of one feed into server-sent events."""

    def __init__(
        self, connection: Connection, node: StoreNode, source: TableChanges, pipe: Pipe, name: str
    ) -> None:
        self._connection = connection
        self._node = node
        self._source = source
        self._pipe = pipe
        self._name = name
        self._offsets: Offsets = {}

    def __del__(self) -> None:
        """Close the pipe, since a client may be gone before its response starts."""
        self._pipe.close()

    async def stream(self, *, has_snapshot: bool) -> AsyncIterator[bytes]:
        try:
            yield event("reset", {}) if has_snapshot else KEEP_ALIVE
            is_ready = False
            while not self._pipe.is_closed:
                chunk_or_arrival = self._pipe.take()
                if isinstance(chunk_or_arrival, Future):
                    with anyio.move_on_after(KEEP_ALIVE_S) as waiting:
                        await result_of(chunk_or_arrival)
                    if waiting.cancelled_caught:
                        yield KEEP_ALIVE
                    continue
                self._offsets |= chunk_or_arrival.offsets
                events = [self._row(record) for record in chunk_or_arrival.items]
                if not is_ready:
                    events.append(b"event: ready\ndata: {}\n")
                    is_ready = True
                if events:
                    yield b"\n".join(events) + self._id() + b"\n"
        except FlowlogError as error:
            yield event("failed", {"error": str(error), "code": error.code})
        finally:
            self._pipe.close()

    def _row(self, record: ReceivedRecord) -> bytes:
        change = self._source.change(record)
        row = key_field(self._node.state_key_serde, change.key)
        if change.window is not None:
            row |= {"start": change.window[0], "end": change.window[1]}
        if change.value is None:
            row["value"] = None
        else:
            row |= value_field("value", self._node.result_serde, change.value)
        return data_line({**row, "timestamp": change.timestamp_ms})

    def _id(self) -> bytes:
        offsets = "-".join(str(offset) for _, offset in sorted(self._offsets.items()))
        return f"id: {self._name}.{self._connection.now_ms()}.{offsets}\n".encode()
