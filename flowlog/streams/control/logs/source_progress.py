"""Follows how far a `TransactionalSource` has read its database's log, by its topic of positions."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, cast

import msgspec

from flowlog.streams.log_positions import LogProgress, TransactionalSource
from flowlog.streams.ports import Admin
from flowlog.streams.stored.source_positions import own_positions, progress_in
from flowlog.streams.topology.graph.connectors import DeclaredSource

from .control_log import ControlLog


class SourceProgress(ControlLog[None]):
    """A reader of a source's committed positions. It must not write."""

    def __init__(self, admin: Admin, source: DeclaredSource) -> None:
        super().__init__(admin, source.positions_topic, type(None), refuses_hidden=True)
        self.progress: LogProgress | None = None
        """None if the source has not begun to read, or is about to take a new snapshot."""
        self._source = cast(TransactionalSource, source.source)
        self._values: dict[bytes, bytes] = {}

    def forget(self) -> None:
        self.progress = None
        self._values = {}

    def take_messages(self, messages: Iterable[Any]) -> None:
        first_offset = self.next_offset
        for message in messages:
            if message.offset() >= self.next_offset:
                self.next_offset = message.offset() + 1
                if message.value() is None:
                    self._values.pop(message.key(), None)
                elif message.key():
                    self._values[message.key()] = message.value()
        if self.next_offset != first_offset:
            self.progress = self._decoded()

    def _decoded(self) -> LogProgress | None:
        stored = {key.decode(): msgspec.json.decode(value) for key, value in self._values.items()}
        resync = progress_in(stored)
        if (progress := self._source.log_progress(own_positions(stored))) is None:
            return None
        if resync.starts is not None:  # It has yet to delete the keys that the snapshot lacks.
            progress = progress._replace(complete_lsn=None)
        return progress._replace(generation=resync.generation)
