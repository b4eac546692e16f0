"""Random compositions of steps give the results of a batch computation, however they are run."""

import random
from collections.abc import Callable
from contextlib import closing

import pytest

from flowlog.streams.topology.topology import Topology
from tests.streams.accepted_apps import accepted_app
from tests.streams.random_apps import Input, RandomApp
from tests.streams.sandbox import Sandbox
from tests.wire.samples import examples

pytestmark = pytest.mark.thorough

FOUND_BUGS = [(301, 26), (606, 26), (2158, 26)]
"""Seeds that found rare bugs, and how many steps there were to draw from."""
SEEDS = [*((seed, None) for seed in range(examples(20))), *FOUND_BUGS]

Drive = Callable[[Sandbox, RandomApp], None]


def write(sandbox: Sandbox, records: list[Input]) -> None:
    for time, topic, key, value in records:
        encoded = None if value is None else b"%d" % value
        sandbox.write(topic, (key.encode(), encoded, time, None, None))


def crash(sandbox: Sandbox, pick: random.Random) -> None:
    sandbox.crash(pick.choice(("now", "flushed", "committed")))
    sandbox.start(wipe_state=pick.random() < 0.5)


def rebalance(sandbox: Sandbox, pick: random.Random) -> None:
    tasks = list(sandbox.running().values())
    moved = pick.sample(tasks, pick.randint(1, len(tasks)))
    sandbox.move(moved, wipe_state=pick.random() < 0.5, lost_count=pick.choice((0, 1, 100)))


def live(sandbox: Sandbox, app: RandomApp) -> None:
    """Every record is finished before the next is written."""
    for record in app.inputs:
        write(sandbox, [record])
        if app.random.random() < 0.05:
            sandbox.run(commit=False)
            crash(sandbox, app.random)
        sandbox.run()


def backlog(sandbox: Sandbox, app: RandomApp, rebalance_rate: float = 0) -> None:
    """Tasks catch up at different speeds, in batches, with commits and crashes at any point."""
    pick = app.random
    sandbox.crash()
    write(sandbox, app.inputs)
    if pick.random() < 0.5:
        write(sandbox, app.heartbeats.pop(0))
    sandbox.start()
    commit_rate = pick.choice((0.1, 0.5))
    for _ in range(15 * len(sandbox.running())):
        task = pick.choice(list(sandbox.running().values()))
        if not sandbox.process(task, limit=pick.choice((1, 3, 100))):
            task.progress.note_silence()
        task.progress.follow()
        if pick.random() < commit_rate:
            sandbox.commit()
        elif pick.random() < 0.02:
            crash(sandbox, pick)
        if rebalance_rate and pick.random() < rebalance_rate:
            rebalance(sandbox, pick)
    sandbox.run()


def rebalances(sandbox: Sandbox, app: RandomApp) -> None:
    """Some tasks move to another worker in the middle of a backlog, and the others keep running."""
    backlog(sandbox, app, rebalance_rate=0.1)


def differences(app: RandomApp, drive: Drive, topology: Topology | None = None) -> list[str]:
    topology = topology or app.app.topology()
    with closing(Sandbox(topology, partitions=app.partitions, now_ms=0)) as sandbox:

        def read(topic: str) -> list[tuple[int, str, int | None]]:
            return [
                (m.timestamp()[1], (m.key() or b"").decode(), int(m.value() or 0) or None)
                for log in sandbox.topic(topic)
                for m in log
            ]

        app.app.set_query_service(sandbox.tables)
        sandbox.start()
        write(sandbox, app.first)
        sandbox.run()
        drive(sandbox, app)
        for records in app.heartbeats:
            write(sandbox, records)
            sandbox.run()
        return list(app.differences(read))


@pytest.mark.parametrize("drive", [live, backlog, rebalances])
@pytest.mark.parametrize(("seed", "step_count"), SEEDS)
def test_a_random_app_gives_the_batch_results(
    seed: int, step_count: int | None, drive: Drive
) -> None:
    app = accepted_app(seed) if step_count is None else RandomApp(seed, step_count)
    assert not differences(app, drive), f"in this app:\n{app}"


def test_a_lost_record_is_noticed() -> None:
    app = accepted_app(1)
    app.inputs.remove(next(record for record in app.inputs if record[1] in app.stream_topics))
    assert differences(app, backlog)
