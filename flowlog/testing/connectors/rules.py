"""Connector test kit: checks how a connector handles bad records, outages, restarts and removal.

These rules make it safe on a system that others use too. The checks need no broker or worker.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from copy import deepcopy
from dataclasses import replace
from functools import partial
from operator import attrgetter
from typing import Any, Final

import msgspec

from flowlog import io
from flowlog.running.app import App
from flowlog.streams.connectors.function_source import FunctionSource
from flowlog.streams.connectors.protocols import (
    SNAPSHOT_POSITION,
    DiagnosedConnector,
    RemovableConnector,
)
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.records import Rec, Tombstone
from flowlog.streams.runtime.connectors.runner import is_retried
from flowlog.streams.stored.sink_positions import GENERATION_SIZE

from .checks import Numbered
from .faults import Target

_RETRY_S: Final = 0.1


def check_source_rules(
    source: io.Source[Any, Any] | Callable[[Any], Any],
    *,
    feed: Callable[[range], object],
    number: Callable[[Any], int] = attrgetter("number"),
    footprint: Callable[[], object] | None = None,
    feed_bad: Callable[[], object] | None = None,
    rename: Callable[[], object] | None = None,
    lose_changes: Callable[[], object] | None = None,
    target: Target | None = None,
    timeout: Duration = "30s",
) -> None:
    """Check a source against the rules for connectors. Each optional argument adds a check.

    Args:
        source, feed, number: as in `check_source`. The source must have nothing to read yet.
        footprint: lists what the source may create in the other system, such as its slots.
        feed_bad: adds an item that is no record.
        rename: gives what the source reads other names, as the rotation of a log does.
        lose_changes: takes away what the source needs to go on, and leaves the rows that were fed.
        target: the server, with `kill()` and `start()`.
        timeout: how long to wait for a record or an error.

    Raises:
        AssertionError: the message names the rule that is broken.
    """
    __tracebackhide__ = True  # for pytest
    source = source if isinstance(source, io.Source) else FunctionSource(source, {})
    probe = _SourceProbe(source, feed, number, to_ms(timeout) / 1000)
    with _harmless(source, probe.run, footprint):
        with _rule("read each record"):
            probe.read_until(
                lambda: not source.info.has_snapshot or SNAPSHOT_POSITION in probe.positions
            )
            probe.feed_and_read()
        if rename is not None:
            with _rule("do not guess from names"):
                probe.feed_and_read(rename)
        if feed_bad is not None:
            with _rule("one bad item stops only itself"):
                probe.feed_and_read(feed_bad)
                _require(probe.bad_count, "the item was dropped without a BadRow")
        if target is not None:
            _check_outage(target, partial(probe.read_once, lambda: False))
        if lose_changes is not None:
            with _rule("check the past"):
                lose_changes()
                _check_missed_changes(probe)


def check_sink_rules(
    sink: io.Sink,
    *,
    read: Callable[[], Iterable[int]],
    table: bool = False,
    footprint: Callable[[], object] | None = None,
    bad_number: int | None = None,
    target: Target | None = None,
) -> None:
    """Check a sink against the rules for connectors. Each optional argument adds a check.

    Args:
        sink, read, table, target: as in `check_sink`.
        footprint: lists what the sink may keep in the target besides the rows, such as its offsets.
        bad_number: a number that the target refuses. It must take the numbers from 1 to 9.

    Raises:
        AssertionError: the message names the rule that is broken.
    """
    __tracebackhide__ = True  # for pytest
    probe = _SinkProbe(sink, read, is_table=table)
    with _harmless(sink, lambda: probe.run, footprint):
        with _rule("a write without an effect is no success"):
            probe.write_and_check([("a", 1), ("b", 2)])
            if table:
                probe.write_and_check([("a", 3), ("b", None)])
        if bad_number is not None:
            with _rule("one bad item stops only itself"):
                error = _error_of(partial(probe.write, [("c", 4), ("bad", bad_number)]))
                _require(isinstance(error, io.BadRowError), f"got {error!r}, not a BadRowError")
                if sink.info.guarantee == "exactly_once":
                    probe.check()
                probe.write_and_check([("c", 4)])
        with _rule("a dead letter can be replayed"):
            probe.write([])
            probe.write_and_check([("d", 5)], is_replay=True)
            probe.write_and_check([("e", 6)])
        if target is not None:
            _check_outage(target, partial(probe.write, [("f", 7)]))
    with _rule("do no harm"):
        _require(set(read()) == set(probe.expected), "the removal has changed the rows")


@contextmanager
def _rule(name: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        reason = str(error) if isinstance(error, AssertionError) else repr(error)
        raise AssertionError(f'the rule "{name}" is broken: {reason}') from error


def _require(condition: object, problem: str) -> None:
    if not condition:
        raise AssertionError(problem)


def _error_of(call: Callable[[], object]) -> Exception | None:
    try:
        call()
    except Exception as error:
        return error
    return None


@contextmanager
def _harmless(
    connector: object, run: Callable[[], object], footprint: Callable[[], object] | None
) -> Iterator[None]:
    """Check that inspecting changes nothing, and that a removal after the block leaves nothing."""
    look = footprint or tuple
    before = deepcopy(look())

    def resources() -> Sequence[io.OutsideResource]:
        return connector.resources(run()) if isinstance(connector, RemovableConnector) else ()

    with _rule("do no harm"):
        if isinstance(connector, DiagnosedConnector):
            list(connector.diagnose(run()))
        resources()
        _require(look() == before, f"diagnose or resources has changed {before!r} to {look()!r}")
    yield
    with _rule("do no harm"):
        for resource in list(resources()):
            resource.remove()
            resource.remove()  # A command may be repeated after a kill.
        if footprint is None:  # A source that cannot ask its server lists what its positions name.
            _require(not resources(), "resources are still listed after their removal")
        _require(look() == before, f"the removal has left {look()!r}")


def _check_outage(target: Target, use: Callable[[], object]) -> None:
    target.kill()
    error = _error_of(use)
    target.start()
    with _rule("class each error"):
        _require(
            error is not None and is_retried(error) and not isinstance(error, io.BadRowError),
            f"a server that is away must give an error that is retried, not {error!r}",
        )


def _check_missed_changes(probe: _SourceProbe) -> None:
    error = _error_of(probe.read_until_error)
    _require(isinstance(error, io.MissedChangesError), f"got {error!r}, not a MissedChangesError")
    if probe.source.info.has_snapshot:
        probe.positions = {}
        probe.numbers = []
        probe.read_until(lambda: SNAPSHOT_POSITION in probe.positions, is_resync=True)
        _require(SNAPSHOT_POSITION in probe.positions, "the snapshot of a resync does not end")
        probe.check()


class _SourceProbe:
    """A test harness that reads a source without a worker.

    It starts the source for each read, and commits each chunk.
    """

    def __init__(
        self,
        source: io.Source[Any, Any],
        feed: Callable[[range], object],
        number: Callable[[Any], int],
        timeout_s: float,
    ) -> None:
        self.source = source
        self._feed = feed
        self._number = number
        self._timeout_s = timeout_s
        self._serde = App("check").source("numbers", source).value_serde
        self.positions: dict[str, Any] = {}
        self.numbers: list[int] = []
        self.bad_count = self._fed_count = 0

    def run(self) -> io.SourceRun:
        positions = deepcopy(self.positions)
        return io.SourceRun(
            app="check", name="numbers", positions=positions, wait=time.sleep, serde=self._serde
        )

    def feed_and_read(self, in_between: Callable[[], object] = tuple) -> None:
        first = self._fed_count
        self._fed_count += 4
        self._feed(range(first, first + 2))
        in_between()
        self._feed(range(first + 2, self._fed_count))
        self.read_until(lambda: len(set(self.numbers)) >= self._fed_count)
        self.check()

    def check(self) -> None:
        _compare(self.numbers, range(self._fed_count), self.source.info.guarantee)

    def read_until_error(self) -> None:
        self.read_until(lambda: False)

    def read_until(self, is_done: Callable[[], bool], *, is_resync: bool = False) -> None:
        """Read until `is_done`, or until the timeout.

        Retry as a worker does: the server may still hold what the last read had open.
        """
        end_s = time.monotonic() + self._timeout_s
        while error := _error_of(partial(self.read_once, is_done, is_resync=is_resync)):
            if not isinstance(error, ConnectionError) or time.monotonic() > end_s:
                raise error
            time.sleep(_RETRY_S)

    def read_once(self, is_done: Callable[[], bool], *, is_resync: bool = False) -> None:
        """Start the source, and read until `is_done`, the timeout, or the source's end."""
        end_s = time.monotonic() + self._timeout_s
        with closing(self.source.read(replace(self.run(), is_resync=is_resync))) as chunks:
            for chunk in chunks:
                values = (
                    record.value if isinstance(record, Rec) else record for record in chunk.records
                )
                self.numbers += (
                    self._number(value)
                    for value in values
                    if value is not None and value is not Tombstone
                )
                self.bad_count += len(chunk.bad_rows)
                merged = self.positions | msgspec.json.decode(
                    msgspec.json.encode(dict(chunk.positions))
                )
                self.positions = {
                    name: position for name, position in merged.items() if position is not None
                }
                if chunk.on_commit is not None:
                    chunk.on_commit()
                if is_done() or time.monotonic() > end_s:
                    return


class _SinkProbe:
    """A test harness that writes to a sink without a worker.

    It opens the sink anew for each write, so that only what the target has stored counts.
    """

    def __init__(self, sink: io.Sink, read: Callable[[], Iterable[int]], *, is_table: bool) -> None:
        self._sink = sink
        self._read = read
        self.run = io.SinkRun(
            id="check/rules/",
            topic="numbers",
            partitions=[0],
            key_type=str,
            value_type=Numbered,
            is_table=is_table,
        )
        self._rows: dict[str, int | None] = {}
        self._position: int | None = None

    @property
    def expected(self) -> list[int]:
        return [number for number in self._rows.values() if number is not None]

    def write(self, pairs: Sequence[tuple[str, int | None]], *, is_replay: bool = False) -> None:
        """Write these keys and numbers in batches.

        An empty batch passes one offset, as for a bad row. A replay writes that offset.
        """
        size = self._sink.info.batch_records
        now_ms = time.time_ns() // 1_000_000
        with self._sink.open(self.run) as writer:
            writer.stored_offsets()
            for start in range(0, len(pairs) or 1, size):
                first = (self._position or 0) + (GENERATION_SIZE - 1 if is_replay else 0)
                rows = [
                    io.SinkRow(
                        key, None if number is None else Numbered(number), now_ms, offset, ()
                    )
                    for offset, (key, number) in enumerate(pairs[start : start + size], first)
                ]
                end = first + (len(rows) or 1)
                writer.write(io.SinkBatch(0, rows, self._position, end))
                self._position = end
                self._rows.update(pairs[start : start + size])

    def write_and_check(
        self, pairs: Sequence[tuple[str, int | None]], *, is_replay: bool = False
    ) -> None:
        """Write the rows that no earlier batch has stored, and check the target."""
        self.write([pair for pair in pairs if pair not in self._rows.items()], is_replay=is_replay)
        self.check()

    def check(self) -> None:
        with self._sink.open(self.run) as writer:
            stored = writer.stored_offsets()
        is_right = stored is None or stored.get(0) == self._position
        _require(is_right, f"the stored offsets are {stored}, and not {{0: {self._position}}}")
        _compare(self._read(), self.expected, self._sink.info.guarantee)


def _compare(arrived: Iterable[int], expected: Iterable[int], guarantee: str) -> None:
    numbers = sorted(arrived if guarantee == "exactly_once" else set(arrived))
    _require(numbers == (wanted := sorted(expected)), f"expected {wanted}, but found {numbers}")
