"""The CPU time and memory of processes over time. A run's bounds are known only afterwards."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

import numpy as np

from benchmarks.servers import cpu_seconds, resident_mb, thread_cpu_seconds

_SAMPLE_EVERY_S: Final = 0.05


class Usage:
    """Samples in a thread during a `with` block. Times are seconds since 1970."""

    def __init__(self, pids: Sequence[int], cpu_of: Callable[..., float] = cpu_seconds) -> None:
        self._pids, self._cpu_of = pids, cpu_of
        self._samples: list[tuple[float, float]] = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._watch)
        self.peak_mb = 0.0

    def __enter__(self) -> Self:
        self._sample()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()
        self._sample()

    def cpu_s(self, start_s: float, end_s: float) -> float:
        """The CPU time that the processes used between two times."""
        times, used = zip(*self._samples, strict=True)
        before, after = np.interp([start_s, end_s], times, used)
        return float(after - before)

    def _watch(self) -> None:
        while not self._stop.wait(_SAMPLE_EVERY_S):
            self._sample()

    def _sample(self) -> None:
        self._samples.append((time.time(), self._cpu_of(*self._pids)))
        self.peak_mb = max(self.peak_mb, resident_mb(*self._pids) or 0.0)


def compiler_usage(pid: int) -> Usage:
    """The usage of a JVM's just-in-time compilers, which is low once the JVM is warm."""
    return Usage(_compiler_threads(pid), thread_cpu_seconds)


def compiler_cpu_s(pid: int) -> float:
    """What these compilers have used so far; 0 for another kind of process."""
    return thread_cpu_seconds(*_compiler_threads(pid))


def _compiler_threads(pid: int) -> list[int]:
    threads = []
    for thread in Path(f"/proc/{pid}/task").glob("*"):
        with suppress(OSError):  # The thread has ended.
            if "CompilerThre" in (thread / "comm").read_text():
                threads.append(int(thread.name))
    return threads
