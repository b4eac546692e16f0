"""The app of a run that keeps nothing, and so reads all input and writes all results each time.

Its sources are histories, so the order of their records makes none late. Its sinks have the same id in every
such run, by which the next one knows the rows that it has to replace.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from typing import Final

from flowlog.errors import ConfigError
from flowlog.streams.connectors.clearing import ClearableSink
from flowlog.streams.connectors.protocols import (
    ListedSource,
    Sink,
    SinkInfo,
    SinkRun,
    SinkWriter,
)
from flowlog.streams.control.resources.connector_runs import outside_errors
from flowlog.streams.control.resources.sink_starts import run_of
from flowlog.streams.errors import StateError, TopologyError
from flowlog.streams.queries.local import QueryService
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.topology.connectors import DeclaredSink, DeclaredSource
from flowlog.streams.topology.history import check_histories
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.run")

_TOPIC_ID: Final = "whole-input"
"""It stands for the topic's id in a sink's id, which the targets store."""
_HAS_OTHER_ROWS: Final = "has rows that no earlier run of this kind has written"
_KEEP_STATE: Final = "give the run a data folder (--data DIR), so that it writes only what is new"


class WholeInputApp:
    """A `RunnableApp`."""

    def __init__(self, app: RunnableApp) -> None:
        """Raises ConfigError if the app would have no input."""
        self.name, self.processing, self.partitions = app.name, app.processing, app.partitions
        self.replication_factor: int | None = None
        self._app = app
        _check_input(app.topology())
        self._topology = _with_histories(_with_fixed_ids(app.topology()))

    def topology(self) -> Topology:
        return self._topology

    def set_query_service(self, queries: QueryService | None) -> None:
        self._app.set_query_service(queries)


@dataclass(frozen=True, slots=True)
class _FixedIdSink:
    sink: Sink
    id: str

    @property
    def info(self) -> SinkInfo:
        return self.sink.info

    def open(self, run: SinkRun) -> AbstractContextManager[SinkWriter]:
        return self.sink.open(replace(run, id=self.id))


def _with_fixed_ids(topology: Topology) -> Topology:
    connectors = (
        replace(one, sink=_FixedIdSink(one.sink, _run_of(one).id))
        if isinstance(one, DeclaredSink)
        else one
        for one in topology.connectors
    )
    return replace(topology, connectors=tuple(connectors))


def _with_histories(topology: Topology) -> Topology:
    connectors = (
        replace(one, is_history=True) if isinstance(one, DeclaredSource) else one
        for one in topology.connectors
    )
    held = replace(topology, connectors=tuple(connectors))
    try:
        check_histories(held)
    except TopologyError as error:
        log.warning("records that are out of order may be late, because %s", error)
        return topology
    return held


def _check_input(topology: Topology) -> None:
    sources = [one for one in topology.connectors if isinstance(one, DeclaredSource)]
    if not sources:
        raise ConfigError(
            f"{topology.app} has no source, and the topics of a new broker are empty",
            hint="read files with app.source(NAME, fl.io.files(...)), or name a cluster (-b)",
        )
    for one in sources:
        if isinstance(one.source, ListedSource) and not one.source.unread({}):
            raise ConfigError(
                f"source {one.name} finds nothing to read in {one.info.description}",
                hint="check the path; a relative one starts at the current folder",
            )


def check_targets(sinks: Sequence[DeclaredSink], partition_count: int) -> None:
    """Raises StateError unless a run of the whole input would leave each row in the targets once."""
    run_ids = [_run_of(one).id for one in sinks]
    for one in sinks:
        with outside_errors(one):
            reason = _obstacle(one, run_ids, partition_count)
        if reason:
            raise StateError(
                f"sink {one.name} could write rows twice: {one.info.description} {reason}",
                code="TARGET_NOT_EMPTY",
                hint=f"write to a new target, or {_KEEP_STATE}",
            )


def _obstacle(sink: DeclaredSink, run_ids: Sequence[str], partition_count: int) -> str:
    if isinstance(sink.sink, ClearableSink):
        target = sink.sink.describe_target(_run_of(sink), run_ids)
        return _HAS_OTHER_ROWS if target.has_other_rows else ""
    with sink.sink.open(_run_of(sink, partition_count)) as writer:
        offsets = writer.stored_offsets()
    if offsets is None:
        return "cannot tell what an earlier run has written"
    return "has the rows of an earlier run, which it cannot replace" if offsets else ""


def clear_targets(sinks: Sequence[DeclaredSink], *, log_level: int) -> None:
    """Delete what runs of the whole input have written. The run that follows writes it again.

    Raises:
        StateError: those rows cannot be told from others. Nothing has been deleted.
    """
    run_ids, written = [_run_of(one).id for one in sinks], []
    for one in sinks:
        if not isinstance(one.sink, ClearableSink):
            continue
        with outside_errors(one):
            target = one.sink.describe_target(_run_of(one), run_ids)
        if target.has_own_offsets and target.loses_other_rows:
            raise StateError(
                f"sink {one.name} could write rows twice: {one.info.description} has the rows of a"
                " run that kept no data, among rows from elsewhere",
                code="TARGET_NOT_EMPTY",
                hint="write to a new target",
            )
        if target.has_own_offsets:
            written.append((one, one.sink))
    for one, sink in written:
        with outside_errors(one):
            sink.clear_target(_run_of(one), run_ids, may_drop=False)
        log.log(log_level, "deleted the rows of an earlier run in %s", one.info.description)


def _run_of(sink: DeclaredSink, partition_count: int = 0) -> SinkRun:
    return run_of(sink, _TOPIC_ID, range(partition_count))
