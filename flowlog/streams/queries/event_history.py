"""Event sourcing: reads a key's events and earlier states, for a client or a worker's HTTP port."""

from __future__ import annotations

import logging
import sys
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice
from math import inf
from typing import Any, Final

from msgspec.structs import replace

from flowlog.base.logs import RARELY
from flowlog.client.offsets import Partition
from flowlog.client.reading.picking import RecordPicker
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.control.logs.event_secrets import READ_WAIT_S, EventSecrets
from flowlog.streams.errors import OutcomeUnknown, StateError
from flowlog.streams.operators.event_sourcing import command_records as records
from flowlog.streams.operators.event_sourcing import sealed_events as sealed
from flowlog.streams.operators.event_sourcing.event_ids import id_in, missing_ids
from flowlog.streams.operators.event_sourcing.metadata import metadata_in
from flowlog.streams.operators.event_sourcing.model import HandlerCtx
from flowlog.streams.partitioner import partition_of
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.nodes import DeciderNode
from flowlog.streams.topology.placement import earlier_partitions
from flowlog.web.client import AccessError

from .event_index import EventPlaces, version_in
from .event_search import EventSearch
from .local import QueryService, ReadOptions
from .query import key_query

log: Final = logging.getLogger("flowlog.streams.aggregates")

COMMIT_WAIT_S: Final = 5.0
"""Each partition learns of a commit on its own, so events may show later than their outcome."""
COMMIT_CHECK_S: Final = 0.01
REFUSED_PAUSE_S: Final = 60.0
"""Workers lock out a machine that keeps sending a wrong token."""


@dataclass(frozen=True)
class HistoryEntry:
    """An event in a key's history.

    Attributes:
        version: 1 for the first.
        timestamp: when its command reached the broker, in ms since 1970.
        id: the id of that command, if it had one.
        metadata: that command's `metadata=`.
        event_id: a UUID that never changes. Like the next two, `==` ignores it.
        causation_id: the id of the event for which a process manager sent the command, if one did.
        correlation_id: the same for all events of a chain of commands and events.
    """

    version: int
    timestamp: int
    event: Any
    id: str | None
    metadata: dict[str, str] = field(default_factory=dict, hash=False)
    event_id: str = field(default="", compare=False)
    causation_id: str | None = field(default=None, compare=False)
    correlation_id: str = field(default="", compare=False)


class EventHistory:
    """A reader of one aggregate's events by key, which also replays them to past states.

    Any thread may use it.
    """

    def __init__(
        self,
        node: DeciderNode,
        admin: Admin,
        partition_count: Callable[[], int],
        *,
        known_version: Callable[[bytes], int] = lambda key: 0,
        check: Callable[[], None] = lambda: None,
    ) -> None:
        """`known_version`: the version that a key's history must reach. `check` may end a read."""
        secrets_topic = node.events.secrets_topic
        self.secrets = EventSecrets(admin, secrets_topic) if secrets_topic else None
        self._node = node
        self._model = node.model
        self._admin = admin
        self._partition_count = partition_count
        self._known_version = known_version
        self._check = check
        self._refused_s = -inf

    def entries(
        self, key: bytes, queries: QueryService, *, after: int = 0, limit: int | None = None
    ) -> Generator[HistoryEntry]:
        """Up to `limit` of the key's events after a version.

        Raises:
            ConfigError: `after` or `limit` is not a whole number from 0 on.
            StateError: EVENTS_BROKEN.
        """
        _check_count("after", after, "the last version that you have, or 0")
        limit = sys.maxsize if limit is None else limit
        _check_count("limit", limit, "a number of events, or None for all")
        with closing(RecordPicker(self._admin, READ_WAIT_S, self._check)) as picker:
            yield from islice(self._entries(key, queries, picker, after), min(limit, sys.maxsize))

    def state_at(
        self,
        key: bytes,
        queries: QueryService,
        *,
        at_ms: int | None = None,
        version: int | None = None,
    ) -> tuple[int, Any]:
        """The version and the state after the key's events up to a time or a version.

        Raises:
            ConfigError: both are given, or the key has not reached that version.
        """
        if version is not None:
            if at_ms is not None:
                raise ConfigError("at= and version= exclude each other")
            _check_count("version", version, "0 for the first state, or more")
        state = self._model.init()
        reached = 0
        with closing(self.entries(key, queries, limit=version)) as entries:
            for entry in entries:
                if at_ms is not None and entry.timestamp > at_ms:
                    break
                ctx = HandlerCtx(self._node.state_key_serde, key, entry.timestamp, entry.metadata)
                state = self._model.apply(state, entry.event, ctx)
                reached = entry.version
        if version is not None and reached < version:
            raise ConfigError(
                f"{self._model.name} has version {reached} of {self._shown(key)}, not {version}"
            )
        return reached, state

    def _entries(
        self, key: bytes, queries: QueryService, picker: RecordPicker, version: int
    ) -> Iterator[HistoryEntry]:
        """The events after a version: at least those of the outcomes and of the stored state."""
        self._check()
        count = self._partition_count()
        home = Partition(self._node.events.topic, partition_of(key, count))
        if self.secrets:
            self.secrets.read()
        known = self._known_version(key)
        stored = None
        end_s = inf
        ask = partial(self._ask, queries, key)
        is_erased = partial(self._is_erased, key)
        search = EventSearch(key, self._admin, picker, ask, is_erased)
        while True:
            after = version
            has_events = False
            for message in _messages(search, home, count, after):
                headers = dict(message.headers() or ())
                has_events = True
                if version > after or version_in(headers) > after:
                    version += 1
                    yield self._entry(message, headers, version)
            stored = search.stored_version if stored is None else stored
            if stored is None and search.has_lost_records and not has_events:
                raise _missing(f"{home.topic} has lost records, maybe those of {self._shown(key)}")
            if version >= max(known, stored or 0):
                return
            end_s = min(end_s, time.monotonic() + COMMIT_WAIT_S)
            if time.monotonic() >= end_s:
                what = f"version {max(known, stored or 0)} of {self._shown(key)}"
                if self._admin.stable_offsets([home]) == self._admin.end_offsets([home]):
                    raise _missing(f"{home} does not hold {what}")
                raise OutcomeUnknown(f"{home} does not show {what} yet")
            time.sleep(COMMIT_CHECK_S)

    def _ask(
        self, queries: QueryService, key: bytes, partition: int, begin: bytes
    ) -> tuple[EventPlaces, int] | None:
        """Ask a worker where the key's events are.

        See `EventSearch`. It does not wait for a worker, as the log has the same answer.
        """
        if time.monotonic() < self._refused_s + REFUSED_PAUSE_S:
            return None
        query = replace(key_query(self._node.name, key), events_from=begin)
        try:
            page = queries.read_partition(query, partition, ReadOptions(wait_s=0))
        except FlowlogError as error:
            level = logging.DEBUG
            if isinstance(error, AccessError):
                level = logging.WARNING
                self._refused_s = time.monotonic()
            text = "the history of %s reads a whole partition: %s"
            log.log(level, text, self._model.name, error, extra=RARELY)
            return None
        version = self._node.version_of(page.rows[0].value) if page.rows else 0
        return None if page.events is None else (page.events, version)

    def _is_erased(self, key: bytes, erasure_epoch: int) -> bool:
        return self.secrets is not None and self.secrets.is_destroyed(key, erasure_epoch)

    def _entry(self, message: Any, headers: dict[str, Any], version: int) -> HistoryEntry:
        key = message.key()
        value = message.value() or b""
        if version_in(headers) != version:
            place = message.topic(), message.partition(), message.offset()
            raise records.broken_events(*place, key, version)
        if sealed.ERASURE_EPOCH in headers:
            if self.secrets is None:
                raise sealed.not_erasable(self._model.name)
            secret = self.secrets.find(key, sealed.erasure_epoch_in(headers))
            value, tags = sealed.unseal(secret, key, value, message.headers())
            headers = dict(tags)
        headers.update(missing_ids(message, headers))
        return HistoryEntry(
            version,
            message.timestamp()[1],
            self._model.events.decode(value),
            id=id_in(headers, records.ID),
            metadata=metadata_in(headers),
            event_id=id_in(headers, records.EVENT_ID) or "",
            causation_id=id_in(headers, records.CAUSATION_ID),
            correlation_id=id_in(headers, records.CORRELATION_ID) or "",
        )

    def _shown(self, key: bytes) -> str:
        return repr(self._node.state_key_serde.decode(key))


def _messages(search: EventSearch, home: Partition, count: int, after: int) -> Iterator[Any]:
    """The key's events. Those from before a repartitioning are in the partitions that it has left."""
    own = search.messages(home, after)
    first = list(islice(own, 1))
    earlier = earlier_partitions(home.number, count)
    if not earlier or (first and version_in(dict(first[0].headers() or ())) <= after + 1):
        yield from chain(first, own)
        return
    for number in earlier:
        yield from search.messages(Partition(home.topic, number), after)
    if first:
        yield from search.messages(home, after)  # The picker has moved away from `own`.


def _check_count(name: str, value: object, hint: str) -> None:
    if type(value) is not int or value < 0:
        raise ConfigError(f"{name}={value!r}", hint=hint)


def _missing(message: str) -> StateError:
    hint = "no record of an aggregate's events may be deleted; restore the topic from a backup"
    return StateError(message, code="EVENTS_BROKEN", hint=hint)
