"""Tells which records predate a key's erasure by `flowlog app forget`, and which stores must drop them.

Such records are called *old*. The answers come from the erasure log, for one version of the app.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Any, Final, NamedTuple

from flowlog.streams.operators.event_sourcing import command_records
from flowlog.streams.operators.steps.timers import source_message
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.nodes import Node, StoreNode
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.upkeep import key_lineage as lineage

from .erasures import Erasure, ErasureCut

log: Final = logging.getLogger("flowlog.streams.erasure")

_OTHER_KEYS: Final = (
    "%s is newer than an erasure that named its tables, and has other keys than those (%s), so it"
    " gets the erased key's records. If they are the same keys, run flowlog app forget for it"
)


class ErasedKey(NamedTuple):
    """A key's last erasure in one store.

    `by_time`: timestamps tell the old records, because their input offsets are not known there.
    """

    number: int
    by_time: bool


def key_in_sink(sink: DeclaredSink, request: Erasure) -> bytes | None:
    """The key whose old results a stream's sink must not write; None if the erasure spares the sink."""
    return _key_in_stream(sink.node, lineage.origins_of_sink(sink), request)


def key_in_topic(writers: Iterable[Node], request: Erasure) -> bytes | None:
    """The erased key in a topic with these steps' results or late records; None unless all have it."""
    keys = {
        request.tables.get(step.name)
        if step.has_store and (step.name in request.tables or step.name in request.spared)
        else _key_in_stream(step, lineage.origins_of(step), request)
        for step in writers
    }
    return keys.pop() if len(keys) == 1 else None


def _key_in_stream(step: Node | None, origins: set[str], request: Erasure) -> bytes | None:
    stores = list(lineage.stores_before(step, keeping_keys=True)) if step else []
    if stores and all(store.name in request.spared for store in stores):
        return None
    if shared := origins & request.origins.keys():
        return request.origins[min(shared)]
    return request.key if request.is_everywhere and not origins <= request.spared else None


class ErasedKeys:
    """The erased keys of each store, sink and output topic.

    This class does no I/O. A record's erasure epoch is the number of the last erasure before it, or 0.
    """

    def __init__(self, topology: Topology, topic_ids: Mapping[str, str]) -> None:
        self.requests: list[Erasure] = []
        """The erasures that have ended, and the one in progress."""
        self.cuts: list[ErasureCut] = []
        self.by_store = defaultdict[str, dict[bytes, ErasedKey]](dict)
        self.by_sink_topic = defaultdict[str, dict[bytes, ErasedKey]](dict)
        """For the topics that only a stream's sink reads."""
        self.by_output = defaultdict[str, dict[bytes, ErasedKey]](dict)
        """For the `outputs`."""
        self.by_key = defaultdict[bytes, list[Erasure]](list)
        self._topology = topology
        self._topic_ids = topic_ids
        self._inputs = set(topology.source_topics()) - {
            topic.name for topic in topology.internal_topics
        }
        self._commands = {
            aggregate.events: aggregate.commands for aggregate in topology.aggregate_topics()
        }
        self._warned: set[str] = set()

    @property
    def in_progress(self) -> Erasure | None:
        return self.requests[-1] if len(self.requests) > len(self.cuts) else None

    @property
    def current_erasure_epoch(self) -> int:
        return self.cuts[-1].number if self.cuts else 0

    def add(self, request: Erasure) -> None:
        """Begin the next erasure."""
        self.requests.append(request)
        keys = self.keys_of(request)
        for node in (store for store in self._stores if store.name in keys):
            by_time = not lineage.is_traceable(node, keys, self._rewritten)
            self.by_store[node.name][keys[node.name]] = ErasedKey(request.number, by_time)
        for sink in lineage.stream_sinks(self._topology):
            if sink.node and (key := key_in_sink(sink, request)) is not None:
                by_time = not lineage.is_traceable(sink.node, keys, self._rewritten)
                self.by_sink_topic[sink.topic.name][key] = ErasedKey(request.number, by_time)
        for topic, writers in self.outputs.items():
            if topic not in request.spared and (key := key_in_topic(writers, request)) is not None:
                # What a store emits is never old: the store has dropped the old records.
                by_time = not any(
                    lineage.is_traceable(step, keys, self._rewritten)
                    or any(earlier.has_store for earlier in lineage.steps_before(step))
                    for step in writers
                )
                self.by_output[topic][key] = ErasedKey(request.number, by_time)
        for key in {request.key, *request.tables.values(), *request.origins.values()}:
            self.by_key[key].append(request)

    def keys_of(self, request: Erasure) -> dict[str, bytes]:
        """By store, the key to erase. This version may have stores that the request does not know."""
        keys = {}
        for node, origins in self._stores.items():
            if node.name in request.tables:
                keys[node.name] = request.tables[node.name]
            elif node.name in request.spared or node.events:
                continue
            elif shared := origins & request.origins.keys():
                keys[node.name] = request.origins[min(shared)]
            elif origins <= request.spared:
                continue
            elif request.is_everywhere:
                keys[node.name] = request.key
            elif node.name not in self._warned:
                self._warned.add(node.name)
                log.warning(_OTHER_KEYS, node.name, ", ".join(sorted(origins)))
        return keys

    def erasure_epoch_of(self, message: Any) -> int:
        """The erasure epoch of a row's message. What a table or a timer emits is as new as its state."""
        if source_message(message) is None:
            return self.current_erasure_epoch
        topic = message.topic()
        # A dead letter's record may be from a repartition topic of another version.
        if topic.endswith("-repartition") and topic not in self._inputs:
            return getattr(message, "erasure_epoch", 0)
        if not self.cuts or not self._is_before(message, self.cuts[-1]):
            return self.current_erasure_epoch
        count = bisect_left(self.cuts, True, key=lambda cut: self._is_before(message, cut))
        return self.cuts[count - 1].number if count else 0

    def is_old(self, erased: ErasedKey, message: Any, time_ms: int) -> bool:
        """Whether a record of an erased key must stay out of the store."""
        if self.erasure_epoch_of(message) < erased.number:
            return True
        index = bisect_left(self.cuts, erased.number, key=lambda cut: cut.number)
        return erased.by_time and index < len(self.cuts) and time_ms <= self.cuts[index].at_ms

    def erasure_of_letter(
        self,
        step: Node | None,
        key: bytes | None,
        message: Any,
        row_keys: Iterable[tuple[str, bytes]] = (),
    ) -> int:
        """The number of the last erasure that covers a failed record, or 0.

        `key`: as the step got it. `row_keys`: see `StepInput`.
        """
        if step is not None and key is not None:
            key = key[: -step.window_bytes or None]
        known = [(key, lineage.origins_of(step) if step else set())]
        known += [(row_key, {origin}) for origin, row_key in row_keys]
        if message is not None:
            topic = message.topic()
            known.append((message.key(), self._origins_of_events.get(topic, {topic})))
        numbers = [0]
        for known_key, origins in known:
            for request in self.by_key.get(known_key or b"", ()):
                is_meant = any(request.origins.get(origin) == known_key for origin in origins)
                is_meant |= request.is_everywhere and request.spared.isdisjoint(origins)
                if is_meant and not (step and step.has_store and step.name in request.spared):
                    numbers.append(request.number)
        return max(numbers)

    def _is_before(self, message: Any, cut: ErasureCut) -> bool:
        topic = message.topic()
        partition = message.partition()
        offset = message.offset()
        if topic in self._commands:  # An event is as old as its command.
            headers = dict(message.headers() or ())
            topic = self._commands[topic]
            offset = int(headers.get(command_records.COMMAND_OFFSET) or -1)
            if offset < 0 and (place := headers.get(command_records.SENT_TO)):
                partition, offset = map(int, place.split()[:2])
        topic_id, ends = cut.ends.get(topic, ("", ()))
        if not ends or (topic_id and self._topic_ids.get(topic, "") not in ("", topic_id)):
            return bool(message.timestamp()[1] <= cut.at_ms)  # The topic is new, or a copy.
        return bool(partition < len(ends) and offset < ends[partition])

    @cached_property
    def outputs(self) -> dict[str, list[Node]]:
        """See `key_lineage.stream_outputs`."""
        return lineage.stream_outputs(self._topology)

    @cached_property
    def _stores(self) -> dict[StoreNode, set[str]]:
        """The stores that take records, with the origins of their keys."""
        stores = lineage.keyed_stores(self._topology)
        return {store: lineage.origins_of(store) for store in stores if not store.follows_tables}

    @cached_property
    def _origins_of_events(self) -> dict[str, set[str]]:
        """For each topic that a failed event may name, the origins of its aggregate's keys."""
        topology = self._topology
        origins = {}
        for name, aggregate in topology.aggregates().items():
            outboxes = (topic for topic, owner in topology.outboxes.items() if owner == name)
            for topic in aggregate.events.topic, aggregate.events.commands_topic, *outboxes:
                origins[topic] = {topic, *lineage.origins_of(aggregate)}
        return origins

    @cached_property
    def _rewritten(self) -> set[str]:
        return lineage.rewritten_topics(self._topology)
