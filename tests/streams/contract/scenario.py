"""One case's input on simulated workers, with a disturbance in its middle."""

import random
import re
from contextlib import ExitStack
from functools import partial
from itertools import count
from unittest.mock import patch

import flowlog as fl
from flowlog.records.native import codec
from flowlog.streams.operators.changing_rows.row_changes import NO_KEY
from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.ordering.sorter import Sorter
from flowlog.streams.partitioner import partition_of
from flowlog.streams.runtime.jobs import due_results, scheduler
from flowlog.streams.runtime.restoring.standbys import POLL_INTERVAL_S, Standbys
from flowlog.streams.runtime.steps import batch_ways
from flowlog.streams.runtime.steps.stages import OperatorStage
from flowlog.streams.state import budget
from flowlog.streams.state.entry import unpack_value
from flowlog.streams.state.layout import PARTITION, Expiry
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.stored.changelog import Restoring
from flowlog.streams.transports.memory.cluster import VirtualClock
from flowlog.streams.windows.emit import When
from flowlog.testing.workers import QUIET_S, Faults, WorkerSimulation
from tests.streams.contract.cases import HOUR, Event, Kit, Seen, SeenBefore, migrated
from tests.streams.simulation import commands

START_MS = 1_767_225_600_000
PART_MS = 16 * HOUR
END_MS = START_MS + 3 * PART_MS
EXTRA_RECORDS = 5
BRIEFLY_S = 0.25
"""Long enough for the workers to process what they have. No task needs to go idle: see `BEATS`."""
PARTITIONS = 4
"""After a repartition."""


def key_in(partition, stem):
    keys = (f"{stem}{number}" for number in count())
    return next(key for key in keys if partition_of(key.encode(), PARTITIONS) == partition)


KEYS = [key_in(partition, "key") for partition in range(PARTITIONS)]
BEATS = [key_in(partition, "beat") for partition in range(PARTITIONS)]
"""Their records move the time of all tasks, and are no part of the results."""
ERASED = "gone"
GROUPS = "0", "1", "2", "3", "all", "true"
MADE_KEYS = b"[", b"=", NO_KEY
"""These begin a pair of keys, the group of a ranking, and the place of a row without a key."""
OTHER = dict(zip(KEYS, KEYS[1:] + KEYS[:1], strict=True))


def make_input(case, seed, topics):
    """Three parts of (time, topic, key, number). Each part has each key in each topic."""
    pick, numbers = random.Random(seed), count(1)
    for part, straggler_h in enumerate(case.stragglers_h):
        places = [(topic, key) for topic in topics for key in (*KEYS, ERASED)]
        places += pick.choices(places, k=EXTRA_RECORDS)
        pick.shuffle(places)
        minutes = sorted(pick.sample(range(1, PART_MS // 60_000), len(places)))
        records = []
        for minute, (topic, key) in zip(minutes, places, strict=True):
            time_ms = START_MS + part * PART_MS + minute * 60_000
            is_delete = topic in ("rows", "more") and pick.random() < 0.15
            records.append((time_ms, topic, key, None if is_delete else next(numbers)))
            if straggler_h and pick.random() < 0.3:
                records.append((time_ms - straggler_h * HOUR - 1, topic, key, next(numbers)))
        yield records


class Clock(VirtualClock):
    def jump_to(self, wall_ms):
        """Only the wall clock, so that no worker seems to be frozen."""
        self._wall_offset_ms += max(0, wall_ms - self.now_ms())


class Scenario(ExitStack):
    """`is_backlog`: each part of the input is there at once. Otherwise it comes record by record."""

    def __init__(self, case, seed, *, is_backlog=False, disturbance=None):
        super().__init__()
        self.case, self.seed, self.is_backlog = case, seed, is_backlog
        self.disturbance = disturbance
        self.kit = Kit(case, state=SeenBefore if disturbance is migration else Seen)
        self._topics = [name for name in ("events", "rows", "more") if name in self.kit.app.topics]
        self._topics += [one.commands for one in self.kit.app.topology().aggregate_topics()]
        self.clock = Clock(START_MS)
        faults = Faults(slows_workers=False, loses_disks=False)
        self.simulation = WorkerSimulation(self.kit.app, seed, clock=self.clock, faults=faults)
        self.simulation._keeps_standbys = disturbance is takeover
        self.worker_count = 2 if disturbance is takeover else 1
        self.callback(self.simulation.close)
        self.patch(batch_ways, "COLUMN_ROWS_MIN", 2)
        self.standbys_taken = self.results_of(Standbys, "take")
        self.column_batches = self.results_of(OperatorStage, "prepare_groups")
        self.seen_kinds = set()
        """The names of the kinds of row that the stores have had."""
        self.marks = {}
        """By output, the ends of its partitions when the erasure or the migration was over."""

    def patch(self, *arguments):
        self.enter_context(patch.object(*arguments))

    def results_of(self, owner, name):
        """A list that gets each result of a method, except None."""
        method, results = getattr(owner, name), []

        def noting(*arguments):
            if (result := method(*arguments)) is not None:
                results.append(result)
            return result

        self.patch(owner, name, noting)
        return results

    # Running

    def run(self, *, without_erased=False):
        """The results, by name. `without_erased`: leave out the input that an erasure takes back."""
        tables = self.run_input(without_erased=without_erased)
        self.send_closing_records()
        return tables | dict(self.outputs())

    def send_closing_records(self):
        is_per_key = self.case.has_time_per_key
        keys = [*BEATS, *KEYS, ERASED] if is_per_key else BEATS
        for days in 100, 101:
            self.beat(END_MS + days * 24 * HOUR, keys)
        self.check_stores(is_over=not is_per_key)
        if self.is_backlog and self.case.folds_columns and codec is not None:
            assert self.column_batches

    def end_input(self, *, dies):
        """As `flowlog run` does. `dies`: the worker is killed at some commits that get further."""
        simulation, seen = self.simulation, set()

        def dies_at(point):
            tasks = (x for one in simulation.sessions() for x in one.tasks.running.values())
            fields = (x.holds.position_fields() for x in tasks if x.holds.has_input_ended)
            progress = repr([(one.get("ends"), one.get("due")) for one in fields])
            if point != "committed" or progress == "[]" or progress in seen:
                return False
            seen.add(progress)
            return len(seen) % 2 == 1 and len(seen) < 12

        simulation.dies_at = lambda point: dies and dies_at(point)
        for _ in range(2_000):
            simulation.start_workers(1)
            ends = [slot.worker.input_end for slot in simulation._slots if slot.worker]
            if any(one.is_reached for one in ends):
                simulation.dies_at = lambda point: False
                return
            for one in ends:
                one.is_requested = True
            simulation.run_for(0.1)
        raise AssertionError("the input has not ended")

    def run_input(self, *, without_erased=False):
        """The tables' rows after the last record."""
        first, second, third = make_input(self.case, self.seed, self._topics)
        if without_erased:
            first, second = ([x for x in part if x[2] != ERASED] for part in (first, second))
        if self.disturbance is tiny_cache:
            self.patch(budget, "ROWS_MAX", self.seed % 2)
        if self.disturbance in (tiny_cache, crash, takeover):  # Results also fall due in steps.
            self.patch(Operator, "step_rows", 2)
            self.patch(Sorter, "pack_rows_min", 2)
            self.patch(due_results, "CHUNK_ROWS", 1)
            self.patch(scheduler, "WORK_S", 0)
        self.settle()  # The tables are loaded, and a cron has its start.
        self.send(first, START_MS + PART_MS, is_first=True)
        self.settle()
        self.check_stores()
        if self.disturbance is takeover:
            self.wait_for_standbys()
        self.send(second, START_MS + 2 * PART_MS)
        if self.disturbance:
            self.disturbance(self)
        self.settle()
        self.check_stores()
        self.send(third, END_MS)
        self.beat(END_MS)
        self.check_stores()
        return {f"table {name}": rows for name, rows in self.tables()}

    def send(self, records, now_ms, *, is_first=False):
        if self.is_backlog and (is_first or not self.case.takes_bursts):
            self.stop()
        self.clock.jump_to(now_ms)
        for number, record in enumerate(records):
            if self.is_backlog:
                self.write(*record)
            else:
                self.simulation.plan(0.03 * number, partial(self.write, *record))
        self.simulation.start_workers(self.worker_count)
        self.simulation.wait_for_group()

    def write(self, time_ms, topic, key, number):
        encode = self.kit.app.topics[topic].value_serde.encode
        value = None if number is None else encode(Event(number, OTHER.get(key, key)))
        self.simulation.write(topic, (key.encode(), value, time_ms, None, None))

    def beat(self, time_ms, keys=BEATS):
        self.finish_input()
        self.clock.jump_to(time_ms)
        for topic in self._topics:
            for key in keys:
                self.write(time_ms, topic, key, 0)
        self.settle()

    def finish_input(self):
        while self.simulation._planned:
            self.simulation.run_for(0.05)

    def work_a_little(self):
        """So that some of the input is processed, some in flight and some unread."""
        self.simulation.run_for(self.simulation.random.uniform(0, 0.3))

    def settle(self, quiet_s=BRIEFLY_S):
        self.simulation.start_workers(self.worker_count)
        has_clock = any(node.time.has_wall_timers for _, node in self.kit.app.topology().stores())
        self.simulation.settle(QUIET_S if has_clock else quiet_s)  # It is read once a second.

    def wait_for_standbys(self):
        self.simulation.run_for(POLL_INTERVAL_S + 1)

    def stop(self):
        """The group forgets the workers that have died."""
        self.simulation.stop_workers()
        self.simulation.run_for(6)

    def command(self, run):
        self.simulation.finish(self.simulation.command(run))

    def mark_outputs(self):
        topics = self.simulation.cluster.topics
        self.marks = {x: [log.end_offset for log in topics[f"out-{x}"]] for x in self.kit.results}

    # Results

    def tables(self):
        for name, one in self.kit.results.items():
            if isinstance(one, fl.Table | fl.WindowedTable):
                rows = (row for row in one.local.scan() if "beat" not in str(row[0]))
                yield name, sorted(map(repr, rows))

    def outputs(self, *, until_ms=None):
        """Of a table, each key's last value. Of a stream or of final results, all records.

        After a migration, a table's output must get each row once more. These records are left out.

        `until_ms`: only earlier records, and the latter with their times.
        """
        for name, one in self.kit.results.items():
            node, marks = one._as_node(), self.marks.get(name)
            is_table = isinstance(one, fl.Table | fl.WindowedTable)
            has_all = not is_table or (node.window and node.emit.when in (When.CLOSE, When.CHANGE))
            is_migrated = self.disturbance is migration and one in migratable(self.kit)
            repeats = is_table and has_all and is_migrated
            latest, every, owed = {}, [], {}
            for record in self.simulation.cluster.read(f"out-{name}"):
                key, value = record.key(), record.value()
                is_earlier = marks is not None and record.offset() < marks[record.partition()]
                if is_earlier and value and self.disturbance is migration:
                    value = value.replace(b'"numbers"', b'"seen"')
                time_ms = record.timestamp()[1]
                if not key.startswith(b"beat") and (until_ms is None or time_ms < until_ms):
                    latest[key] = value
                    if repeats and is_earlier:
                        owed[key] = value
                    elif owed.get(key):
                        assert value == owed.pop(key), (name, key)
                        continue
                    is_erased = self.disturbance is erasure and key.startswith(ERASED.encode())
                    if not (is_earlier and is_erased):
                        every.append((key, value or b"", *([time_ms] if until_ms else [])))
            assert not any(owed.values()), name
            if is_table:
                yield f"last of {name}", {key: value for key, value in latest.items() if value}
            if has_all:
                yield f"all of {name}", sorted(every)

    def stores(self):
        for session in self.simulation.sessions():
            for task in session.tasks.running.values():
                for node in task.sub_topology.stores:
                    yield session.topology, task, node, dict(task.stores[node.name].scan(b"", None))

    def check_stores(self, *, is_over=False):
        """Each store equals its changelog, and keeps to what it declares."""
        for topology, task, node, rows in self.stores():
            layout, where = node.layout, f"{node.name}, partition {task.partition}"
            logs = self.simulation.cluster.topics[topology.changelog_of(node)]
            restored = MemoryStore()
            for one in logs[task.partition].read()[0]:
                Restoring(node, restored, -1).apply([one])
            assert states_of(rows.items()) == states_of(restored.scan(b"", None)), where
            for at, stored in rows.items():
                kind = layout.kind_of(at)
                self.seen_kinds.add(kind.name)
                assert layout.row_key_of_changelog(layout.changelog_key(at)) == at, where
                packing = kind.packing
                owners = (
                    packing.owners(unpack_value(stored)[1]) if packing else [layout.owner_of(at)]
                )
                for owner in set(owners) - {PARTITION}:
                    is_known = owner.decode("latin-1") in (*KEYS, *BEATS, ERASED, *GROUPS)
                    is_opaque = re.fullmatch(b"[0-9a-f]{32}", owner)  # A view's row without a key.
                    assert is_known or is_opaque or owner.startswith(MADE_KEYS), (where, at)
                    assert partition_of(owner, len(logs)) == task.partition, (where, at)
                    if is_over and owner.decode("latin-1") in (*KEYS, ERASED):
                        assert kind.expiry is Expiry.NEVER, f"{where}: {at} has not expired"


def states_of(rows):
    return {at: unpack_value(stored)[1] for at, stored in rows}


# The disturbances. The second part of the input is on its way when one is called.


def crash(scenario):
    """The worker dies at each point of a commit in turn, and starts again on its disk."""
    simulation = scenario.simulation
    points = simulation.random.sample(["flushed", "offsets", "committed"], 3)
    simulation.dies_at = lambda point: point in points[-1:] and bool(points.pop())
    scenario.settle()
    simulation.dies_at = lambda point: False
    assert simulation.fault_counts["dies"]


def lost_disk(scenario):
    scenario.work_a_little()
    scenario.stop()
    for slot in scenario.simulation._slots:
        slot.disk.wipe()


def tiny_cache(scenario):
    """It lasts for the whole run."""


def takeover(scenario):
    simulation = scenario.simulation
    if not scenario.case.takes_bursts:  # The workers may have just started.
        scenario.wait_for_standbys()
    scenario.work_a_little()
    has_state = (
        slot
        for slot in simulation._slots
        if slot.worker and any(x.stores for x in slot.worker.session.tasks.running.values())
    )
    simulation._kill(next(has_state))
    scenario.standbys_taken.clear()
    simulation.settle(BRIEFLY_S)
    assert scenario.standbys_taken


def repartition(scenario):
    scenario.work_a_little()
    scenario.stop()
    scenario.command(commands.repartition(scenario.kit.app, PARTITIONS))


def rebuild(scenario):
    scenario.work_a_little()
    scenario.kit = Kit(scenario.case, version=2)
    scenario.command(commands.rebuild(scenario.simulation, scenario.kit.app))


def migration(scenario):
    scenario.work_a_little()
    scenario.stop()
    scenario.mark_outputs()
    scenario.kit = Kit(scenario.case)
    for one in migratable(scenario.kit):
        one.migrate(migrated)
    scenario.simulation.deploy(scenario.kit.app)


def migratable(kit):
    nodes = ((one, one._as_node()) for one in kit.results.values())
    tables = [(one, node) for one, node in nodes if node.has_store and node.can_migrate]
    return [one for one, node in tables if node.state_serde.type is kit.State]


def erasure(scenario):
    scenario.finish_input()
    scenario.command(commands.forget(scenario.kit.app, ERASED))
    scenario.settle(QUIET_S)
    scenario.mark_outputs()
    for _, _, node, rows in scenario.stores():
        if node.name not in scenario.case.keeps_erased_key:
            assert not [row for row in rows.items() if ERASED.encode() in b"".join(row)], node.name


DISTURBANCES = crash, lost_disk, tiny_cache, takeover, repartition, rebuild, migration, erasure
