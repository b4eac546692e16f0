"""The step whose function takes `fl.State` or `fl.StateMap`, and may have timers."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from flowlog.errors import ConfigError
from flowlog.streams.column_functions import fields_read
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.functions.context import Ctx, State, StateMap, only_reads_record
from flowlog.streams.functions.signatures import Form, Function, Parameter
from flowlog.streams.operators.fold import Bind
from flowlog.streams.operators.late_warning import AFTER_EXPIRY, AFTER_TIMER, LateWarning
from flowlog.streams.operators.schedule import Schedule
from flowlog.streams.operators.state_guard import StateGuard
from flowlog.streams.operators.steps.expiring_step import ExpiringMaps, ExpiringStep
from flowlog.streams.operators.steps.parked_records import ParkedRecords
from flowlog.streams.operators.steps.state_maps import StateMaps
from flowlog.streams.operators.steps.stateful_step import StatefulStep
from flowlog.streams.operators.steps.timers import StreamTimers, Timers, WallClockTimers
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.copying import copy_value
from flowlog.streams.serdes.round_trip import with_round_trips
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.stand_ins import are_immutable
from flowlog.streams.state.entry import leading_key
from flowlog.streams.state.layout import RowKind, StoreLayout, row_per_key
from flowlog.streams.topology.graph import wiring

from .base import SORT_FIRST, Node, ScheduleNode, SideStoreNode, UserStateNode
from .calling import CallingNode
from .facts import CodeFacts, TimeFacts
from .sources import key_origins
from .step_context import StepContext, StepHeartbeat


@dataclass(eq=False, kw_only=True)
class StateMapNode(SideStoreNode, UserStateNode):
    """The store of an `fl.StateMap`, a step's map per record key. `state_serde` is that of its values."""

    entry_key_serde: Serde[Any]

    rename_advice = "the old name of the step and its parameter"

    @property
    def stored_serdes(self) -> Sequence[Serde[Any]]:
        return self.entry_key_serde, self.state_serde

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        yield wiring.MapKeys(self.entry_key_serde.name)

    def declare_rows(self) -> StoreLayout:
        return StoreLayout(RowKind("entry of a map", leading_key, self.ttl_expiry))

    def build(self, context: StepContext) -> StateMaps:
        store = context.stores[self.name]
        serde = self.running_serde(context)
        if self.ttl_ms is None:
            return StateMaps(store, serde)
        return ExpiringMaps(store, serde, ttl_ms=self.ttl_ms)


@dataclass(eq=False, kw_only=True)
class StatefulNode(CallingNode, UserStateNode):
    """A step whose function is called per record, and may read and change the state of its key.

    timers, wall_timers: by name, the functions that its timers call.
    wall_schedule: the store of its wall-clock timers.
    maps: the stores of its `fl.StateMap` parameters, by their names.
    """

    timers: dict[str, Function] = field(default_factory=dict)
    wall_timers: dict[str, Function] = field(default_factory=dict)
    wall_schedule: ScheduleNode | None = None
    maps: dict[str, StateMapNode] = field(default_factory=dict)

    kind = "map with state"
    needs_order = True
    order_remedy = SORT_FIRST

    has_user_keys = skips_deletes = True

    @property
    def is_table(self) -> bool:
        return self.function.state_type is not UNSET

    @property
    def side_stores(self) -> list[SideStoreNode]:
        return [*filter(None, (self.schedule, self.wall_schedule)), *self.maps.values()]

    @property
    def has_state_type(self) -> bool:
        return self.is_table

    @property
    def time(self) -> TimeFacts:
        has_timers = self.schedule is not None
        return super().time._replace(
            has_timers=has_timers,
            measures_gaps=has_timers or self.ttl_ms is not None,
            own_delay_ms=0 if has_timers else None,
            has_wall_timers=self.wall_schedule is not None,
            pending_store="" if self.schedule is None else self.schedule.name,
        )

    @property
    def code(self) -> CodeFacts:
        timers = {**self.timers, **self.wall_timers}
        others = {f"timer {name}": function for name, function in timers.items()}
        return super().code._replace(others=others)

    @property
    def functions(self) -> list[Function]:
        return [self.function, *self.timers.values(), *self.wall_timers.values()]

    @property
    def keeps_records_whole(self) -> bool:
        return all(function.form is not Form.GENERATOR for function in self.functions)

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        return key_origins(self)

    def declare_rows(self) -> StoreLayout:
        return row_per_key(self.ttl_expiry)

    def build(self, context: StepContext) -> StatefulStep:
        ctx = context.new_ctx(self.state_key_serde)
        state = State[Any]()
        maps = {
            name: context.operator_of(map_node, StateMaps) for name, map_node in self.maps.items()
        }
        guard = StateGuard(self.running_serde(context)) if self.needs_guard(context) else None
        check: Callable[[Any], object] | None = None
        if context.goes_on:
            check = self.running_serde(context).encode if guard is None else guard.check
        inject = partial(
            _with_injected,
            self,
            heartbeat=context.heartbeat,
            context=ctx,
            state=state,
            maps=maps,
            check=check,
            resource=context.resource,
        )
        call = inject(self.function)
        timers = None
        parked = None
        wall_timers = None
        if self.schedule is not None:
            timers = StreamTimers(
                self.name,
                context.operator_of(self.schedule, Schedule),
                self.timers,
                stream_time_ms=context.now_ms,
            )
            timers.on_late = LateWarning(self.name, context.partition, AFTER_TIMER)
            [parent] = self.parents
            serde = parent.value_serde and with_round_trips(
                parent.value_serde, "value", parent.name
            )
            store = context.stores[self.schedule.name]
            parked = ParkedRecords(store, timers.schedule.writes, serde, context.may_split_causes)
        if self.wall_schedule is not None:
            schedule = context.operator_of(self.wall_schedule, Schedule)
            wall_timers = WallClockTimers(self.name, schedule, self.wall_timers, context.wall_clock)
        if handlers := self.timers | self.wall_timers:
            ctx.timers = all_timers = Timers(filter(None, (timers, wall_timers)))
            call = all_timers.dispatcher(
                call, {name: inject(handler) for name, handler in handlers.items()}
            )
        bind = ctx.bind if self.function.takes_context or handlers else None
        return self._step_class(context)(
            self.name,
            context.stores[self.name],
            self.running_serde(context),
            call,
            state,
            bind=_bind_with_maps(ctx, maps) if maps else bind,
            guard=guard,
            may_repeat=self._may_repeat(),
            only_reads_values=guard is not None and self._only_reads_values(),
            on_failure=context.on_failure,
            timers=timers,
            parked=parked,
            wall_timers=wall_timers,
            cache_entries=context.cache_entries,
        )

    def _may_repeat(self) -> bool:
        """Whether a failure may be undone by calling the function again.

        A step may have side effects. So that is only for a state with the user's own serde, such as a
        model, and for a function that is given nothing else to change.
        """
        if self.side_stores or self.ttl_ms is not None or self.function.resources:
            return False
        for position, parameter in enumerate(self.function.parameters or ()):
            if parameter.type is Ctx and not only_reads_record(self.function.call, position):
                return False
        return self.state_serde.is_own

    def _only_reads_values(self) -> bool:
        serde = self.parents[0].value_serde
        return serde is not None and are_immutable(serde, fields_read(self.function.call))

    def _step_class(self, context: StepContext) -> Callable[..., StatefulStep]:
        if self.ttl_ms is None:
            return StatefulStep
        maps = [context.operator_of(map_node, ExpiringMaps) for map_node in self.maps.values()]

        def expiring(*arguments: Any, **options: Any) -> StatefulStep:
            step = ExpiringStep(
                *arguments, maps=maps, ttl_ms=self.ttl_ms, stream_time_ms=context.now_ms, **options
            )
            if self.is_table:
                step.on_late = LateWarning(self.name, context.partition, AFTER_EXPIRY)
            return step

        return expiring

    @property
    def takes_replays(self) -> bool:
        return not self.parents[0].carries_rows


def set_ttl(step: Node, ttl: Duration) -> None:
    """Let the state of a step expire. Raises ConfigError if it has none, or the `ttl` is 0."""
    if not isinstance(step, StatefulNode):
        raise ConfigError(
            f"{step.name} has no state, so it has no ttl=",
            hint="add a parameter such as state: fl.State[int]",
        )
    if (ttl_ms := to_ms(ttl)) == 0:
        raise ConfigError(
            f"{step.name}: with ttl=0 all state would expire at once", hint='as in ttl="7d"'
        )
    for node in step, *step.maps.values():
        node.ttl_ms = ttl_ms


def _bind_with_maps(context: Ctx, maps: Mapping[str, StateMaps]) -> Bind:
    def bind(message: Any, key: bytes, timestamp_ms: int) -> None:
        context.bind(message, key, timestamp_ms)
        for state_maps in maps.values():
            state_maps.begin(key, timestamp_ms)

    return bind


def _with_injected(
    node: StatefulNode,
    function: Function,
    *,
    heartbeat: StepHeartbeat,
    context: Ctx,
    state: State[Any],
    maps: Mapping[str, StateMaps],
    check: Callable[[Any], object] | None,
    resource: Callable[[Parameter], Any],
) -> Callable[..., Sequence[Any]]:
    """Wrap a function to inject its context and state, and to return a list of results.

    `check`: raises for a state that cannot be stored.
    """
    injected = [
        StateMap(maps[parameter.name], node.maps[parameter.name].entry_key_serde)
        if parameter.origin is StateMap
        else resource(parameter)
        if parameter.is_resource
        else {Ctx: context, State: state}[parameter.origin]
        for parameter in function.parameters or ()
        if parameter.is_injected
    ]
    user_function = function.call
    is_generator = function.form is Form.GENERATOR
    # Results are emitted after the batch. If one refers to the state, the next record changes it.
    kept = (node.state_serde, *(map_node.state_serde for map_node in node.maps.values()))
    needs_copy = not all(serde.is_immutable for serde in kept) and not (
        node.value_serde and node.value_serde.is_immutable
    )

    def call(*values: Any) -> Sequence[Any]:
        if heartbeat.is_due:
            heartbeat.beat()
        try:
            given = user_function(*values, *injected)
            if is_generator:
                given = heartbeat.before_each(given)
                results: Sequence[Any] = list(map(copy_value, given) if needs_copy else given)
            else:
                results = (copy_value(given) if needs_copy else given,)
            if check is not None and state.value is not None:
                check(state.value)
            if maps:  # All are encoded first, because that may fail.
                for state_maps, changes in [
                    (state_maps, state_maps.changes()) for state_maps in maps.values()
                ]:
                    state_maps.apply(changes)
            return results
        except Exception:
            context.take_back()
            raise

    return call
