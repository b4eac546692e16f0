"""Moves an app's state to more partitions, while its workers are stopped.

It holds the reset's lock, whose entries keep the old partition counts for a second attempt. Each partition
of a changelog is split in one transaction. A last one has the tasks' commits and the new placement.

A *placement* says how many partitions the app's state has, and how each input reaches them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from msgspec.structs import replace

from flowlog.client.bounded import stable_ranges
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.control.checks.topics import internal_config, wait_for_partitions
from flowlog.streams.control.commands.driver import PlannedCommand
from flowlog.streams.control.commands.reset import unlock
from flowlog.streams.control.creating import create
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.logs.matches import with_current_matches
from flowlog.streams.control.logs.placement_log import PlacementEntry, PlacementLog, as_placed
from flowlog.streams.control.logs.reset_lock import ResetLock, read_attempts
from flowlog.streams.control.resources.changelog_reading import row_batches
from flowlog.streams.control.resources.inventory import take_inventory
from flowlog.streams.errors import StateError
from flowlog.streams.partitioner import PARTITIONERS, KeyPartitioner
from flowlog.streams.ports import Admin, AdminTransaction
from flowlog.streams.stored.positions import TaskPosition, encode_position
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.passes.input_routers import routable_inputs
from flowlog.streams.topology.topology import SubTopology, Topology

from .changelog_split import fitting_partitioners, split_partition
from .repartition_plan import RepartitionFacts, RepartitionPlan, plan_repartition
from .task_split import TaskSplit


def prepare_repartition(
    admin: Admin, topology: Topology, partitions: int
) -> PlannedCommand[RepartitionPlan, None]:
    plan = plan_repartition(survey_repartition(admin, topology), partitions)
    return PlannedCommand(plan, lambda plan: apply_repartition(admin, plan))


def survey_repartition(admin: Admin, topology: Topology) -> RepartitionFacts:
    """Ask the cluster, and read the changelogs whose rows the producers have placed. Nothing changes."""
    app = topology.app
    topology = with_current_matches(admin, as_placed(admin, topology))
    versions = VersionLog(admin, name_and_version(app).name, refuses_hidden=True).refresh()
    inventory = take_inventory(admin, app, topology)
    admin.refuse_hidden(inventory.unlisted_topics)
    members = admin.members(app)
    attempts = read_attempts(admin, app)
    sizes = {topology.changelog_of(node): 0 for _, node in topology.stores()}
    ranges = stable_ranges(admin, admin.partitions(sizes))
    for part, held in ranges.items():
        sizes[part.topic] += held.record_count
    partitioners = {
        sub.number: _partitioners(admin, topology, sub, ranges)
        for sub in topology.sub_topologies
        if routable_inputs(sub) and not (members or attempts)
    }
    return RepartitionFacts(topology, inventory, versions, members, attempts, partitioners, sizes)


def _partitioners(
    admin: Admin,
    topology: Topology,
    sub_topology: SubTopology,
    ranges: Mapping[Partition, OffsetRange],
) -> Sequence[KeyPartitioner]:
    """The partitioners that fit every row. A table that was split before is known to fit."""
    fitting: Sequence[KeyPartitioner] = PARTITIONERS
    if any(source.is_repartition for source in sub_topology.sources):
        fitting = [topology.partitioner_of(sub_topology)]
    splits = PlacementLog(admin, topology.app).read().splits
    for node in sub_topology.stores:
        parts = [part for part in ranges if part.topic == topology.changelog_of(node)]
        for part in (part for part in parts if len(parts) > 1 and part not in splits):
            for latest, _ in row_batches(admin, part, ranges[part]):
                fitting = fitting_partitioners(node, latest.values(), fitting, len(parts))
    return fitting


def apply_repartition(
    admin: Admin, plan: RepartitionPlan, on_records: Callable[[int], object] = lambda count: None
) -> None:
    """Move the state as planned. `on_records` is told how many more records of the changelogs are done.

    Raises:
        ClientError: the cluster refuses; running the command again resumes it.
        StateError: another command holds the lock, or a worker has run since the survey.
    """
    if plan.is_empty:
        return
    app = plan.topology.app
    own = [topic.name for topic in plan.topology.internal_topics]
    lock = ResetLock(admin, app, topics=own, rewritten=(), move=plan.move)
    lock.wait_until_free()
    is_same = PlacementLog(admin, app).read().placement == plan.facts.topology.placement
    if not is_same or read_attempts(admin, app) != plan.facts.attempts:
        raise StateError(
            f"another command has changed {app} since the plan was made",
            code="CANNOT_REPARTITION",
            hint="run this command again",
        )
    lock.take()

    def on_batch(count: int) -> None:
        lock.keep()
        on_records(count)

    try:
        # Its start aborts the transaction of an earlier attempt.
        with admin.transaction(app, is_bulk=True) as transaction:
            log = PlacementLog(admin, app).read()
            if log.placement != plan.move.placement:
                _fence_workers(admin, plan, lock)
                log.prepare()
                _grow_topics(admin, plan, lock)
                _split_changelogs(admin, transaction, plan, log, on_batch)
                commits = _split_tasks(admin, transaction, plan, on_batch)
                log.write(transaction, PlacementEntry(plan.move.placement))
                lock.keep()
                transaction.commit(
                    {
                        part: (position.offset, encode_position(position))
                        for part, position in commits.items()
                    }
                )
        unlock(admin, app, lock)
    except BaseException:
        lock.release()
        raise


def _fence_workers(admin: Admin, plan: RepartitionPlan, lock: ResetLock) -> None:
    """Keep workers with the old placement from committing.

    A worker that was frozen, or started just before the lock, finds a newer placement in the
    commits.
    """
    app = plan.topology.app
    inventory = plan.facts.inventory
    for producer in inventory.producers:
        lock.keep()
        admin.end_transaction_of(producer)
    positions = admin.positions(app)
    if not plan.facts.attempts and (positions != inventory.positions or admin.members(app)):
        unlock(admin, app, lock)
        raise StateError(
            f"a worker of {app} has run since the plan was made; nothing has changed",
            code="APP_RUNS",
            hint="stop all workers, and run the command again",
        )
    if fenced := {
        Partition(*part): _placed(plan, position) for part, position in positions.items()
    }:
        offsets = {part: position.offset for part, position in fenced.items()}
        admin.set_offsets(
            app, offsets, {part: encode_position(position) for part, position in fenced.items()}
        )


def _placed(plan: RepartitionPlan, position: TaskPosition) -> TaskPosition:
    return replace(position, placement=plan.move.placement.number, producer="", member="")


def _grow_topics(admin: Admin, plan: RepartitionPlan, lock: ResetLock) -> None:
    counts = admin.partition_counts()
    internal = {topic.name: topic for topic in plan.topology.internal_topics}
    for name, count in plan.topics.items():
        lock.keep()
        if name not in counts:
            create(admin, name, count, internal_config(admin, internal[name]))
        elif counts[name] < count:
            admin.add_partitions(name, count)
    wait_for_partitions(admin, plan.topics)


def _split_changelogs(
    admin: Admin,
    transaction: AdminTransaction,
    plan: RepartitionPlan,
    log: PlacementLog,
    on_batch: Callable[[int], None],
) -> None:
    topology = plan.topology
    number = plan.move.placement.number
    for sub_topology, node in reversed(
        list(topology.stores())
    ):  # An aggregate adds to its side store.
        old, new = plan.tasks.get(sub_topology.number, (0, 0))
        if new > old:
            for parent in range(old):
                part = Partition(topology.changelog_of(node), parent)
                if log.splits.get(part) != number:
                    children = range(parent, new, old)
                    split_partition(
                        admin,
                        transaction,
                        topology,
                        node,
                        part=part,
                        children=children,
                        on_batch=on_batch,
                    )
                    log.write(transaction, PlacementEntry(split=(part.topic, parent, number)))
                    transaction.commit({})


def _split_tasks(
    admin: Admin,
    transaction: AdminTransaction,
    plan: RepartitionPlan,
    on_batch: Callable[[int], None],
) -> dict[Partition, TaskPosition]:
    topology = plan.topology
    commits = dict[Partition, TaskPosition]()
    positions = admin.positions(topology.app)
    for number, counts in plan.tasks.items():
        sub_topology = topology.sub_topologies[number]
        commits |= TaskSplit(
            admin,
            transaction,
            topology,
            sub_topology,
            positions=positions,
            counts=counts,
            on_batch=on_batch,
        ).run()
    return {part: _placed(plan, position) for part, position in commits.items()}
