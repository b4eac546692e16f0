"""The graph nodes of event sourcing with `app.aggregate`, which turns commands into events."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from flowlog.schema.model import DataField, DataType
from flowlog.streams.errors import TopologyError
from flowlog.streams.operators.event_sourcing.decider import SNAPSHOTS, Decider, Outlet
from flowlog.streams.operators.event_sourcing.model import Model
from flowlog.streams.operators.steps.state_maps import StateMaps
from flowlog.streams.partitioner import partition_of
from flowlog.streams.records import Headers
from flowlog.streams.serdes.serde import BYTES, Serde
from flowlog.streams.state.entry import leading_key
from flowlog.streams.state.layout import Expiry, RowKind, StoreLayout, row_per_key
from flowlog.streams.topology.graph import wiring
from flowlog.streams.topology.graph.topics import Topic

from .base import SideStoreNode, UserStateNode
from .facts import CodeFacts, EventFacts, TimeFacts
from .stateless import FilterNode
from .step_context import StepContext

_ROW: Final = re.compile(rb'\{"version":(\d+),"state":(.*)\}', re.DOTALL)


@dataclass(eq=False, kw_only=True)
class CommandIdsNode(SideStoreNode):
    """The store that deduplicates commands: it keeps the outcome of each that had an id."""

    def declare_rows(self) -> StoreLayout:
        """An old outcome goes only with its key's next command."""
        return StoreLayout(RowKind("note of an aggregate", leading_key, Expiry.NEVER))

    def build(self, context: StepContext) -> StateMaps:
        return StateMaps(context.stores[self.name], BYTES)


@dataclass(eq=False, kw_only=True)
class DeciderNode(UserStateNode):
    """The step of an event-sourced aggregate: it handles commands and emits events.

    `state_serde` is that of the user's state.
    Its one parent reads the events topic. The sources of commands and outcomes have it as their
    child too, but no later step gets their records.

    emitted: the classes that its commands say they return, with a command for each.
    """

    model: Model
    ids: CommandIdsNode
    skips_failures: bool
    emitted: dict[type, str] = field(default_factory=dict)

    kind = "aggregate"
    emits_results = True
    changes_values = False
    time = TimeFacts()
    keyless_advice = "a command needs the key of its aggregate"

    @property
    def side_stores(self) -> list[SideStoreNode]:
        return [self.ids]

    @property
    def events(self) -> EventFacts:
        model = self.model
        topics = self.model.topics
        return EventFacts(
            topics.events, topics.commands, model.secrets_topic, model.events.data_type
        )

    @property
    def code(self) -> CodeFacts:
        model = self.model
        upcasts = self.model.events.upcasts
        others = {
            "its init=": model.init,
            **_by_class("the handler of", model.appliers),
            **_by_class("the upcast of", upcasts),
        }
        commands = _by_class("the handler of", model.deciders)
        return CodeFacts(others=others, types=[*model.appliers, *upcasts], commands=commands)

    @property
    def result_serde(self) -> Serde[Any]:
        """A version and a state."""
        decode_state = self.state_serde.decode

        def decode(row: bytes) -> tuple[int, Any]:
            match = _ROW.fullmatch(row)
            assert match is not None, "see `result_of`"
            return int(match[1]), decode_state(match[2])

        def row_type() -> DataType:
            state = DataField("state", self.state_serde.data_type())
            return DataType("record", fields=(DataField("version", DataType("int")), state))

        name = f"rows of {self.name}"
        return replace(self.state_serde, name=name, type=Any, decode=decode, schema_type=row_type)

    def result_of(self, state: bytes) -> bytes:
        snapshot = SNAPSHOTS.decode(state)
        return b'{"version":%d,"state":%s}' % (snapshot.version, self.plain_json(snapshot.state))

    def version_of(self, row: bytes) -> int:
        """The version in a result of `result_of`."""
        return int(row[row.index(b":") + 1 : row.index(b",")])

    def first_state(self) -> Any:
        return self.model.init()

    def user_serde(self, app: str, list_paths: Collection[str] = ()) -> Serde[Any]:
        """The serde of the state in a snapshot or an outcome."""
        return super().stored_serde(app, list_paths)

    def stored_serde(self, app: str, list_paths: Collection[str] = ()) -> Serde[Any]:
        """Reads the state in a snapshot; for the check of its type."""
        inner = self.user_serde(app, list_paths)
        return replace(inner, decode=lambda stored: inner.decode(SNAPSHOTS.decode(stored).state))

    def check(self) -> None:
        super().check()
        for kind, command in self.emitted.items():
            if kind not in self.model.events:
                raise TopologyError(
                    f"{command} returns {kind.__name__}, which no function of {self.name} applies",
                    code="TYPE_MISMATCH",
                    hint=f"add one under @{self.name}.event",
                )

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        yield wiring.Events()
        if self.model.secrets_topic:
            yield wiring.Erasable()

    def declare_rows(self) -> StoreLayout:
        return row_per_key(Expiry.NEVER)

    def build(self, context: StepContext) -> Decider:
        raw = {
            name: Topic[Any, Any](name, key_serde=BYTES, value_serde=BYTES)
            for name in self.model.topics
        }
        for name in self.model.topics.events, self.model.topics.outcomes:
            # The producer may know of new partitions, but the state has the worker's count.
            raw[name].partitioner = lambda key, _, count: partition_of(key, count)
        if secrets := self.model.secrets_topic:
            raw[secrets] = Topic(
                secrets, key_serde=BYTES, value_serde=BYTES, partitioner=lambda *_: 0
            )

        def send(
            topic: str, key: bytes, value: bytes, at_ms: int, headers: Headers | None, message: Any
        ) -> None:
            context.send(raw[topic], key, value, at_ms, headers, message)

        def is_own_key(key: bytes) -> bool:
            return context.partition_of(self.model.topics.events, key) == context.partition

        def has_moved(key: bytes) -> bool:
            events = self.model.topics.events
            return (
                context.is_repartitioned and context.partition_of(events, key) > context.partition
            )

        return Decider(
            self.model,
            context.stores[self.name],
            context.heartbeat.before_serde(self.user_serde(context.app, context.list_paths)),
            context.operator_of(self.ids, StateMaps),
            Outlet(
                send,
                is_own_key,
                context.wall_clock,
                context.on_failure,
                context.partition,
                has_moved,
                context.has_event_ids,
            ),
            key_serde=self.state_key_serde,
            skips_failures=self.skips_failures,
            cache_entries=context.cache_entries,
            keyring=context.keyring(self.name, secrets) if secrets else None,
        )


@dataclass(eq=False, kw_only=True)
class EventFilterNode(FilterNode):
    """The step of `Aggregate.events_of`: it emits only the events of some classes."""

    classes: tuple[type, ...]

    @property
    def code(self) -> CodeFacts:
        return CodeFacts(chosen=[kind.__name__ for kind in self.classes])

    def check(self) -> None:
        super().check()
        [aggregate] = self.parents
        assert isinstance(aggregate, DeciderNode), aggregate.name
        events = aggregate.model.events
        for kind in self.classes:
            if kind not in events:
                raise TopologyError(
                    f"no event of {aggregate.name} has the class {kind.__name__}",
                    code="TYPE_MISMATCH",
                    hint="name the class that its upcast returns"
                    if kind in events.upcasts
                    else f"name a class that a function under @{aggregate.name}.event takes",
                )


def _by_class(role: str, functions: Mapping[type, object]) -> dict[str, object]:
    return {f"{role} {kind.__name__}": function for kind, function in functions.items()}
