"""Converts an app's commits, changelogs and repartition topics from flowlog's oldest data format.

That is format 1, which `first_format` describes. It has a *stamp* on each repartitioned record:
a header by which readers drop duplicates.

The first worker that finds such commits does it, before it joins the group. All of it is one transaction
that only appends, so after a crash the data is as it was. Local stores are restored from the changelogs.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from flowlog.client.bounded import read_records
from flowlog.client.errors import ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.control.creating import create, wait_for_ids
from flowlog.streams.control.resources.inventory import kind_of
from flowlog.streams.errors import StateError
from flowlog.streams.ports import INTERRUPTED, Admin, AdminTransaction
from flowlog.streams.stored.changelog import INPUTS_KEY, encode_inputs
from flowlog.streams.stored.first_format import (
    FirstCommit,
    Source,
    Stamp,
    decode_first_commit,
    stamp_of,
    step_source,
    topic_source,
)
from flowlog.streams.stored.positions import TaskPosition, encode_position
from flowlog.streams.topology.graph.names import changelog_topic
from flowlog.streams.topology.graph.nodes import TableKeyNode
from flowlog.streams.topology.graph.table_rows import change_serde
from flowlog.streams.topology.topology import Topology

from .key_spelling import keep_first_spelling

log: Final = logging.getLogger("flowlog.streams.upgrade")

OTHER_WORKER_WAIT_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class _Commit:
    """A partition's commit in format 1."""

    offset: int
    metadata: FirstCommit


def upgrade(admin: Admin, topology: Topology) -> None:
    """Convert what the app has in format 1.

    Raises:
        ClientError: retriable while workers of that format run, or another worker converts it.
        StateError: UPGRADE_BLOCKED.
    """
    app = topology.app
    if admin.members(app):
        raise ClientError(
            f"{app} has state of an earlier release, whose workers cannot run beside this one",
            code="OLD_WORKERS_RUN",
            hint="stop them all; this worker then converts the state",
            try_command=f"flowlog groups members {app}",
            retriable=True,
        )
    try:
        with admin.transaction(app) as writes:
            if commits := _first_commits(admin, app):  # Nobody else can convert them now.
                _Migration(
                    admin, UpgradePlan(topology, commits, admin.partition_counts()), writes
                ).run()
                log.info("%s: converted the state of an earlier release", app)
    except ClientError as error:
        if error.code != INTERRUPTED or not _wait_for_other_worker(admin, app):
            raise


def _wait_for_other_worker(admin: Admin, app: str) -> bool:
    """Wait for another worker's conversion, and return whether it ends in time.

    Another attempt of this worker would fence that one.
    """
    deadline_s = admin.clock.monotonic_s() + OTHER_WORKER_WAIT_S
    while _first_commits(admin, app):
        if admin.clock.monotonic_s() > deadline_s:
            return False
        admin.clock.sleep(0.5)  # Clients are not notified of commits.
    return True


def _first_commits(admin: Admin, app: str) -> dict[Partition, _Commit]:
    return {
        Partition(entry.topic, entry.partition): _Commit(entry.offset, metadata)
        for entry in admin.commits(app)
        if (metadata := decode_first_commit(entry.metadata))
    }


class UpgradePlan:
    """The stores to convert and the records that will be sent again, as the old commits show.

    In format 1 each commit is that of one task.
    """

    def __init__(
        self, topology: Topology, commits: dict[Partition, _Commit], counts: dict[str, int]
    ) -> None:
        """Raises StateError, UPGRADE_BLOCKED."""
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
            part for part in commits if kind_of(topology.app, part.topic) == "repartition"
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
            if changelog_topic(self.topology.app, name) in self.counts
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
                raise StateError(
                    f"{self.topology.app} has counted records of {part} whose writer was killed before it"
                    " committed them: they would count twice",
                    code="UPGRADE_BLOCKED",
                    hint="run the earlier release until its lag is 0, stop it with SIGTERM, and"
                    " start this one again; the data is unchanged",
                    try_command=f"flowlog groups lag {self.topology.app}",
                )


class _Migration:
    """The conversion that an `UpgradePlan` describes, which is written in one transaction."""

    def __init__(self, admin: Admin, plan: UpgradePlan, writes: AdminTransaction) -> None:
        self._admin = admin
        self._plan = plan
        self._writes = writes
        self._topology = plan.topology
        self._app = plan.topology.app
        self._offsets = {part: commit.offset for part, commit in plan.commits.items()}
        self._sent_ms: dict[str, int] = {}
        """By repartition topic, the latest time in it."""

    def run(self) -> None:
        keep_first_spelling(self._admin, self._topology)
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
        return Partition(changelog_topic(self._app, store), part.number)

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
        changelogs = {changelog_topic(self._app, part.topic): part.topic for part in read}
        for internal in self._topology.internal_topics:
            if (topic := changelogs.get(internal.name)) and internal.name not in self._plan.counts:
                size = self._admin.topic_settings(topic).get("max.message.bytes")
                more = {"max.message.bytes": size} if size else {}
                create(
                    self._admin,
                    internal.name,
                    self._plan.counts[topic],
                    {**internal.config, **more},
                )
                self._plan.counts[internal.name] = self._plan.counts[topic]
        wait_for_ids(self._admin, changelogs)
        for record in read_records(self._admin, read):
            if record.key is not None:
                changelog = Partition(changelog_topic(self._app, record.topic), record.partition)
                self._writes.write(
                    changelog, (record.key, record.value, record.timestamp_ms, None, None)
                )

    # Repartition topics

    def _rewrite_waiting_records(self) -> None:
        """Append the unread records again, each once and without its stamp, and skip the old ones."""
        ends = self._admin.end_offsets(self._plan.repartitions)
        taken = {part: self._plan.commits[part].metadata.stamps() for part in ends}
        changes = {
            written.topic.name: change_serde(written.node.row_serde)
            for sub_topology in self._topology.sub_topologies
            for written in sub_topology.writes
            if isinstance(written.node, TableKeyNode)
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
            change = changes.get(record.topic)
            value = record.value if change is None else change.encode((None, record.value))
            self._writes.write(part, (record.key, value, record.timestamp_ms, headers, None))
            self._note_sent(record.topic, record.timestamp_ms)
        self._offsets |= ends

    def _note_sent(self, topic: str, time_ms: int) -> None:
        self._sent_ms[topic] = max(time_ms, self._sent_ms.get(topic, -1))

    # Commits

    def _commit(self) -> None:
        ids = wait_for_ids(self._admin, {part.topic for part in self._plan.commits})
        now_ms = self._admin.clock.now_ms()
        entries = {}
        for part, commit in self._plan.commits.items():
            offset = self._offsets[part]
            time_ms = commit.metadata.stream_time_ms
            stores = self._plan.stores(part)
            for changelog in (self._changelog(name, part) for name in stores):
                if changelog.topic in self._plan.counts:
                    read = encode_inputs({part.topic: (ids[part.topic], offset)})
                    self._writes.write(changelog, (INPUTS_KEY, read, 0, None, None))
            reader = self._plan.readers.get(part.topic)
            written = {write.topic.name for write in reader.writes} if reader else set()
            position = TaskPosition(
                time_ms,
                sent={
                    topic: min(time_ms, sent_ms)
                    for topic, sent_ms in self._sent_ms.items()
                    if topic in written
                },
                stores=tuple(stores),
                commit_number=now_ms,
                offset=offset,
                topic_id=ids[part.topic],
            )
            entries[part] = offset, encode_position(position)
        self._writes.commit(entries)
