"""The ways to give an app its input: in `app.test()`, or on simulated workers whose calls take time.

Each is a context manager. Within it the input has ended, and the results can be read.
"""

from collections.abc import Callable
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from flowlog.testing.workers import WorkerSimulation
from tests.upgrade.behaviour.ordered_calls import waiting_calls

QUIET_S = 0.5
"""The apps wait for no silence and no clock, so they are done once they write nothing for this long."""


class Record(NamedTuple):
    key: bytes | None
    value: bytes | None
    timestamp: int
    headers: Any
    partition: int


class Results(NamedTuple):
    """`read` gives the records of a topic. `driver` is that of `app.test()`, if there is one."""

    read: Callable[[str], list[Record]]
    driver: Any = None


def encoded(app, records):
    """The topic, key, value, time and headers of each record."""
    for time_ms, topic, key, value in records:
        encode = app.encoders.get(topic, lambda _, value: b"%d" % value)
        data = None if value is None else encode(time_ms, value)
        yield topic, key.encode(), data, time_ms, [("time", b"%d" % time_ms)]


# In app.test()


def send(driver, app, records):
    for topic, key, value, time_ms, headers in encoded(app, records):
        driver.send_raw(topic, value, key=key, timestamp=time_ms, headers=headers)


def one_by_one(driver, app, pick):
    send(driver, app, app.inputs)


def backlog(driver, app, pick):
    with driver.backlog():
        send(driver, app, app.inputs)


def crashes(driver, app, pick):
    ends = sorted(pick.choices(range(len(app.inputs) + 1), k=3))
    for start, end in zip([0, *ends], [*ends, None], strict=True):
        with driver.one_commit():
            send(driver, app, app.inputs[start:end])
            driver.crash(at=pick.choice(("now", "flushed", "committed")))
            driver.restart(wipe_state=pick.random() < 0.5)


@contextmanager
def in_test(feed, app, pick):
    with app.real_app.test(partitions=app.partitions) as driver:
        with driver.backlog():
            send(driver, app, app.first)
        feed(driver, app, pick)
        for records in app.heartbeats:
            with driver.backlog():
                send(driver, app, records)
        driver.advance("13h")  # For crons, wall-clock timers and views that use the clock.
        driver.finish()

        def read(topic):
            return [
                Record(each.key, each.value, each.timestamp, each.headers, each.partition)
                for each in driver.read_raw(topic)
            ]

        yield Results(read, driver)


# On simulated workers


def write(simulation, app, records):
    for topic, *row in encoded(app, records):
        simulation.write(topic, (*row, None))


@contextmanager
def on_workers(app, pick, *, fault_count):
    seed = pick.randrange(2**32)
    with waiting_calls(), closing(WorkerSimulation(app.real_app, seed)) as simulation:
        for topic in app.matched_topics:
            simulation.cluster.create_topic(topic, app.partitions)
        write(simulation, app, app.first)
        simulation.start_workers(pick.randint(1, 2))
        simulation.settle(QUIET_S)
        duration_s = pick.choice((0.5, 2))
        for number, record in enumerate(app.inputs):
            delay_s = duration_s * number / len(app.inputs)
            simulation.plan(delay_s, partial(write, simulation, app, [record]))
        if fault_count:
            simulation.disturb(duration_s + 0.5, fault_count)
        simulation.run_for(duration_s)
        for records in app.heartbeats:
            write(simulation, app, records)
        simulation.settle(QUIET_S)

        def read(topic):
            return [
                Record(
                    each.key(), each.value(), each.timestamp()[1], each.headers(), each.partition()
                )
                for each in simulation.cluster.read(topic)
            ]

        yield Results(read)


@dataclass(frozen=True)
class Drive:
    """A way to run an app.

    record_factor: it takes so many times the input of a `RandomApp`.
    repeats_calls: it loses work, so that functions are called again.
    """

    name: str
    run: Callable
    has_driver: bool
    has_backlog: bool = False
    record_factor: int = 2
    repeats_calls: bool = False


WORKERS = Drive("workers", partial(on_workers, fault_count=0), has_driver=False)
DRIVES = (
    WORKERS,
    Drive("one by one", partial(in_test, one_by_one), has_driver=True, record_factor=1),
    WORKERS,
    Drive("backlog", partial(in_test, backlog), has_driver=True, has_backlog=True, record_factor=4),
    WORKERS,
    Drive("crashes", partial(in_test, crashes), has_driver=True, repeats_calls=True),
    Drive("faults", partial(on_workers, fault_count=2), has_driver=False, repeats_calls=True),
)
"""The seeds take these in turn."""
