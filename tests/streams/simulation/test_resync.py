"""Tasks write a table's rows to its outputs again: all, or those that differ from an earlier table."""

from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.control.logs.resync import request_resyncs, wait_for_resyncs
from flowlog.streams.control.planning.corrections import plan_corrections
from flowlog.streams.control.resources.inventory import take_inventory
from flowlog.streams.runtime.jobs import scans
from flowlog.streams.stored.resyncs import Resync
from flowlog.testing.workers import Faults, WorkerSimulation

CALM = Faults(slows_workers=False)
RECORDS = [(b"k%d" % (n % 7), b"%d" % n, 10_000 + 300 * n) for n in range(20)]


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(scans, "BATCH_ROWS", 2)


def counts(name, *, without=(), partitions=None, **options):
    app = fl.App(name, partitions=2)
    kept = app.topic("in", key=str, value=int).filter(lambda n: n not in without, name="kept")
    if partitions:
        kept = kept.repartition(name="moved", partitions=partitions)
    kept.count(name="counts", **options).to("out")
    return app


def written(simulation, since=None):
    records = simulation.cluster.read("out")
    return [
        (x.key(), x.value()) for x in records if not since or x.offset() >= since[x.partition()]
    ]


def ends(simulation):
    return [log.end_offset for log in simulation.cluster.topics["out"]]


def latest(records):
    return {key: value for key, value in dict(records).items() if value is not None}


def start(simulation, workers=1):
    for record in RECORDS:
        simulation.write("in", (*record, None, None))
    simulation.start_workers(workers)
    simulation.settle(0.5)


def resync(app, resyncs):
    def run(admin):
        wait_for_resyncs(admin, app, request_resyncs(admin, app, resyncs, "one"), admin.clock.sleep)

    return run


def corrected(old, new):
    """What each app writes by itself, and the corrections from the first to the second."""
    with closing(WorkerSimulation(old, 0, faults=CALM)) as simulation:
        start(simulation)
        simulation.stop_workers()
        before, since = written(simulation), ends(simulation)
        simulation.add_version(new)
        simulation.start_workers(1)
        simulation.settle(0.5)
        after, since = written(simulation, since), ends(simulation)
        earlier = take_inventory(simulation.admin, old.name, old.topology())
        command = resync(new.name, plan_corrections(new.topology(), earlier))
        simulation.finish(simulation.command(command))
        return before, after, written(simulation, since)


def test_a_repeated_request_writes_each_row_once():
    with closing(WorkerSimulation(counts("a"), 0, faults=CALM)) as simulation:
        start(simulation)
        rows, since = latest(written(simulation)), ends(simulation)
        for _ in range(2):
            simulation.finish(simulation.command(resync("a", [Resync("counts")])))
        assert sorted(written(simulation, since)) == sorted(rows.items())


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(6))
def test_no_row_is_missed_or_overtakes_an_update_under_faults(seed):
    with closing(WorkerSimulation(counts("a"), seed)) as simulation:
        start(simulation, workers=2)
        rows, since = latest(written(simulation)), ends(simulation)
        for n in range(40):
            simulation.plan(
                n / 10, lambda: simulation.write("in", (b"k0", b"1", 20_000, None, None))
            )
        command = simulation.command(resync("a", [Resync("counts")]))
        simulation.disturb(4, 4)
        simulation.finish(command)
        simulation.settle()
        found = written(simulation, since)
    assert latest(found) == rows | {b"k0": b"43"}
    hot = [int(value) for key, value in found if key == b"k0"]
    assert hot == sorted(hot)


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"window": fl.tumbling(1_000)},
        {"window": fl.tumbling(1_000), "emit": "close"},
        {"window": fl.session(2_500)},
        {"window": fl.sliding(2_500)},
    ],
)
def test_a_correction_has_only_what_differs(options):
    new = counts("b", without={0, 7, 14, 1}, **options)
    before, after, corrections = corrected(counts("a", **options), new)
    old, new = latest(before), latest(after)
    expected = {key: new.get(key) for key in old | new if old.get(key) != new.get(key)}
    assert None in expected.values()
    assert sorted(corrections) == sorted(expected.items())


def test_a_key_that_moves_to_another_task_stays_in_the_output(monkeypatch):
    monkeypatch.setattr(scans, "BATCH_ROWS", 1)  # Some tasks end their deletes long before others.
    before, after, corrections = corrected(
        counts("a"), counts("b", without={0, 7, 14}, partitions=7)
    )
    assert latest(before + corrections) == latest(after) != latest(before)


def test_only_the_windows_of_the_new_size_remain():
    old, new = counts("a", window=fl.tumbling(1_000)), counts("b", window=fl.tumbling(5_000))
    before, after, corrections = corrected(old, new)
    assert latest(before + corrections) == latest(corrections) == latest(after)


def test_a_window_that_has_expired_is_not_deleted():
    new = counts("b", window=fl.tumbling(1_000, retention=2_000))
    before, _, corrections = corrected(counts("a", window=fl.tumbling(1_000)), new)
    assert before
    assert corrections == []
