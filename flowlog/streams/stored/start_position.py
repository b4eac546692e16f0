"""The position that a task starts from.

A task commits the same position with each of its topics. They differ after a change of the app: two
tasks have become one, or a topic is read again that the versions in between did not read.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from flowlog.streams.topology.topology import SubTopology

from .positions import NO_RESYNC, RowWalk, TaskPosition


def start_position(
    sub_topology: SubTopology, positions: Mapping[str, TaskPosition]
) -> TaskPosition | None:
    """One position from those of the task's topics; None if there are none."""
    if not positions:
        return None
    oldest_first = sorted(positions.values(), key=lambda one: one.commit_number)
    if all(_is_same_commit(one, oldest_first[0]) for one in oldest_first):
        return oldest_first[0]
    time_ms = _stream_time_ms(sub_topology, positions)
    return replace(
        oldest_first[-1],
        stream_time_ms=time_ms,
        seen_ms=-1,
        join_hold=None,
        erasure=min(one.erasure for one in oldest_first),
        writers={  # Their times count from the stream time.
            topic: one.writers[topic]
            for topic, one in positions.items()
            if topic in one.writers and one.stream_time_ms == time_ms
        },
        clocks={t: one.clocks[t] for t, one in positions.items() if t in one.clocks},
        is_idle=False,
        silent=(),
        done={topic: one.done[topic] for topic, one in positions.items() if topic in one.done},
        routed={t: one.routed[t] for t, one in positions.items() if t in one.routed},
        loading=tuple(topic for topic, one in positions.items() if topic in one.loading),
        backfills=tuple(b for t, one in positions.items() for b in one.backfills if b.topic == t),
        backfilled=tuple(dict.fromkeys(b for one in oldest_first for b in one.backfilled)),
        sinks={topic: has for one in oldest_first for topic, has in one.sinks.items()},
        histories={name: has for one in oldest_first for name, has in one.histories.items()},
        sent={topic: sent_ms for one in oldest_first for topic, sent_ms in one.sent.items()},
        stores=tuple(dict.fromkeys(name for one in oldest_first for name in one.stores)),
        own_inputs=tuple({topic for one in oldest_first for topic in one.own_inputs}),
        command_senders=tuple({name for one in oldest_first for name in one.command_senders}),
        layouts=max(one.layouts for one in oldest_first),
        jumps=(),
        walks=_walks(oldest_first),
        due=tuple({due.step: due for one in oldest_first for due in one.due}.values()),
        calls={
            step: calls
            for topic, position in positions.items()
            for step, calls in position.calls_of([topic]).items()
        },
        settled={t: own.settled[t] for t, own in positions.items() if t in own.settled},
        resync=min((one.resync for one in oldest_first if one.resync.number), default=NO_RESYNC),
    )


def steps_moved_ahead(
    sub_topology: SubTopology, positions: Mapping[str, TaskPosition]
) -> dict[str, int]:
    """The steps that depend on time, and how far the start moves it ahead for them, in ms."""
    time_ms = _stream_time_ms(sub_topology, positions)
    own_ms: dict[str, int] = {}
    for one in positions.values():
        for name in _timed_stores(sub_topology).intersection(one.stores):
            own_ms[name] = max(one.stream_time_ms, own_ms.get(name, -1))
    return {name: time_ms - ms for name, ms in own_ms.items() if 0 <= ms < time_ms}


def _walks(oldest_first: Sequence[TaskPosition]) -> tuple[RowWalk, ...]:
    """Each table's, as of the last commit that has the table. Migrations come first."""
    last = {name: one for one in oldest_first for name in one.stores}
    walks = (walk for one in oldest_first for walk in one.walks if last.get(walk.table) is one)
    return tuple(sorted(walks, key=lambda walk: not walk.migration))


def _timed_stores(sub_topology: SubTopology) -> set[str]:
    return {node.name for node in sub_topology.stores if node.time.affects_results}


def _is_same_commit(one: TaskPosition, other: TaskPosition) -> bool:
    """Tasks that start together may have the same commit numbers."""
    return replace(one, topic_id=other.topic_id, offset=other.offset, at_ms=other.at_ms) == other


def _stream_time_ms(sub_topology: SubTopology, positions: Mapping[str, TaskPosition]) -> int:
    """The latest, so that no window opens again. A table's time counts only if a step has used it."""
    timed = _timed_stores(sub_topology)
    streams = {source.topic.name for source in sub_topology.sources if source.moves_time}
    times = (
        one.stream_time_ms
        for topic, one in positions.items()
        if topic in streams or timed.intersection(one.stores)
    )
    return max(times, default=-1)
