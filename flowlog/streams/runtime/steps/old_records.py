"""After `flowlog app forget`, keeps a key's earlier records out of a task's stores, sinks and outputs.

A record's erasure epoch is the number of the last erasure before it.

In a repartition topic, a record's offset does not tell its erasure epoch. So the writer adds the header
`ERASURE_EPOCH_HEADER` where the erasure epoch may matter, and the reader takes it off. A record without
the header has erasure
epoch 0.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Sequence
from functools import cached_property
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.streams.operators.rows import ROW_KEY, ROW_MESSAGE, ROW_TIMESTAMP
from flowlog.streams.operators.steps.timers import source_message
from flowlog.streams.ports import (
    OUT_HEADERS,
    OUT_KEY,
    OUT_MESSAGE,
    OUT_TIMESTAMP,
    OUT_VALUE,
    OutRow,
)
from flowlog.streams.runtime.results.outputs import SentBy
from flowlog.streams.serdes.serde import Converted, Serde
from flowlog.streams.stored.erased_keys import ErasedKeys
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import SubTopology, Topology
from flowlog.streams.topology.upkeep.key_lineage import rekeyed_for_outputs, stream_sinks

log: Final = logging.getLogger("flowlog.streams.erasure")

ERASURE_EPOCH_HEADER: Final = "flowlog.era"
_NOT_CALLED: Final = "no calls are made for %d events of erased keys in %s"


class EpochMessage:
    """A message of a repartition topic, without the header that has its erasure epoch."""

    __slots__ = ("_message", "erasure_epoch")

    def __init__(self, message: Any, erasure_epoch: int) -> None:
        self._message = message
        self.erasure_epoch = erasure_epoch

    def headers(self) -> Any:
        return self._message.headers()[:-1] or None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._message, name)


def take_erasure_epochs(messages: Sequence[Any]) -> Sequence[Any]:
    """The messages of a repartition topic as the steps get them."""
    tagged = {
        index: EpochMessage(message, int(headers[-1][1]))
        for index, message in enumerate(messages)
        if (headers := message.headers()) and headers[-1][0] == ERASURE_EPOCH_HEADER
    }
    # Native code takes a list to have only native messages.
    return (
        tuple(tagged.get(index, message) for index, message in enumerate(messages))
        if tagged
        else messages
    )


class OldRecords:
    """A filter for the old records of erased keys in one task.

    It looks at no record unless the app has had an erasure.
    """

    def __init__(self, erased: ErasedKeys, topology: Topology, sub_topology: SubTopology) -> None:
        self.deleting: set[bytes] = set()
        """The keys whose rows the next commit deletes. Their deletes must not make new state."""
        self._erased = erased
        self._topology = topology
        self._commands = {aggregate.commands for aggregate in topology.aggregate_topics()}
        self._writers = {topic.name: node for node, topic in sub_topology.destinations.items()}
        self._input = sub_topology.sources[0].topic.name
        self.aggregate = topology.outboxes.get(self._input, "")
        """The name of the aggregate whose outbox the task reads; "" if it reads none."""

    def without_old_events(self, messages: Sequence[Any]) -> Sequence[Any]:
        """The messages of an outbox, except the events that the aggregate has erased since."""
        if not (keys := self._erased.by_store.get(self.aggregate)):
            return messages
        erasure_epoch_of = self._erased.erasure_epoch_of
        kept = tuple(
            message
            for message in messages
            if (erased := keys.get(message.key())) is None
            or erasure_epoch_of(message) >= erased.number
        )
        if len(kept) < len(messages):
            log.warning(_NOT_CALLED, len(messages) - len(kept), self._input, extra=RARELY)
        return kept

    def without_old(self, node: Node, rows: list[Any], side: int) -> list[Any]:
        """Return the rows that a step may take, leaving out the old records of erased keys."""
        if not (keys := self._erased.by_store.get(node.name)) or not node.has_store:
            return rows
        if (facts := node.rows) and side not in facts.record_sides:
            return rows  # They are a table's, which says when they go.
        if size := node.window_bytes:
            return [
                row for row in rows if not self._is_old(node, (row[ROW_KEY] or b"")[:-size], row)
            ]
        return [
            row
            for row in rows
            if row[ROW_KEY] not in keys or not self._is_old(node, row[ROW_KEY], row)
        ]

    def erased_keys(self, node: Node) -> Collection[bytes]:
        """The keys of which a step may not take every record."""
        return self._erased.by_store.get(node.name) or ()

    def _is_old(self, node: Node, key: bytes, row: Any) -> bool:
        erased = self._erased.by_store[node.name].get(key)
        time_ms = row[ROW_TIMESTAMP]
        message = row[ROW_MESSAGE]
        if node.events and message.topic() not in self._commands:
            return False  # Its events and outcomes name their erasure epoch.
        return erased is not None and (
            key in self.deleting or self._erased.is_old(erased, message, time_ms)
        )

    def is_old_failure(self, step: Node | None, key: bytes | None, message: Any) -> bool:
        """Whether a record that has failed belongs to an erased key, and must leave no dead letter."""
        erased = self._erased
        return bool(erased.requests) and erased.erasure_epoch_of(
            message
        ) < erased.erasure_of_letter(step, key, message)

    def before_send(self, topic: str, rows: list[OutRow]) -> None:
        """Drop the old results for a sink or an output, or add erasure epochs for a repartition topic."""
        if self._erased.requests and topic in self._erased.outputs:
            is_old_result = self._old_result_test(topic)
            rows[:] = [row for row in rows if row[OUT_VALUE] is None or not is_old_result(row)]
        if keys := self._erased.by_sink_topic.get(topic):
            end = self._key_ends[topic]
            is_old = self._erased.is_old
            rows[:] = [
                row
                for row in rows
                if (erased := keys.get((row[OUT_KEY] or b"")[:end])) is None
                or row[OUT_VALUE] is None
                or not is_old(erased, row[OUT_MESSAGE], row[OUT_TIMESTAMP])
            ]
        if topic in self._commands and (request := self._erased.in_progress):
            # A call that ends now was made for an old record. Its command would bring the key back.
            erased_key = request.tables.get(self._aggregates[topic])
            rows[:] = [
                row
                for row in rows
                if row[OUT_KEY] != erased_key or type(row[OUT_MESSAGE]) is not SentBy
            ]
        if topic in self._commands and self.aggregate:
            # So would that of a call for any event from before the erasure, however late it ends.
            keys = self._erased.by_store.get(self._aggregates[topic], {})
            erasure_epoch_of = self._erased.erasure_epoch_of
            rows[:] = [
                row
                for row in rows
                if (erased := keys.get(row[OUT_KEY] or b"")) is None
                or erasure_epoch_of(row[OUT_MESSAGE].message) >= erased.number
            ]
        self._add_erasure_epochs(topic, rows)

    def _old_result_test(self, topic: str) -> Callable[[OutRow], bool]:
        """A result is old by its own key, or by that of the record that it comes from.

        In a topic that the app reads again only its own key counts, so that tables with other keys get it.
        """
        erased = self._erased
        keys = erased.by_output.get(topic, {})
        writers = erased.outputs[topic]
        key_end = (-writers[0].window_bytes or None) if writers else None
        serde = self._key_serdes[topic]
        to_plain = serde.to_plain if keys and isinstance(serde, Converted) else None
        is_read_again = topic in self._read_topics

        def is_old_result(row: OutRow) -> bool:
            key = row[OUT_KEY]
            if key and to_plain:
                key = to_plain(key)
            cause = row[OUT_MESSAGE]
            if type(cause) is SentBy:
                cause = cause.message
            elif key and (known := keys.get(key[:key_end])):
                return erased.is_old(known, cause, row[OUT_TIMESTAMP])
            message = None if is_read_again else source_message(cause)
            return (
                message is not None
                and message.key() in erased.by_key
                and self.is_old_failure(None, None, message)
            )

        return is_old_result

    @cached_property
    def _key_serdes(self) -> dict[str, Serde[Any]]:
        return {topic.name: topic.key_serde_or_text for topic in self._topology.external_topics}

    @cached_property
    def _read_topics(self) -> set[str]:
        return set(self._topology.source_topics())

    @cached_property
    def _aggregates(self) -> dict[str, str]:
        """By the topic of its commands, each aggregate's name."""
        names = {node.events.topic: node.name for _, node in self._topology.stores() if node.events}
        return {
            topics.commands: names[topics.events] for topics in self._topology.aggregate_topics()
        }

    @cached_property
    def _key_ends(self) -> dict[str, int | None]:
        return {
            sink.topic.name: -sink.window_bytes or None for sink in stream_sinks(self._topology)
        }

    @cached_property
    def _rekeyed(self) -> set[str]:
        return rekeyed_for_outputs(self._topology)

    def _add_erasure_epochs(self, topic: str, rows: list[OutRow]) -> None:
        if not self._erased.cuts or (writer := self._writers.get(topic)) is None:
            return
        # Behind one more change of keys, any record may turn out to belong to an erased key.
        reader = self._topology.sub_topology_of(topic)
        later = reader.writes
        takes_all = (
            writer.window_bytes
            or reader.exchanges
            or writer.is_outbox
            or writer.name in self._rekeyed
            or any(not written.node.carries_rows for written in later)
        )
        keys = self._erased.by_key
        erasure_epoch_of = self._erased.erasure_epoch_of
        for index, row in enumerate(rows):
            if (takes_all or row[OUT_KEY] in keys) and (
                erasure_epoch := erasure_epoch_of(row[OUT_MESSAGE])
            ):
                rows[index] = (
                    *row[:OUT_HEADERS],
                    [*(row[OUT_HEADERS] or ()), (ERASURE_EPOCH_HEADER, b"%d" % erasure_epoch)],
                    row[OUT_MESSAGE],
                )
