"""One run of the worker simulation: a random app, its input and the faults, all from one seed."""

from contextlib import closing
from dataclasses import dataclass
from functools import partial
from math import lcm
from unittest.mock import patch

from flowlog.streams.runtime.steps import batch_ways
from flowlog.testing.workers import WorkerSimulation
from tests.streams.accepted_apps import Warnings, accepted_app
from tests.streams.random_apps import Promises, RandomApp
from tests.streams.simulation import commands


@dataclass
class Outcome:
    app: RandomApp
    simulation: WorkerSimulation
    differences: list
    warnings: list

    def __str__(self):
        return "\n".join(
            [*self.differences, str(self.app), *self.simulation.events, *self.warnings]
        )


def write(simulation, records, transaction_rate=0.0):
    for time, topic, key, value in records:
        row = key.encode(), None if value is None else b"%d" % value, time, None, None
        is_open = simulation.random.random() < transaction_rate
        (simulation.write_in_transaction if is_open else simulation.write)(topic, row)


def backlog(simulation, app, count=None):
    """The workers find all input, or so many records of it, at their start."""
    pick = simulation.random
    simulation.stop_workers()
    write(simulation, app.inputs[:count], transaction_rate=pick.choice((0, 0.1)))
    simulation.start_workers(pick.randint(1, 3))
    for _ in range(pick.randint(1, 4)):
        if pick.random() < 0.8:
            simulation.wait_for_group()
        simulation.disturb(pick.choice((0.3, 0.6, 2)), fault_count=pick.choice((1, 2, 4)))


def feed(simulation, records):
    """Plan the input for the next seconds, in its order; return how many."""
    pick = simulation.random
    duration_s, rate = pick.choice((0.5, 3, 8)), pick.choice((0, 0.1))
    delays_s = sorted(pick.uniform(0, duration_s) for _ in records)
    for delay_s, record in zip(delays_s, records, strict=True):
        simulation.plan(delay_s, partial(write, simulation, [record], rate))
    simulation.note(f"input for {duration_s} s, {rate:.0%} of it in transactions")
    return duration_s


def live(simulation, app):
    """The input arrives while the workers run."""
    simulation.run_for(feed(simulation, app.inputs))


def live_with_faults(simulation, app):
    """The input arrives while workers come and go."""
    duration_s = feed(simulation, app.inputs)
    simulation.disturb(duration_s + 0.5, fault_count=simulation.random.choice((1, 3, 6)))


def rebuild(simulation, app):
    """A second version with the same steps takes over in the middle of the input.

    For an odd seed it recomputes one store, and keeps those that do not depend on it.
    """
    pick = simulation.random
    done_count = pick.randint(0, len(app.inputs))
    backlog(simulation, app, done_count)
    simulation.settle()
    new = type(app)(app.seed, promises=app.promises, version=2).app
    stores = [node.name for _, node in new.topology().stores()]
    tables = stores[app.seed // 2 % len(stores) :][:1] if stores and app.seed % 2 else ()
    run = commands.rebuild(simulation, new, workers=pick.randint(1, 2), tables=tables)
    command = simulation.command(run)
    simulation.run_for(0.3)  # Its plan needs a worker of the live version.
    duration_s = feed(simulation, app.inputs[done_count:])
    if pick.random() < 0.6:
        simulation.disturb(duration_s + 3, fault_count=pick.choice((1, 3)))
    simulation.finish(command)


def repartition(simulation, app):
    """The workers stop in the middle of a backlog, and the state moves. The inputs may grow too."""
    pick, admin, topology = simulation.random, simulation.admin, app.app.topology()
    done_count = pick.randint(0, len(app.inputs))
    simulation.stop_workers()
    write(simulation, app.inputs[:done_count])
    simulation.start_workers(2)
    simulation.wait_for_group()
    simulation.run_for(pick.choice((0.1, 0.3, 0.6, 3)))
    simulation.stop_workers()
    simulation.run_for(6)
    if any(position.settled for position in admin.positions(topology.app).values()):
        simulation.start_workers(1)  # As the refusal of the repartitioning would advise.
        simulation.settle()
        simulation.stop_workers()
        simulation.run_for(6)
    counts = admin.partition_counts()
    count = 2 * lcm(*(counts[name] for name in topology.source_topics()))
    for topic in topology.stream_topics() if pick.random() < 0.5 else ():
        admin.add_partitions(topic, count)
    write(simulation, app.inputs[done_count:])
    simulation.finish(simulation.command(commands.repartition(app.app, count)))
    simulation.start_workers(pick.randint(1, 3))
    simulation.disturb(2, fault_count=1)


DRIVES = {
    repartition: Promises(),
    backlog: Promises(),
    live: Promises(),
    live_with_faults: Promises(),
    rebuild: Promises(rows=False, rows_after_by=False, order_after_by=False),
}
"""The ways to run an app, each with what the guide promises for it."""
TURNS = (backlog, live_with_faults, backlog, live, backlog, live_with_faults, rebuild)


@patch.object(batch_ways, "COLUMN_ROWS_MIN", 2)
def run(seed, drive=None, schedule=0, make_app=accepted_app):
    """Load the tables, drive the input through the app, and close all windows.

    Another `schedule` gives the same app and input with other timing and faults.
    """
    drive = drive or TURNS[seed % len(TURNS)]
    app = make_app(seed, DRIVES[drive])
    fault_seed = seed + (schedule << 32)
    with Warnings() as warnings, closing(WorkerSimulation(app.app, fault_seed)) as simulation:
        pick = simulation.random
        write(simulation, app.first)
        simulation.start_workers(pick.randint(1, 3))
        simulation.settle()
        drive(simulation, app)
        simulation.settle()
        for records in app.heartbeats:
            write(simulation, records)
            if pick.random() < 0.5:
                simulation.disturb(1, fault_count=1)
            simulation.settle()

        differences = list(app.differences(partial(read, simulation)))
        return Outcome(app, simulation, differences, list(warnings))


def read(simulation, topic):
    return [
        (m.timestamp()[1], (m.key() or b"").decode(), int(m.value() or 0) or None)
        for m in simulation.cluster.read(topic)
    ]


def problem(seed, schedule=0, run=run):
    """What went wrong with this seed; "" if nothing did."""
    try:
        differences = run(seed, schedule=schedule).differences
    except Exception as error:
        differences = [repr(error)]
    return f"seed {seed}, schedule {schedule}: {differences[0]}" if differences else ""
