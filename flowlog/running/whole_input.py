"""Adapts an app for a `flowlog run` that keeps no state, and so reads and writes everything each time.

Its sources are *histories*: as with `history=True`, no window closes until they are read. So the order
of their records makes none late. Its sinks have the same id in every such run, by which the next one
knows the rows that it has to replace.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from typing import Final

from flowlog.errors import ConfigError
from flowlog.streams.api.app_core import AppCore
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
from flowlog.streams.topology.analysis.history import check_history_ends
from flowlog.streams.topology.analysis.single_partition import needless_repartitions
from flowlog.streams.topology.compile import with_stored_views
from flowlog.streams.topology.graph.connectors import DeclaredSink, DeclaredSource
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.run")

WHOLE_INPUT: Final = "whole-input"
"""The placeholder for the topic's id within a sink's id. The targets store that sink id."""
_KEEP_STATE: Final = "give the run a data folder (--data DIR), so that it writes only what is new"


class WholeInputApp:
    """A wrapper of an app that makes its sources histories, and gives its sinks fixed ids."""

    def __init__(self, app: RunnableApp) -> None:
        """Raises ConfigError if the app would have no input."""
        self.name = app.name
        self.processing = app.processing
        self.partitions = app.partitions
        self.replication_factor: int | None = None
        self._app = app
        _check_input(app.topology())
        self._topology = _with_histories(_with_fixed_ids(app.topology()))
        if isinstance(app, AppCore) and most_partitions(app) == 1:
            self._topology = _with_fewer_topics(app, self._topology)

    def topology(self) -> Topology:
        return self._topology

    def set_query_service(self, queries: QueryService | None) -> None:
        self._app.set_query_service(queries)


@dataclass(frozen=True, slots=True)
class _FixedIdSink:
    """A sink that stores its offsets under a fixed id, whatever its topic's id is."""

    sink: Sink
    id: str

    @property
    def info(self) -> SinkInfo:
        return self.sink.info

    def open(self, run: SinkRun) -> AbstractContextManager[SinkWriter]:
        return self.sink.open(replace(run, id=self.id))


def _with_fixed_ids(topology: Topology) -> Topology:
    connectors = (
        replace(connector, sink=_FixedIdSink(connector.sink, whole_input_run(connector).id))
        if isinstance(connector, DeclaredSink)
        else connector
        for connector in topology.connectors
    )
    return replace(topology, connectors=tuple(connectors))


def _with_histories(topology: Topology) -> Topology:
    connectors = (
        replace(connector, is_history=True) if isinstance(connector, DeclaredSource) else connector
        for connector in topology.connectors
    )
    held = replace(topology, connectors=tuple(connectors))
    try:
        check_history_ends(held)
    except TopologyError as error:
        log.warning("records that are out of order may be late, because %s", error)
        return topology
    return held


def _with_fewer_topics(app: AppCore, topology: Topology) -> Topology:
    partitioned = with_stored_views(topology, dict.fromkeys(topology.view_plans, False))
    needless = needless_repartitions(partitioned)
    if not needless:
        return topology
    return replace(app._compile(needless), connectors=topology.connectors)


def _check_input(topology: Topology) -> None:
    sources = [
        connector for connector in topology.connectors if isinstance(connector, DeclaredSource)
    ]
    if not sources:
        raise ConfigError(
            f"{topology.app} has no source, and the topics of a new broker are empty",
            hint="read files with app.source(NAME, fl.io.files(...)), or name a cluster (-b)",
        )
    for source in sources:
        if isinstance(source.source, ListedSource) and not source.source.unread({}):
            raise ConfigError(
                f"source {source.name} finds nothing to read in {source.info.description}",
                hint="check the path; a relative one starts at the current folder",
            )


def check_targets(sinks: Sequence[DeclaredSink], partition_count: int) -> None:
    """Raises StateError if a sink that cannot replace its rows could write them twice."""
    for declared in sinks:
        if isinstance(declared.sink, ClearableSink):
            continue
        with (
            outside_errors(declared),
            declared.sink.open(whole_input_run(declared, partition_count)) as writer,
        ):
            offsets = writer.stored_offsets()
        if offsets is None:
            reason = "cannot tell what an earlier run has written"
            hint = _KEEP_STATE
        elif offsets:
            reason = "has the rows of an earlier run, which it cannot replace"
            hint = f"write to a new target. To use that one more than once, also {_KEEP_STATE}"
        else:
            continue
        raise StateError(
            f"sink {declared.name} could write rows twice: {declared.info.description} {reason}",
            code="TARGET_NOT_EMPTY",
            hint=hint,
        )


def most_partitions(app: RunnableApp) -> int:
    """The greatest partition count of the app's topics on a new broker."""
    counts = [app.partitions, *(topic.partitions for topic in app.topology().external_topics)]
    counts += (topic.partitions for topic in app.topology().internal_topics)
    return max(count or 1 for count in counts)


def whole_input_run(sink: DeclaredSink, partition_count: int = 0) -> SinkRun:
    return run_of(sink, WHOLE_INPUT, range(partition_count))
