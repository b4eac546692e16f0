"""Keeps in a dead letter what its step had been given, so that a replay can begin at that step.

A *dead letter* is a failed record that is kept in a topic. A *replay* gives it to its step again.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from flowlog.streams.operators.changing_rows.row_changes import row_json
from flowlog.streams.operators.event_sourcing.command_records import is_event, is_replayed
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.round_trip import with_round_trips
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.stand_ins import whole_value
from flowlog.streams.stored.dead_letters import LetterMessage, StepInput
from flowlog.streams.topology.analysis.calls import treats_replays_apart
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import (
    follows_aggregate,
    follows_changes,
    skips_old_events,
    steps_from,
)
from flowlog.streams.topology.operator_chain import Given
from flowlog.streams.topology.topology import SubTopology, Topology
from flowlog.streams.topology.upkeep.failed_rows import packed_topics, row_keys
from flowlog.streams.topology.upkeep.replay import gets_source_value

from .record_ids import RecordIds

VALUES_MAX_BYTES: Final = 500_000
"""A letter keeps a second value only if both have this size together: the topic must take it."""

HAS_EFFECTS: Final = (
    "the step had already given a result for this record, and must not get it twice"
)
NOT_A_RECORD: Final = (
    "a timer, a table's row, a command, or a record in a join by time cannot be given again"
)
CHANGING_ROW: Final = (
    "it is computed from other rows. To get it back, write the corrected row to its table; or correct"
    " the code, raise the app's version= and run flowlog app rebuild. Then drop this letter"
)
NOT_KEPT: Final = "the value that the step got was not kept"


class StepInputs:
    """The part of a task that describes the failed step's input for each dead letter."""

    def __init__(self, topology: Topology, sub_topology: SubTopology, partition: int) -> None:
        self._app = topology.app
        self._topology = topology
        self._needs_new: dict[Node, bool] = {}
        self._sub_topology = sub_topology
        self._partition = partition
        self._packed = packed_topics(sub_topology)
        self.ids: dict[Node, RecordIds] = {}
        """Of the steps that take an `fl.Ctx`; the pipeline fills it."""

    def readable_value(self, message: Any) -> bytes | None:
        """The message's value as JSON, if it is a packed row of a view."""
        if message is not None and (serde := self._packed.get(message.topic())):
            with suppress(Exception):  # It may have failed because it cannot be read.
                return row_json(serde, serde.decode(message.value()))
        return None

    def describe(self, step: Node | None, message: Any, given: Given | str) -> StepInput:
        """What a dead letter keeps of its step's input.

        `given`: the step's record, or why the letter cannot be replayed.
        """
        topic = self._sub_topology.entries[0].topic.name if message is None else message.topic()
        kept = StepInput(
            self._app, topic, self._partition, "" if step is None else step.replay_role
        )
        kept = replace(kept, era=getattr(message, "erasure_epoch", 0))
        if step is not None and step.public_name != step.name:
            kept = replace(kept, part=step.name)
        if type(message) is LetterMessage and (first := message.letter.input):
            topic = first.topic  # Its record may be from a topic of another version.
            kept = replace(
                kept,
                topic=topic,
                counted=first.counted,
                uncertain=first.uncertain,
                has_results=first.has_results,
                filled=first.filled,
            )
        if step is not None and follows_aggregate(step) and is_event(message):
            if skips_old_events(step):
                kept = replace(kept, outlives_reset=True)
            elif not is_replayed(message) and self._needs_new_event(step):
                kept = replace(kept, may_owe_commands=True)
        if isinstance(given, str):
            return replace(kept, obstacle=given)
        if step is not None and step.decodes_stream:  # No step has seen the record.
            return replace(kept, time_ms=given.time_ms)
        is_own_row = message is None and step and step.buffers and not step.record_function
        if step is not None and step.in_view and step.parents[0].is_by:
            is_own_row = False  # In the views' task, a record gets its new key without a topic.
        if step is not None and _has_changing_rows(step):
            keys = row_keys(step, given, message)
            return replace(kept, obstacle=CHANGING_ROW, key=given.key, row_keys=keys)
        if step is None or is_own_row or not step.takes_replays:
            return replace(kept, obstacle=NOT_A_RECORD)
        value: bytes | UnsetType | None = UNSET
        is_in_letter = message is not None and topic not in self._packed
        if not (is_in_letter and gets_source_value(self._sub_topology, topic, step)):
            try:
                value = _encoded(step, given)
            except Exception as error:
                return replace(kept, obstacle=f"{NOT_KEPT}: {str(error)[:200]}")
            own_bytes = len((value if message is None else message.value()) or b"")
            if len(value or b"") + own_bytes > VALUES_MAX_BYTES:
                return replace(kept, obstacle=f"{NOT_KEPT}: it is too large")
        key = given.key
        headers = given.headers
        if message is not None:
            if (ids := self.ids.get(step)) and ids.is_numbered:
                kept = replace(kept, id=ids.id_of(message, key, ids.latest_number))
            key = UNSET if key == message.key() else key
            headers = UNSET if headers == message.headers() else headers
        headers = headers if headers is UNSET else tuple(headers or ())
        return replace(kept, time_ms=given.time_ms, key=key, value=value, headers=headers)

    def _needs_new_event(self, step: Node) -> bool:
        """Whether it, or a step after it, may do less for a replayed event."""
        if step not in self._needs_new:
            later = steps_from(step)
            self._needs_new[step] = any(
                treats_replays_apart(self._topology, node) for node in later
            )
        return self._needs_new[step]


def _has_changing_rows(step: Node) -> bool:
    is_derived = step.in_view is not None and follows_changes(step)
    return step.takes_changes or (step.emits_changes and step.carries_rows) or is_derived


def kept_serde(step: Node) -> Serde[Any]:
    """The serde of `StepInput.value`. Raises TypeError if the step's input has no known type."""
    serde = step.parents[0].value_serde
    if serde is None:
        raise TypeError(f"the result of {step.parents[0].name} has no annotation")
    return with_round_trips(serde, "value", step.parents[0].name)


def _encoded(step: Node, given: Given) -> bytes | None:
    if given.raw is not None:
        return given.raw
    if given.value is None or given.value is Tombstone:
        if not step.reads_values and given.value is None:
            raise TypeError("the step does not read values")
        return None
    return kept_serde(step).encode(whole_value(given.value))
