"""Gives the tasks of a repartitioned app their commits, and the records that were in flight.

The new partition count is a multiple of the old one. So each new task has one parent, which had all of
its keys, and goes on with that parent's stream time.

A *routed* topic carries an input's records to the tasks that now have their keys.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from flowlog.client.bounded import BoundedReader
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.control.creating import wait_for_ids
from flowlog.streams.ports import Admin, AdminTransaction
from flowlog.streams.progress.merged_input import unpack_done
from flowlog.streams.progress.watermarks import carried_writer, signature, take_signature
from flowlog.streams.stored.changelog import INPUTS_KEY, encode_inputs, expiry_header
from flowlog.streams.stored.positions import END_UNKNOWN, START_UNKNOWN, Backfill, TaskPosition
from flowlog.streams.stored.start_position import start_position
from flowlog.streams.topology.topology import Source, SubTopology, Topology


class TaskSplit:
    """The split of one sub-topology's tasks into those of a greater partition count.

    All that it writes must be committed with the positions that it returns.
    """

    def __init__(
        self,
        admin: Admin,
        transaction: AdminTransaction,
        topology: Topology,
        sub_topology: SubTopology,
        *,
        positions: Mapping[tuple[str, int], TaskPosition],
        counts: tuple[int, int],
        on_batch: Callable[[int], None],
    ) -> None:
        """`topology`: with the new placement. `counts`: of its tasks, before and after."""
        self._admin = admin
        self._transaction = transaction
        self._on_batch = on_batch
        self._topology = topology
        self._sub_topology = sub_topology
        self._positions = positions
        self._old_count, self._new_count = counts
        self._place = topology.partitioner_of(sub_topology)
        self._ids = wait_for_ids(admin, sub_topology.topics)
        own = [source.topic.name for source in sub_topology.sources if source.is_repartition]
        parts = [Partition(topic, number) for topic in own for number in range(self._new_count)]
        self._ranges = admin.offset_ranges(parts)

    def run(self) -> dict[Partition, TaskPosition]:
        """The new commits of its tasks, and of its new routers."""
        commits: dict[Partition, TaskPosition] = {}
        for source in self._sub_topology.sources:
            for number in range(self._old_count):
                if source.is_repartition:
                    self._carry(Partition(source.topic.name, number))
                if self._is_newly_routed(source) and (old := self._old(source, number)):
                    commits[Partition(source.node.topic.name, number)] = _of_router(source, old)
        for number in range(self._new_count):
            commits |= self._commits_of(number)
        return commits

    def _is_newly_routed(self, source: Source) -> bool:
        if source.route is None:
            return False
        return not any(source.route.name in position.sent for position in self._positions.values())

    def _old(self, source: Source, number: int) -> TaskPosition | None:
        topic = source.node.topic if self._is_newly_routed(source) else source.topic
        return self._positions.get((topic.name, number))

    def _carry(self, part: Partition) -> None:
        """Append the unprocessed records again, by key. Their writers' watermarks no longer hold."""
        old = self._positions.get((part.topic, part.number), TaskPosition())
        held = self._ranges[part]
        done = unpack_done(old.done.get(part.topic, ""), old.offset)
        is_sorted = part.topic in old.done or self._topology.is_merged_by_time(part.topic)
        unread = OffsetRange(max(old.offset, held.start), held.end)
        for messages in BoundedReader(self._admin, {part: unread}).batches():
            for message in (record for record in messages if record.key() is not None):
                value = message.value()
                if is_sorted:
                    writer = take_signature(message)
                    if message.offset() < done.get(writer, 0):
                        continue
                    value = (message.value() or b"") + signature(carried_writer(writer))
                row = message.key(), value, message.timestamp()[1], message.headers(), None
                self._transaction.write(
                    Partition(part.topic, self._place(message.key(), self._new_count)), row
                )
            self._on_batch(0)

    def _commits_of(self, number: int) -> dict[Partition, TaskPosition]:
        sub_topology = self._sub_topology
        parent = number % self._old_count
        olds = {
            source.topic.name: old
            for source in sub_topology.sources
            if (old := self._old(source, parent))
        }
        position = start_position(sub_topology, olds) or TaskPosition()
        names = {source.node.topic.name: source.topic.name for source in sub_topology.sources}
        loading = {names.get(topic, topic) for topic in position.loading}
        routed = [source for source in sub_topology.sources if source.route]
        loading |= {source.topic.name for source in routed if source.topic.name not in olds}
        position = replace(
            position,
            writers={},
            clocks={},
            calls={},
            done=dict.fromkeys(position.done, ""),
            is_idle=False,
            silent=(),
            stores=tuple(node.name for node in sub_topology.stores),
            loading=tuple(sorted(loading)),
            routed={source.topic.name: self._taken(source, number) for source in routed},
            backfills=() if number == parent else self._inherited(parent, olds),
        )
        inputs = {}
        for topic in sub_topology.topics:
            if (held := self._ranges.get(Partition(topic, number))) is not None:
                offset = held.end
            else:
                offset = olds[topic].offset if number == parent and topic in olds else 0
            inputs[topic] = self._ids[topic], offset
        for node in sub_topology.stores:
            changelog = Partition(self._topology.changelog_of(node), number)
            # A standby learns only from this which windows may have expired.
            headers = [expiry_header(max(0, position.time_of(node.name)))] if node.window else None
            self._transaction.write(
                changelog, (INPUTS_KEY, encode_inputs(inputs), 0, headers, None)
            )
        return {
            Partition(topic, number): replace(
                position,
                topic_id=topic_id,
                offset=offset,
                log_start=olds[topic].log_start
                if number == parent and topic in olds
                else START_UNKNOWN,
            )
            for topic, (topic_id, offset) in inputs.items()
        }

    def _taken(self, source: Source, number: int) -> dict[int, int]:
        """See `TaskPosition.routed`. One task answers for the keyless records of all partitions."""
        parents = [number % self._old_count]
        if not self._is_newly_routed(source):
            old = self._old(source, parents[0])
            return old.routed.get(source.topic.name, {}) if old else {}
        if number == self._place(b"", self._new_count):
            parents = list(range(self._old_count))
        return {parent: old.offset for parent in parents if (old := self._old(source, parent))}

    def _inherited(self, parent: int, olds: Mapping[str, TaskPosition]) -> tuple[Backfill, ...]:
        """The backfills that a new task takes over from its parent.

        An aggregate's new task first reads what its parent has left, so commands keep their order.
        """
        sources = {source.topic.name: source.node.owner for source in self._sub_topology.sources}
        return tuple(
            Backfill(
                topic,
                (owner.name,),
                olds[topic].offset if topic in olds else 0,
                END_UNKNOWN,
                parent,
            )
            for aggregate in self._topology.aggregate_topics()
            for topic in (aggregate.events, aggregate.outcomes, aggregate.commands)
            if (owner := sources.get(topic))
        )


def _of_router(source: Source, old: TaskPosition) -> TaskPosition:
    """A new router's position: it goes on in the input where the task with the state has stopped."""
    return TaskPosition(
        old.stream_time_ms,
        sent={source.topic.name: old.stream_time_ms},
        definition=old.definition,
        commit_number=old.commit_number,
        offset=old.offset,
        log_start=old.log_start,
        at_ms=old.at_ms,
        topic_id=old.topic_id,
    )
