"""`app.caught_up`: waits until the app's commits have passed the ends of its topics.

It works in rounds. Once the input is committed, its results are in the repartition topics and in the
app's own inputs, so their ends are the next round's. A loop ends when a round finds nothing new,
or only the results of later input; see `loops`.

A *history* is the old records, in any order, that a source with `history=True` begins with. A *resync*
has the tasks write a table's rows to its outputs again.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Collection, Mapping
from concurrent import futures
from contextlib import closing
from functools import partial
from math import inf
from typing import Any, Final

from flowlog.base.background import in_background
from flowlog.client.errors import NOT_ALLOWED, TIMED_OUT, ClientError, is_transient
from flowlog.client.offsets import Partition
from flowlog.errors import FlowlogError
from flowlog.streams.connectors.protocols import ListedSource
from flowlog.streams.control.checks.history_checks import open_histories, unpassed_histories
from flowlog.streams.control.checks.state_changes import unfinished_scans
from flowlog.streams.control.logs.app_logs import VersionLog, read_definitions
from flowlog.streams.control.logs.placement_log import as_placed
from flowlog.streams.control.logs.resync import ResyncLog, unfinished_partitions
from flowlog.streams.control.resources.connector_runs import stored_positions
from flowlog.streams.errors import NotHereError
from flowlog.streams.ports import TopicPart
from flowlog.streams.queries.local import QueryService, ReadOptions
from flowlog.streams.queries.query import Query
from flowlog.streams.stored.positions import TaskPosition, decode_position
from flowlog.streams.stored.resyncs import Resync
from flowlog.streams.stored.source_positions import own_positions
from flowlog.streams.stored.versions import role_of
from flowlog.streams.topology.analysis.history import history_topics
from flowlog.streams.topology.graph.connectors import DeclaredConnector, DeclaredSource
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.identity.definition import Definition, output_topics
from flowlog.streams.topology.passes.patterns import pattern_of
from flowlog.streams.topology.upkeep.backfill import targets_of
from flowlog.streams.topology.upkeep.row_paths import has_scans
from flowlog.streams.transports.direct.transport import admin_of

from .following import Cursor, Offsets
from .kafka import KafkaConnection
from .loops import LoopWatch
from .settling import Settling, timed_topics

log: Final = logging.getLogger("flowlog.streams.connection")

_NOT_READ: Final = (
    "caught_up stops waiting for source %s, which does not read %s. Is the file cut off, is no worker"
    " running, or does the worker see another folder?"
)

STANDSTILL_S: Final = 10.0
PAUSE_S: Final = 0.01
GAP_MAX: Final = 1_000
VERSION_CHECK_S: Final = 2.0
NAMED_MAX: Final = 3
HISTORY_END_S: Final = 5.0
"""A source ends its history just after its last file, unless it cannot read one, or more have come."""


class CatchUp:
    """One wait for an app to catch up.

    `run` blocks. The checks that `_until` polls return what is still missing, as text, or "" when
    nothing is.
    """

    def __init__(
        self,
        connection: KafkaConnection,
        queries: QueryService,
        timeout_s: float,
        *,
        sinks: bool,
        sources: bool = True,
        closes_windows: bool = True,
        follows_loops: bool = True,
        skipped: Collection[str] = (),
    ) -> None:
        """`follows_loops`: until the earlier input has left them, which it may never do.

        `skipped`: topics whose records it does not wait for.
        """
        self._follows_loops = follows_loops
        self._skipped = skipped
        self.cancelled = threading.Event()
        self.waits_for = "the cluster to respond"
        self._connection = connection
        self._topology = connection.topology
        self._sinks = [
            connector
            for connector in self._topology.connectors
            if sinks and connector.kind == "sink"
        ]
        self._sources = [
            connector
            for connector in self._topology.connectors
            if sources and isinstance(connector, DeclaredSource)
        ]
        self._queries = queries
        self._timeout_s = timeout_s
        self._closes_windows = closes_windows
        self._extra_s = 0.0
        self._view = admin_of(connection.cluster)
        self._committed: Offsets = {}
        self._next_check_s = 0.0
        self._definition_ids: set[str] = set()
        self._definitions: tuple[Definition, ...] = ()

    def run_in_time(self) -> None:
        """Like `run`, in another thread, which a silent broker may hold up.

        Raises:
            ClientError: TIMED_OUT; it names what is missing.
        """
        end_s = time.monotonic() + self._timeout_s
        done = in_background(self.run, "flowlog-catch-up")
        while not futures.wait([done], max(0, end_s + self._extra_s - time.monotonic())).done:
            if time.monotonic() >= end_s + self._extra_s:
                raise self.timeout_error()
        done.result()

    def timeout_error(self) -> ClientError:
        """The error that names what is still missing."""
        return ClientError(
            f"{self._topology.app} has not caught up in {self._timeout_s:g} s: waiting for"
            f" {self.waits_for}",
            code=TIMED_OUT,
            hint="is a worker running? flowlog doctor says what it waits for. To wait longer, pass timeout=",
        )

    def run(self) -> None:
        """Return when the app has caught up, or soon after `cancelled` is set.

        Raises:
            FlowlogError: another version is live, the connection has closed, or the cluster refuses.
        """
        while not self.cancelled.is_set():
            try:
                return self._catch_up()
            except ClientError as error:
                if not is_transient(error):
                    raise
                self.waits_for = f"the cluster ({error})"
                self.cancelled.wait(10 * PAUSE_S)

    def _catch_up(self) -> None:
        self._topology = as_placed(self._view, self._connection.topology)
        self._until(self._missing_topics)
        for source in self._sources:
            self._pass_files(source)
        self._until(self._scan)
        self._until(self._backfill)
        self._until(self._history)
        for request in self._last_resyncs():
            self._until(partial(self._resync, request))
        writes = self._writes()
        topics = set(writes)
        passed = Offsets()
        commands = {aggregate.commands for aggregate in self._topology.aggregate_topics()}
        rounds_left = inf if self._follows_loops else len(writes)
        loops = LoopWatch(
            self._connection, self._view, self._topology, writes, self.cancelled.is_set
        )
        while topics and rounds_left and not self.cancelled.is_set():
            rounds_left -= 1
            grown = self._pass_ends(topics, passed)
            if self._held_time():
                self._until(self._held_time)
                grown = set(writes)
            if self._closes_windows:
                grown |= self._let_time_settle(topics, passed)
            if copied := grown & commands:  # A command may be copied to its key's partition, once.
                self._pass_ends(copied, passed)
            # Time may also pass a silent partition, and close windows, while no input grows.
            timed = {
                written
                for topic in topics & timed_topics(self._topology)
                for written in writes[topic]
            }
            topics = {written for topic in grown for written in writes[topic]}
            if self._closes_windows and (others := timed - topics):
                topics |= {part.topic for part in self._new_ends(others, passed)}
            if topics and self._follows_loops and loops.has_only_later_input(passed):
                break
        self._until(self._backfill)  # The tasks behind a repartition topic end theirs later.
        if any(node.failing_steps for _, node in self._topology.stores()):
            self._until(partial(self._unreported, self._view.positions(self._topology.app)))
        changelogs = [self._topology.changelog_of(node) for _, node in self._topology.tables()]
        events = [
            aggregate.events for aggregate in self._topology.aggregate_topics()
        ]  # for `history`
        ends = self._view.end_offsets(self._partitions([*changelogs, *events]))
        self._until(lambda: self._open_transaction(ends))
        self._until(self._unwritten_table)
        for sink in self._sinks:
            ends = self._view.end_offsets(self._partitions([sink.topic.name]))
            with closing(_Gaps(self._connection, ends)) as gaps:
                self._until(partial(self._unwritten_rows, sink, ends, gaps))

    def _pass_files(self, declared: DeclaredSource) -> None:
        """Wait until a source has committed the files that are there now. Later ones do not count."""
        if not isinstance(source := declared.source, ListedSource):
            return

        def read_positions() -> Mapping[str, Any]:
            return own_positions(stored_positions(self._view, declared))

        try:
            last = read_positions()
            moved_s = time.monotonic()
        except ClientError as error:
            if error.code != NOT_ALLOWED:  # A client may have fewer rights than the workers.
                raise
            return

        left = set(source.unread(last))

        def missing() -> str:
            nonlocal last, moved_s
            if left:
                self.cancelled.wait(10 * PAUSE_S)
                if (positions := read_positions()) != last or not positions:
                    moved_s = time.monotonic()
                    last = positions
                left.intersection_update(source.unread(positions))
            if left and time.monotonic() > moved_s + source.delay_s + STANDSTILL_S:
                log.warning(_NOT_READ, declared.name, min(left))
                left.clear()
            return f"source {declared.name} to read {min(left)}" if left else ""

        had_files = bool(left)
        self._until(missing)
        if had_files and declared.is_history:
            self._until(partial(self._open_history, declared, time.monotonic() + HISTORY_END_S))

    def _open_history(self, source: DeclaredSource, until_s: float) -> str:
        is_open = source.name in open_histories(self._view, self._topology)
        return f"the history of {source.name}" if is_open and time.monotonic() < until_s else ""

    def _pass_ends(self, topics: Collection[str], passed: Offsets) -> set[str]:
        """Wait for commits up to the topics' ends, add those to `passed`, and return which grew."""
        ends = self._new_ends(topics, passed)
        with closing(_Gaps(self._connection, ends)) as gaps:
            self._until(partial(self._uncommitted, ends, gaps))
        passed |= ends
        return {part.topic for part in ends}

    def _new_ends(self, topics: Collection[str], passed: Offsets) -> Offsets:
        ends = self._view.end_offsets(self._partitions(topics))
        return {part: end for part, end in ends.items() if end > passed.get(part, 0)}

    def _let_time_settle(self, topics: Collection[str], passed: Offsets) -> set[str]:
        """Wait until the readers of these topics have closed what they will; return which grew."""
        settling = Settling(self._view, self._topology, topics, passed)
        grown = set[str]()
        while settling.goals_ms and not self.cancelled.is_set():
            self._extra_s = settling.extra_s
            self._until(settling.missing)
            grown |= self._pass_ends(
                topics, passed
            )  # The watermarks of the writers that fell silent.
            if not settling.missing():
                break
        return grown

    def _until(self, missing: Callable[[], str]) -> None:
        """Wait until the function names nothing to wait for. A long wait asks less often."""
        started_s = time.monotonic()
        while not self.cancelled.is_set():
            self._connection.check_open()
            self._maybe_check_version()
            if not (awaited := missing()):
                return
            self.waits_for = awaited
            self.cancelled.wait(min(PAUSE_S + (time.monotonic() - started_s) / 20, 10 * PAUSE_S))

    def _maybe_check_version(self) -> None:
        if time.monotonic() >= self._next_check_s:
            name, version = name_and_version(self._topology.app)
            role_of(name, version, VersionLog(self._view, name).refresh())
            self._next_check_s = time.monotonic() + VERSION_CHECK_S

    def _partitions(self, topics: Collection[str]) -> list[Partition]:
        identities = self._view.describe_topics(topics)
        return [
            Partition(name, number)
            for name in identities
            for number in range(identities[name].partition_count)
        ]

    def _writes(self) -> dict[str, set[str]]:
        """For each topic that the app reads, those of them that its records may lead to."""
        topology = self._topology
        read_as = {topic: topic for topic in topology.source_topics() if topic not in self._skipped}
        if topology.patterns:
            for topic in self._view.partition_counts():
                if pattern := pattern_of(topology, topic):
                    read_as[topic] = pattern.name
        written: dict[str, set[str]] = {}
        for part in topology.describe()["sub_topologies"]:
            is_unknown = any(step.get("may_write_more") for step in part["steps"])
            sinks = set(read_as) if is_unknown else read_as.keys() & part["sinks"]
            written |= dict.fromkeys(part["sources"], sinks)
        return {topic: written[source] for topic, source in read_as.items()}

    def _missing_topics(self) -> str:
        names = {topic.name for topic in self._topology.internal_topics}
        names |= {sink.topic.name for sink in self._sinks}
        missing = names.difference(self._view.partition_counts()) if names else ()
        return f"a worker to create topic {min(missing)}" if missing else ""

    def _scan(self) -> str:
        topology = self._topology
        if not any(map(has_scans, topology.sub_topologies)):
            return ""
        positions = self._view.positions(topology.app)
        named = {position.definition for position in positions.values()}
        if named != self._definition_ids:
            self._definitions = read_definitions(self._view, topology.app)
            self._definition_ids = named
        for scan in unfinished_scans(topology, positions, self._definitions):
            return f"the {'migration of' if scan.migration else 'backfill from'} {scan.table}"
        return ""

    def _backfill(self) -> str:
        parts = self._topology.sub_topologies
        targets = {
            source.topic.name: targets_of(part, source) for part in parts for source in part.sources
        }
        positions = (
            self._view.positions(self._topology.app)
            if any(targets.values()) or self._topology.placement.number
            else {}
        )
        for (topic, number), position in positions.items():
            inherited = (
                name
                for backfill in position.backfills
                if topic in targets
                for name in backfill.targets
            )
            for name in (*targets.get(topic, ()), *inherited):
                if not position.has_filled(name):
                    return f"the backfill of {name} from {Partition(topic, number)}"
        return ""

    def _history(self) -> str:
        """Name a history whose windows have yet to close. Sources that still run are not waited for."""
        topology = self._topology
        view = self._view
        if not history_topics(topology) or open_histories(view, topology):
            return ""
        left = unpassed_histories(topology, view.positions(topology.app))
        return f"the history of {min(left)}" if left else ""

    def _held_time(self) -> str:
        """Name the backlog of files while it holds back stream time; see `jobs.backlog`."""
        connectors = self._topology.connectors
        has_files = any(
            connector.kind == "source" and connector.info.can_reread for connector in connectors
        )
        positions = self._view.positions(self._topology.app) if has_files else {}
        return (
            "the backlog of files" if any(position.held for position in positions.values()) else ""
        )

    def _unreported(self, before: Mapping[TopicPart, TaskPosition]) -> str:
        """Name a partition whose failed rows wait for their report.

        See `jobs.failure_reports`. Rows that fail after these commits do not count.
        """
        topics = self._topology.source_topics()
        failing = {
            part: position
            for part, position in before.items()
            if position.unreported and part[0] in topics
        }
        now = self._view.positions(self._topology.app) if failing else {}
        for part in sorted(failing.keys() & now.keys()):
            if 0 < now[part].unreported <= failing[part].commit_number:
                return f"the report of the rows that have failed behind {Partition(*part)}"
        return ""

    def _last_resyncs(self) -> Collection[Resync]:
        """The last resync request of each table that has outputs.

        Its tasks carry out the requests in their order.
        """
        tables = {node.name for _, node in self._topology.tables() if output_topics(node)}
        requests = ResyncLog(self._view, self._topology.app).read().entries if tables else ()
        return {request.table: request for request in requests if request.table in tables}.values()

    def _resync(self, request: Resync) -> str:
        left = unfinished_partitions(self._view, self._topology.app, request)
        return f"the resync of partition {left[0]} of {request.table}" if left else ""

    def _uncommitted(self, ends: Offsets, gaps: _Gaps) -> str:
        commits = self._view.commits(
            self._topology.app, [(part.topic, part.number) for part in ends]
        )
        owed = ""
        for commit in commits:
            position = decode_position(commit.metadata, commit.offset) or TaskPosition()
            offset = position.settled_offset(commit.topic, commit.offset)
            self._committed[Partition(commit.topic, commit.partition)] = offset
            if position.due:
                owed = f"the results of {position.due[0].step}"
            waits = position.transactions
            end = ends[Partition(commit.topic, commit.partition)]
            if waits.incomplete or (waits.offset is not None and waits.offset < end):
                owed = "the sources of the views, to complete their transactions"
        return _behind(self._committed, ends, gaps) or owed

    def _unwritten_rows(self, sink: DeclaredConnector, ends: Offsets, gaps: _Gaps) -> str:
        commits = self._view.commits(sink.group, [(part.topic, part.number) for part in ends])
        behind = _behind(
            {Partition(commit.topic, commit.partition): commit.offset for commit in commits},
            ends,
            gaps,
        )
        return behind and f"sink {sink.name} to write {behind}"

    def _open_transaction(self, ends: Offsets) -> str:
        """Name a transaction that is still open. A commit's markers reach its partitions one by one."""
        stable = self._view.stable_offsets(ends)
        return next(
            (f"a transaction in {part} to end" for part in ends if stable[part] < ends[part]), ""
        )

    def _unwritten_table(self) -> str:
        """Name a table whose store lacks a commit. A worker writes its stores just after the commit."""
        committed = {str(part): offset for part, offset in self._committed.items()}
        for node in {part.number: node for part, node in self._topology.tables()}.values():
            try:
                rows = self._queries.scan(Query(node.name, limit=1), ReadOptions(wait_s=0))
                next(rows, None)
            except NotHereError:
                continue  # Nor can a query reach it; a new owner restores it first.
            for page in rows.pages.values():
                if any(offset < committed.get(part, 0) for part, offset in page.position.items()):
                    return f"partition {page.partition} of table {node.name} to be written"
        return ""


def _behind(committed: Offsets, ends: Offsets, gaps: _Gaps) -> str:
    behind = [
        f"{part} (at offset {committed.get(part, 0)} of {ends[part]})"
        for part in sorted(gaps.unprocessed(committed))
    ]
    more = f" and {len(behind) - NAMED_MAX} more" if len(behind) > NAMED_MAX else ""
    return ", ".join(behind[:NAMED_MAX]) + more


class _Gaps:
    """A search for the partitions with records after their committed offsets.

    Transaction markers and aborted records need no commit.
    """

    def __init__(self, connection: KafkaConnection, ends: Offsets) -> None:
        self._connection = connection
        self._ends = ends
        self._starts = connection.offsets(ends, "earliest")
        self._cursor: Cursor | None = None
        self._read: Offsets = {}
        self._last_records: Offsets = {}

    def unprocessed(self, committed: Offsets) -> list[Partition]:
        """The partitions that may have a record between these offsets and their ends."""
        offsets = {part: max(committed.get(part, 0), self._starts[part]) for part in self._ends}
        behind = [part for part, end in self._ends.items() if offsets[part] < end]
        near = {
            part: offsets[part]
            for part in behind
            if self._ends[part] - offsets[part] <= GAP_MAX and part not in self._read
        }
        if behind:
            self._read_on(near)
        return [
            part
            for part in behind
            if self._read.get(part, 0) < self._ends[part]
            or self._last_records.get(part, -1) >= offsets[part]
        ]

    def close(self) -> None:
        """Close the connections."""
        if self._cursor is not None:
            self._cursor.close()
        self._cursor = None
        self._read = {}

    def _read_on(self, added: Offsets) -> None:
        if added and self._cursor is None:
            self._cursor = self._connection.open_cursor(added)
        elif added and self._cursor is not None:
            self._cursor.add(added)
        self._read |= added
        try:
            while self._is_reading and self._cursor and (batch := self._cursor.poll(0)).offsets:
                self._read |= batch.offsets
                for record in batch.records:
                    part = Partition(record.topic, record.partition)
                    if record.offset < self._ends[part]:
                        self._last_records[part] = record.offset
        except FlowlogError as error:
            if error.code != "FEED_OVERTAKEN":
                raise
            self.close()  # A worker has trimmed its repartition topic.
            self._starts = self._connection.offsets(self._ends, "earliest")

    @property
    def _is_reading(self) -> bool:
        return any(offset < self._ends[part] for part, offset in self._read.items())
