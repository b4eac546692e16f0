"""Checks that a task's stores, its last commit and the app's code belong together.

These checks need the stored rows or the task's own commit. `control.checks.start_checks` has those that a worker
runs before it joins its group.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from msgspec import structs

from flowlog.client.errors import ClientError
from flowlog.client.topics import ids_differ, known_id
from flowlog.migrations.stores import migrate_store
from flowlog.streams.errors import StateError
from flowlog.streams.formats import FORMAT
from flowlog.streams.losses import note_loss
from flowlog.streams.migration_errors import unmigrated_workers
from flowlog.streams.ports import Committed
from flowlog.streams.refusals import (
    RESET,
    cannot_backfill,
    missed_erasure,
    offsets_moved,
    rebuild_command,
    rebuild_hint,
    replaced,
    state_type_changed,
    unfinished_results,
    unfinished_scan,
    unknown_migration,
)
from flowlog.streams.runtime.steps.task_context import TaskContext
from flowlog.streams.state.entry import without_timestamp
from flowlog.streams.state.layout import scan_kinds
from flowlog.streams.state.store import Store, StorePosition
from flowlog.streams.stored.changelog import start_over
from flowlog.streams.stored.due_scans import due_scans, resumed_scan
from flowlog.streams.stored.positions import (
    TableScan,
    TaskPosition,
    decode_position,
    last_definition,
)
from flowlog.streams.topology.graph.names import placement_topic
from flowlog.streams.topology.graph.nodes import StoreNode, UserStateNode
from flowlog.streams.topology.identity.definition import (
    Definition,
    StoreDefinition,
    is_narrowed,
    state_change,
)
from flowlog.streams.topology.identity.state_forms import has_narrower_keys, state_form
from flowlog.streams.topology.topology import TaskId

log: Final = logging.getLogger("flowlog.streams.tasks")

_COMMITS_LOST: Final = (
    "table %s, partition %d: the local state has commits that the cluster has lost, or that an"
    " earlier version made from other inputs; restoring it from scratch"
)


@dataclass(frozen=True, slots=True)
class Start:
    """The facts that a starting task knows from its last offset commit.

    position: None where the last commit is not by this app.
    moved: topics whose offsets the app did not commit itself, or that have none.
    tables: by topic, those that the app had when it last committed its offset.
    definition: what its stores were last committed with, where that is known.
    scans: those of stored rows that it has begun, and those that are due.
    """

    stores: dict[str, Store]
    topics: tuple[str, ...]
    offsets: dict[str, int]
    position: TaskPosition | None
    moved: frozenset[str]
    tables: Mapping[str, Collection[str]]
    definition: Definition = field(default_factory=Definition)
    scans: tuple[TableScan, ...] = ()

    def has_skipped(self, table: str, read: Collection[str]) -> bool:
        """Whether a version without this table has run since it read these topics."""
        has_table = {topic: table in tables for topic, tables in self.tables.items()}
        if not read or not has_table:
            return False
        return not any(has_table.values()) or not all(has_table.get(topic, True) for topic in read)


class StateCheck:
    """The checks of a task's state before the task runs.

    Used by the task thread; `claim` also by the standbys.
    """

    def __init__(
        self,
        task_context: TaskContext,
        find_definition: Callable[[str], Definition | None],
        cluster_id: str,
        cluster_option: str,
        definition: Definition,
    ) -> None:
        """See `AppTopics`, and `ClientSettings.option`."""
        self._topology = task_context.topology
        self._topic_ids = task_context.topic_ids
        self._cluster_id = cluster_id
        self._wall_clock = task_context.wall_clock
        self._cluster_option = cluster_option
        self._find_definition = find_definition
        self._definition = definition

    def positions(self, parts: Sequence[Committed]) -> dict[str, TaskPosition]:
        """The committed positions, by topic.

        Raises:
            StateError: TOPIC_REPLACED, the offset is one of an older topic of that name.
            ClientError: retriable; the worker has to start again, and may have to migrate the app.
        """
        positions = {}
        for part in parts:
            position = decode_position(part.metadata, part.offset)
            if position is not None:
                if position.format < FORMAT:
                    raise unmigrated_workers(self._topology.app, self._topology.app)
                if position.placement > self._topology.placement.number:
                    raise ClientError(
                        f"{self._topology.app} was repartitioned after this worker had read"
                        f" {placement_topic(self._topology.app)}, or that topic is hidden or deleted",
                        code="PARTITIONS_CHANGED",
                        retriable=True,
                    )
                if self._has_other_outboxes(position):
                    raise ClientError(
                        f"async steps of {self._topology.app} have moved since this worker started",
                        code="PARTITIONS_CHANGED",
                        retriable=True,
                    )
                if ids_differ(position.topic_id, self._topic_ids.get(part.topic, "")):
                    raise replaced(self._topology.app, part.topic, self._cluster_option)
                positions[part.topic] = position
        return positions

    def _has_other_outboxes(self, position: TaskPosition) -> bool:
        """Whether an aggregate's last commit writes an outbox that this worker does not, or the reverse."""
        return any(
            (outbox in position.sent) == (outbox in self._topology.unused_outboxes)
            for outbox, aggregate in self._topology.outboxes.items()
            if aggregate in position.stores
        )

    def definition_of(self, positions: Iterable[TaskPosition]) -> Definition:
        """See `Start.definition`. Raises ClientError if the definition log cannot be read."""
        return last_definition(positions, self._find_definition)[0]

    def with_scans(self, task_id: TaskId, start: Start) -> Start:
        """Add the scans that the code makes due. Call it when the stores are restored.

        Raises:
            StateError: the code does not fit the task's migrations, or its rows.
        """
        sub_topology = self._topology.sub_topologies[task_id.sub_topology]
        now = self._definition
        last = start.position or TaskPosition()
        before = start.definition
        for node in sub_topology.stores:
            self._check_migrated(node, before.stores.get(node.name), start.stores[node.name])
        begun = [resumed for scan in last.scans if (resumed := resumed_scan(scan, before, now))]
        due = due_scans(sub_topology, before, now, last, self._topology.refilled)
        due = [scan for scan in due if _has_rows(start.stores[scan.table])]
        if len(begun) < len(last.scans) or (begun and any(scan.migration for scan in due)):
            raise unfinished_scan(last.scans[0].table)
        # The due work of the views' task is in its stores, and its new steps get no row before their scan.
        if last.due and any(scan.migration or not sub_topology.exchanges for scan in due):
            raise unfinished_results(last.due[0].step)
        for node in sub_topology.stores:
            is_new = start.position and node.name not in last.stores
            if is_new and _has_rows(start.stores[node.name]):
                changelog = self._topology.changelog_of(node)
                if last.erasure.number:
                    raise missed_erasure(self._topology.app, node.name, changelog)
                if node.backfill and node.follows_rows:
                    raise cannot_backfill(node.name, "it has rows of an earlier run", [changelog])
        return replace(start, scans=(*begun, *due))

    def _check_migrated(self, node: StoreNode, old: StoreDefinition | None, store: Store) -> None:
        """A worker with other migrations may have had the task since this worker's start checks."""
        new = self._definition.stores[node.name]
        if old is None:
            if new.migrations and _has_rows(store):
                raise unknown_migration(node.name)
        elif old.retired != new.retired:
            is_skipped = old.type_id in new.retired and old.type_id not in new.migrations
            if is_skipped:
                raise unfinished_scan(node.name)
            if change := state_change(old, new):
                raise state_type_changed(self._topology.app, node.name, change)

    def claim(self, node: StoreNode, store: Store, partition: int) -> None:
        """Tie a store to its changelog; clear it if its state came from another one."""
        changelog_id = self._topic_ids.get(self._topology.changelog_of(node), "")
        migrate_store(node, store, changelog_id, self._wall_clock())
        position = store.position()
        cluster_id = self._cluster_id or position.cluster_id
        is_of_other_cluster = position.cluster_id not in ("", cluster_id)
        if known_id(position.changelog_id) != changelog_id or is_of_other_cluster:
            if position != StorePosition():
                log.warning(
                    "table %s, partition %d: the local state belongs to another cluster, or to a"
                    " deleted or unknown changelog; restoring it from scratch",
                    node.name,
                    partition,
                )
                store.clear()
            store.write((), structs.replace(store.position(), changelog_id=changelog_id))
        if store.position().cluster_id != cluster_id:
            store.write((), structs.replace(store.position(), cluster_id=cluster_id))

    def clear_if_ahead(
        self, stores: Mapping[str, Store], positions: Mapping[str, TaskPosition], partition: int
    ) -> None:
        """Clear the stores that have commits from which these positions do not follow."""
        for name, store in stores.items():
            number = store.position().commit_number
            if positions and all(position.lacks(number) for position in positions.values()):
                note_loss("commits")
                log.error(_COMMITS_LOST, name, partition)
                start_over(store, self._wall_clock())

    def check(self, task_id: TaskId, start: Start) -> None:
        """Check the restored stores against the offsets and the code.

        Raises:
            StateError: OFFSETS_MOVED, TOPIC_REPLACED, STATE_TYPE_CHANGED.
        """
        sub_topology = self._topology.sub_topologies[task_id.sub_topology]
        is_internal = all(source.is_repartition for source in sub_topology.sources)
        for node in sub_topology.stores:
            store = start.stores[node.name]
            read = store.position().inputs
            if is_internal and not (
                start.offsets or store.position().changelog_offset or _has_rows(store)
            ):
                continue  # The cluster has lost the task's first commits, and the store was still empty.
            moved = {topic: read[topic] for topic in start.moved if topic in read}
            self._check_offsets(node.name, moved, start.offsets)
            if node.mirrors_topic and node.name in moved:
                self._check_same_topic(node.name, moved[node.name])
            if start.has_skipped(node.name, read) and not node.failing_steps:
                log.warning(
                    "table %s, partition %d: records consumed by a version of the app without"
                    " this table are missing from it. To recompute it, raise version= and run: %s%s",
                    node.name,
                    task_id.partition,
                    rebuild_command([node.name]),
                    self._cluster_option,
                )
            if node.events:
                self._check_replay(node, node.events.topic, start)
            is_old = any(scan.migration and scan.table == node.name for scan in start.scans)
            if isinstance(node, UserStateNode) and not is_old:
                self._check_type(node, store)
                old = start.definition.stores.get(node.name, StoreDefinition())
                if is_narrowed(old, self._definition.stores[node.name]):
                    self._check_all_states(node, store)
            if node.has_user_keys:
                self._check_keys(
                    node, store, start.definition.stores.get(node.name, StoreDefinition()).form
                )

    def _check_replay(self, node: StoreNode, topic: str, start: Start) -> None:
        """Raise if an aggregate without state would not read all its events."""
        if start.offsets.get(topic) and node.name not in (
            start.position.stores if start.position else ()
        ):
            message = f"{node.name} has no state, and would skip the first events of {topic}"
            raise offsets_moved(self._topology.app, message, topic)

    def _check_type(self, node: UserStateNode, store: Store) -> None:
        """Decode one state, to detect a type change before there is work to lose.

        Raises:
            StateError: STATE_TYPE_CHANGED.
        """
        for _, stored in scan_kinds(store, node.layout.states):
            state = without_timestamp(stored)
            node.stored_serde(self._topology.app).decode(state)
            new = node.columns_not_in(state)
            if new:
                log.warning(
                    "table %s: the new columns %s do not include earlier records; to compute them"
                    " from the start, raise version= and run: %s%s",
                    node.name,
                    ", ".join(new),
                    rebuild_command([node.name]),
                    self._cluster_option,
                )
            return

    def _check_all_states(self, node: UserStateNode, store: Store) -> None:
        """Raises StateError, STATE_TYPE_CHANGED, unless the new type reads each of them."""
        decode = node.stored_serde(self._topology.app).decode
        for _, stored in scan_kinds(store, node.layout.states):
            decode(without_timestamp(stored))

    def _check_keys(self, node: StoreNode, store: Store, form: str) -> None:
        """After a key type change from text to numbers, check that every key round-trips.

        Raises:
            StateError: STATE_TYPE_CHANGED.
        """
        if not has_narrower_keys(form, state_form(node)):
            return
        serde = node.state_key_serde
        for key in node.keys_in(store):
            try:
                is_same = serde.encode(serde.decode(key)) == key
            except ValueError:
                is_same = False
            if not is_same:
                raise StateError(
                    f"table {node.name} has the key {key.decode(errors='replace')!r}, and its keys are"
                    f" {serde.name} now",
                    code="STATE_TYPE_CHANGED",
                    hint=rebuild_hint(
                        self._topology.app, "change the keys back to their earlier type"
                    ),
                    try_command=rebuild_command([node.name]),
                )

    def _check_offsets(
        self, table: str, read: Mapping[str, tuple[str, int]], offsets: Mapping[str, int]
    ) -> None:
        """Check that missing or externally set offsets would not count records twice.

        Raises:
            StateError: the offsets lie before what the state holds.
        """
        app = self._topology.app
        for topic, (topic_id, read_to) in read.items():
            if not read_to or ids_differ(topic_id, self._topic_ids.get(topic, "")):
                continue  # a recreated topic is read from its start
            offset = offsets.get(topic)
            if offset is not None and offset >= read_to:
                continue
            reason = (
                "the group has no offsets: they expired, or were deleted or overwritten"
                if offset is None
                else f"the group was set back to offset {offset} of {topic}"
            )
            raise offsets_moved(
                app,
                f"table {table} includes the records of {topic} up to offset {read_to}, but"
                f" {reason}",
                topic,
            )

    def _check_same_topic(self, topic: str, read: tuple[str, int]) -> None:
        """Raises StateError if a topic's table has the rows of an earlier topic of that name."""
        topic_id, read_to = read
        if read_to and ids_differ(topic_id, self._topic_ids.get(topic, "")):
            raise StateError(
                f"topic {topic} was deleted and recreated, but its table still has the old rows",
                code="TOPIC_REPLACED",
                hint=f"to drop those rows, {RESET}",
                try_command=f"flowlog app reset {self._topology.app}{self._cluster_option}",
            )


def _has_rows(store: Store) -> bool:
    return next(iter(store.scan(b"", None)), None) is not None
