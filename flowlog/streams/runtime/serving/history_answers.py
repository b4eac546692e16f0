"""Answers HTTP queries for the events and earlier states of an event-sourced aggregate.

These are a worker's routes under `/v1/aggregates`; `http_routes` describes them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any, Final

from flowlog.client.errors import ClientError
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.errors import NotHereError, OutcomeUnknown, StateError
from flowlog.streams.queries.event_history import EventHistory
from flowlog.streams.queries.local import LocalTables
from flowlog.streams.queries.texts import key_field, time_span, value_field
from flowlog.streams.topology.graph.nodes import StoreNode

from .served_worker import ServedWorker

PAGE_BYTES: Final = 16 << 20
_ENTRY_FIELDS: Final = (
    "version",
    "timestamp",
    "id",
    "metadata",
    "event_id",
    "causation_id",
    "correlation_id",
)


class HistoryAnswers:
    """The handler of HTTP queries for one aggregate's events and earlier states.

    It keeps the decryption keys of an erasable aggregate between requests.
    """

    def __init__(self, worker: ServedWorker, tables: LocalTables, table: StoreNode) -> None:
        """Raises ConfigError unless the table is an aggregate."""
        if (node := worker.topology.aggregates().get(table.name)) is None:
            raise ConfigError(
                f"table {table.name} is not an aggregate, so it has only its latest rows"
            )
        self._worker = worker
        self._tables = tables
        self._node = node
        self._history = EventHistory(
            node,
            worker.admin,
            lambda: worker.partition_count(tables.placed(node.name).sub_topology),
        )

    def events(self, key: bytes, after: str | None, limit: int) -> dict[str, Any]:
        """A page of the key's events."""
        last = _version("after", after) or 0
        serde = self._node.model.events.serde()
        entries: list[dict[str, Any]] = []
        answer = {**key_field(self._node.state_key_serde, key), "entries": entries, "next": None}
        history = self._history.entries(key, self._tables, after=last)
        size_bytes = 0
        with self._explaining(), closing(history):
            for stored in history:
                if len(entries) == limit or size_bytes > PAGE_BYTES:
                    return answer | {"next": last}
                event = serde.encode(stored.event)
                entry = {name: getattr(stored, name) for name in _ENTRY_FIELDS}
                entries.append(entry | value_field("value", serde, event))
                last = stored.version
                size_bytes = size_bytes + len(event) + len(str(stored.metadata))
        return answer

    def state(self, key: bytes, version: str | None, at: str | None) -> dict[str, Any]:
        """The key's row after its events up to a version or a time."""
        at_ms = None if at is None else time_span(at, None, self._worker.now_ms())[0]
        serde = self._node.state_serde
        with self._explaining():
            reached, state = self._history.state_at(
                key, self._tables, at_ms=at_ms, version=_version("version", version)
            )
            value = {"version": reached, **value_field("state", serde, serde.encode(state))}
        return {**key_field(self._node.state_key_serde, key), "value": value}

    @contextmanager
    def _explaining(self) -> Iterator[None]:
        try:
            yield
        except (ClientError, OutcomeUnknown) as error:
            raise NotHereError(str(error)) from error
        except FlowlogError:
            raise
        except Exception as error:  # The app's handlers and upcasts may raise anything.
            problem = f"{type(error).__name__}: {error}"
            raise StateError(f"{self._node.name} fails on a stored event: {problem}") from error


def _version(name: str, text: str | None) -> int | None:
    if text is not None and not re.fullmatch(r"[0-9]{1,18}", text):
        raise ConfigError(f"{name}={text[:100]!r} is not a version", hint="0, 1, 2 and so on")
    return None if text is None else int(text)
