"""The version log: which version of an app is live, and which is being built beside it.

The log is the topic `APP.versions`, which exists once an app has had more than one version. A
writer numbers its entry one above the last entry it read. Only the first entry with each number
counts, so one of several concurrent writers wins and all readers agree on which.
"""

from __future__ import annotations

import logging
import time
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any, Final, Literal

import msgspec

from flowlog.client.cluster import Cluster
from flowlog.client.consuming import RecordReader
from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.errors import FlowlogError
from flowlog.streams.errors import StateError
from flowlog.streams.formats import NewerFormatError
from flowlog.streams.runtime.kafka.small_log import append_to_log, check_entry, read_log

log: Final = logging.getLogger("flowlog.streams.versions")

Step = Literal["", "building", "stopping", "handover"]
"""The phase of a rebuild. stopping: the live version finishes its in-flight work. handover: the
next version reads up to where the live one stopped."""

_POLL_INTERVAL_S: Final = 2.0


class Versions(msgspec.Struct, frozen=True, omit_defaults=True):
    """A log entry: the version state from this entry on.

    live: the version that writes the app's outputs and serves queries.
    next: the version being built; 0 if none.
    rebuild: the id of the command run that builds it.
    followed: the topics that both read; in these, the next version never passes the live one.
    replaced: the previous version, whose resources are still to be deleted; 0 once they are.
    leftover: the replaced version's topics to delete.
    """

    number: int = 0
    live: int = 1
    next: int = 0
    step: Step = ""
    rebuild: str = ""
    followed: tuple[str, ...] = ()
    replaced: int = 0
    leftover: tuple[str, ...] = ()

    def take(self, entry: Versions) -> Versions:
        """The state after applying an entry."""
        return entry if entry.number == self.number + 1 else self

    def then(self, **changes: Any) -> Versions:
        """The next entry, with these changes."""
        return msgspec.structs.replace(self, number=self.number + 1, **changes)

    def settled(self, **changes: Any) -> Versions:
        """The entry after which nothing is being built."""
        return self.then(next=0, step="", rebuild="", followed=(), **changes)


@dataclass(frozen=True, slots=True)
class VersionRole:
    """What a version may do.

    is_live: it writes outputs and serves queries.
    followed: topics that it reads only as far as the live version has.
    drain_request: the number of the entry that asks it to stop reading and to report when its in-flight
        work is done; 0 if none.
    """

    is_live: bool = True
    followed: frozenset[str] = frozenset()
    drain_request: int = 0


def role_of(app: str, version: int, versions: Versions) -> VersionRole:
    """What an app's version may do.

    Raises:
        StateError: APP_REPLACED or APP_NOT_REBUILT: the version may not run.
    """
    if version == versions.live:
        must_drain = versions.step in ("stopping", "handover")
        return VersionRole(drain_request=versions.number if must_drain else 0)
    if version == versions.next:
        drain_request = versions.number if versions.step == "handover" else 0
        return VersionRole(
            is_live=False, followed=frozenset(versions.followed), drain_request=drain_request
        )
    if version < versions.live:
        raise StateError(
            f"version {versions.live} of {app} has taken over from version {version}",
            code="APP_REPLACED",
            hint="restart this worker with the new code",
        )
    raise StateError(
        f"version {versions.live} of {app} is live, and version {version} has no tables yet",
        code="APP_NOT_REBUILT",
        hint=f"build them alongside version {versions.live}, which then stops",
        try_command="flowlog app rebuild APP",
    )


class VersionLog:
    """Reads and appends to the version log. Not thread-safe."""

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
        from confluent_kafka import TopicCollection

        if self._pending is not None:
            if not self._pending.done():
                return
            exists, self._pending = self._pending.exception() is None, None
            if exists:
                self._reader = RecordReader(self._cluster, group=None, committed_only=True)
                self._reader.assign({Partition(self.topic, 0): 0})
        elif time.monotonic() >= self._next_poll_s:
            self._next_poll_s = time.monotonic() + _POLL_INTERVAL_S
            self._pending = self._cluster.admin.describe_topics(
                TopicCollection([self.topic]), request_timeout=self._cluster.timeout_s
            )[self.topic]
