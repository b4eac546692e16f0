"""In a rebuild, checks that the new app version's sources and sinks can take over from the live one's."""

from __future__ import annotations

from collections.abc import Iterator

from flowlog.client.bounded import read_records
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.errors import FlowlogError
from flowlog.streams.connectors.protocols import CheckedSource, ConnectorError
from flowlog.streams.control.commands.connector_removal import refuse_removed
from flowlog.streams.control.logs.connector_log import ConnectorLog
from flowlog.streams.control.resources.connector_runs import hint_for, source_run
from flowlog.streams.control.resources.sink_starts import run_of
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import switch_blocked
from flowlog.streams.topology.graph.connectors import DeclaredSink, DeclaredSource, sink_topic
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.topology import Topology


def check_connectors(admin: Admin, topology: Topology) -> None:
    """Open each sink for no partition, and ask each source that can tell. No record moves.

    Raises:
        StateError: SWITCH_BLOCKED, one of them cannot start.
    """
    log = ConnectorLog(admin, topology.app)
    for connector in topology.connectors:
        try:
            refuse_removed(log.read(), connector)
        except ConnectorError as error:
            raise _cannot_start(connector, error) from error
        if isinstance(connector, DeclaredSink):
            description = admin.describe_topics([connector.topic.name]).get(connector.topic.name)
            try:
                with connector.sink.open(
                    run_of(connector, description.topic_id if description else "", ())
                ):
                    pass
            except Exception as error:
                raise _cannot_start(connector, error) from error
        elif isinstance(connector.source, CheckedSource):
            run = source_run(admin, connector)
            try:
                connector.source.check_start(run)
            except Exception as error:
                raise _cannot_start(connector, error) from error


def _cannot_start(connector: DeclaredSink | DeclaredSource, error: Exception) -> StateError:
    hint = hint_for(connector, error) if isinstance(error, FlowlogError) else ""
    message = f"{connector.kind} {connector.name} cannot start with this code: {error}"
    return switch_blocked(message, hint or "correct its settings, or what it connects to")


def sinks_behind(admin: Admin, topology: Topology) -> Iterator[str]:
    """The sinks with unwritten results that only the live version can write.

    This version lacks the sink, or does not read these results as they were written.
    """
    app = name_and_version(topology.app).name
    sinks = {
        connector.group: connector
        for connector in topology.connectors
        if isinstance(connector, DeclaredSink)
    }
    for group in sorted(admin.group_names()):
        if not (group.startswith(f"{app}.") and group.endswith("-sink")):
            continue
        name = group.removeprefix(f"{app}.").removesuffix("-sink")
        sink = sinks.get(group)
        if sink is None and not admin.members(group):
            continue  # The live version lacks it too.
        done = {
            Partition(commit.topic, commit.partition): commit.offset
            for commit in admin.commits(group)
        }
        ends = admin.end_offsets(admin.partitions([sink_topic(app, name)]))
        ranges = {part: OffsetRange(done.get(part, 0), end) for part, end in ends.items()}
        if not all(
            sink and _fits(sink, record.key, record.value) for record in read_records(admin, ranges)
        ):
            yield name


def _fits(sink: DeclaredSink, key: bytes | None, value: bytes | None) -> bool:
    """Whether the sink's serdes decode a record and encode it to the same bytes.

    Decoding alone would not do: a renamed field with a default loses its value in silence.
    """
    parts = (sink.topic.key_serde_or_text, key), (sink.topic.value_serde, value)
    try:
        return all(raw is None or serde.encode(serde.decode(raw)) == raw for serde, raw in parts)
    except Exception:  # A serde may raise anything on a value of another type.
        return False
