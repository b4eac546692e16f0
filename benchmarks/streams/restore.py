"""Count a million keys, throw the store away, start again: how fast does it come back?

Each program says itself how long its stores took, for every framework has its own start-up; that
they came back right is checked by counting once more.

`python -m benchmarks.streams.restore` compares a migration of such a table with its restore. With `--shared` it
restores two stores of one task, in each pair of kinds; see `shared_stores`.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from uuid import uuid4

from benchmarks.servers import FlowlogServer, peak_resident_mb
from benchmarks.streams.drain import Drained, WrongAnswersError, wait_committed
from benchmarks.streams.events import distinct_bids
from benchmarks.streams.frameworks import Framework
from benchmarks.streams.jobs import RESTORE
from benchmarks.streams.program import Program
from benchmarks.streams.shared_stores import compare_pairs
from benchmarks.streams.topics import Output, create_topics, publish, wait_coordinator
from benchmarks.streams.usage import Usage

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
    total = publish(bootstrap, source, distinct_bids(keys))
    wait_coordinator(bootstrap, name, source)
    arguments = RESTORE, bootstrap, source, target, name
    with framework.running(*arguments) as [program]:
        wait_committed(program, bootstrap, name, source, total, deadline_s)
    total += publish(bootstrap, source, distinct_bids(_PROBE_COUNT))
    with framework.running(*arguments) as [program], Usage([program.pid]) as used:
        wait_committed(program, bootstrap, name, source, total, deadline_s)
        if (restored := program.report("restored")) is None:
            raise program.failure("it never said that it had restored")
    _check_probes(bootstrap, target, 2)
    return Drained(keys, restored[0], used.cpu_s(0, time.time()), used.peak_mb or None)


def _check_probes(bootstrap: str, target: str, wanted: int) -> None:
    output = Output(bootstrap, target).read()
    latest = dict(zip(output.keys, output.values, strict=True))
    counts = [int(latest.get(key.encode(), 0)) for key, _, _ in distinct_bids(_PROBE_COUNT)]
    if set(counts) != {wanted}:
        raise WrongAnswersError(f"each count should be {wanted}, but they are {counts}")


def compare_migration(bootstrap: str, keys: int, job: str, *, deadline_s: float) -> None:
    """Restore a table, then migrate it in another process; print what each took. Raises as `restore`."""
    name = f"migrate-{uuid4().hex[:8]}"
    source, target = f"{name}-events", f"{name}-answers"
    create_topics(bootstrap, source, target)
    total = publish(bootstrap, source, distinct_bids(keys))
    wait_coordinator(bootstrap, name, source)
    command = [sys.executable, "-m", "benchmarks.streams.programs.flowlog_migration"]
    arguments = [bootstrap, source, target, name]
    with (
        tempfile.TemporaryDirectory(prefix="flowlog-bench-") as folder,
        Program([*command, RESTORE, *arguments, folder]) as program,
    ):
        wait_committed(program, bootstrap, name, source, total, deadline_s)
    probes, times = list(distinct_bids(_PROBE_COUNT)), []
    with tempfile.TemporaryDirectory(prefix="flowlog-bench-") as folder:
        for step, word in (RESTORE, "restored"), (job, "migrated"):
            total += publish(bootstrap, source, probes)
            with Program([*command, step, *arguments, folder]) as program:
                wait_committed(program, bootstrap, name, source, total, deadline_s)
                peak_mb = peak_resident_mb(program.pid) or 0
            if (took := program.report(word)) is None:
                raise WrongAnswersError(f"the worker never said that it had {word}")
            times.append(took)
            print(f"{step}: {took[0]:.2f} s, {took[1]:.2f} s of CPU, peak {peak_mb:.0f} MB")
    _check_probes(bootstrap, target, 3)
    if len(set(Output(bootstrap, target).read().keys)) != _PROBE_COUNT:
        raise WrongAnswersError("the migration passed unchanged rows to a step")
    wall, cpu = (after / before for before, after in zip(*times, strict=True))
    print(f"{keys:,} keys: {wall:.1f} times as long as the restore, {cpu:.1f} times its CPU")


def main() -> None:
    parser = argparse.ArgumentParser(description="Compare flowlog's migration with its restore.")
    parser.add_argument("--keys", type=int, help="a million, or 60,000 with --shared")
    parser.add_argument("--shared", action="store_true", help="restore pairs of stores instead")
    parser.add_argument("--output", action="store_true", help="the table also writes a topic")
    options = parser.parse_args()
    if options.shared:
        compare_pairs(options.keys or 60_000)
        return
    job = "migrate-and-write" if options.output else "migrate"
    server = FlowlogServer()
    server.start()
    try:
        compare_migration(
            f"127.0.0.1:{server.port}", options.keys or 1_000_000, job, deadline_s=600
        )
    finally:
        server.discard()


if __name__ == "__main__":
    main()
