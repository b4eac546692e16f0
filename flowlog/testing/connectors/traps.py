"""Connector test kit: connectors that freeze their process at a chosen moment.

Kills at random times rarely fall between a write and its acknowledgement, and almost never make a
paused worker write after its successor. The processes are real, because connectors use sockets,
files and libraries that the simulation cannot replace.
"""

from __future__ import annotations

import dataclasses
import signal
import threading
import time
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from typing import Any, Final, Literal

from flowlog import io

Moment = Literal["before", "during", "after"]
"""A moment of a sink's write, or of the commit of a source's chunk."""
MOMENTS: Final[tuple[Moment, ...]] = "before", "during", "after"
FROZEN: Final = "frozen"
WROTE: Final = "wrote"
WRITES: Final = "writes"
"""A sink says this before a write, and `WROTE` once more after it, each with the partition."""


class Trap:
    """A trap that freezes this process at a connector's write, once for each `arm`.

    `tell` sends a word to the parent.
    """

    def __init__(self) -> None:
        self.tell: Callable[[str], object] = print
        self._armed: tuple[Moment, float] | None = None
        self._records_left = 0
        self._lock = threading.Lock()
        self._write_s = 0.01
        """How long the last write took."""

    def arm(self, moment: Moment, records: int, share: float) -> None:
        """Freeze at the write that takes more than so many records. `share`: how far into it."""
        with self._lock:
            self._records_left = records
            self._armed = (moment, share)

    def begin(self, record_count: int) -> Callable[[], None]:
        """Note that a write begins. Returns what to call when it has succeeded."""
        with self._lock:
            self._records_left -= record_count
            due = self._armed if self._records_left < 0 else None
        if due is not None and due[0] != "after":  # "after" stays set, as the write may fail.
            self._armed = None
            if due[0] == "before":
                self._freeze()
            else:
                threading.Timer(due[1] * self._write_s, self._freeze).start()
        return partial(self._end, due, time.monotonic())

    def _end(self, due: tuple[Moment, float] | None, began_s: float) -> None:
        if due is None:
            self._write_s = min(1.0, time.monotonic() - began_s)
        elif due is self._armed:
            self._armed = None
            self._freeze()
        self.tell(WROTE)

    def _freeze(self) -> None:
        self.tell(FROZEN)
        signal.raise_signal(signal.SIGSTOP)


TRAP: Final = Trap()
"""The only trap of this process, as a worker has one connector."""


@dataclasses.dataclass(frozen=True)
class TrappedSource:
    """A wrapper of a source, so that `TRAP` can freeze the process around the commit of a chunk."""

    source: io.Source[Any, Any]

    @property
    def info(self) -> io.SourceInfo:
        return self.source.info

    def read(self, run: io.SourceRun) -> Generator[io.Chunk[Any, Any]]:
        with closing(self.source.read(run)) as chunks:
            for chunk in chunks:
                if chunk.records:
                    both = partial(_call_both, TRAP.begin(len(chunk.records)), chunk.on_commit)
                    chunk = dataclasses.replace(chunk, on_commit=both)
                yield chunk


def _call_both(first: Callable[[], None], second: Callable[[], None] | None) -> None:
    first()
    if second is not None:
        second()


@dataclasses.dataclass(frozen=True)
class TrappedSink:
    """A wrapper of a sink, so that `TRAP` can freeze the process around a write."""

    sink: io.Sink

    @property
    def info(self) -> io.SinkInfo:
        return self.sink.info

    @contextmanager
    def open(self, run: io.SinkRun) -> Iterator[io.SinkWriter]:
        with self.sink.open(run) as writer:
            yield _TrappedWriter(writer)


@dataclasses.dataclass(frozen=True)
class _TrappedWriter:
    """The writer of a `TrappedSink`, which reports each write to `TRAP`."""

    writer: io.SinkWriter

    def stored_offsets(self) -> Mapping[int, int] | None:
        return self.writer.stored_offsets()

    def write(self, batch: io.SinkBatch) -> None:
        TRAP.tell(f"{WRITES} {batch.partition}")
        end = TRAP.begin(len(batch.rows))
        self.writer.write(batch)
        TRAP.tell(f"{WROTE} {batch.partition}")
        end()
