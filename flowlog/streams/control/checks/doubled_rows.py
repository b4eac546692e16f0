"""Start checks that keep a worker from duplicating rows that the app's sinks wrote earlier.

They apply to every worker, however it is started.

A sink's id names its topic. On another cluster or data folder, the sink therefore finds no offsets in
its target, and begins at the start. `flowlog dev` and `flowlog run` may replace the earlier rows: their
sinks then open staged outputs, in which the guard finds none.

A sink's *target* is the table, file or other system that it writes to.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from typing import Final

from flowlog.streams.connectors.appending import AppendingWriter
from flowlog.streams.connectors.protocols import ListedSource, SinkWriter
from flowlog.streams.control.logs.connector_log import ConnectorLog
from flowlog.streams.control.resources.sink_starts import sink_id
from flowlog.streams.control.resources.writer_records import files_read_for
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.topology.analysis.upstream import Upstream, topics_read_by
from flowlog.streams.topology.graph.connectors import DeclaredSink, DeclaredSource
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.connectors")


def sources_of_sinks(topology: Topology) -> dict[str, list[ListedSource]]:
    """By sink, the sources of files whose results it writes. A file that is only looked up doubles no row."""
    sources = {
        connector.name: connector.source
        for connector in topology.connectors
        if isinstance(connector, DeclaredSource) and isinstance(connector.source, ListedSource)
    }
    sinks = [connector for connector in topology.connectors if isinstance(connector, DeclaredSink)]
    if not (sources and sinks):
        return {}
    upstream = Upstream(topology)
    sources_by_sink: dict[str, list[ListedSource]] = {}
    for sink in sinks:
        steps = upstream.of_records(upstream.writers[sink.topic.name])
        for name in sources.keys() & {sink.topic.name, *topics_read_by(steps)}:
            sources_by_sink.setdefault(sink.name, []).append(sources[name])
    return sources_by_sink


def has_rows_of_other_data(
    admin: Admin,
    sink: DeclaredSink,
    writer: SinkWriter,
    topic_id: str,
    known_ids: Collection[str] = (),
) -> bool:
    """Whether the sink is new to a target that its app has appended to from a topic that is not here."""
    if not isinstance(writer, AppendingWriter) or writer.stored_offsets():
        return False
    ids = writer.appending_sinks()
    if sink_id(sink.app, sink.name, topic_id) in ids:  # It has written other partitions.
        return False
    earlier_ids = {other for other in ids if other.startswith(f"{sink.app}/")} - set(known_ids)
    if not earlier_ids:
        return False
    topics = admin.describe_topics(list(admin.partition_counts()))
    present_topic_ids = {topic.topic_id for topic in topics.values()}
    events = ConnectorLog(admin, sink.app).read()
    for earlier_id in earlier_ids:
        _, name, earlier_topic_id = earlier_id.split("/", 2)
        if earlier_topic_id not in present_topic_ids and events.removal_of(name) is None:
            return True
    return False


def refuse_or_warn(
    sink: DeclaredSink, writer: SinkWriter, topic_id: str, sources: Collection[ListedSource]
) -> None:
    """Stop a sink that `has_rows_of_other_data` if they are known to come from files that are read again.

    Only `flowlog run` and `flowlog dev` note their files. Any other input may be new, and gets a warning.

    Raises:
        StateError: TARGET_NOT_EMPTY.
    """
    problem = (
        f"{sink.info.description} has rows that {sink.app} has written from another cluster, data"
        " folder or topic"
    )
    assert isinstance(writer, AppendingWriter), sink.name
    own_ids = [other for other in writer.appending_sinks() if other.startswith(f"{sink.app}/")]
    coming_files = {name for source in sources for name in source.unread({})}
    # The sink starts over, so it also writes the rows of files that were archived since.
    descriptions = [source.info.description for source in sources]
    coming_files |= files_read_for([sink_id(sink.app, sink.name, topic_id)], descriptions)
    repeated_files = coming_files & files_read_for(own_ids)
    if not repeated_files:
        log.warning("%s. Input that is sent or read again will be there twice", problem)
        return
    raise StateError(
        f"sink {sink.name} could write rows twice: {problem}, and it would write those of"
        f" {min(repeated_files)} again",
        code="TARGET_NOT_EMPTY",
        hint="delete those rows, or write to a new target. If the files have new rows under their old"
        f" names, keep them: flowlog sink resync FILE.py {sink.name} --accept-gap",
    )


def refuse_unfinished_recompute(admin: Admin, app: str) -> None:
    """Refuse to start a worker during a recompute.

    The worker would not know what has yet to be replaced, or must not be written again.

    Raises:
        StateError: RESET_UNFINISHED.
    """
    if ConnectorLog(admin, app).read().is_recomputing:
        raise StateError(
            f"the last recompute of {app} has not ended, so this worker could write results twice",
            code="RESET_UNFINISHED",
            hint="stop this broker, and finish the recompute on its data folder:"
            " flowlog run FILE.py --data DIR, or flowlog dev FILE.py --data DIR",
        )
