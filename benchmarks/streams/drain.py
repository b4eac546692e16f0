"""Run one job over a topic that is already full, check its answers, and time it.

The clock starts when the framework gets its first records. It stops when the broker appends the last
answer, so neither the start of a job nor the wait for its last commit counts.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from uuid import uuid4

from benchmarks.streams.answers import difference
from benchmarks.streams.frameworks import Framework
from benchmarks.streams.inputs import Input
from benchmarks.streams.jobs import JOBS
from benchmarks.streams.program import Program
from benchmarks.streams.topics import (
    CommittedOffsets,
    Output,
    create_output,
    delete_topics,
    wait_coordinator,
)
from benchmarks.streams.usage import Usage, compiler_usage

_IDLE_S = 0.3
_SURELY_IDLE_S = 10.0
_IDLE_CORES = 0.3
_ANSWERS_WITHIN_S = 30.0


class WrongAnswersError(Exception):
    """What came out is not what the input adds up to."""


@dataclass(frozen=True, slots=True)
class Drained:
    """What one run did; CPU and memory are the worker's, `server_cpu_s` is the broker's."""

    count: int
    seconds: float
    cpu_s: float
    peak_mb: float | None
    server_cpu_s: float | None = None
    compiler_cpu_s: float = 0.0
    """The part of `cpu_s` that a JVM spent compiling."""

    @property
    def rate(self) -> float:
        """Events per second."""
        return self.count / self.seconds

    @property
    def cpu_us(self) -> float:
        """The worker's CPU microseconds per event."""
        return self.cpu_s * 1e6 / self.count


def drain(
    framework: Framework,
    job: str,
    bootstrap: str,
    source: Input,
    *,
    deadline_s: float,
    server_pid: int | None = None,
) -> Drained:
    """Run `job` over an input.

    Raises:
        ProgramFailedError: the program ended by itself, or was not done by the deadline.
        WrongAnswersError: its answers are wrong.
    """
    name = f"{job}-{uuid4().hex[:8]}"
    target = f"{name}-answers"
    create_output(bootstrap, target)
    wait_coordinator(bootstrap, name, source.topic)
    output = Output(bootstrap, target)
    with (
        framework.running(job, bootstrap, source.topic, target, name) as programs,
        Usage([program.pid for program in programs]) as used,
        Usage([server_pid] if server_pid else []) as served,
        compiler_usage(programs[0].pid) as compiled,
    ):
        wait_committed(programs[0], bootstrap, name, source.topic, source.total, deadline_s)
        # Work goes on behind a repartition topic, and a check would take CPU time from it.
        programs[0].wait_until(lambda: _is_idle(used), "become idle", deadline_s)
        try:
            _wait_right(framework, job, source, output)
        except WrongAnswersError:  # A worker that shares its core can look idle for a moment.
            programs[0].wait_until(lambda: _is_idle(used, _SURELY_IDLE_S), "finish", deadline_s)
            _wait_right(framework, job, source, output)
        first_s = min(first[0] for program in programs if (first := program.report("first")))
    delete_topics(bootstrap, name)
    last_s = output.appended_s
    server_s = served.cpu_s(first_s, last_s) if server_pid else None
    cpu_s, compiler_s = used.cpu_s(first_s, last_s), compiled.cpu_s(first_s, last_s)
    return Drained(
        source.count, last_s - first_s, cpu_s, used.peak_mb or None, server_s, compiler_s
    )


def wait_committed(
    program: Program, bootstrap: str, group: str, source: str, total: int, deadline_s: float
) -> None:
    """Return once the group has committed all of the input, or the job has ended."""
    with CommittedOffsets(bootstrap, group, source) as committed:
        program.wait_until(
            lambda: program.report("ended") is not None or committed.count() >= total,
            "commit its input",
            deadline_s,
        )


def _is_idle(used: Usage, span_s: float = _IDLE_S) -> bool:
    now_s = time.time()
    return used.cpu_s(now_s - span_s, now_s) < span_s * _IDLE_CORES


def _wait_right(framework: Framework, job: str, source: Input, output: Output) -> None:
    """Read until the answers are right. Raises WrongAnswersError if no more come before that."""
    began_s, updates_windows = time.time(), framework.updates_windows
    while wrong := difference(JOBS[job], source, output.read(), updates_windows=updates_windows):
        count = len(output.keys)
        while len(output.read().keys) == count:
            if time.time() > max(began_s, output.appended_s) + _ANSWERS_WITHIN_S:
                raise WrongAnswersError(f"{framework.name}, {job}: {wrong}")
            time.sleep(_IDLE_S)
