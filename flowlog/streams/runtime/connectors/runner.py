"""Runs a worker's source and sink connectors in the background.

It restarts them after transient errors.

A *session* is one membership of the worker in its app's group.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from math import inf
from typing import Final

import msgspec

from flowlog.base.backoff import Backoff
from flowlog.base.logs import shortened
from flowlog.client.bounded import RECORDS_DELETED
from flowlog.client.errors import ClientError
from flowlog.errors import FlowlogError
from flowlog.registry.errors import RegistryError
from flowlog.streams.activity.connector_status import ConnectorStatus, member_client_id
from flowlog.streams.connectors.function_source import FunctionSource
from flowlog.streams.connectors.protocols import ConnectorError, RetryLaterError, Sink, SinkGapError
from flowlog.streams.control.logs.matches import may_pass
from flowlog.streams.control.resources.connector_runs import hint_for
from flowlog.streams.ports import Admin, Background, CommitRefusedError, GroupTerms, Transport, Work
from flowlog.streams.runtime.results.failures import line_of_user
from flowlog.streams.topology.graph.connectors import (
    DeclaredConnector,
    DeclaredSink,
    DeclaredSource,
)

from .endpoint import Endpoint
from .positions import prepare_positions
from .sinking import run_sink
from .sourcing import run_source
from .target_waits import TargetWaits
from .turn import POLL_S, Orders, Seat, Turn

log: Final = logging.getLogger("flowlog.streams.connectors")

RETRY_PAUSE_S: Final = Backoff(0.2, 10.0)
ASKED_PAUSE_MAX_S: Final = 3_600.0
RECOVERED_S: Final = 60.0
"""A connector that has run for so long without an error has recovered, even if it is idle."""
CLOSE_WAIT_S: Final = 10.0
HELD_POLL_S: Final = 0.1
_ERROR_CHARACTERS: Final = 500
_BUGS: Final = (
    ArithmeticError,
    AssertionError,
    AttributeError,
    ImportError,
    LookupError,
    NameError,
    NotImplementedError,
    TypeError,
    ValueError,
)


class Connectors:
    """A worker's connectors. They outlast its sessions, and hold up no task."""

    def __init__(
        self, declared: Sequence[DeclaredConnector] = (), tables: Collection[str] = ()
    ) -> None:
        """Nothing connects yet. `tables`: see `FileInputs`."""
        self._loops = [
            _ConnectorLoop(connector, fills_table=connector.name in tables)
            for connector in declared
        ]
        self.orders = {loop.status.name: loop.orders for loop in self._loops}
        """By connector. Change them before the connectors start."""
        self._stop = threading.Event()
        self._transport: Transport | None = None
        self._is_flushing = False
        self._failure: ConnectorError | None = None
        self._running: dict[str, Background] = {}
        self.endpoints = [loop.endpoint for loop in self._loops if loop.endpoint.path]
        """What the worker's HTTP port has to serve."""

    def follow(self, transport: Transport, app: str, address: str) -> None:
        """Run the connectors on this transport. Raises the error of one that has failed.

        `address`: of the worker's HTTP port, or "".
        """
        if transport is not self._transport:
            self.close()
            self._stop = threading.Event()
            self._transport = transport
            for loop in self._loops:
                name = loop.status.name
                loop.failure = None
                work = loop.run(transport, member_client_id(app, address), self._stop)
                self._running[name] = transport.start(f"flowlog-{name}", work)
        now_s = transport.clock.monotonic_s()
        for loop in self._loops:
            loop.target_waits.maybe_warn(app, loop.status, now_s)
            if (failure := loop.failure or self._failure) is not None:
                raise failure

    def set_hurry(self, *, is_handing_over: bool) -> None:
        """See `Turn.hurry`."""
        for loop in self._loops:
            is_urgent = is_handing_over or self._is_flushing or loop.staged_output is not None
            (loop.hurry.set if is_urgent else loop.hurry.clear)()

    def keep_in_step(self, sources: Collection[str]) -> None:
        """Before `follow`: name the sources for which `SourceRun.keeps_in_step` is true."""
        for name, orders in self.orders.items():
            orders.keeps_in_step = name in sources

    def set_waits(self, *, awaited: Collection[str], held: Collection[str]) -> None:
        """Before `follow`: name the sources as in `Snapshots.awaited` and `Snapshots.held`."""
        for loop in self._loops:
            if loop.status.kind == "source":
                # At once: the connector's thread reads them.
                loop.is_awaited, loop.is_held = (
                    loop.status.name in awaited,
                    loop.status.name in held,
                )

    @property
    def run_once(self) -> bool:
        """Whether they end with their input, as under `flowlog run`."""
        return any(orders.is_once for orders in self.orders.values())

    @property
    def awaited_tables(self) -> list[str]:
        """The sources of tables for which the steps wait, because of their `Orders`."""
        return [
            loop.status.name for loop in self._loops if loop.fills_table and loop.orders.are_awaited
        ]

    @property
    def are_reading_to_end(self) -> bool:
        """Whether the steps have to wait for a source, because of its `Orders`."""
        return any(
            loop.status.state != "finished" if loop.orders.is_once else not loop.orders.is_done
            for loop in self._loops
            if loop.status.kind == "source" and loop.orders.are_awaited
        )

    def hold_sinks(self, names: Collection[str] | None = None) -> None:
        """Have these sinks, or all, close their targets, and open none until `release_sinks`."""
        for loop in self._loops:
            if loop.status.kind == "sink" and (names is None or loop.status.name in names):
                loop.may_open_target = False

    @property
    def open_sinks(self) -> set[str]:
        """The sinks that have their targets or their staged outputs open. For any thread."""
        return {loop.status.name for loop in self._loops if loop.is_open}

    def fail(self, error: ConnectorError) -> None:
        """Stop the worker, as a connector's own error does. Any thread may call it."""
        self._failure = error

    def release_sinks(
        self, staged_outputs: Mapping[str, Sink] | None = None, names: Collection[str] | None = None
    ) -> None:
        """Let these sinks, or all, open their targets again.

        Any thread may call it. `staged_outputs`: by name, what sinks write to in place of their targets.
        """
        for loop in self._loops:
            if names is None or loop.status.name in names:
                loop.staged_output = (staged_outputs or {}).get(loop.status.name)
                loop.may_open_target = True

    def flush_sinks(self) -> None:
        """From now on the sinks wait for no full batch. Any thread may call it."""
        self._is_flushing = True

    def statuses(self) -> list[ConnectorStatus]:
        """A copy of each connector's status. For any thread."""
        now_s = transport.clock.monotonic_s() if (transport := self._transport) else None
        return [
            msgspec.structs.replace(
                loop.status,
                failing_s=0.0 if now_s is None else loop.failing_s(now_s),
                stalled_s=0.0 if now_s is None else loop.target_waits.stalled_s(now_s),
            )
            for loop in self._loops
        ]

    def close(self) -> None:
        """Stop the connectors, after they have written what they have.

        One that hangs is left behind, and its successor fences it.
        """
        self._stop.set()
        if self._transport is not None:
            now_s = self._transport.clock.monotonic_s
            self._transport = None
            end_s = now_s() + CLOSE_WAIT_S
            for name, work in self._running.items():
                if not work.join(max(0.0, end_s - now_s())):
                    log.warning("%s has not stopped in %d s", name, CLOSE_WAIT_S)


class _ConnectorLoop:
    """The loop that runs and restarts one connector, and keeps its status."""

    def __init__(self, connector: DeclaredConnector, *, fills_table: bool) -> None:
        self.status = _new_status(connector)
        self.failure: FlowlogError | None = None
        info = connector.info if isinstance(connector, DeclaredSource) else None
        self.endpoint = Endpoint(info, connector.topic.name)
        self.hurry = threading.Event()
        self.orders = Orders()
        self.target_waits = TargetWaits()
        self.is_awaited = self.is_held = False
        self.may_open_target = True
        self.is_open = False
        self.staged_output: Sink | None = None
        self._connector = connector
        self.fills_table = fills_table
        self._pause_s = RETRY_PAUSE_S.first
        self._failed_s = -inf
        self._first_failure = 0.0, -1
        """The time of the first of a series of failures, and `_moved_count` at that time."""

    def failing_s(self, now_s: float) -> float:
        """How long the connector has been failing without moving a record.

        The state alone would miss a connector that opens well each time, and then fails.
        """
        if not self._is_failing(now_s):
            return 0.0
        last_s = now_s if self.status.state == "retrying" else self._failed_s
        return max(0.0, last_s - self._first_failure[0])

    def _is_failing(self, now_s: float) -> bool:
        state = self.status.state
        is_recent = now_s < self._failed_s + self._pause_s + RECOVERED_S
        has_moved = self._moved_count != self._first_failure[1]
        return not has_moved and (state == "retrying" or (state == "running" and is_recent))

    @property
    def _moved_count(self) -> int:
        return self.status.records + self.status.skipped + self.status.dead_letters

    def run(self, transport: Transport, client_id: str, stop: threading.Event) -> Work:
        admin = transport.open_admin()
        seat = None
        self.status.state = "standby"
        self.status.held_bytes = None
        self.status.unreadable = None
        # An earlier run that hangs was left behind, and keeps its own.
        target_waits = self.target_waits = TargetWaits()
        try:
            while not stop.is_set():
                try:
                    if seat is None and (terms := self._terms(admin, client_id)):
                        seat = Seat(transport.open_input(terms, stop))
                    turn = Turn(transport, admin, seat, stop)
                    turn.hurry = self.hurry
                    turn.orders = self.orders
                    turn.target_waits = target_waits
                    turn.is_awaited = self.is_awaited
                    turn.fills_table = self.fills_table
                    yield from self._take_turn(turn)
                except Exception as error:
                    self._note_error(error, transport.clock.monotonic_s())
                    yield RETRY_PAUSE_S.first if seat is None else 0.0
        except FlowlogError as error:
            self.status.error = _text(error)
            self.status.state = "failed"
            if stop.is_set():  # Nobody asks for it any more.
                log.error("%s", error)
            else:
                self.failure = error
        finally:
            target_waits.clear()
            if seat is not None:
                seat.member.close()

    def _take_turn(self, turn: Turn) -> Work:
        connector = self._connector
        status = self.status
        if status.state == "retrying":
            yield from turn.pause(self._pause_s)
        while not (self.may_open_target or turn.is_over):
            turn.target_waits.clear()
            yield from turn.pause(HELD_POLL_S)
        if turn.is_over:
            return
        if turn.seat is not None and not turn.seat.partitions:
            status.state = "standby"
            status.error = ""
            status.held_bytes = None
            status.unreadable = None
            turn.target_waits.clear()
            self.orders.is_done |= status.kind == "sink" and turn.seat.rebalance_count > 0
            yield from turn.pause(inf)
        elif isinstance(connector, DeclaredSink):
            yield from self._run_sink(connector, turn)
        elif self.is_held:
            status.state = "running"
            status.error = ""
            yield from turn.pause(POLL_S)
        else:
            yield from run_source(connector, turn, status, self.endpoint)

    def _run_sink(self, sink: DeclaredSink, turn: Turn) -> Work:
        self.orders.is_done = False
        self.is_open = True
        turn.is_recalled = lambda: not self.may_open_target
        try:
            if self.may_open_target:  # Another thread may have held it before `is_open` was set.
                yield from run_sink(
                    replace(sink, sink=self.staged_output or sink.sink), turn, self.status
                )
        finally:
            self.is_open = False
            turn.target_waits.end("other")  # The next attempt begins by opening the target.

    def _terms(self, admin: Admin, client_id: str) -> GroupTerms | None:
        connector = self._connector
        topics = [self._connector.topic.name]
        if isinstance(connector, DeclaredSource):
            if connector.info.on_every_worker:
                return None
            prepare_positions(admin, connector)
            topics = [connector.positions_topic]
        return GroupTerms(connector.group, topics, from_start=topics, connector_id=client_id)

    def _note_error(self, error: Exception, now_s: float) -> None:
        """Prepare the next attempt. Raises FlowlogError if no retry would help."""
        status = self.status
        connector = self._connector
        what = f"{status.kind} {connector.app}/{status.name}"
        if _is_bug(error):
            place = line_of_user(error)
            raise ConnectorError(
                f"{what}: {_text(error)}", hint=place and f"raised at {place}"
            ) from error
        is_gap = isinstance(error, SinkGapError)
        if isinstance(error, SinkGapError) and self.orders.is_once:  # A run would never end.
            raise SinkGapError(f"{what}: {error}", hint=error.hint) from error
        if isinstance(error, ConnectorError) and not is_gap:
            raise ConnectorError(f"{what}: {error}", hint=hint_for(connector, error)) from error
        if not (is_gap or is_retried(error)):
            raise error
        if not self._is_failing(now_s):
            self._first_failure = now_s, self._moved_count
        before_s = self._failed_s
        self._failed_s = now_s
        is_repeated = self._failed_s - before_s < 3 * RETRY_PAUSE_S.longest
        self._pause_s = RETRY_PAUSE_S.after(self._pause_s if is_repeated else 0)
        if isinstance(error, RetryLaterError):
            self._pause_s = min(ASKED_PAUSE_MAX_S, max(RETRY_PAUSE_S.first, error.after_s))
        status.error = _text(error)
        if isinstance(error, SinkGapError):  # The sink waits for the resync, and the app goes on.
            status.error = f"{error.code}: {status.error}. Hint: {error.hint}"
            self.target_waits.clear()
        status.state = "retrying"
        status.retries += 1
        log.debug("%s failed", what, exc_info=error)
        is_function = isinstance(connector, DeclaredSource) and isinstance(
            connector.source, FunctionSource
        )
        if (
            is_function
            and not isinstance(error, FlowlogError | RetryLaterError)
            and (place := line_of_user(error))
        ):
            status.error += f" (raised at {place})"
        log.warning("%s: %s; trying again in %g s", what, status.error, self._pause_s)


def is_retried(error: Exception) -> bool:
    """Whether a worker opens a connector again after this error. Otherwise the worker stops."""
    return not _is_bug(error) and (not isinstance(error, FlowlogError) or _may_pass(error))


def _is_bug(error: Exception) -> bool:
    return isinstance(error, _BUGS) and not isinstance(error, OSError)


def _may_pass(error: FlowlogError) -> bool:
    if isinstance(error, ClientError):  # After a loss, the next start says what is missing.
        return may_pass(error) or error.code == RECORDS_DELETED
    if isinstance(error, RegistryError):
        return error.may_pass
    return isinstance(error, CommitRefusedError)


def _text(error: Exception) -> str:
    is_plain = isinstance(error, FlowlogError | RetryLaterError)
    text = str(error) if is_plain else f"{type(error).__name__}: {error}"
    return shortened(" ".join(text.split()), _ERROR_CHARACTERS)


def _new_status(connector: DeclaredConnector) -> ConnectorStatus:
    info = connector.info
    return ConnectorStatus(
        name=connector.name,
        kind=connector.kind,
        description=info.description,
        guarantee=info.guarantee,
        topic=connector.topic.name,
        group=connector.group,
    )
