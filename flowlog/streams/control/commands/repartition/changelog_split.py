"""For `flowlog app repartition`: moves a changelog partition's rows to their keys' new partitions.

Each of them gets a copy of the rows that belong to the whole partition, and its part of a row that
has the data of several keys.

It holds one batch at a time. Records are copied in their order, deletes included, so each key ends with
its last value. The old partition gets a delete for each, which also cleans the local stores and standbys.

A *pack* is one stored row that holds the records of several keys.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

from flowlog.client.offsets import Partition
from flowlog.streams.control.resources.changelog_reading import row_batches
from flowlog.streams.operators.event_sourcing.decider import moved_snapshot
from flowlog.streams.partitioner import KeyPartitioner, partitions_by
from flowlog.streams.ports import OUT_KEY, OUT_TIMESTAMP, Admin, AdminTransaction, OutRow
from flowlog.streams.records import Headers
from flowlog.streams.state.layout import PARTITION, Packing
from flowlog.streams.stored.changelog import INPUTS_KEY, SPLIT_HEADER, encode_inputs
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.topology import Topology


def fitting_partitioners(
    node: StoreNode,
    messages: Collection[Any],
    candidates: Sequence[KeyPartitioner],
    partition_count: int,
) -> list[KeyPartitioner]:
    """The candidates that would have put all these rows of a changelog into their partition."""
    rows = {message.key() for message in messages if message.value() is not None}
    keys = [key for key in node.layout.owners_in_changelog(rows) if key is not PARTITION]
    for message in (
        record for record in messages if node.layout.others and record.value() is not None
    ):
        if packing := _packing_of(node, message.key()):
            keys += map(node.layout.partitioning_key, packing.owners(message.value()))
    own = {message.partition() for message in islice(messages, 1)}
    return [
        partitioner
        for partitioner in candidates
        if own.issuperset(partitions_by(partitioner, keys, partition_count))
    ]


def split_partition(
    admin: Admin,
    transaction: AdminTransaction,
    topology: Topology,
    node: StoreNode,
    *,
    part: Partition,
    children: range,
    on_batch: Callable[[int], None],
) -> None:
    """Write the moves into the transaction.

    `children`: the partitions that share its keys from now on; they stop at the new count.
    """
    offsets = admin.offset_ranges([part])[part]
    sub_topology = next(sub for sub, store in topology.stores() if store is node)
    place = topology.partitioner_of(sub_topology)
    count = children.stop
    mark: Headers = [(SPLIT_HEADER, b"")]
    transaction.write(part, (INPUTS_KEY, encode_inputs({}), 0, mark, None))
    for latest, read_count in row_batches(admin, part, offsets):
        moves: dict[int, list[OutRow]] = {number: [] for number in children[1:]}
        owners = node.layout.owners_in_changelog(latest)
        homes = partitions_by(place, [key or b"" for key in owners], count)
        for (row, message), key, home in zip(latest.items(), owners, homes, strict=True):
            if key is PARTITION and message.value() and (packing := _packing_of(node, row)):
                keys = list(packing.owners(message.value()))
                key_homes = partitions_by(
                    place, list(map(node.layout.partitioning_key, keys)), count
                )
                pack_homes = dict(zip(keys, key_homes, strict=True))
                for number, pack in _split_pack(packing, message, pack_homes, children):
                    transaction.write(Partition(part.topic, number), pack)
            elif key is PARTITION:
                # The old partition has just got its parts of the pack's earlier values.
                for number in children if _packing_of(node, row) else moves:
                    transaction.write(Partition(part.topic, number), _copy(row, message))
            elif home in moves:  # Otherwise the row stays, or an earlier split has moved it.
                moves[home].append(_copy(row, message))
        for number, rows in moves.items():
            if node.events:
                ids = Partition(topology.changelog_of(node.side_stores[0]), number)
                rows = list(_moved_snapshots(transaction, rows, part.number, ids))
            transaction.write(Partition(part.topic, number), *rows)
            transaction.write(
                part, *[(row[OUT_KEY], None, row[OUT_TIMESTAMP], mark, None) for row in rows]
            )
        on_batch(read_count)


def _packing_of(node: StoreNode, changelog_key: bytes) -> Packing | None:
    return node.layout.packing_of(node.layout.row_key_of_changelog(changelog_key))


def _split_pack(
    packing: Packing, message: Any, homes: Mapping[bytes, int], children: range
) -> Iterator[tuple[int, OutRow]]:
    """For each partition, the pack with its keys, or a delete."""
    for number in children:
        own = {key for key, home in homes.items() if home == number}
        value = packing.only(message.value(), own.__contains__)
        yield number, (message.key(), value, message.timestamp()[1], None, None)


def _copy(row: bytes, message: Any) -> OutRow:
    return row, message.value(), message.timestamp()[1], None, None


def _moved_snapshots(
    transaction: AdminTransaction, rows: Sequence[OutRow], old_partition: int, ids: Partition
) -> Iterator[OutRow]:
    for key, value, time_ms, _, _ in rows:
        if key is not None and value is not None:
            value, note = moved_snapshot(key, value, time_ms, old_partition)
            if note is not None:
                transaction.write(ids, (*note, time_ms, None, None))
        yield key, value, time_ms, None, None
