"""Moves async steps between an aggregate's task and the tasks behind its outboxes.

That is due when a step has run without its outbox, and when new code changes the steps behind the events.
A step's stores keep their changelogs and partitions, and its waiting calls keep their rows. So only the commits change, in one
request that the cluster refuses while the app has workers.

Running workers leave their group for it together; see `runtime/jobs/outboxes.py`.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from flowlog.base.text_values import listed
from flowlog.client.errors import GROUP_NOT_EMPTY, ClientError, is_transient
from flowlog.client.offsets import Partition
from flowlog.client.permissions import ANY_USER, for_user
from flowlog.client.topics import NewTopic
from flowlog.streams.control.creating import create, is_hidden, wait_for_ids
from flowlog.streams.control.logs.placement_log import as_placed
from flowlog.streams.control.logs.stored_views import with_stored_plans
from flowlog.streams.formats import FORMAT
from flowlog.streams.migration_errors import OLD_WORKERS_RUN
from flowlog.streams.ports import Admin, TopicPart
from flowlog.streams.stored.positions import TaskPosition, encode_position
from flowlog.streams.topology.analysis.event_readers import event_readers, moved_readers
from flowlog.streams.topology.compile import without_outboxes
from flowlog.streams.topology.graph.names import is_outbox_topic, name_and_version
from flowlog.streams.topology.graph.nodes import DeciderNode
from flowlog.streams.topology.passes.input_routers import with_placement
from flowlog.streams.topology.topology import REPARTITION_CONFIG, SubTopology, Topology

from .starting import check_start

log: Final = logging.getLogger("flowlog.streams.start")

LEAVE_WAIT_S: Final = 30.0
"""How long a worker waits for the others to leave. They first give their running calls 10 seconds."""
_NOT_ALLOWED: Final = (
    "%s: its workers may not create or use %s, so a slow call may hold up commands. To change that,"
    " restart them after an administrator has run: %s"
)

Positions = Mapping[TopicPart, TaskPosition]


def placed_with_outboxes(admin: Admin, code: Topology) -> Topology:
    """Like `as_placed`, after moving the steps that can move now.

    Raises:
        ClientError: retriable while other workers run a step that this code has in another task.
        StateError, TopologyError: as `check_start`, and then nothing has changed.
    """
    topology = as_placed(admin, code)
    if not topology.aggregates():
        return topology
    positions = admin.positions(topology.app)
    must_move = _moved_steps(topology, positions)
    commits = _commits_of_aggregates(topology, positions)
    is_ready = topology.unused_outboxes and commits and all(map(_may_split, commits))
    allowed = allowed_outboxes(admin, topology) if is_ready else []
    if not (must_move or allowed):
        return topology
    if _wait_for_empty_group(admin, topology):
        check_start(admin, topology)
        _create_outboxes(admin, topology, allowed)
        # The ACLs on a topic show only once it exists. Without Read, half of the commits would be refused.
        allowed = [name for name in allowed if admin.may_read_and_write(name)]
        planned = without_outboxes(
            with_stored_plans(admin, code), topology.unused_outboxes.difference(allowed)
        )
        if (must_move or allowed) and _move(admin, with_placement(planned, topology.placement)):
            return as_placed(admin, code)
    topology = as_placed(admin, code)  # Another worker may have been quicker.
    if steps := _moved_steps(topology, admin.positions(topology.app)):
        raise ClientError(
            f"this code moves {listed(sorted(steps))} to other tasks of {topology.app}, because the steps"
            " behind an aggregate have changed, and other workers still run the earlier code",
            code=OLD_WORKERS_RUN,
            hint="stop them all once they have caught up; this worker then goes on",
            try_command=f"flowlog groups members {topology.app}",
            retriable=True,
        )
    return topology


def allowed_outboxes(admin: Admin, topology: Topology) -> list[str]:
    """The unused outboxes that this client may read and write, or else create."""
    topics = admin.partition_counts() if topology.unused_outboxes else {}
    return [
        name
        for name in sorted(topology.unused_outboxes)
        if (admin.may_read_and_write(name) if name in topics else _may_create(admin, name))
    ]


def warn_of_forbidden_outboxes(admin: Admin, topology: Topology, allowed: Collection[str]) -> None:
    """Say which async steps have to stay in their aggregates' tasks, and why."""
    if names := sorted(topology.unused_outboxes.difference(allowed)):
        command = f"flowlog acl grant-app {name_and_version(topology.app).name} --user {ANY_USER}"
        log.warning(
            _NOT_ALLOWED, topology.app, ", ".join(names), for_user(command, admin.settings.user)
        )


def _may_create(admin: Admin, name: str) -> bool:
    topic = NewTopic(name, 1, admin.settings.replication_factor or -1, {"retention.ms": "-1"})
    try:
        admin.create_topic(topic, validate_only=True)
    except ClientError as error:
        if is_transient(error):
            raise
        return error.code == "TOPIC_ALREADY_EXISTS"
    return not is_hidden(admin, name)


def _create_outboxes(admin: Admin, topology: Topology, names: Collection[str]) -> None:
    counts = admin.partition_counts()
    for name in (name for name in names if name not in counts):
        events = topology.aggregates()[topology.outboxes[name]].events.topic
        create(admin, name, counts[events], REPARTITION_CONFIG)
    wait_for_ids(admin, names)


def _commits_of_aggregates(topology: Topology, positions: Positions) -> list[TaskPosition]:
    commands = {topics.commands for topics in topology.aggregate_topics()}
    return [position for (topic, _), position in positions.items() if topic in commands]


def _may_split(position: TaskPosition) -> bool:
    """Whether a commit is migrated, and its task has no unfinished job or command."""
    has_job = position.backfills or position.scans or position.due or position.unreported
    return position.format == FORMAT and not (has_job or position.has_ids_by_command)


def _moved_steps(topology: Topology, positions: Positions) -> set[str]:
    """The steps that this code takes out of the branch of a used outbox, or puts into it."""
    commits = _commits_of_aggregates(topology, positions)
    moved = moved_readers(topology, (commit.event_readers for commit in commits))
    return {step for steps in moved.values() for step in steps}


def _wait_for_empty_group(admin: Admin, topology: Topology) -> bool:
    """Whether the app has no workers. It waits for those whose commits say that they are about to leave."""
    end_s = admin.clock.monotonic_s() + LEAVE_WAIT_S
    while admin.members(topology.app):
        commits = _commits_of_aggregates(topology, admin.positions(topology.app))
        if (
            not all(commit.awaits_outboxes for commit in commits)
            or admin.clock.monotonic_s() > end_s
        ):
            return False
        admin.clock.sleep(0.1)  # Clients are not told when members leave.
    return True


def _move(admin: Admin, topology: Topology) -> bool:
    """Commit the positions that the tasks of this topology start from. False if a worker has joined."""
    counts = admin.partition_counts()
    used = [name for name in topology.outboxes if name not in topology.unused_outboxes]
    ids = wait_for_ids(admin, used)
    producers = {position.producer for position in admin.positions(topology.app).values()}
    if admin.members(topology.app):  # Its transaction must not be ended.
        return False
    for producer in producers - {""}:
        admin.end_transaction_of(producer)  # A worker that was killed may have left one open.
    positions = admin.positions(topology.app)
    moved: dict[Partition, TaskPosition] = {}
    for aggregate in topology.aggregates().values():
        for number in range(counts.get(aggregate.events.topic, 0)):
            moved.update(_moved_positions(topology, aggregate, number, positions, ids))
    try:
        admin.set_offsets(
            topology.app,
            {part: position.offset for part, position in moved.items()},
            {part: encode_position(position) for part, position in moved.items()},
        )
    except ClientError as error:
        if error.code != GROUP_NOT_EMPTY:
            raise
        return False
    log.info(
        "%s: its async steps now get their events from %s",
        topology.app,
        ", ".join(used) or "their aggregates",
    )
    return True


def _moved_positions(
    topology: Topology,
    aggregate: DeciderNode,
    number: int,
    positions: Positions,
    ids: Mapping[str, str],
) -> Iterator[tuple[Partition, TaskPosition]]:
    """The new commits of one task of an aggregate, and of the tasks behind its new or changed outboxes."""
    task = topology.sub_topology_of(aggregate.events.topic)
    own = {topic: positions[topic, number] for topic in task.topics if (topic, number) in positions}
    if not own:
        return
    last = max(own.values(), key=lambda position: position.commit_number)
    before = set(filter(is_outbox_topic, last.sent))
    now = {written.topic.name for written in task.writes if written.node.is_outbox}
    changed = (before - now).union(moved_readers(topology, [last.event_readers]))
    behind = {
        name: positions[name, number] for name in sorted(changed) if (name, number) in positions
    }
    olds = [last, *behind.values()]
    for topic, position in own.items():
        kept = _part_of(task, olds)
        sent = {**dict.fromkeys(now, last.stream_time_ms), **kept.sent}
        yield (
            Partition(topic, number),
            replace(kept, sent=sent, offset=position.offset, topic_id=position.topic_id),
        )
    for name in sorted(now & behind.keys()):
        kept = _part_of(topology.sub_topology_of(name), [behind[name], *olds])
        yield Partition(name, number), kept
    for name in sorted((now - before) | (now & (changed - behind.keys()))):
        offset = positions[name, number].offset if (name, number) in positions else 0
        kept = _part_of(topology.sub_topology_of(name), olds)
        calls = {
            step: replace(stored, topic=name, key_topic=stored.key_topic or stored.topic)
            for step, stored in kept.calls.items()
        }
        # The waiting records count as the outbox's, and as earlier than all that it will get.
        settled = {name: offset - 1} if any(stored.has_records for stored in calls.values()) else {}
        yield (
            Partition(name, number),
            replace(kept, calls=calls, settled=settled, offset=offset, topic_id=ids[name]),
        )


def _part_of(task: SubTopology, olds: Sequence[TaskPosition]) -> TaskPosition:
    """What a task takes over from these positions, the first of which is its own or its aggregate's."""
    stores = {node.name for node in task.stores}
    steps = {stage.node.name for stage in task.stages}
    written = {write.destination.name for write in task.writes} | {*task.written_topics}
    givers = [old for old in olds if stores & {*old.stores}] or olds[:1]
    calls = {step: stored for step, stored in olds[0].calls.items() if step in steps}
    return replace(
        olds[0],
        stream_time_ms=max(old.stream_time_ms for old in givers),
        stores=tuple({name: None for old in olds for name in old.stores if name in stores}),
        sent={
            name: time_ms for old in olds for name, time_ms in old.sent.items() if name in written
        },
        exchanges=tuple({name: None for old in olds for name in old.exchanges if name in written}),
        own_inputs=tuple(sorted({name for old in olds for name in old.own_inputs})),
        command_senders=tuple(sorted({name for old in olds for name in old.command_senders})),
        erasure=min(old.erasure for old in olds),
        scans=tuple({scan: None for old in olds for scan in old.scans if scan.table in stores}),
        due=tuple({due: None for old in olds for due in old.due if due.step in steps}),
        resync=min(old.resync for old in olds),
        event_readers=event_readers(task),
        acts_on_new_events=bool(task.sources[0].is_repartition),
        calls=calls,
        settled=olds[0].settled if calls else {},
        commit_number=max(old.commit_number for old in olds),
        jumps=(),
        delays_ms={},
        silent=(),
        is_idle=False,
        awaits_outboxes=False,
        producer="",
        member="",
    )
