"""The topic `APP.versions`; `versions.log` says what its entries mean."""

from __future__ import annotations

import logging
import time
from concurrent.futures import Future
from typing import Any, Final

import msgspec

from flowlog.client.cluster import Cluster
from flowlog.client.consuming import RecordReader
from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.client.topics import request_descriptions
from flowlog.errors import FlowlogError
from flowlog.streams.formats import NewerFormatError
from flowlog.streams.stored.versions import Versions

from .control_log import append_to_log, check_entry, read_log

log: Final = logging.getLogger("flowlog.streams.versions")

_POLL_INTERVAL_S: Final = 2.0


class VersionLog:
    """See `VersionStore`. Not thread-safe."""

    def __init__(self, cluster: Cluster, app: str) -> None:
        """Nothing connects yet."""
        self.versions = Versions()
        self.topic = f"{app}.versions"
        self._cluster = cluster
        self._reader: RecordReader | None = None
        self._pending: Future[Any] | None = None
        self._next_poll_s = 0.0

    def refresh(self) -> Versions:
        """Read the log to its current end.

        Raises:
            ClientError: the cluster does not respond.
        """
        if self.topic in self._cluster.metadata().topics:
            for record in read_log(self._cluster, self.topic):
                self._take(record)
        return self.versions

    def poll(self) -> Versions:
        """The state according to the entries received so far; does not block."""
        try:
            if self._reader is None:
                self._maybe_open()
            else:
                for item in self._reader.poll(0):
                    if isinstance(item, ReceivedRecord):
                        self._take(item)
        except NewerFormatError:
            raise
        except FlowlogError as error:
            log.warning("cannot check topic %s: %s", self.topic, error)
            self.close()
        return self.versions

    def append(self, entry: Versions) -> bool:
        """Append an entry; return whether it took effect.

        Raises:
            ClientError: the cluster rejects the entry or does not respond.
        """
        append_to_log(self._cluster, self.topic, msgspec.json.encode(entry))
        return self.refresh() == entry

    def close(self) -> None:
        """Close the reader; `poll` reopens it."""
        if self._reader is not None:
            self._reader.close()
            self._reader = None

    def _take(self, record: ReceivedRecord) -> None:
        check_entry(record)
        try:
            entry = msgspec.json.decode(record.value or b"", type=Versions)
        except msgspec.DecodeError:
            log.warning(
                "%s has a record at offset %d that is not a version entry",
                self.topic,
                record.offset,
            )
            return
        self.versions = self.versions.take(entry)

    def _maybe_open(self) -> None:
        """Start reading once the topic exists; most apps never have it."""
        if self._pending is not None:
            if not self._pending.done():
                return
            exists, self._pending = self._pending.exception() is None, None
            if exists:
                self._reader = RecordReader(self._cluster, group=None, committed_only=True)
                self._reader.assign({Partition(self.topic, 0): 0})
        elif time.monotonic() >= self._next_poll_s:
            self._next_poll_s = time.monotonic() + _POLL_INTERVAL_S
            self._pending = request_descriptions(self._cluster, [self.topic])[self.topic]
