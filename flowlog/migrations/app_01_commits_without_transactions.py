"""Converts the commits, changelogs and repartition topics of f987fd9 to format 2.

That release has format 1, which `first_format` describes. It has a *stamp* on each repartitioned record:
a header by which readers drop duplicates.

All of it is one transaction that only appends, so after a crash the data is as it was.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import msgspec

from flowlog.client.bounded import read_records
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.errors import FlowlogError

from .first_format import (
    FirstCommit,
    Source,
    Stamp,
    decode_first_commit,
    stamp_of,
    step_source,
    topic_source,
)
from .stored_app import StoredApp

if TYPE_CHECKING:
    from flowlog.streams.ports import AdminTransaction
    from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.start")

_INPUTS_KEY: Final = b"\x00flowlog.inputs\x00"
"""In a changelog of format 2, the key of the record that ends a commit."""


@dataclass(frozen=True, slots=True)
class _Commit:
    """A partition's commit in format 1."""

    offset: int
    metadata: FirstCommit


def run(app: StoredApp) -> None:
    """Raises FlowlogError, UPGRADE_BLOCKED."""
    if not _first_commits(app):
        return
    with app.admin.transaction(app.name) as writes:
        if commits := _first_commits(app):  # Nobody else can convert them now.
            plan = _Plan(app.topology, commits, app.admin.partition_counts())
            _Migration(app, plan, writes).run()


def _first_commits(app: StoredApp) -> dict[Partition, _Commit]:
    return {
        Partition(entry.topic, entry.partition): _Commit(entry.offset, metadata)
        for entry in app.admin.commits(app.name)
        if (metadata := decode_first_commit(entry.metadata))
    }


def _changelog_topic(app: str, store: str) -> str:
    return f"{app}-{store}-changelog"


class _Plan:
    """The stores to convert and the records that will be sent again, as the old commits show.

    In format 1 each commit is that of one task.
    """

    def __init__(
        self, topology: Topology, commits: dict[Partition, _Commit], counts: dict[str, int]
    ) -> None:
        """Raises FlowlogError, UPGRADE_BLOCKED."""
        self.topology = topology
        self.commits = commits
        self.counts = counts
        self.tables = topology.table_topics()
        self.readers = {
            topic: sub_topology
            for sub_topology in topology.sub_topologies
            for topic in sub_topology.topics
        }
        self.repartitions = [
            part
            for part in commits
            if part.topic.startswith(f"{topology.app}-") and part.topic.endswith("-repartition")
        ]
        self._repeated_from = dict(self._first_repeated_positions())
        self._check_nothing_is_ahead()

    def stores(self, part: Partition) -> list[str]:
        """The tables of a task, also those that the app's code has lost."""
        reader = self.readers.get(part.topic)
        names = [node.name for node in reader.stores] if reader else []
        names += self.commits[part].metadata.changelog_ends
        return [
            name
            for name in dict.fromkeys(names)
            if _changelog_topic(self.topology.app, name) in self.counts
            or name in self.commits[part].metadata.changelog_ends.keys() - {part.topic}
            or (name == part.topic and name in self.tables)
        ]

    def _first_repeated_positions(self) -> Iterator[tuple[Source, int]]:
        """For each source, the position from which its task will write its records again."""
        for part, commit in self.commits.items():
            yield topic_source(part.topic, part.number), commit.offset
            if part.topic in self.readers:
                for stage in self.readers[part.topic].stages:
                    node = stage.node
                    position = commit.offset
                    if node.window is not None:
                        position = commit.metadata.stream_time_ms - node.window.wait_ms + 1
                    yield step_source(node.name, part.number), position

    def will_be_repeated(self, stamp: Stamp) -> bool:
        return stamp.position >= self._repeated_from.get(stamp.source, stamp.position + 1)

    def _check_nothing_is_ahead(self) -> None:
        """Refuse if a task has counted records that their writer will send again.

        Only the stamps keep such records from counting twice, and format 2 has none.
        """
        for part in self.repartitions:
            if any(map(self.will_be_repeated, self.commits[part].metadata.stamps().values())):
                raise FlowlogError(
                    f"{self.topology.app} has counted records of {part} whose writer was killed before it"
                    " committed them: they would count twice",
                    code="UPGRADE_BLOCKED",
                    hint="run the earlier release until its lag is 0, stop it with SIGTERM, and"
                    " start this one again; the data is unchanged",
                    try_command=f"flowlog groups lag {self.topology.app}",
                )


class _Migration:
    """The conversion that a `_Plan` describes, which is written in one transaction."""

    def __init__(self, app: StoredApp, plan: _Plan, writes: AdminTransaction) -> None:
        self._stored = app
        self._admin = app.admin
        self._plan = plan
        self._writes = writes
        self._topology = plan.topology
        self._app = plan.topology.app
        self._offsets = {part: commit.offset for part, commit in plan.commits.items()}
        self._sent_ms: dict[str, int] = {}
        """By repartition topic, the latest time in it."""

    def run(self) -> None:
        self._stored.record_json_keys()
        self._undo_uncommitted_rows()
        self._copy_source_tables()
        self._rewrite_waiting_records()
        self._commit()
        for _, node in self._topology.stores():
            if node.folding and node.folding.subtracts:
                log.warning(
                    "table %s keeps its values. They include every change of a row before this"
                    " upgrade; later changes replace the row",
                    node.name,
                )

    def _changelog(self, store: str, part: Partition) -> Partition:
        return Partition(_changelog_topic(self._app, store), part.number)

    # Changelogs

    def _undo_uncommitted_rows(self) -> None:
        """Append the committed value of each key that a killed worker wrote after its last commit."""
        committed: dict[Partition, int] = {}
        for part, commit in self._plan.commits.items():
            for name in set(self._plan.stores(part)) - {part.topic}:
                changelog = self._changelog(name, part)
                if changelog.topic in self._plan.counts:
                    end = commit.metadata.changelog_ends.get(name, 0)
                    committed[changelog] = max(end, committed.get(changelog, 0))
        ends = self._admin.end_offsets(committed)
        rows: dict[tuple[Partition, bytes | None], tuple[bytes | None, int]] = {}
        for record in read_records(
            self._admin, {part: OffsetRange(committed[part], ends[part]) for part in ends}
        ):
            rows[Partition(record.topic, record.partition), record.key] = None, record.timestamp_ms
        for record in read_records(
            self._admin, {part: OffsetRange(0, committed[part]) for part, _ in rows}
        ):
            if (row := (Partition(record.topic, record.partition), record.key)) in rows:
                rows[row] = record.value, record.timestamp_ms
        for (changelog, key), (value, timestamp_ms) in rows.items():
            self._writes.write(changelog, (key, value, timestamp_ms, None, None))

    def _copy_source_tables(self) -> None:
        """Fill the changelog of each topic that is read as a table; format 1 has none."""
        read = {
            part: OffsetRange(0, offset)
            for part, offset in self._offsets.items()
            if part.topic in self._plan.tables
        }
        changelogs = {_changelog_topic(self._app, part.topic): part.topic for part in read}
        for internal in self._topology.internal_topics:
            if (topic := changelogs.get(internal.name)) and internal.name not in self._plan.counts:
                size = self._admin.topic_settings(topic).get("max.message.bytes")
                more = {"max.message.bytes": size} if size else {}
                settings = {**internal.config, **more}
                self._stored.create_topic(internal.name, self._plan.counts[topic], settings)
                self._plan.counts[internal.name] = self._plan.counts[topic]
        self._stored.wait_for_ids(changelogs)
        for record in read_records(self._admin, read):
            if record.key is not None:
                changelog = Partition(_changelog_topic(self._app, record.topic), record.partition)
                self._writes.write(
                    changelog, (record.key, record.value, record.timestamp_ms, None, None)
                )

    # Repartition topics

    def _rewrite_waiting_records(self) -> None:
        """Append the unread records again, each once and without its stamp, and skip the old ones."""
        ends = self._admin.end_offsets(self._plan.repartitions)
        taken = {part: self._plan.commits[part].metadata.stamps() for part in ends}
        of_changes = {
            written.topic.name
            for sub_topology in self._topology.sub_topologies
            for written in sub_topology.writes
            if written.node.carries_rows
        }
        for part in ends:
            self._note_sent(part.topic, self._plan.commits[part].metadata.stream_time_ms)
        waiting = {part: OffsetRange(self._offsets[part], end) for part, end in ends.items()}
        for record in read_records(self._admin, waiting):
            part = Partition(record.topic, record.partition)
            headers = record.headers
            if stamp := stamp_of(headers):
                last = taken[part].get(stamp.source)
                if self._plan.will_be_repeated(stamp) or (last is not None and stamp <= last):
                    continue
                headers = headers[:-1]
                taken[part][stamp.source] = stamp
            if record.key is None:  # No table takes it, and it would look like a watermark.
                continue
            value = record.value
            if record.topic in of_changes:  # A change has the old row and the new one.
                value = msgspec.msgpack.encode((None, value))
            self._writes.write(part, (record.key, value, record.timestamp_ms, headers, None))
            self._note_sent(record.topic, record.timestamp_ms)
        self._offsets |= ends

    def _note_sent(self, topic: str, time_ms: int) -> None:
        self._sent_ms[topic] = max(time_ms, self._sent_ms.get(topic, -1))

    # Commits

    def _commit(self) -> None:
        ids = self._stored.wait_for_ids({part.topic for part in self._plan.commits})
        now_ms = self._admin.clock.now_ms()
        entries = {}
        for part, commit in self._plan.commits.items():
            offset = self._offsets[part]
            time_ms = commit.metadata.stream_time_ms
            stores = self._plan.stores(part)
            for changelog in (self._changelog(name, part) for name in stores):
                if changelog.topic in self._plan.counts:
                    read = msgspec.msgpack.encode({part.topic: (ids[part.topic], offset)})
                    self._writes.write(changelog, (_INPUTS_KEY, read, 0, None, None))
            reader = self._plan.readers.get(part.topic)
            written = {write.topic.name for write in reader.writes} if reader else set()
            sent = {
                topic: min(time_ms, sent_ms)
                for topic, sent_ms in self._sent_ms.items()
                if topic in written
            }
            metadata = {"flowlog": 2, "t": time_ms, "r": sent, "s": stores, "n": now_ms}
            metadata |= {"x": offset, "i": ids[part.topic]}
            entries[part] = offset, msgspec.json.encode(metadata).decode()
        self._writes.commit(entries)
