"""Checks the arguments of a stream's methods, and adds their steps to the graph."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import (
    Annotated,
    Any,
)

from flowlog.errors import ConfigError
from flowlog.schema.class_fields import FILLED
from flowlog.schema.type_hints import require_resolved
from flowlog.streams.errors import TopologyError
from flowlog.streams.functions.result_types import mapped_serde, selected_key_type
from flowlog.streams.functions.signatures import (
    Form,
    Function,
    annotations_of,
    checked,
    read_function,
    signature_of,
)
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.numbers import json_decoder
from flowlog.streams.serdes.probe import key_type_of, picked_type
from flowlog.streams.serdes.resolve import key_serde_for, serde_for
from flowlog.streams.serdes.serde import Serde, plain_of
from flowlog.streams.serdes.typed_json import type_name
from flowlog.streams.topology.graph.function_checks import (
    STEP_INJECTABLE,
    check_arguments,
    check_returns,
    class_of,
    fits,
    given_by,
    shown,
)
from flowlog.streams.topology.graph.names import WALL_TIMERS_SUFFIX, checked_name, step_name
from flowlog.streams.topology.graph.nodes import (
    KeyNode,
    MergeNode,
    Node,
    ScheduleNode,
    SinkNode,
    StatefulNode,
    StoreNode,
    TableKeyNode,
)
from flowlog.streams.topology.graph.table_rows import change_serde
from flowlog.streams.topology.graph.topics import Topic as DeclaredTopic
from flowlog.streams.windows.emit import Emit, EmitOption, When, emit_of
from flowlog.streams.windows.kinds import WindowKind

from .selectors import Selector, function_of, name_by

log = logging.getLogger(__name__)


def read_mapper(
    function: Callable[..., Any], parent: Node, value_type: Any
) -> tuple[Function, Serde[Any] | None]:
    """The function of a `map`, and the serde of its results if their type is known.

    Raises:
        ConfigError: it is not a plain function of one value.
    """

    def check(read: Function) -> None:
        if read.form is not Form.PLAIN:
            raise ConfigError(
                "map takes a plain function", hint="use @app.stream for other kinds of function"
            )
        check_arguments(read, [given_by(parent)])
        check_returns(read, wants_result=True)

    read = checked(read_function(function), check)
    result = read.result_type if value_type is None else value_type
    if value_type is None and read.may_be_ignored:
        if serde := mapped_serde(read, parent.value_serde):
            return read, serde
        result = UNSET
    if result is UNSET and parent.value_serde is not None:
        result = key_type_of(function, parent.value_serde.type)
        if result is Any and (picked := picked_type(function, parent.value_serde.row_type)):
            marked = Annotated[picked, FILLED]  # type: ignore[valid-type]  # It is made at run time, for `is_generic`.
            return read, replace(serde_for(Any), row_type=marked, decode=json_decoder(picked))
    return read, None if result is UNSET else serde_for(result)


def checked_predicate[F: Callable[..., Any]](predicate: F) -> F:
    """Raises ConfigError for a coroutine or a generator, whose result is always true."""
    if inspect.iscoroutinefunction(predicate) or inspect.isgeneratorfunction(predicate):
        raise ConfigError(
            "filter takes a plain function",
            hint="use @app.stream, and return None to drop a record",
        )
    _check_takes_one_value(predicate)
    return predicate


def _check_takes_one_value(function: Callable[..., Any]) -> None:
    """Raises ConfigError unless a filter or key function can be called with a value alone."""
    with suppress(ValueError):  # Some built-in functions have no signature.
        try:
            signature_of(function).bind(None)
        except TypeError:
            raise ConfigError(
                f"{getattr(function, '__name__', function)} must take one value and nothing else",
                hint="a function under @app.stream can take fl.Ctx, drop records and set keys",
            ) from None


def default_name(function: Callable[..., Any], parent: Node, what: str) -> str:
    """The name of a `filter` or `map` that was given none."""
    name = getattr(function, "__name__", "<lambda>")
    return f"{parent.name}-{what}" if name == "<lambda>" else step_name(function)


def add_timer(step: Node, name: str, handler: Function, *, wall_clock: bool) -> None:
    """Check a timer's function, and add it to the step; see `StreamFunction.on_timer`."""
    if not isinstance(step, StatefulNode):
        raise ConfigError(
            f"{step.name} has no state, so it cannot have timers",
            hint="use a function under @app.stream with a parameter like state: fl.State[int]",
        )
    if handler.form is Form.COROUTINE and not step.uses_pool:
        raise ConfigError(
            f"{handler.name} handles a timer of a plain function, and cannot be async",
            hint=f"use def, or make {step.function.name} an async def too",
        )
    if checked_name(name, "timer") in step.timers | step.wall_timers:
        raise ConfigError(f'{step.name} has two functions for timer "{name}"', hint="rename one")
    check_arguments(handler, [], injectable=STEP_INJECTABLE)
    check_returns(handler, wants_result=False)
    own = step.function
    _check_same_state(handler, own)
    has_results = handler.result_type not in (UNSET, type(None))
    has_same_types = fits(handler.result_type, own.result_type) and handler.key_type == own.key_type
    if has_results and not has_same_types:
        raise TopologyError(
            f"{handler.name} and {own.name} emit to the same stream, but their results differ in"
            " type",
            code="TYPE_MISMATCH",
            hint=f"annotate both alike, as -> {shown(handler.result_type)} | None, or use ctx.send",
        )
    if wall_clock:
        step.wall_timers[name] = handler
        step.wall_schedule = step.wall_schedule or ScheduleNode(name=step.name + WALL_TIMERS_SUFFIX)
    else:
        step.timers[name] = handler
        step.schedule = step.schedule or ScheduleNode(name=f"{step.name}-timers")


def _check_same_state(handler: Function, own: Function) -> None:
    if handler.state_type not in (UNSET, own.state_type):
        raise TopologyError(
            f"{handler.name} gets the state of {own.name}, which is of another type",
            code="TYPE_MISMATCH",
            hint=f"add the same fl.State to {own.name}"
            if own.state_type is UNSET
            else f"fl.State[{shown(own.state_type)}]",
        )
    for name, types in handler.map_types.items():
        if own.map_types.get(name) != types:
            raise TopologyError(
                f"{handler.name} asks for the map {name}, but {own.name} has none of that name and type",
                code="TYPE_MISMATCH",
                hint="give the parameter the same name and annotation in both functions",
            )


def add_merge(parents: Sequence[Node], name: str | None = None) -> MergeNode:
    """Add a step that merges the records of several parents."""
    node = MergeNode(
        name=name or "-and-".join(parent.name for parent in parents),
        key_serde=_same(parents, lambda parent: parent.key_serde, "keys"),
        value_serde=_same(parents, lambda parent: parent.value_serde, "values"),
    )
    for parent in parents:
        parent.add(node)
    return node


def _same(
    parents: Sequence[Node], serde_of: Callable[[Node], Serde[Any] | None], what: str
) -> Serde[Any] | None:
    """The serde that the merged streams share.

    Raises:
        TopologyError: they differ.
    """
    known = {
        serde: parent for parent in parents if (serde := plain_of(serde_of(parent))) is not None
    }
    if len(known) > 1:
        (first_serde, first), (second_serde, second) = list(known.items())[:2]
        raise TopologyError(
            f"{first.name} has {what} of type {type_name(first_serde.type)}, {second.name} of type"
            f" {type_name(second_serde.type)}: they cannot be merged",
            code="TYPE_MISMATCH",
            hint="convert one of them to the type of the other with map() first",
        )
    return next(iter(known), None)


def add_sink(parent: Node, topic: DeclaredTopic[Any, Any]) -> SinkNode:
    """Add a sink after `parent`.

    Raises:
        TopologyError: the topic's keys or values are of another type.
    """
    _check_value(parent, topic)
    own = parent.key_serde
    wanted = plain_of(topic.key_serde)
    # A windowed table's key serde knows more about the windows than `fl.Windowed[K]` does.
    is_windowed = (
        own is not None
        and wanted is not None
        and own.type == wanted.type
        and wanted.format == "windowed"
    )
    if own is not None and wanted is not None and own != wanted and not is_windowed:
        raise TopologyError(
            f"{parent.name} has keys of type {type_name(own.type)},"
            f" topic {topic.name} wants {type_name(wanted.type)}",
            code="TYPE_MISMATCH",
            hint="declare the topic with key= of the same type",
        )
    if is_windowed:
        topic.key_serde = own
    topic.written_key_serde = topic.written_key_serde or own
    sink = SinkNode(name=topic.name, key_serde=own, value_serde=topic.value_serde, topic=topic)
    parent.add(sink)
    return sink


def _check_value(parent: Node, topic: DeclaredTopic[Any, Any]) -> None:
    """Check that a topic takes a step's values.

    A dictionary and a class with fields are the same JSON: either may stand for the other.
    """
    if (serde := parent.given_serde) is None:
        return
    given = serde.type
    wanted = topic.value_serde.type
    if fits(given, wanted) or dict in (class_of(given), class_of(wanted)):
        return
    problem = (
        f"{parent.name} gives {type_name(given)}, topic {topic.name} wants {type_name(wanted)}"
    )
    hint = f"declare the topic with value={type_name(given)}, or map() to its type"
    if not serde.is_unchecked:
        raise TopologyError(problem, code="TYPE_MISMATCH", hint=hint)
    log.warning("%s: %s", problem, hint)


def add_key(
    parent: Node, selector: Selector, name: str | None, key_type: Any, partitions: int | None
) -> Node:
    """Add a step that sets keys. Raises TopologyError if their type cannot be inferred."""
    make = partial(KeyNode, value_serde=parent.value_serde)
    return _add_keying(make, parent, selector, name, key_type, partitions)


def add_row_key(
    table: StoreNode, selector: Selector, name: str | None, key_type: Any, partitions: int | None
) -> Node:
    """Add a step that groups the rows of a table by another key. Raises as `add_key`."""
    rows = table.result_serde
    make = partial(TableKeyNode, value_serde=change_serde(rows), row_serde=rows)
    return _add_keying(make, table, selector, name, key_type, partitions)


def _add_keying(
    make: Callable[..., Node],
    parent: Node,
    selector: Selector,
    name: str | None,
    key_type: Any,
    partitions: int | None,
) -> Node:
    """Add the step that `make` builds.

    Without a name, the same grouping gives the same step, and so shares its repartition topic.
    """
    key_of = function_of(selector, parent.value_serde)
    own = checked_name(name_by(parent.name, selector) if name is None else name, "step")
    key_serde = _key_serde(parent, key_of, own, key_type)
    if name is None:
        for child in parent.children:
            if isinstance(child, KeyNode | TableKeyNode) and (
                (child.name, child.key_of, child.key_serde, child.partitions)
                == (own, key_of, key_serde, partitions)
            ):
                return child
    node = make(name=own, key_serde=key_serde, key_of=key_of, partitions=partitions)
    parent.add(node)
    return node


def _key_serde(parent: Node, key_of: Callable[[Any], Any], name: str, key_type: Any) -> Serde[Any]:
    _check_takes_one_value(key_of)
    if key_type is None:
        key_type = selected_key_type(key_of, parent.value_serde)
    if key_type is UNSET:
        require_resolved(annotations_of(key_of).get("return"))
        raise TopologyError(
            f"cannot infer the type of the keys that {name} makes",
            code="TYPE_UNKNOWN",
            hint="declare it, as in key=str or key=YourClass",
        )
    return key_serde_for(key_type)


def checked_emit(emit: EmitOption, window: WindowKind | None, late: Any, idle_close: Any) -> Emit:
    """Parse and validate `emit=`.

    Raises:
        ConfigError: an invalid value, or window options without a window.
    """
    if window is not None and not isinstance(window, WindowKind):
        raise ConfigError(f"window={window!r} is not a window", hint='fl.tumbling("1m")')
    needs_window = emit_of(emit).when in (When.CLOSE, When.CHANGE)
    if window is None and (needs_window or late is not None or idle_close is not None):
        raise ConfigError(
            'emit="close", fl.changes(), late and idle_close are for tables with window=',
            hint='window=fl.tumbling("1m")',
        )
    return emit_of(emit)
