"""The event sourcing API, `app.aggregate`: commands produce events, which build each key's state."""

from __future__ import annotations

import inspect
import typing
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Concatenate, Final, overload

from flowlog.errors import ConfigError
from flowlog.schema.type_hints import Unresolved, require_resolved
from flowlog.streams.connection.attached import find_connection
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.errors import RUN_CELLS_AGAIN, TopologyError
from flowlog.streams.functions.signatures import Form, Function, caller_locals, read_function
from flowlog.streams.on_error import STOP
from flowlog.streams.operators.event_sourcing.command_records import (
    AggregateTopics,
    command_headers,
)
from flowlog.streams.operators.event_sourcing.metadata import metadata_in
from flowlog.streams.operators.event_sourcing.model import HandlerCtx, Model
from flowlog.streams.operators.fold import Fold
from flowlog.streams.queries.local import QueryService
from flowlog.streams.queries.reading import WAIT, WriteWait, in_thread, listed_keys
from flowlog.streams.queries.texts import Time
from flowlog.streams.queries.write_tokens import After
from flowlog.streams.records import UNSET, Headers
from flowlog.streams.serdes.resolve import key_serde_for
from flowlog.streams.serdes.round_trip import with_round_trips
from flowlog.streams.serdes.serde import BYTES
from flowlog.streams.serdes.tagged import Tagged
from flowlog.streams.serdes.typed_json import json_serde
from flowlog.streams.topology.graph.function_checks import (
    check_arguments,
    check_returns,
    fits,
    shown,
)
from flowlog.streams.topology.graph.names import checked_name, step_name
from flowlog.streams.topology.graph.nodes import (
    CommandIdsNode,
    DeciderNode,
    EventFilterNode,
    KeyedFoldNode,
    Node,
    SourceNode,
    StoreNode,
)
from flowlog.streams.topology.graph.nodes.facts import CodeFacts
from flowlog.streams.topology.graph.nodes.step_context import StepContext
from flowlog.streams.topology.graph.topics import Topic as DeclaredTopic

from .checked_results import Fitting
from .decorators import first_state
from .indexes import Indexable
from .stream import Stream, Topic
from .table import Table

if TYPE_CHECKING:
    from flowlog.streams.connection.commands import Commands, Outcome
    from flowlog.streams.queries.event_history import HistoryEntry

    from .app_core import AppCore


EVENTS_CONFIG: Final = {
    "cleanup.policy": "delete",
    "retention.ms": "-1",
    "retention.bytes": "-1",
    "message.timestamp.type": "CreateTime",
}
TIMEOUT: Final = "30s"
ENTRIES_AT_A_TIME: Final = 100
DAY_MS: Final = 86_400_000
SECRETS_CONFIG: Final = {
    "cleanup.policy": "compact",
    "segment.ms": str(DAY_MS),
    "max.compaction.lag.ms": str(DAY_MS),
}
KEPT_MIN_MS: Final = 7 * DAY_MS
"""Commands and outcomes are kept at least this long, for workers that are down."""


class Aggregate[K, S, C = Any, E = Any](Indexable[K, S, S]):
    """A state per key that only events change. Make one with `app.aggregate`.

    To have a type checker check its commands and events too, annotate the variable:
    `fl.Aggregate[str, Account, Deposit | Withdraw, Deposited | Withdrawn]`.

    Attributes:
        events: the stream of its events, for projections and process managers.
        commands: the topic of its commands, to `send` one without waiting for the outcome. Steps
            use `ctx.execute` instead.
    """

    def __init__(
        self,
        app: AppCore,
        name: str,
        *,
        state: type[S],
        key: Any,
        init: Callable[[], S] | None,
        remember: Duration,
        partitions: int | None,
        erasable: bool = False,
        config: Mapping[str, str] | None = None,
    ) -> None:
        events_config = {**EVENTS_CONFIG, **(config or {})}
        for setting, needed in EVENTS_CONFIG.items():
            if str(events_config[setting]) != needed:
                raise ConfigError(
                    f"the events of aggregate {name} need {setting}={needed}",
                    hint="to limit their disk space, use remote.storage.enable and local.retention.ms",
                )
        if app.processing != "exactly_once":
            raise ConfigError(
                f"aggregate {name} would decide commands twice after a crash",
                hint='leave out processing="at_least_once"',
            )
        self._app = app
        self.name = checked_name(name, "aggregate")
        topics = AggregateTopics(*(f"{app.name}-{name}-{role}" for role in AggregateTopics._fields))
        secrets_topic = f"{app.name}-{name}-secrets" if erasable else ""
        if taken := sorted(app._topics.keys() & {*topics, secrets_topic}):
            raise ConfigError(
                f"topic {taken[0]!r} is declared twice",
                hint=f"{name} declares it. {RUN_CELLS_AGAIN}",
            )
        model = Model(
            name,
            topics,
            first_state(name, state, init),
            commands=Tagged("command", name),
            events=Tagged("event", name),
            deciders={},
            appliers={},
            remember_ms=to_ms(remember),
            secrets_topic=secrets_topic,
        )
        key_serde = key_serde_for(key)
        self._node = DeciderNode(
            name=name,
            key_serde=key_serde,
            value_serde=model.events.serde(),
            on_error=STOP,  # An event that is skipped would leave a wrong state for ever.
            state_key_serde=key_serde,
            state_serde=json_serde(state),
            model=model,
            ids=CommandIdsNode(name=f"{name}-ids"),
            skips_failures=app.on_error != STOP,
        )
        self.events: Stream[K, E] = Stream(app, self._node)
        self.commands: Topic[K, C] = self._add_topics(partitions, events_config)
        self._commands_of_steps = DeclaredTopic[K, Any](
            topics.commands, key_serde=key_serde, value_serde=self.commands.value_serde
        )

    def __repr__(self) -> str:
        return f"<aggregate {self.name}>"

    @property
    def states(self) -> Table[K, S]:
        """The table of its current states, for steps and sinks. In a view, write the aggregate's name.

        A key has a row from its first event on. An app that has run fills the table from the events.
        """
        return Table(self._app, states_of(self._node))

    # mypy would infer a common base class, and no union, from `*classes: type[T]`.
    @overload
    def events_of[T](self, first: type[T], /) -> Stream[K, T]: ...
    @overload
    def events_of[T, U](self, first: type[T], second: type[U], /) -> Stream[K, T | U]: ...
    @overload
    def events_of[T, U, V](
        self, first: type[T], second: type[U], third: type[V], /
    ) -> Stream[K, T | U | V]: ...
    @overload
    def events_of(
        self, first: type, second: type, third: type, fourth: type, /, *more: type
    ) -> Stream[K, Any]: ...
    def events_of(self, *classes: type) -> Stream[K, Any]:
        """The stream of only those events that have exactly one of these classes, after upcasts.

        For example:

            deposit_counts = accounts.events_of(Deposited).count(name="deposit_counts")
        """
        if not classes or not all(isinstance(kind, type) for kind in classes):
            raise ConfigError(
                f"{self.name}.events_of takes one or more classes of events",
                hint="list them with commas, as in events_of(Deposited, Withdrawn)",
            )
        return Stream(self._app, _filter_of(self._node, classes))

    def _as_node(self) -> DeciderNode:
        return self._node

    def _add_topics(
        self, partitions: int | None, events_config: Mapping[str, str]
    ) -> Topic[K, Any]:
        """Declare the aggregate's topics. Return that of its commands."""
        app = self._app
        node = self._node
        model = self._node.model
        kept_ms = max(KEPT_MIN_MS, model.remember_ms)
        commands = {
            "retention.ms": str(kept_ms),
            "segment.ms": str(DAY_MS),
            "message.timestamp.type": "LogAppendTime",
        }
        # A command stays until its whole segment has expired. Without its outcome, a reset would
        # decide a rejected one again.
        configs = commands, events_config, {"retention.ms": str(kept_ms + 2 * DAY_MS)}
        serdes = (
            with_round_trips(model.commands.serde(), "value", self.name),
            BYTES if model.secrets_topic else model.events.serde(),
            BYTES,
        )
        if name := model.secrets_topic:
            app._topics[name] = Topic(
                app, name, key_serde=BYTES, value_serde=BYTES, partitions=1, config=SECRETS_CONFIG
            )
        for name, config, serde in zip(model.topics, configs, serdes, strict=True):
            options: Any = {"key_serde": node.key_serde, "partitions": partitions, "config": config}
            app._topics[name] = Topic(app, name, value_serde=serde, **options)
            source = app._roots[name] = SourceNode(
                name=name,
                key_serde=node.key_serde,
                value_serde=BYTES,
                topic=DeclaredTopic(name, value_serde=BYTES, **options),
                owner=node,
            )
            source.children.append(node)
        node.parents.append(app._roots[model.topics.events])
        app._changed()
        return app.topics[model.topics.commands]

    # Declaring

    def command[**P, R](
        self, function: Fitting[P, R, Concatenate[S, Any, ...], E | Iterable[E] | None]
    ) -> Callable[P, R]:
        """Decorate `(state, command) -> events`; the annotation of `command` chooses it.

        It returns one event, a list of them or None, or yields them. It refuses by raising
        `fl.Reject`. What it does to the state that it gets has no effect.
        A third parameter `ctx: fl.Ctx` has the command's `key`, `timestamp` and `metadata`.
        """
        read, kinds = self._read(function, "command", (Form.PLAIN, Form.GENERATOR))
        for kind in kinds:
            self._node.model.commands.add(kind)
            self._node.model.deciders[kind] = function
        if read.takes_context:
            self._node.model.commands_with_ctx.update(kinds)
        self._node.emitted |= dict.fromkeys(_classes_in(read.result_type), read.name)
        self._app._changed()
        return function

    def event[**P, R](self, function: Fitting[P, R, Concatenate[S, Any, ...], S]) -> Callable[P, R]:
        """Decorate `(state, event) -> state`; the annotation of `event` chooses it.

        It runs for new events and in every replay, so it must depend on nothing else.
        A third parameter `ctx: fl.Ctx` has the event's `key`, `timestamp` and `metadata`.
        """
        read, kinds = self._read(function, "event", (Form.PLAIN,))
        check_returns(read, wants_result=True)
        if not fits(read.result_type, self._node.state_serde.type):
            raise TopologyError(
                f"{read.name} returns {shown(read.result_type)}",
                code="TYPE_MISMATCH",
                hint=f"return the next state, of type {shown(self._node.state_serde.type)}",
            )
        for kind in kinds:
            self._node.model.events.add(kind)
            self._node.model.appliers[kind] = function
        if read.takes_context:
            self._node.model.events_with_ctx.update(kinds)
        self._node.value_serde = self._node.model.events.serde()
        self._app._changed()
        return function

    def upcast[F: Callable[..., Any]](self, function: F) -> F:
        """Decorate `(old event) -> new event`. Stored events of the old class are read through it."""
        read = read_function(function, caller_locals(1))
        check_arguments(read, [("the old event", UNSET)], injectable=())
        check_returns(read, wants_result=True)
        for kind in _annotated_classes(read, 0, "event"):
            self._node.model.events.add(kind, upcast=function)
        return function

    def _read(
        self, function: Callable[..., Any], what: str, forms: tuple[Form, ...]
    ) -> tuple[Function, list[type]]:
        read = read_function(function, caller_locals(2))
        if read.form not in forms or inspect.isasyncgenfunction(function):
            raise ConfigError(
                f"{read.name} must be a plain function of a state and the {what}",
                hint=f"call other services in a step that reads {self.name}.events",
            )
        given = [(self.name, self._node.state_serde.type), (what, UNSET)]
        check_arguments(read, given)
        return read, _annotated_classes(read, 1, what)

    # Using

    async def execute(
        self,
        key: K,
        command: C,
        *,
        id: str | None = None,
        expected_version: int | None = None,
        metadata: Mapping[str, str] | None = None,
        timeout: Duration = TIMEOUT,  # noqa: ASYNC109  # The error says what the caller has to do.
    ) -> Outcome[S]:
        """Send a command, and return once its events are committed.

        Args:
            id: makes a retry safe. For this key, the same id gives the first outcome again.
            expected_version: refuse the command unless the key has had exactly so many events.
            metadata: texts that are stored with each of its events, such as `{"user": "ada"}`.

        Raises:
            Reject: the command's function has refused it.
            VersionConflict: the key has another version.
            CommandError: no function takes the command, or its function failed. Nothing changed.
            OutcomeUnknown: no outcome came in time. The command may still be decided.
        """
        from flowlog.streams.connection.calls import refuse_in_step

        refuse_in_step(
            f"{self.name}.execute()", "ctx.execute() commits a command with the step's input"
        )
        calls = self._calls()
        request = calls.request(key, command, id, expected_version, metadata)
        return await calls.execute_async(request, to_ms(timeout) / 1000)

    async def get(
        self,
        key: K,
        *,
        at: Time | None = None,
        version: int | None = None,
        after: After = None,
        wait: Duration = WAIT,
    ) -> S:
        """The key's state: now, after its events up to a time, or after so many of them.

        A key without events has the first state. `at=` and `version=` read as `history` does.
        Without them, it waits for the key's worker as `Table.get` does, also for `after=`.
        """
        await self._after(after, wait, [key])
        return await in_thread(self._getter(key, at, version, wait))

    async def get_many(
        self, keys: Iterable[K], *, after: After = None, wait: Duration = WAIT
    ) -> list[S]:
        """The current state of each key, in the order of the keys; see `Table.get_many`."""
        queries = self._app._live_queries()
        wanted = listed_keys(keys)
        await self._after(after, wait, wanted)
        return await in_thread(partial(self._states, wanted, queries, wait))

    async def _after(self, write: After, wait: Duration, keys: list[K]) -> None:
        if write is not None:
            await WriteWait(self._node, self._app._live_queries(), write, wait, keys).wait_async()

    async def history(
        self, key: K, *, after: int = 0, limit: int | None = None
    ) -> AsyncIterator[HistoryEntry]:
        """The key's events, oldest first.

        The key's worker says where they are in the events topic. If no worker answers, the call
        reads the key's whole partition.

        Args:
            after: leave out the events up to this version.
            limit: yield at most so many events.
        """
        from flowlog.base.awaiting import result_of
        from flowlog.base.background import in_background

        entries = self._calls().history(key, self._app._live_queries(), after, limit)

        def some() -> list[HistoryEntry]:
            return list(islice(entries, ENTRIES_AT_A_TIME))

        while page := await result_of(in_background(some, "flowlog-history")):
            for entry in page:
                yield entry

    def _getter(
        self, key: K, at: Time | None, version: int | None, wait: Duration = WAIT
    ) -> Callable[[], S]:
        """A blocking `get`, which any thread may call in place of this one."""
        if at is None and version is None:
            queries = self._app._live_queries()
            return lambda: self._states([key], queries, wait)[0]
        return partial(self._calls().get_earlier, key, at, version, self._app._live_queries())

    def _states(self, keys: list[K], queries: QueryService, wait: Duration) -> list[S]:
        from flowlog.streams.connection.commands import stored_states

        if find_connection(self._app) is None:  # in a step
            return [state for _, state in stored_states(self._node, keys, queries, wait)]
        return self._calls().states(keys, queries, wait)

    def _calls(self) -> Commands:
        from flowlog.streams.connection.commands import commands_of

        return commands_of(self._app._connection(), self._node)

    def _command_record(self, id: str | None, expected_version: int | None) -> tuple[Any, Headers]:
        """For `ctx.execute`: the topic and the headers."""
        return self._commands_of_steps, command_headers(id=id, expected_version=expected_version)


def _filter_of(aggregate: DeciderNode, given: Iterable[type]) -> Node:
    """The step that passes on the events of these classes. It is added when it is first needed."""
    classes = tuple(sorted(set(given), key=lambda kind: kind.__name__))
    for child in aggregate.children:
        if isinstance(child, EventFilterNode) and child.classes == classes:
            return child
    step = EventFilterNode(
        name="-".join([aggregate.name, *map(step_name, classes)]),
        key_serde=aggregate.key_serde,
        value_serde=aggregate.model.events.serde(only=classes),
        function=lambda event: type(event) in classes,
        classes=classes,
    )
    aggregate.add(step)
    return step


def states_of(aggregate: Node) -> StoreNode:
    """The table of an aggregate's states. It is added when it is first needed.

    It folds the events like any projection, so backfills, rebuilds and erasures need no other case.
    """
    assert isinstance(aggregate, DeciderNode), aggregate.name
    for child in aggregate.children:
        if isinstance(child, _StatesNode):
            return child
    table = _StatesNode(
        name=f"{aggregate.name}-states",
        key_serde=aggregate.key_serde,
        value_serde=aggregate.state_serde,
        on_error=STOP,  # An event that is skipped would leave a wrong state for ever.
        state_key_serde=aggregate.state_key_serde,
        state_serde=aggregate.state_serde,
        input_value_serde=aggregate.value_serde,
        function=partial(_applied, aggregate.model),
        init=aggregate.model.init,
        backfill=True,
    )
    aggregate.add(table)
    return table


class _StatesNode(KeyedFoldNode):
    """The graph node for the table of an aggregate's states.

    Like its aggregate, it can be rebuilt but not migrated.
    """

    can_migrate = False

    @property
    def code(self) -> CodeFacts:
        return CodeFacts(others=self.parents[0].code.others)

    def _unchecked_fold(self, context: StepContext) -> Fold:
        """Its fold makes the handlers' `fl.Ctx`. A handler may be declared after this node."""
        aggregate = self.parents[0]
        assert isinstance(aggregate, DeciderNode), aggregate.name
        if not aggregate.model.events_with_ctx:
            return super()._unchecked_fold(context)
        current: HandlerCtx | None = None

        def bind(message: Any, key: bytes, timestamp_ms: int) -> None:
            nonlocal current
            metadata = metadata_in(dict(message.headers()))
            current = HandlerCtx(self.state_key_serde, key, timestamp_ms, metadata)

        def apply(state: Any, event: Any) -> Any:
            return aggregate.model.apply(state, _read_back(aggregate.model, event), current)

        fold = super()._unchecked_fold(context)
        return replace(fold, function=context.heartbeat.before(apply), bind=bind, may_repeat=False)


def _applied(model: Model, state: Any, event: Any) -> Any:
    return model.apply(state, _read_back(model, event), None)


def _read_back(model: Model, event: Any) -> Any:
    """The aggregate applies an event as it is read back, so its table does too."""
    return model.events.decode(model.events.encode(event))


def _annotated_classes(read: Function, at: int, what: str) -> list[type]:
    annotation = read.parameter_types[at] if len(read.parameter_types) > at else UNSET
    if annotation is UNSET or annotation is Any:
        raise TopologyError(
            f"{read.name} does not say which {what} it takes",
            code="TYPE_UNKNOWN",
            hint=f"annotate its parameter with the class of the {what}",
        )
    require_resolved(annotation)
    return list(typing.get_args(annotation)) or [annotation]


def _classes_in(annotation: Any) -> Iterator[type]:
    """The classes of events in `A`, `A | None`, `list[A | B]` and the like."""
    if arguments := typing.get_args(annotation):
        for argument in arguments:
            yield from _classes_in(argument)
        return
    if isinstance(annotation, Unresolved):
        return
    is_own = isinstance(annotation, type) and annotation.__module__ not in ("builtins", "typing")
    if is_own and not annotation.__subclasses__():  # A base class stands for its subclasses.
        yield annotation
