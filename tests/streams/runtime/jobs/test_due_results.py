"""Results that fall due together come in steps, and are the same as if they had come at once."""

from contextlib import closing
from dataclasses import dataclass
from random import Random

import pytest

import flowlog as fl
from flowlog.streams.errors import StateError
from flowlog.streams.runtime.jobs.due_results import DueHold
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.runtime.jobs.small_steps import small_steps
from tests.streams.simulation import commands

WINDOWS = {
    "tumbling": fl.tumbling("10s", retention="20s"),
    "hopping": fl.hopping("10s", every="5s", retention="20s"),
    "session": fl.session("3s", retention="20s"),
    "sliding": fl.sliding("4s", retention="20s"),
    "calendar": fl.calendar("day", tz="UTC"),
}
LONG_KEPT = fl.tumbling("10s", retention="30d")
DAY_MS = 86_400_000
KEYS = [b"k%d" % n for n in range(9)]


def one_group(count: int) -> str:
    return "all"


def both(count: int, same: int) -> int:
    return count + same


def closing_windows(window, *, backfills=False):
    """Later steps take the closed windows, in the same task and in the next. None may be late there."""
    app = fl.App("app", partitions=1)
    numbers = app.topic("in", key=str, value=int)
    closed = numbers.count(name="closed", window=window, emit="close")
    closed.to("out")
    twin = numbers.count(name="twin", window=window, emit="close")
    app.join(closed, twin, within="27h" if window is WINDOWS["calendar"] else "10s", name="here")(
        both
    ).to("out-here")
    regrouped = closed.group_by(one_group, name="all")
    regrouped.count(name="there", window=fl.tumbling("1s"), emit="close").to("out-there")
    if backfills:
        closed.to("copy", backfill=True)
    return app


def window_input():
    random = Random(1)
    times = sorted(random.randrange(12_000) for _ in range(14))
    rows = [(random.choice(KEYS), ms) for ms in times] + [(b"k0", n * DAY_MS) for n in (3, 6, 9)]
    return [("in", (key, b"1", ms, None, None)) for key, ms in rows]


def owing(simulation):
    tasks = (task for one in simulation.sessions() for task in one.tasks.running.values())
    return [(task, task.holds.of(DueHold)) for task in tasks if task.holds.of(DueHold).stages]


def run(app, batches, *, kills=False):
    """Each output in order, and the rows of each changelog. With kills, also how many there were."""
    deaths = set()

    def dies_at(point):
        progress = [
            (hold.position_fields()["due"], task.next_offsets.get("in"))
            for task, hold in owing(simulation)
        ]
        is_new = progress and point in ("offsets", "committed") and len(deaths) < 30
        if is_new := is_new and (death := repr((point, progress))) not in deaths:
            deaths.add(death)
        return bool(is_new)

    with closing(WorkerSimulation(app, 0, faults=Faults(slows_workers=False))) as simulation:
        simulation.dies_at = dies_at if kills else lambda point: False
        simulation.start_workers(1)
        for batch in batches:
            for topic, row in batch:
                simulation.write(topic, row)
            death_count = -1
            while kills and death_count < (death_count := len(deaths)):
                simulation.run_for(15)
            simulation.settle()
        found = {}
        for topic in simulation.cluster.topics:
            rows = [(x.key(), x.value()) for x in simulation.cluster.read(topic)]
            if topic.startswith("out"):
                found[topic] = rows
            elif topic == "app-closed-changelog":
                found[topic] = {key for key, row in dict(rows).items() if row} - {INPUTS_KEY}
        return found, len(deaths)


@pytest.mark.parametrize("kills", [False, pytest.param(True, marks=pytest.mark.thorough)])
@pytest.mark.parametrize("kind", WINDOWS)
def test_windows_close_and_expire_in_steps(kind, kills, monkeypatch):
    batches = [window_input()[:-2], window_input()[-2:-1], window_input()[-1:]]
    at_once, _ = run(closing_windows(WINDOWS[kind]), batches)
    assert len(at_once["out-here"]) == len(at_once["out"]) > 6
    assert sum(int(n) for _, n in at_once["out-there"]) >= len(at_once["out"]) - 2
    small_steps(monkeypatch)
    in_steps, death_count = run(closing_windows(WINDOWS[kind]), batches, kills=kills)
    assert in_steps == at_once
    assert death_count > 3 or not kills


@dataclass
class Child:
    parent: str


def family():
    app = fl.App("app", partitions=1)
    children = app.table(app.topic("children", key=str, value=Child))
    parents = app.table(app.topic("parents", key=str, value=int))

    @app.join(children, parents, fk="parent")
    def ages(child: Child, age: int) -> int:
        return age

    ages.to("out")
    return app


@pytest.mark.parametrize("kills", [False, True])
def test_the_rows_of_changed_parents_are_answered_in_steps(kills, monkeypatch):
    def parents(age):
        return [("parents", (name, b"%d" % age, 1, None, None)) for name in (b"a", b"b")]

    children = [
        ("children", (key, b'{"parent":"%s"}' % (b"a" if n % 4 else b"b"), 1, None, None))
        for n, key in enumerate(KEYS)
    ]
    batches = [parents(1), children, parents(2)]
    at_once, _ = run(family(), batches)
    assert len(at_once["out"]) == 2 * len(KEYS)
    small_steps(monkeypatch)
    in_steps, death_count = run(family(), batches, kills=kills)
    assert in_steps == at_once
    assert death_count > 3 or not kills


def alarms(kind):
    """A key is silent 5 s after its last record. The last kind has records that cannot be parked."""
    app = fl.App("app", partitions=1)
    numbers = app.topic("in", key=str, value=int)
    if kind == "without a type":
        numbers = numbers.map(lambda n: n, name="untyped")

    @app.stream(numbers, to="out", **({"ttl": "10s"} if kind == "with a ttl" else {}))
    def watch(n: int, ctx: fl.Ctx, seen: fl.State[int]) -> int:
        seen.value = (seen.value or 0) + n
        ctx.timer("silent", after="5s")
        return seen.value

    @watch.on_timer("silent")
    def silent(seen: fl.State[int]) -> int:
        return -seen.value

    regrouped = watch.group_by(one_group, name="all")
    regrouped.count(name="there", window=fl.tumbling("1s"), emit="close").to("out-there")
    return app


@pytest.mark.thorough
@pytest.mark.parametrize("kills", [False, True])
@pytest.mark.parametrize("kind", ["plain", "with a ttl", "without a type"])
def test_timers_fire_in_steps_and_before_the_records_that_wait(kind, kills, monkeypatch):
    rows = [(key, 1_000 + at) for at, key in enumerate(KEYS)]
    later = [(b"k8", 60_000), (b"k0", 60_001), (b"k1", 120_000)]
    batches = [[("in", (key, b"1", ms, None, None)) for key, ms in one] for one in (rows, later)]
    at_once, _ = run(alarms(kind), batches)
    assert [int(n) < 0 for _, n in at_once["out"][9:19]] == [True] * 9 + [False]
    small_steps(monkeypatch)
    in_steps, death_count = run(alarms(kind), batches, kills=kills)
    assert in_steps == at_once
    assert death_count > 3 or not kills or kind == "without a type"


@pytest.fixture
def interrupted(monkeypatch):
    """An app that was stopped while it closed windows."""
    small_steps(monkeypatch)
    app = closing_windows(LONG_KEPT)
    with closing(WorkerSimulation(app, 0, faults=Faults(slows_workers=False))) as simulation:
        for topic, row in window_input():
            simulation.write(topic, row)
        simulation.start_workers(1)
        while not any(one.due for one in simulation.admin.positions("app").values()):
            simulation.run_for(0.001)
        simulation.stop_workers()
        simulation.run_for(60)
        yield simulation


def test_a_repartition_waits_for_the_rest(interrupted):
    command = commands.repartition(closing_windows(LONG_KEPT), 2)
    with pytest.raises(StateError, match="burst of results"):
        interrupted.finish(interrupted.command(command))


def test_a_backfill_from_the_windows_is_refused_until_the_hint_is_followed(interrupted):
    def start(**options):
        interrupted.deploy(closing_windows(LONG_KEPT, **options))
        interrupted.start_workers(1)
        interrupted.settle()

    with pytest.raises(StateError, match="closed was stopped while it emitted"):
        start(backfills=True)
    start()
    start(backfills=True)
    assert interrupted.cluster.read("copy")
