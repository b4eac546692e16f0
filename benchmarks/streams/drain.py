"""Run one job over a topic that is already full, check its answers, and time it.

The clock starts when the framework gets its first records. It stops when the broker appends the last
answer, so neither the start of a job nor the wait for its last commit counts.

In the jobs with a changed rate, it starts when that rate is written, after the rows have been loaded.
Their CPU time counts until the worker is idle, because it writes to its stores after a commit.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from uuid import uuid4

from benchmarks.streams.answers import difference
from benchmarks.streams.frameworks import Framework
from benchmarks.streams.inputs import Input, PaymentsInput
from benchmarks.streams.jobs import JOBS
from benchmarks.streams.program import Program
from benchmarks.streams.topics import (
    CommittedOffsets,
    Output,
    create_input,
    create_output,
    delete_topics,
    wait_coordinator,
)
from benchmarks.streams.usage import Usage, compiler_usage

_IDLE_S = 0.3
_SURELY_IDLE_S = 10.0
_IDLE_CORES = 0.3
_QUIET_S = 0.5
_QUIET_CORES = 0.05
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
    """What a JVM's compilers have used of `cpu_s`."""

    @property
    def rate(self) -> float:
        """Events per second."""
        return self.count / self.seconds

    @property
    def cpu_us(self) -> float:
        """The worker's CPU microseconds per event."""
        return self.cpu_s * 1e6 / self.count

    @property
    def compiler_share(self) -> float:
        """The part of the CPU time that a JVM spent compiling."""
        return self.compiler_cpu_s / self.cpu_s if self.cpu_s else 0.0


def drain(
    framework: Framework,
    job: str,
    bootstrap: str,
    source: Input,
    *,
    deadline_s: float,
    server_pid: int | None = None,
    wait_others: Callable[[], object] = lambda: None,
) -> Drained:
    """Run `job` over an input. `wait_others` is called before a rate changes.

    Raises:
        ProgramFailedError: the program ended by itself, or was not done by the deadline.
        WrongAnswersError: its answers are wrong.
    """
    name = f"{job}-{uuid4().hex[:8]}"
    target, rates = f"{name}-answers", f"{name}-answers-rates"
    create_output(bootstrap, target)
    if isinstance(source, PaymentsInput):
        create_input(bootstrap, rates)
        source = source.with_rate(rates, 2)
    wait_coordinator(bootstrap, name, source.topic)
    output = Output(bootstrap, target)
    with (
        framework.running(job, bootstrap, source.topic, target, name) as programs,
        Usage([program.pid for program in programs]) as used,
        Usage([server_pid] if server_pid else []) as served,
        compiler_usage(programs[0].pid) as compiled,
    ):
        program = programs[0]

        def wait_answers(source: Input, topic: str, total: int) -> None:
            wait_committed(program, bootstrap, name, topic, total, deadline_s)
            # Work goes on behind a repartition topic, and a check would take CPU time from it.
            program.wait_until(lambda: _is_idle(used), "become idle", deadline_s)
            try:
                _wait_right(framework, job, source, output)
            except WrongAnswersError:  # A worker that shares its core can look idle for a moment.
                program.wait_until(lambda: _is_idle(used, _SURELY_IDLE_S), "finish", deadline_s)
                _wait_right(framework, job, source, output)

        def wait_quiet() -> float:
            program.wait_until(lambda: _quiet_from_s(used, output), "come to rest", deadline_s)
            return _quiet_from_s(used, output)

        wait_answers(source, source.topic, source.total)
        for one in programs:  # The others would have taken over the work of one that has ended.
            one.check_running()
        first_s = min(first[0] for one in programs if (first := one.report("first")))
        end_s = output.appended_s
        if isinstance(source, PaymentsInput):
            wait_quiet()
            wait_others()
            first_s = time.time()
            wait_answers(source.with_rate(rates, 3), rates, 2)
            end_s = wait_quiet()
    delete_topics(bootstrap, name)
    last_s = output.appended_s
    server_s = served.cpu_s(first_s, end_s) if server_pid else None
    cpu_s, compiler_s = used.cpu_s(first_s, end_s), compiled.cpu_s(first_s, end_s)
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


def _quiet_from_s(used: Usage, output: Output) -> float:
    """When the worker came to rest after its last answer; 0 if it has not yet."""
    start_s = output.appended_s
    while start_s + _QUIET_S + _IDLE_S < time.time():
        if used.cpu_s(start_s, start_s + _QUIET_S) < _QUIET_S * _QUIET_CORES:
            return start_s
        start_s += _QUIET_S / 10
    return 0.0


def _wait_right(framework: Framework, job: str, source: Input, output: Output) -> None:
    """Read until the answers are right. Raises WrongAnswersError if no more come before that."""
    began_s, updates_windows = time.time(), framework.updates_windows
    while wrong := difference(JOBS[job], source, output.read(), updates_windows=updates_windows):
        count = len(output.keys)
        while len(output.read().keys) == count:
            if time.time() > max(began_s, output.appended_s) + _ANSWERS_WITHIN_S:
                raise WrongAnswersError(f"{framework.name}, {job}: {wrong}")
            time.sleep(_IDLE_S)
