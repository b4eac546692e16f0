"""Works out a starting task's *position*, such as its stream time, from its offset commits' metadata.

A task commits the same position with each of its topics. They differ after a change of the app: two
tasks have become one, or a topic is read again that the versions in between did not read.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from flowlog.streams.topology.topology import SubTopology

from .positions import NO_RESYNC, TableScan, TaskPosition


def start_position(
    sub_topology: SubTopology, positions: Mapping[str, TaskPosition]
) -> TaskPosition | None:
    """One position from those of the task's topics; None if there are none."""
    if not positions:
        return None
    oldest_first = sorted(positions.values(), key=lambda position: position.commit_number)
    if all(_is_same_commit(position, oldest_first[0]) for position in oldest_first):
        return oldest_first[0]
    time_ms = _stream_time_ms(sub_topology, positions)
    return replace(
        oldest_first[-1],
        stream_time_ms=time_ms,
        seen_ms=-1,
        join_hold=None,
        erasure=min(position.erasure for position in oldest_first),
        writers={  # Their times count from the stream time.
            topic: position.writers[topic]
            for topic, position in positions.items()
            if topic in position.writers and position.stream_time_ms == time_ms
        },
        clocks={
            topic: position.clocks[topic]
            for topic, position in positions.items()
            if topic in position.clocks
        },
        is_idle=False,
        silent=(),
        done={
            topic: position.done[topic]
            for topic, position in positions.items()
            if topic in position.done
        },
        routed={
            topic: position.routed[topic]
            for topic, position in positions.items()
            if topic in position.routed
        },
        loading=tuple(topic for topic, position in positions.items() if topic in position.loading),
        backfills=tuple(
            backfill
            for topic, position in positions.items()
            for backfill in position.backfills
            if backfill.topic == topic
        ),
        backfilled=tuple(
            dict.fromkeys(backfill for position in oldest_first for backfill in position.backfilled)
        ),
        sinks={
            topic: has_backfill
            for position in oldest_first
            for topic, has_backfill in position.sinks.items()
        },
        histories={
            name: is_complete
            for position in oldest_first
            for name, is_complete in position.histories.items()
        },
        step_times={
            step: time for position in oldest_first for step, time in position.step_times.items()
        },
        exchanges=tuple({name: None for position in oldest_first for name in position.exchanges}),
        sent={
            topic: sent_ms for position in oldest_first for topic, sent_ms in position.sent.items()
        },
        stores=tuple(dict.fromkeys(name for position in oldest_first for name in position.stores)),
        own_inputs=tuple({topic for position in oldest_first for topic in position.own_inputs}),
        command_senders=tuple(
            {name for position in oldest_first for name in position.command_senders}
        ),
        jumps=(),
        scans=_scans(oldest_first),
        due=tuple({due.step: due for position in oldest_first for due in position.due}.values()),
        calls={
            step: calls
            for topic, position in positions.items()
            for step, calls in position.calls_of([topic]).items()
        },
        settled={
            topic: position.settled[topic]
            for topic, position in positions.items()
            if topic in position.settled
        },
        settled_by_step={
            step: position.settled_by_step[step]
            for topic, position in positions.items()
            for step in position.calls_of([topic]).keys() & position.settled_by_step.keys()
        },
        resync=min(
            (position.resync for position in oldest_first if position.resync.number),
            default=NO_RESYNC,
        ),
    )


def steps_moved_ahead(
    sub_topology: SubTopology, positions: Mapping[str, TaskPosition]
) -> dict[str, int]:
    """The steps that depend on time, and how far the start moves it ahead for them, in ms."""
    time_ms = _stream_time_ms(sub_topology, positions)
    own_ms: dict[str, int] = {}
    for position in positions.values():
        for name in _timed_stores(sub_topology).intersection(position.stores):
            own_ms[name] = max(position.stream_time_ms, own_ms.get(name, -1))
    return {name: time_ms - step_ms for name, step_ms in own_ms.items() if 0 <= step_ms < time_ms}


def _scans(oldest_first: Sequence[TaskPosition]) -> tuple[TableScan, ...]:
    """Each table's scans, as of the last commit that has the table. Migrations come first."""
    last = {name: position for position in oldest_first for name in position.stores}
    scans = (
        scan
        for position in oldest_first
        for scan in position.scans
        if last.get(scan.table) is position
    )
    return tuple(sorted(scans, key=lambda scan: not scan.migration))


def _timed_stores(sub_topology: SubTopology) -> set[str]:
    return {node.name for node in sub_topology.stores if node.time.affects_results}


def _is_same_commit(position: TaskPosition, other: TaskPosition) -> bool:
    """Whether two positions are of one commit.

    Numbers cannot tell, since tasks that start together may have the same ones.
    """
    of_topic = replace(position, topic_id=other.topic_id, offset=other.offset)
    return replace(of_topic, log_start=other.log_start, at_ms=other.at_ms) == other


def _stream_time_ms(sub_topology: SubTopology, positions: Mapping[str, TaskPosition]) -> int:
    """The stream time to start from.

    It is the latest, so that no window opens again. A table's time counts only if a step has used
    it.
    """
    timed = _timed_stores(sub_topology)
    streams = {source.topic.name for source in sub_topology.sources if source.moves_time}
    times = (
        position.stream_time_ms
        for topic, position in positions.items()
        if topic in streams or timed.intersection(position.stores)
    )
    return max(times, default=-1)
