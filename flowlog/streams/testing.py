"""`TestDriver`: an app without a broker, for tests.

It runs a worker's own loop, over in-memory topics. Every `send` is processed and committed
before it returns; tests advance the clock themselves. `crash` loses what a killed process would
lose, `restart` starts again from the last commit.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, Protocol, Self, cast, get_args, overload

from flowlog.errors import ConfigError
from flowlog.streams.api.event_sourcing import TIMEOUT, Aggregate
from flowlog.streams.api.indexes import Index, Ranking
from flowlog.streams.api.table import GlobalTable, Table, WindowedTable
from flowlog.streams.connection.attached import attach, detach
from flowlog.streams.connection.commands import Outcome, commands_of
from flowlog.streams.connection.forgetting import forget
from flowlog.streams.connection.memory import MemoryConnection
from flowlog.streams.connection.records import Record as Record
from flowlog.streams.connectors.answer_marks import without_mark
from flowlog.streams.control.commands.forget.forget_plan import ForgetStep
from flowlog.streams.control.logs.connector_log import note_history_end
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.ports import BY_KEY, OutRow
from flowlog.streams.queries.event_history import HistoryEntry
from flowlog.streams.queries.local import ReadOptions
from flowlog.streams.queries.texts import Time
from flowlog.streams.records import Headers, Tombstone, timestamp_ms_of
from flowlog.streams.runnable import check_part
from flowlog.streams.runtime.memory.lockstep import LockstepWorker
from flowlog.streams.runtime.memory.lockstep_commands import LockstepSwitch, repartition
from flowlog.streams.runtime.steps.batch_ways import COLUMN_ROWS_MIN
from flowlog.streams.serdes.formats.link import MemoryRegistry

from .queries.reading import LocalView, Window
from .stored.dead_letters import Letter
from .topology.analysis.history import history_topics
from .topology.graph.connectors import DeclaredSink
from .topology.graph.names import name_and_version
from .topology.graph.nodes.cron import clock_stops
from .topology.graph.resources import Fakes
from .topology.graph.sink_rows import SupersededRowError, sink_decoder
from .topology.graph.topics import Topic
from .topology.passes.patterns import pattern_of

if TYPE_CHECKING:
    from flowlog.streams.api.app import DeclaredApp
    from flowlog.streams.connectors.protocols import Sink


CrashPoint = Literal["now", "flushed", "committed"]

START_MS = 1_767_225_600_000  # 2026-01-01T00:00:00Z


class _KeyedTable[K, V](Protocol):
    """A table with keys `K` and values `V`, whose rows in this process can be read by key."""

    @property
    def local(self) -> LocalView[K, V]: ...


class TestDriver:
    """A test driver that runs an app without a broker, from `with app.test() as t:`."""

    __test__ = False  # pytest collects the classes whose names begin with "Test".

    def __init__(
        self,
        app: DeclaredApp,
        *,
        partitions: int = 1,
        now_ms: int = START_MS,
        resources: Fakes | None = None,
    ) -> None:
        self._app = app
        self._resources = resources
        topology = app.topology().for_tests(resources)
        self._worker = LockstepWorker(topology, partitions=partitions, now_ms=now_ms)
        self._read: dict[str, list[int]] = {}
        self._last: tuple[str, OutRow, int] | None = None
        self._stack = ExitStack()
        self._schemas = MemoryRegistry()
        self._holds = False
        self._waits = False
        self._sent_count = 0

    def __enter__(self) -> Self:
        self._stack.enter_context(self._app._registry.in_memory(self._schemas))
        self._worker.start()
        self._attach()
        begins = any(node.is_clock or node.first_key for _, node in self._worker.topology.stores())
        # A cron stores the time of its first start, and a total its row. A backfill has to find that
        # nothing came before.
        if begins or any(task.holds.is_filling for task in self._worker.running().values()):
            self._worker.run()
        return self

    def __exit__(self, *_: object) -> None:
        self._detach()
        self._worker.crash()
        self._stack.close()

    # Records

    def send[K, V](
        self,
        topic: str | Topic[K, V] | Table[K, V] | GlobalTable[K, V],
        value: V | type[Tombstone] | None,
        *,
        key: K | None = None,
        timestamp: int | datetime | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
    ) -> None:
        """Write a record to a topic, process it and commit.

        Args:
            topic: a topic, its name, or the table of a topic. A name that matches a pattern of the
                app creates that topic.

        Raises:
            ConfigError: the table has no source topic.
            ProcessingError: a step raised and its policy is to stop.
        """
        if isinstance(topic, Table | GlobalTable):
            topic = topic._source_topic()
        elif isinstance(topic, str):
            topic = self._named(topic)
        key_bytes = None if key is None else topic.key_serde_or_text.encode(key)
        is_null = value is None or value is Tombstone
        value_bytes = None if is_null else topic.value_serde.encode(value)
        at_ms = self.now_ms if timestamp is None else timestamp_ms_of(timestamp)
        self.send_raw(
            topic.name,
            value_bytes,
            key=key_bytes,
            timestamp=at_ms,
            headers=headers,
            partition=partition,
        )

    def send_raw(
        self,
        topic: str | Topic[Any, Any],
        value: bytes | None,
        *,
        key: bytes | None = None,
        timestamp: int | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
    ) -> None:
        """Like `send`, with key and value as bytes."""
        at_ms = self.now_ms if timestamp is None else timestamp
        name = topic if isinstance(topic, str) else topic.name
        self._worker.maybe_add_topic(name)
        if partition is None:
            partition = self._partition_for(name, key, value)
        row = key, value, at_ms, headers, None
        self._last = name, row, self._write(name, row, partition)
        self._work()

    def execute[K, V, C](
        self,
        aggregate: Aggregate[K, V, C],
        key: K,
        command: C,
        *,
        id: str | None = None,
        expected_version: int | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Outcome[V]:
        """Like `Aggregate.execute`. The commands of process managers are decided too."""
        check_part(self._app, aggregate, Aggregate, "an aggregate")
        calls = commands_of(self._connection, aggregate._node)
        request = calls.request(key, command, id, expected_version, metadata)
        return calls.execute(request, to_ms(TIMEOUT) / 1000)

    def state[K, V](
        self,
        aggregate: Aggregate[K, V],
        key: K,
        *,
        at: Time | None = None,
        version: int | None = None,
    ) -> V:
        """Like `Aggregate.get`."""
        return aggregate._getter(key, at, version)()

    def history[K](
        self, aggregate: Aggregate[K, Any], key: K, *, after: int = 0, limit: int | None = None
    ) -> list[HistoryEntry]:
        """Like `Aggregate.history`."""
        check_part(self._app, aggregate, Aggregate, "an aggregate")
        calls = commands_of(self._connection, aggregate._node)
        return list(calls.history(key, self._connection.queries, after, limit))

    def duplicate_last(self) -> None:
        """Write the last record once more, as a producer without idempotence may."""
        if self._last is None:
            raise ConfigError("nothing was sent yet")
        self._write(*self._last)
        self._work()

    @contextmanager
    def one_commit(self) -> Iterator[None]:
        """Records sent inside the block are processed one by one and committed together."""
        self._holds = True
        try:
            yield
        finally:
            self._holds = False
        self._work()

    @contextmanager
    def backlog(self) -> Iterator[None]:
        """Records sent inside wait for the end of the block, as for a worker that starts late.

        From 64 records on, the steps get them in batches, and as columns where a worker would.
        """
        self._waits = True
        before = self._sent_count
        try:
            yield
        finally:
            self._waits = False
        if self._sent_count - before >= COLUMN_ROWS_MIN:
            self._worker.run_in_batches(commit=not self._holds)
        else:
            self._work()

    def finish(self) -> None:
        """End the input, as `flowlog run` does: all windows close, and all event-time timers fire.

        Tables keep their rows, and the wall clock does not move. No record can be sent afterwards.

        Raises:
            ConfigError: the app has crashed, or the call is inside `backlog` or `one_commit`.
        """
        if self._waits or self._holds:
            raise ConfigError("t.finish() is inside a block", hint="call it after the block")
        self._run_worker()
        if history_topics(self._worker.topology):
            self.end_history()
        self._worker.input_end.is_requested = True
        self._worker.run()

    @overload
    def read[K, V](self, topic: Topic[K, V]) -> list[Record[K, V]]: ...
    @overload
    def read(self, topic: str | Sink) -> list[Record[Any, Any]]: ...
    def read[K, V](self, topic: str | Topic[K, V] | Sink) -> list[Record[K, V]]:
        """The records written to a topic since the last `read`, by partition.

        Given a sink of `fl.io`, or its name, those that it would get. The sink itself does not run.
        """
        topic, sink = self._read_by(topic)
        key_of = topic.key_serde_or_text.decode
        value_of = topic.value_serde.decode
        migrate = sink_decoder(sink.table if sink else None)
        records = []
        for raw in self._read_new(topic.name, sink.group if sink else topic.name):
            value: Any = raw.value
            try:
                if value is not None:
                    value = migrate(value, raw.headers) if migrate else value_of(value)
            except SupersededRowError:
                continue
            key = cast(K, None if raw.key is None else key_of(raw.key))
            time_ms = sink.time_of(value, raw.timestamp) if sink else raw.timestamp
            headers = [] if migrate else raw.headers
            if sink and sink.table:
                headers = list(without_mark(headers))
            records.append(Record(key, value, time_ms, headers, raw.partition, raw.offset))
        return records

    def read_raw(self, topic: str | Topic[Any, Any]) -> list[Record[bytes | None, bytes | None]]:
        """Like `read`, with keys and values as bytes; also works for internal topics."""
        name = topic if isinstance(topic, str) else topic.name
        return self._read_new(name, name)

    def _read_by(
        self, given: str | Topic[Any, Any] | Sink
    ) -> tuple[Topic[Any, Any], DeclaredSink | None]:
        """The topic, and the sink if one is meant."""
        if isinstance(given, Topic):
            return given, None
        for connector in self._app.topology().connectors:
            is_named = given == connector.name and connector.name not in self._app.topics
            if isinstance(connector, DeclaredSink) and (given is connector.sink or is_named):
                return connector.topic, connector
        if not isinstance(given, str):
            raise ConfigError(f"{given!r} is not a topic or a sink of the app")
        return self._named(given), None

    def _read_new(self, name: str, reader: str) -> list[Record[bytes | None, bytes | None]]:
        logs = self._worker.logs(name)
        positions = self._read.setdefault(reader, [])
        positions += [0] * (len(logs) - len(positions))
        records: list[Record[bytes | None, bytes | None]] = []
        for partition, log in enumerate(logs):
            messages, positions[partition] = log.read(positions[partition])
            records.extend(
                Record(
                    message.key(),
                    message.value(),
                    message.timestamp()[1],
                    message.headers() or [],
                    partition,
                    message.offset(),
                )
                for message in messages
            )
        return records

    # Dead letters

    def dead_letters(self, *, step: str | None = None, settled: bool = False) -> list[Letter]:
        """The app's dead letters, oldest first: each has `step`, `error`, `key`, `value` and `state`.

        Args:
            step: only those of this step.
            settled: also those that were replayed or dropped.
        """
        return [
            letter
            for letter in self._letters().read()
            if step in (None, letter.step) and (settled or not letter.is_settled)
        ]

    def replay(self, *letters: Letter) -> list[Letter]:
        """Give letters to the steps that failed, as `flowlog dlq replay` does.

        Returns them with their new `state`: "replayed", or "refused" with the reason in `note`.
        """
        return self._ask(letters, "waiting")

    def drop(self, *letters: Letter) -> list[Letter]:
        """Give letters up, as `flowlog dlq drop` does. Returns them with their new `state`."""
        return self._ask(letters, "dropped")

    def _letters(self) -> AppLetters:
        return AppLetters(self._worker.admin, self._worker.topology.app, self._worker.topology)

    def _ask(self, letters: Sequence[Letter], state: Literal["waiting", "dropped"]) -> list[Letter]:
        for letter in letters:
            if not isinstance(letter, Letter):
                hint = "t.replay(*t.dead_letters())"
                raise ConfigError(f"{letter!r:.60} is not a dead letter", hint=hint)
        store = self._letters()
        store.ask(letters, state)
        self._work()
        return store.outcomes(letters)

    # Tables

    def table[K, V](self, table: _KeyedTable[K, V]) -> LocalView[K, V]:
        """A table's contents: `t.table(word_counts)["kafka"]`."""
        if not hasattr(type(table), "local"):
            raise ConfigError(
                f"t.table() takes a table of the app, not a {type(table).__name__}",
                hint="to read a stream, or a view that only adds rows, add .to(TOPIC) and use t.read(TOPIC)",
            )
        return table.local

    def windows[K, V](
        self,
        table: WindowedTable[K, V],
        key: K,
        *,
        since: Time | None = None,
        until: Time | None = None,
    ) -> list[Window[V]]:
        """A key's windows; see `WindowedTable.windows`."""
        return table.local.windows(key, since=since, until=until)

    def find[K, V](self, index: Index[K, V], *values: object, **options: Any) -> list[tuple[K, V]]:
        """Keys and rows; it takes the arguments of `Index.find`."""
        check_part(self._app, index, Index, "an index")
        self._load_tables()
        return list(index.find(*values, **options))

    def top[K, V](
        self, ranking: Ranking[K, V], *group: object, at: Time | None = None
    ) -> list[tuple[K, V]]:
        """Like `Ranking.get`."""
        check_part(self._app, ranking, Ranking, "a ranking")
        self._load_tables()
        return ranking._items(ranking._rows(group, at, ReadOptions()))

    def forget(self, key: object, *, tables: Collection[object] | None = None) -> list[ForgetStep]:
        """Like `App.forget`. It also processes and commits all that was sent before."""
        return forget(self._connection, key, tables, TIMEOUT, dry_run=False)

    # Time and failures

    @property
    def now_ms(self) -> int:
        """The wall clock."""
        return self._worker.now_ms()

    def advance(self, duration: Duration) -> None:
        """Advance the wall clock, firing the idle timeouts and wall-clock timers that are due.

        A cron runs for each of its ticks on the way.
        """
        nodes = (node for _, node in self._worker.topology.stores())
        for at_ms in clock_stops(nodes, start_ms=self.now_ms, end_ms=self.now_ms + to_ms(duration)):
            self._advance_to(at_ms)

    def _advance_to(self, end_ms: int) -> None:
        worker = self._worker
        for _ in worker.topology.sub_topologies:  # Closed windows start the next task's wait.
            if (due_ms := worker.next_idle_close_ms()) < end_ms:
                worker.advance(int(due_ms) - worker.now_ms())
                self._work()
        worker.advance(end_ms - worker.now_ms())
        self._work()

    def commit(self) -> None:
        """Commit now; only needed inside `one_commit`."""
        self._worker.run()
        self._worker.commit()

    def crash(self, *, at: CrashPoint = "now") -> None:
        """Lose everything that is not committed; nothing is processed until `restart`.

        Args:
            at: "now"; or during a commit: "flushed" (outputs and changelogs are written, but not
                committed) or "committed" (they are, and the offsets with them; the stores are not
                written).

        Raises:
            ConfigError: there is no such point.
        """
        if at not in get_args(CrashPoint):
            raise ConfigError(f"at={at!r}", hint='"now", "flushed" or "committed"')
        self._worker.crash(at)

    def restart(self, *, wipe_state: bool = False, records: int | None = None) -> None:
        """Start again from the last commit.

        Args:
            wipe_state: discard the stores and restore them from their changelogs.
            records: commit after this many records of each task, then continue; this puts a commit
                in the middle of reprocessing.
        """
        self._worker.start(wipe_state=wipe_state)
        if records is not None:
            self._worker.work(records)
            self._worker.commit()
        self._work()

    def end_history(self) -> None:
        """End the sources with `history=True`, so that the windows behind them can close."""
        topology = self._worker.topology
        for topic in history_topics(topology):
            note_history_end(self._worker.admin, topology.app, topic)
        self._worker.commit()
        self.restart()

    def deploy(
        self,
        app: DeclaredApp,
        *,
        resources: Fakes | None = None,
        tables: Collection[str] = (),
        partitions: int | None = None,
        accept_failures: bool = False,
        accept_missing_input: bool = False,
        accept_pending: bool = False,
        accept_stale_rows: bool = False,
    ) -> None:
        """Go on with changed code, on the same topics and state. Migrations and backfills run at once.

        A higher version runs `flowlog app rebuild`, and a lower one `flowlog app rollback`.
        From then on, use the topics and tables of the new app.

        Args:
            resources: its fakes; by default those that the test began with.
            tables: rebuild only the tables with these names, as `--table` does.
            partitions: once the code is deployed, run `flowlog app repartition` with this count.
            accept_failures: switch although old records newly fail.
            accept_missing_input: switch although input is missing or compacted.
            accept_pending: switch although a timer or a session exists in only one version.
            accept_stale_rows: switch although a sink would keep earlier windows, or keys of the old kind.

        Raises:
            ConfigError: it has another name, or an argument does not apply.
            StateError: a worker or the command would refuse this change; the earlier code goes on.
        """
        topology = app.topology().for_tests(self._resources if resources is None else resources)
        name, version = name_and_version(topology.app)
        live_name, live_version = name_and_version(self._worker.topology.app)
        if name != live_name:
            raise ConfigError(
                f"{name} does not have the state of {live_name}", hint="keep the app's name"
            )
        if tables and version <= live_version:
            raise ConfigError("tables= is for a rebuild", hint="raise the app's version=")
        if isinstance(tables, str) or not all(isinstance(table, str) for table in tables):
            raise ConfigError("tables= takes a list of names", hint='tables=["spent"]')
        if partitions is not None and partitions < 1:
            raise ConfigError(f"partitions={partitions} is less than 1")
        self._stack.enter_context(app._registry.in_memory(self._schemas))
        if version == live_version:
            self._worker.deploy(topology)
            self._continue_with(app, self._worker)
        else:
            self._switch(
                app,
                self._worker.for_version(topology),
                tables=tables,
                accepts_failures=accept_failures,
                accepts_missing_input=accept_missing_input,
                accepts_pending=accept_pending,
                accepts_stale_rows=accept_stale_rows,
            )
        if partitions is not None:
            try:
                repartition(self._worker, partitions)
            finally:
                self._continue_with(app, self._worker)

    def _switch(self, app: DeclaredApp, worker: LockstepWorker, **options: Any) -> None:
        if self._worker.session is None:
            self._worker.start()
        self._worker.run()
        switch = LockstepSwitch(self._worker, worker, **options)
        app.set_query_service(worker.tables)
        try:
            switch.run()
        finally:
            app.set_query_service(None)
            if switch.has_switched:
                self._continue_with(app, worker)
            else:
                self.restart()

    def _continue_with(self, app: DeclaredApp, worker: LockstepWorker) -> None:
        self._detach()
        self._worker.crash()
        self._app = app
        self._worker = worker
        self._attach()
        self.restart()

    def _attach(self) -> None:
        self._app.set_query_service(self._worker.tables)
        self._connection = MemoryConnection(
            self._app.topology(), self._worker.tables, self._worker.admin, self
        )
        attach(self._app, self._connection)

    def _detach(self) -> None:
        self._connection.close()
        detach(self._app, self._connection)
        self._app.set_query_service(None)

    def _named(self, name: str) -> Topic[Any, Any]:
        topics = {topic.name: topic for topic in self._app.topology().external_topics}
        if pattern := pattern_of(self._app.topology(), name):
            return pattern.topic(name)
        if name not in topics:
            known = [*topics, *(pattern.name for pattern in self._app.topology().patterns)]
            raise ConfigError(f"the app has no topic {name!r}", hint=f"one of {', '.join(known)}")
        return topics[name]

    def _partition_for(self, name: str, key: bytes | None, value: bytes | None) -> int:
        for topic in self._worker.topology.external_topics:
            if topic.name == name and topic.partitioner is not None:
                return topic.choose_partition(key, value, len(self._worker.logs(name)))
        return BY_KEY

    def _write(self, topic: str, row: OutRow, partition: int) -> int:
        """Write a record, and return its partition."""
        if self._worker.input_end.is_requested:
            raise ConfigError("the input has ended", hint="send all records before t.finish()")
        self._sent_count += 1
        return self._worker.write(topic, row, partition).partition()

    def _end_offsets(self, topic: str) -> list[int]:
        return [log.end_offset for log in self._worker.logs(topic)]

    def _messages(self, topic: str, partition: int, offset: int) -> Sequence[Any]:
        return self._worker.logs(topic)[partition].read(offset)[0]

    def _load_tables(self) -> None:
        """Run the worker if a table is not loaded yet.

        Before the first record is sent, a topic's table answers no query.
        """
        if not all(task.is_loaded for task in self._worker.running().values()):
            self._work()

    def _run_worker(self) -> None:
        if self._worker.session is None:
            raise ConfigError("the app has crashed", hint="t.restart() carries out the request")
        self._worker.run()

    def _work(self) -> None:
        if not self._waits:
            self._worker.run(commit=not self._holds)
