"""A starting worker's checks of sources with `history=True`, and of sinks with `backfill=True`.

A *history* is the old records, in any order, that a source with `history=True` begins with. A
*backfill* fills a new table or sink from data that the app has already processed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from flowlog.client.configs import timestamp_retention_ms
from flowlog.streams.control.logs.connector_log import ConnectorLog, HistoryEnded
from flowlog.streams.control.resources.inventory import Inventory, filled_topics, read_commits
from flowlog.streams.durations import to_text
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin, TopicPart
from flowlog.streams.refusals import RESET, sink_was_removed
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.analysis.history import history_inputs, history_topics
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.nodes import source_topics
from flowlog.streams.topology.graph.walks import in_order
from flowlog.streams.topology.topology import Topology


def late_histories(topology: Topology, inventory: Inventory) -> Iterator[StateError]:
    """Errors for histories that are new to steps whose time has moved already."""
    for sub_topology in topology.sub_topologies:
        timed = {node.name for node in sub_topology.stores if node.time.affects_results}
        for history in history_inputs(topology, sub_topology):
            moved = {
                name
                for position in inventory.positions.values()
                if position.stream_time_ms >= 0
                and history not in position.histories
                and all(position.histories.values())
                for name in timed.intersection(position.stores)
            }
            if moved:
                yield StateError(
                    f"the history of {history} would be late: the time of {min(moved)} has moved on",
                    code="HISTORY_REFUSED",
                    hint="run the source without steps until it has ended, and then rebuild the app"
                    f" with them. Or {RESET}",
                    try_command=f"flowlog app reset {topology.app}",
                )


def unpassed_histories(topology: Topology, positions: Mapping[TopicPart, TaskPosition]) -> set[str]:
    """The histories that some task has not had all of, as far as the commits show."""
    unpassed = set()
    for sub_topology in topology.sub_topologies:
        for name in history_inputs(topology, sub_topology):
            own = [
                position for part, position in positions.items() if part[0] in sub_topology.topics
            ]
            if not own or not all(position.histories.get(name) for position in own):
                unpassed.add(name)
    return unpassed


def open_histories(admin: Admin, topology: Topology) -> list[str]:
    """The sources with `history=True` that steps read, and that have not ended."""
    if not (
        names := [topic for topic in history_topics(topology) if topic in topology.source_topics()]
    ):
        return []
    log = ConnectorLog(admin, topology.app).read()
    descriptions = admin.describe_topics(names)
    return [
        name
        for name in names
        if name not in descriptions or not log.find(HistoryEnded, name, descriptions[name].topic_id)
    ]


def history_problems(admin: Admin, topology: Topology, *, is_live: bool) -> Iterator[StateError]:
    """The errors that the inventory alone does not show. `is_live`: false during a rebuild."""
    if not is_live:
        for name in open_histories(admin, topology):
            yield StateError(
                f"the history of {name} has not ended, and only the live version runs sources",
                code="HISTORY_REFUSED",
                hint="let the live version run the source with history=True until it has ended",
            )
    for sink in topology.connectors:
        if isinstance(sink, DeclaredSink) and not sink.is_table:
            yield from _sink_problems(admin, topology, sink, is_live=is_live)


def _sink_problems(
    admin: Admin, topology: Topology, sink: DeclaredSink, *, is_live: bool
) -> Iterator[StateError]:
    """Errors for a stream's sink that cannot be backfilled.

    The cluster is asked in the reverse order of a worker's start, which may be going on elsewhere.
    """
    if sink.node is None or not sink.node.backfill:
        return
    topic = sink.topic.name
    inputs = source_topics(sink.node)
    events = [
        aggregate.events for aggregate in topology.aggregate_topics() if aggregate.events in inputs
    ]
    has_events = bool(filled_topics(admin, events))
    has_results = any(admin.end_offsets(admin.partitions([topic])).values())
    commits = read_commits(admin, topology.app)
    positions = [position for part, position in commits.positions.items() if part[0] in inputs]
    if (
        has_results
        and positions
        and not any(topic in position.sinks for position in commits.positions.values())
    ):
        yield StateError(
            f"sink {sink.name} has had results already, and a backfill would write them again",
            code="CANNOT_BACKFILL",
            hint="leave out backfill=True, or give the sink a new name= and an empty target",
        )
    if any(position.sinks.get(topic) is False for position in commits.positions.values()):
        yield sink_was_removed(topic)
    is_moved = any(part.topic in inputs and offset > 0 for part, offset in commits.foreign.items())
    skips_input = not is_live or is_moved or (has_events and not positions)
    if skips_input and topic not in admin.partition_counts():
        yield StateError(
            f"sink {sink.name} cannot be backfilled together with a rebuild, a reset or moved offsets",
            code="CANNOT_BACKFILL",
            hint="run this version once without the sink; then add it",
        )


def retention_risks(admin: Admin, topology: Topology, histories: Collection[str]) -> Iterator[str]:
    """Where the results of these histories may be deleted at once, because their times are old."""
    sources = (source for part in topology.sub_topologies for source in part.sources)
    steps = in_order([source.node for source in sources if source.node.topic.name in histories])
    for topic in sorted({output.name for step in steps for output in step.sink_topics}):
        kept_ms = timestamp_retention_ms(admin.topic_settings(topic))
        if kept_ms is not None and not admin.keeps_unread_records(topology.app):
            yield (
                f"{topic} deletes results whose event time is more than {to_text(kept_ms)} ago. To keep"
                f" those of the history: flowlog topics alter {topic} -s retention.ms=-1{admin.settings.option}"
            )
    for step in steps:
        if step.window is not None and step.folding and not step.children:
            yield (
                f"{step.name} keeps only the last {to_text(step.window.retention_ms)} of windows once the"
                " history has ended. To keep more, give its window a retention=, or add a sink"
            )
