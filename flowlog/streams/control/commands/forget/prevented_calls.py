"""For the report of `flowlog app forget`: the calls that are never made, because their events are erased first."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from flowlog.base.text_values import plural
from flowlog.client.offsets import Partition
from flowlog.streams.control.checks.open_calls import unread_events, waiting_records
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.partitioner import partition_of
from flowlog.streams.ports import Admin
from flowlog.streams.stored.erasures import Erasure
from flowlog.streams.topology.graph.walks import steps_from
from flowlog.streams.topology.topology import Topology

from .forget_plan import ForgetStep


def list_prevented_calls(
    admin: Admin, topology: Topology, request: Erasure, inventory: Inventory
) -> Iterator[ForgetStep]:
    """A line for each async step that has yet to get, or to finish, events of the key."""
    for outbox, aggregate in topology.outboxes.items():
        if outbox in topology.unused_outboxes or outbox not in inventory.partition_counts:
            continue
        task = topology.sub_topology_of(outbox)
        erased = [node for node in task.stores if node.name in request.tables]
        # A store that loses the key takes none of its old events, so the steps behind it get none either.
        skipping = steps_from(*(node.served_step for node in erased))
        if (key := request.tables.get(aggregate)) is not None:
            skipping = {stage.node for stage in task.stages}
        elif erased:
            key = request.tables[erased[0].name]
        else:
            continue
        part = Partition(outbox, partition_of(key, inventory.partition_counts[outbox]))
        position = inventory.positions.get((outbox, part.number))
        unread = unread_events(admin, part, position.offset if position else 0)
        unread_count = sum(message.key() == key for message in unread)
        waiting = Counter[str]()
        if position and position.calls:
            for prefix, records in waiting_records(admin, topology.app).items():
                waiting[prefix.decode().partition("/")[0]] += sum(
                    record.values is not None and record.message.key() == key
                    for record in records.values()
                    if record.message
                )
        waiting_count = 0
        for step in (stage.node for stage in task.stages):
            waiting_count += waiting[step.name]
            if step.concurrency and step in skipping and (count := unread_count + waiting_count):
                events = plural(count, "event")
                detail = f"it has not finished {events} of the key; these calls are not made, or are cancelled"
                yield ForgetStep("skip", "calls", step.name, detail)
