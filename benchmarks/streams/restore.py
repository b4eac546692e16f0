"""Count a million keys, throw the store away, start again: how fast does it come back?

Each program says itself how long its stores took, for every framework has its own start-up; that
they came back right is checked by counting once more.

`python -m benchmarks.streams.restore` compares a migration of such a table with its restore.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from uuid import uuid4

from benchmarks.servers import FlowlogServer
from benchmarks.streams.drain import Drained, WrongAnswersError, wait_committed
from benchmarks.streams.events import PARTITION_COUNT, Event, distinct_events, last_values
from benchmarks.streams.frameworks import RESTORE, Framework
from benchmarks.streams.program import Program
from benchmarks.streams.topics import create_topics, publish, read_all, wait_coordinator
from flowlog.streams.partitioner import partition_of

_PROBE_COUNT = 8  # keys that are counted again, spread over the partitions


def restore(
    framework: Framework, bootstrap: str, keys: int, *, deadline_s: float, name: str = ""
) -> Drained:
    """Fill stores of `keys` keys, restore them from their changelogs; count and time are theirs.

    Raises:
        ProgramFailedError: the program ended by itself, or was not done by the deadline.
        WrongAnswersError: a key did not go on from where it was.
    """
    name = name or f"restore-{uuid4().hex[:8]}"
    source, target = f"{name}-events", f"{name}-answers"
    create_topics(bootstrap, source, target)
    total = publish(bootstrap, source, _events(keys))
    wait_coordinator(bootstrap, name, source)
    arguments = [*framework.command(), RESTORE, bootstrap, source, target, name]
    with _new_worker(arguments) as program:
        wait_committed(program, bootstrap, name, source, total, deadline_s)
    probes = list(_events(_PROBE_COUNT))
    total += publish(bootstrap, source, probes)
    with _new_worker(arguments) as program:
        wait_committed(program, bootstrap, name, source, total, deadline_s)
        restored = program.report("restored")
    if restored is None:
        raise program.failure("it never said that it had restored")
    _check(framework, bootstrap, target, probes)
    return Drained(keys, restored[0], program.cpu_s, program.peak_mb)


def _events(count: int) -> Iterator[Event]:
    """Each in the partition that Kafka's default partitioner gives it."""
    for event in distinct_events(count):
        yield replace(event, partition=partition_of(event.user.encode(), PARTITION_COUNT))


@contextmanager
def _new_worker(arguments: Sequence[str]) -> Iterator[Program]:
    """The program with an empty folder for its state."""
    with (
        tempfile.TemporaryDirectory(prefix="flowlog-bench-") as folder,
        Program([*arguments, folder]) as program,
    ):
        yield program


def _check(framework: Framework, bootstrap: str, target: str, probes: list[Event]) -> None:
    records, _ = read_all(bootstrap, target)
    counts = last_values(records)
    found = {probe.user: counts[probe.user] for probe in probes}
    if set(found.values()) != {2}:
        raise WrongAnswersError(f"{framework.name}: after the restore the counts are {found}")


def compare_migration(bootstrap: str, keys: int, job: str, *, deadline_s: float) -> None:
    """Restore a table, then migrate it in another process; print what each took. Raises as `restore`."""
    name = f"migrate-{uuid4().hex[:8]}"
    source, target = f"{name}-events", f"{name}-answers"
    create_topics(bootstrap, source, target)
    total = publish(bootstrap, source, distinct_events(keys))
    wait_coordinator(bootstrap, name, source)
    command = [sys.executable, "-m", "benchmarks.streams.programs.flowlog_migration"]
    arguments = [bootstrap, source, target, name]
    with _new_worker([*command, RESTORE, *arguments]) as program:
        wait_committed(program, bootstrap, name, source, total, deadline_s)
    probes, times = list(distinct_events(_PROBE_COUNT)), []
    with tempfile.TemporaryDirectory(prefix="flowlog-bench-") as folder:
        for step, word in (RESTORE, "restored"), (job, "migrated"):
            total += publish(bootstrap, source, probes)
            with Program([*command, step, *arguments, folder]) as program:
                wait_committed(program, bootstrap, name, source, total, deadline_s)
            if (took := program.report(word)) is None:
                raise WrongAnswersError(f"the worker never said that it had {word}")
            times.append(took)
            print(f"{step}: {took[0]:.2f} s, {took[1]:.2f} s of CPU, peak {program.peak_mb:.0f} MB")
    counts = last_values(read_all(bootstrap, target)[0])
    if counts != {probe.user: 3 for probe in probes}:
        raise WrongAnswersError(f"after the migration the counts are {counts}")
    wall, cpu = (after / before for before, after in zip(*times, strict=True))
    print(f"{keys:,} keys: {wall:.1f} times as long as the restore, {cpu:.1f} times its CPU")


def main() -> None:
    parser = argparse.ArgumentParser(description="Compare flowlog's migration with its restore.")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--output", action="store_true", help="the table also writes a topic")
    options = parser.parse_args()
    job = "migrate-and-write" if options.output else "migrate"
    server = FlowlogServer()
    server.start()
    try:
        compare_migration(f"127.0.0.1:{server.port}", options.keys, job, deadline_s=600)
    finally:
        server.discard()


if __name__ == "__main__":
    main()
