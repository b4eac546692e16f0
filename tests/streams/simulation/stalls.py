"""Runs in which one task stalls at the worst moment. Random faults do that once in hundreds of seeds."""

from contextlib import closing, contextmanager
from unittest.mock import patch

import flowlog as fl
from flowlog.streams.progress.task_progress import TaskProgress
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.topology.topology import TaskId
from flowlog.testing.workers import WorkerSimulation

EARLY_MS, LATER_MS = range(100, 200, 10), range(200, 300, 10)


@contextmanager
def stalled(*task_ids):
    """These tasks process nothing and write no watermarks."""
    process, write_watermarks = Task.process, TaskProgress.write_watermarks

    def maybe_process(task, *arguments):
        return 0 if task.id in task_ids else process(task, *arguments)

    def maybe_write_watermarks(progress, *arguments):
        if progress._plan.task not in task_ids:
            write_watermarks(progress, *arguments)

    with (
        patch.object(Task, "process", maybe_process),
        patch.object(TaskProgress, "write_watermarks", maybe_write_watermarks),
    ):
        yield


def click(simulation, partition, times_ms):
    for time_ms in times_ms:
        simulation.write("clicks", (b"key", b"page", time_ms, None, None), partition)


def writer_starts_late(simulation):
    """The writer's last watermark says that it is idle, but it has the earliest records of a backlog."""
    simulation.stop_workers()
    click(simulation, 0, LATER_MS)
    click(simulation, 1, EARLY_MS)
    with stalled(TaskId(0, 1)):
        simulation.start_workers(1)
        simulation.wait_for_group()
        simulation.run_for(5)


def reader_was_away(simulation):
    """Two writers have finished their backlogs, one after the other, when the reader starts."""
    with stalled(TaskId(1, 0), TaskId(1, 1)):
        for partition, times_ms in enumerate([LATER_MS, EARLY_MS]):
            click(simulation, partition, times_ms)
            simulation.run_for(5)
        simulation.stop_workers()
    simulation.start_workers(1)


def stall_problem(drive, seed):
    """Like `runs.problem`, for an app that counts in windows after `by`."""
    app = fl.App("stalls", partitions=2)
    pages = app.topic("clicks", value=str).by(str, name="page")
    counts = pages.count(name="counts", window=fl.tumbling(10, grace=0), emit="close")
    counts.to(app.topic("out", key=fl.Windowed[str], value=int))
    with closing(WorkerSimulation(app, seed)) as simulation:
        click(simulation, 0, [1])
        click(simulation, 1, [1])
        simulation.start_workers(1)
        simulation.settle()
        drive(simulation)
        simulation.settle()
        click(simulation, 0, [1_000])
        simulation.settle()
        counted = sum(int(one.value()) for one in simulation.cluster.read("out"))
    expected = 2 + len(EARLY_MS) + len(LATER_MS)
    return "" if counted == expected else f"seed {seed}: counted {counted} of {expected} clicks"
