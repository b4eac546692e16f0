"""Decides which worker runs a connector, through a consumer group of the connector's own.

A *seat* is a worker's membership in that group, and a *turn* the time for which it runs the connector.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flowlog.streams.connectors.corrections import SourceChange
from flowlog.streams.connectors.protocols import ListedSource
from flowlog.streams.ports import Admin, Committed, GroupInput, TopicPart, Transport, Work

from .target_waits import TargetWaits

POLL_S: Final = 0.1


class Seat:
    """A worker's membership in a connector's consumer group.

    As the rebalance listener it learns its partitions, but it reads none of them through the group.
    """

    def __init__(self, member: GroupInput) -> None:
        self.member = member
        self.partitions: Sequence[int] = ()
        self.rebalance_count = 0
        member.subscribe(self)

    def before_assigned(self, parts: Sequence[TopicPart]) -> Sequence[TopicPart]:
        self.partitions = sorted(number for _, number in parts)
        self.rebalance_count += 1
        return ()

    def on_assigned(self, partitions: Sequence[Committed]) -> Collection[TopicPart]:
        return ()

    def on_revoked(self, partitions: Collection[TopicPart]) -> None:
        self.on_lost()

    def on_lost(self) -> None:
        self.before_assigned(())


@dataclass(slots=True)
class Orders:
    """A connector's run options from the worker, `flowlog dev` or `flowlog run`, and its status for them.

    is_once: see `SourceRun`.
    defers, report_missing, data_folder, keeps_in_step: see `SourceRun`.
    counts_rows: see `SinkRun`.
    sources: see `sources_of_sinks`.
    known_ids: those under which the sinks have written the present data, besides their own.
    is_done: a source has read its backlog; a sink has written all that its topic had.
    repeated_count: how many rows of a source's table had the key of an earlier one, in a single run.
    """

    is_once: bool = False
    defers: Callable[[SourceChange], bool] | None = None
    report_missing: Callable[[list[str]], object] = lambda names: None
    data_folder: Path | None = None
    keeps_in_step: bool = False
    counts_rows: bool = False
    sources: Collection[ListedSource] = ()
    known_ids: Collection[str] = ()
    is_done: bool = False
    repeated_count: int = 0

    @property
    def are_awaited(self) -> bool:
        """Whether the steps wait for what a source has at its start."""
        return self.is_once or self.defers is not None


class Turn:
    """The time for which this worker runs a connector.

    It lasts until the worker stops or, if the connector has a seat, until its group rebalances.
    """

    def __init__(
        self, transport: Transport, admin: Admin, seat: Seat | None, stop: threading.Event
    ) -> None:
        self.transport = transport
        self.admin = admin
        self.clock = transport.clock
        self.seat = seat
        self.stop = stop
        self.hurry = threading.Event()
        """Set while the version hands over, or at the end of a run: a sink then writes its batches at once."""
        self.orders = Orders()
        self.target_waits = TargetWaits()
        self.fills_table = False
        """Whether the app makes a table of this source, with the source's keys."""
        self.is_awaited = False
        """Whether the steps wait for the first rows of this source; see `Snapshots`."""
        self.is_recalled: Callable[[], bool] = lambda: False
        """Whether a sink has to close its target."""
        self._rebalance_count = seat.rebalance_count if seat else 0

    @property
    def is_revoked(self) -> bool:
        """Whether the group has rebalanced, as of the last pause."""
        return self.seat is not None and self.seat.rebalance_count != self._rebalance_count

    @property
    def is_over(self) -> bool:
        return self.stop.is_set() or self.is_revoked or self.is_recalled()

    def pause(self, duration_s: float) -> Work:
        """Stay in the group for so long, or until the turn is over."""
        end_s = self.clock.monotonic_s() + duration_s
        while not self.is_over:
            yield max(0.0, min(POLL_S, end_s - self.clock.monotonic_s()))
            if self.seat is not None:
                self.seat.member.poll(0.0)
            if self.clock.monotonic_s() >= end_s:
                return

    def wait(self, duration_s: float) -> None:
        """Like `pause`, for a source's own code, which blocks."""
        for pause_s in self.pause(duration_s):
            self.clock.sleep(pause_s)
