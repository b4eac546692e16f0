"""For `flowlog app reset`: deletes the rows that an app's tables have written to their sinks.

A table's sink gets a delete for each row before the changelog goes. Afterwards nothing would tell which
rows the app no longer computes.

Output topics get no deletes, because other programs may take each of their records for an event.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import Final

from flowlog.client.offsets import Partition
from flowlog.streams.connectors.referenced import RESET_HEADER
from flowlog.streams.control.planning.corrections import row_layout
from flowlog.streams.control.resources.changelog_pair import ChangelogPair
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.partitioner import partition_of
from flowlog.streams.ports import Admin
from flowlog.streams.stored.resyncs import RowLayout, emitted_key
from flowlog.streams.topology.graph.names import changelog_topic, name_and_version
from flowlog.streams.topology.identity.definition import Definition, output_topics
from flowlog.streams.topology.topology import Topology

BATCH_ROWS: Final = 20_000


@dataclass(frozen=True, slots=True)
class ClearedSink:
    """A sink's topic, and the changelog whose rows are deleted from it."""

    name: str
    topic: str
    changelog: str
    layout: RowLayout

    @property
    def has_windows(self) -> bool:
        """Whether the table has windows, so that the target may have rows which have since expired."""
        return self.layout in ("grid", "sliding", "session")


def sinks_to_clear(
    inventory: Inventory, definitions: Sequence[Definition], topology: Topology | None
) -> Iterator[ClearedSink]:
    """The sinks of tables, whose rows a reset deletes.

    `definitions`: the app's log, oldest first. Where it lacks the outputs, the code has them.
    """
    app = inventory.app
    existing = inventory.partition_counts
    prefix = f"{name_and_version(app).name}-"
    named = {position.definition for position in inventory.positions.values()}
    used = [definition for definition in definitions if definition.id in named] or definitions
    before = Definition(
        {name: store for definition in used for name, store in definition.stores.items()}
    )
    now = {node.name: output_topics(node) for _, node in topology.tables()} if topology else {}
    for table, store in before.stores.items():
        changelog = changelog_topic(app, table)
        for topic in now.get(table, ()) if store.outputs is None else store.outputs:
            is_of_sink = topic.startswith(prefix) and topic.endswith("-sink")
            if is_of_sink and topic in existing and changelog in existing:
                name = topic.removeprefix(prefix).removesuffix("-sink")
                yield ClearedSink(name, topic, changelog, row_layout(table, before))


def clear_sink(admin: Admin, app: str, sink: ClearedSink, before_step: Callable[[], None]) -> None:
    """Write the deletes. It is safe to repeat, as long as no worker has run in between."""
    count = admin.partition_counts()[sink.topic]
    with closing(ChangelogPair(admin, sink.changelog, "", by_partition=True)) as rows:
        for part, end in admin.end_offsets(admin.partitions([sink.changelog])).items():
            before_step()
            rows.read({part: end})
        before_step()
        with admin.transaction(app) as transaction:
            for number, row in enumerate(rows.differences(), 1):
                if (key := emitted_key(row.key, sink.layout)) is not None:
                    part = Partition(sink.topic, partition_of(key, count))
                    transaction.write(part, (key, None, row.old_ms or 0, [RESET_HEADER], None))
                if number % BATCH_ROWS == 0:
                    before_step()
                    transaction.commit({})
            before_step()
            transaction.commit({})
