"""An app that copies a table of another system to three sinks, on simulated workers."""

from contextlib import nullcontext
from copy import deepcopy

import flowlog as fl
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.testing.workers import Faults, WorkerSimulation


class Upstream:
    """A source with a snapshot. Its slot has the changes since the slot was made."""

    info = fl.io.SourceInfo(description="upstream", key=str, value=int, has_snapshot=True)

    def __init__(self, simulation):
        self.rows, self.slot, self.is_restored, self._simulation = {}, None, False, simulation

    def change(self, **rows):
        self.rows = {key: one for key, one in (self.rows | rows).items() if one is not None}
        if self.slot is not None:
            self.slot += rows.items()

    def resources(self, run):
        slot = fl.io.OutsideResource("the slot", lambda: setattr(self, "slot", None))
        return [] if self.slot is None else [slot]

    def read(self, run):
        at, last = run.positions.get("at", 0), run.positions.get("last", "")
        assert run.positions.keys() <= {"at", "last", "snapshot"}
        if not run.positions:
            self.slot = self.slot or []
            self.is_restored &= not run.is_resync
            yield fl.io.Chunk(positions={"at": (at := len(self.slot))})
        if self.is_restored:
            raise fl.io.MissedChangesError("upstream was restored")
        if "snapshot" not in run.positions:
            while last := min((key for key in self.rows if key > last), default=""):
                record = fl.rec(self.rows[last], key=last)
                self._simulation.use_outside()
                yield fl.io.Chunk([record], {"last": last})
            yield fl.io.Chunk(positions={"snapshot": True})
        while True:
            run.report_held_bytes(len(self.slot))
            records = [fl.rec(value, key=key) for key, value in self.slot[at:]]
            at += len(records)
            yield fl.io.Chunk(records, {"at": at} if records else {})


class PickyTarget:
    """A sink that refuses the values in `refused`."""

    info = fl.io.SinkInfo(kind="list", description="rows")

    def __init__(self, simulation):
        self.rows, self.offsets, self.refused, self._simulation = [], {}, set(), simulation

    @property
    def table(self):
        return {key: value for key, value in dict(self.rows).items() if value is not None}

    @property
    def values(self):
        return sorted(value for _, value in self.rows if value is not None)

    def dump(self):
        return deepcopy((self.rows, self.offsets))

    def resources(self, run):
        return [fl.io.OutsideResource("offsets", self.offsets.clear)] if self.offsets else []

    def open(self, run):
        self._use = tuple if run.is_resync else self._simulation.use_outside
        return nullcontext(self)

    def stored_offsets(self):
        return dict(self.offsets)

    def write(self, batch):
        self._use()
        if self.offsets.get(batch.partition) != batch.stored_offset:
            raise RuntimeError("another worker has written")
        if any(row.value in self.refused for row in batch.rows):
            raise fl.io.BadRowError("not this value")
        assert batch.next_offset > (batch.stored_offset or 0)
        self.rows += [(row.key, row.value) for row in batch.rows]
        self.offsets[batch.partition] = batch.next_offset
        self._use()


class Mirror(WorkerSimulation):
    """`copy` is the sink of a table, `journal` that of a step, and `archive` that of the topic."""

    def __init__(self, seed=0, sinks=("copy", "journal", "archive"), *, is_slow=False):
        self.upstream, self.sinks = Upstream(self), {name: PickyTarget(self) for name in sinks}
        self.app = self.version(1)
        super().__init__(self.app, seed, faults=Faults(slows_workers=is_slow), runs_connectors=True)
        self.cluster.trims = True

    def version(self, number):
        app = fl.App("mirror", version=number, partitions=2, on_error=fl.dlq())
        rows = app.source("rows", self.upstream)
        table = app.table(rows)

        @app.stream(table)
        def changes(value: int) -> int:
            return value

        streams = {"copy": table, "journal": changes, "archive": rows}
        for name, sink in self.sinks.items():
            streams[name].to(sink, name=name)
        return app

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def work(self, **rows):
        self.upstream.change(**rows)
        self.start_workers(1)
        self.settle(3)

    def stop(self):
        self.stop_workers()
        self.run_for(20)

    def run(self, command, **options):
        return self.finish(self.command(command, **options))

    def refuse(self, *values):
        for sink in self.sinks.values():
            sink.refused = set(values)

    def letters(self):
        return AppLetters(self.admin, "mirror", None).read()

    def ask_replay(self, *sinks):
        letters = [one for one in self.letters() if one.step in (sinks or self.sinks)]
        AppLetters(self.admin, "mirror", None).replay(letters, 0)

    def replay(self, *sinks):
        """Replay with targets that take everything; return the states."""
        self.refuse()
        self.ask_replay(*sinks)
        self.work()
        return sorted(one.state for one in self.letters())

    def statuses(self):
        return {one.name: one for one in self._workers()[0].connectors.statuses()}
