"""Resolves a name in an SQL view's FROM to one of the app's steps, aggregates, tables or topics.

A *total* is an aggregate without GROUP BY.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from difflib import get_close_matches
from typing import Any, Final

from flowlog.schema.model import DataType
from flowlog.streams.api.app_core import AppCore
from flowlog.streams.api.event_sourcing import states_of
from flowlog.streams.serdes.serde import STR, Serde, plain_of, rows_of
from flowlog.streams.topology.graph.nodes import Node, StoreNode
from flowlog.streams.topology.graph.time_readers import (
    TimestampOf,
    has_unit,
    other_unit,
    ts_as_written,
)
from flowlog.streams.topology.graph.walks import in_order, reachable

from .expressions import DeclaredColumn, SqlType, UnsupportedSqlError, columns_of
from .expressions.declared import whole_value

KEY: Final = "_key"


def has_exact_values(kind: SqlType) -> bool:
    """Whether equal keys of this type always have equal bytes, unlike 1.5 and 1.50."""
    return kind.kind in ("varchar", "blob", "bigint", "boolean", "uuid", "date")


@dataclass(frozen=True, eq=False)
class Source:
    """A table or a stream that a view can read.

    node: gives its step. For a topic or an aggregate, that call may add it to the app.
    time_column: the column that is the event time of a stream; "" if there is none.
    time_advice: what to do if `ts=` names a column that SQL cannot take for the event time.
    is_time_guessed: nothing declares that column; see `with_guessed_time`.
    key_names: for the table of a view, the columns that its key consists of.
    is_total: it is a view with at most one row.
    causes: for a view that may stay empty although its sources have rows, those sources.
    empty_row: for a view, the columns that come only from totals, and their values before any input.
    """

    name: str
    is_table: bool
    declared: DataType
    key_serde: Serde[Any]
    node: Callable[[], Node]
    time_column: str = ""
    time_advice: str = ""
    is_time_guessed: bool = False
    key_names: tuple[str, ...] = ()
    is_total: bool = False
    causes: tuple[Source, ...] = ()
    empty_row: tuple[tuple[str, Any], ...] = ()

    @property
    def record_key(self) -> DeclaredColumn:
        return whole_value(self.key_serde.data_type())

    @property
    def key_columns(self) -> tuple[str, ...]:
        """The columns in which no two rows are equal, if it has such."""
        is_unique = self.is_table and has_exact_values(self.record_key.type)
        return self.key_names or ((KEY,) if is_unique else ())

    @property
    def types(self) -> dict[str, SqlType]:
        """The types of its columns, with `_key` as the last. A record of a stream may have no key."""
        fields = {
            column.name: column.type for column in columns_of(self.declared) if column.name != KEY
        }
        return fields | {KEY: self.record_key.type.or_null(not self.is_table)}


def steps_of(app: AppCore) -> list[Node]:
    """All steps that the app has so far."""
    return in_order([*app._roots.values(), *app._patterns.values()])


def named_steps(app: AppCore) -> dict[str, Node]:
    """The steps whose results a view can name. A step comes before a topic of the same name."""
    return {
        node.name: node
        for node in steps_of(app)
        if node.parents
        and not (node.is_side or node.written_topic or node.carries_rows or node.emits_changes)
        and (node.in_view is None or node.in_view.view == node.name)
    }


def find_source(app: AppCore, name: str) -> Source:
    """Find the step or topic with this name. As in SQL, its case does not matter.

    Raises:
        UnsupportedSqlError: there is none, or views cannot read it.
    """
    steps = named_steps(app)
    known = list(dict.fromkeys([*steps, *app.topics]))
    matches = (
        [name] if name in known else [other for other in known if other.lower() == name.lower()]
    )
    if len(matches) != 1:
        close = " or ".join(
            f'"{match}"' for match in matches or get_close_matches(name, known, n=1)
        )
        raise UnsupportedSqlError(
            f"{app.name} has no topic, table or view {name}",
            hint=f"did you mean {close}?"
            if close
            else "declare it before the view, with app.topic or app.table",
        )
    if (step := steps.get(matches[0])) is None:
        return _of_topic(app, matches[0])
    if (view := step.in_view) is None:
        return _of_step(step)
    causes = tuple(find_source(app, cause) for cause in view.causes)
    return replace(_of_step(step), causes=causes, empty_row=view.empty_row)


def with_guessed_time(source: Source) -> Source:
    """The source, with a guess at its event time column if it declares none.

    A function's results have the event time of its input, and usually a field that shows it.

    That is the field with the name that `ts=` has on the way there, or else the only `datetime`.
    """
    if source.is_table or source.time_column:
        return source
    steps = steps_before(source)
    readers = [
        topic.timestamp_of for step in steps if (topic := step.read_topic) and topic.timestamp_of
    ]
    if not readers or all(step.in_view or step.read_topic for step in steps):
        return source
    names = [ts_as_written(reader) for reader in readers]
    in_ms = [ts_as_written(reader) for reader in readers if not other_unit(reader)]
    fields = [column for column in columns_of(source.declared) if column.attribute]
    moments = [field for field in fields if field.type.kind == "timestamptz"]
    named = [
        field
        for field in fields
        if (field.attribute in names and field in moments)
        or (field.attribute in in_ms and field.type.is_integer)
    ]
    if len(candidates := named or moments) != 1:
        return source
    return replace(source, time_column=candidates[0].name, is_time_guessed=True)


def steps_before(source: Source) -> set[Node]:
    """The source's own step, and all steps that its records have passed."""
    return reachable([source.node()], lambda step: step.parents)


def _of_topic(app: AppCore, name: str) -> Source:
    topic = app.topics[name]
    key_serde = plain_of(topic.key_serde_or_text)
    is_table = any(table._topic is topic for table in app._topic_tables)
    if is_table or isinstance(app._roots.get(name), StoreNode):
        declared = _declared(name, rows_of(topic.value_serde))
        return Source(name, True, declared, key_serde, lambda: app._table_of(topic))
    if name in app._global_tables:
        raise UnsupportedSqlError(
            f"{name} is a global table, whose changes reach no step",
            hint=f'declare it with app.table("{name}", value=...) too',
        )
    declared = _declared(name, plain_of(topic.value_serde))
    ts = None if topic.timestamp_of is None else ts_as_written(topic.timestamp_of)
    source = Source(name, False, declared, key_serde, topic._as_node)
    time = next((column for column in columns_of(declared) if column.attribute == ts), None)
    if time is None:
        return source
    if other_unit(topic.timestamp_of) or time.type.kind in ("varchar", "double", "decimal"):
        return replace(source, time_advice=_time_advice(name, time, topic.timestamp_of))
    return replace(source, time_column=time.name)


def _time_advice(topic: str, time: DeclaredColumn, reader: TimestampOf | None) -> str:
    """Views would take any integer for milliseconds, and cannot bound text or floats."""
    cure = "read a step whose results have that time as a datetime field"
    if not has_unit(reader):
        cure = f"if it is ISO 8601 text, declare it as a datetime and use no cast, or else {cure}"
    return (
        f"SQL cannot go by {time.name} of {topic}, which is neither a datetime nor an int of"
        f" milliseconds: {cure}"
    )


def _of_step(node: Node) -> Source:
    if node.events and (store := node.store):
        declared = _declared(node.name, store.state_serde)
        return Source(node.name, True, declared, store.state_key_serde, lambda: states_of(node))
    if node.window is not None or node.window_of_rows is not None:
        raise UnsupportedSqlError(
            f"views cannot read {node.name}, which has windows",
            hint="pass it through a step under @app.stream, and read that",
        )
    if isinstance(node, StoreNode) and node.emits_updates:
        keys = node.state_key_serde
        names = keys.key_names or () if node.in_view else ()
        declared = _declared(node.name, node.result_serde)
        head = node.in_view.plan.partition("\n")[0] if node.in_view else ""
        is_total = head.endswith("; a table by ()")  # See `plan_text`, whose text is a format.
        return Source(
            node.name, True, declared, keys, lambda: node, key_names=names, is_total=is_total
        )
    declared = _declared(node.name, node.value_serde)
    time = node.in_view.time_column if node.in_view else ""
    return Source(node.name, False, declared, node.key_serde or STR, lambda: node, time)


def _declared(name: str, serde: Serde[Any] | None) -> DataType:
    if serde is None or whole_value(serde.data_type()).type.kind == "json":
        raise UnsupportedSqlError(
            f"the values of {name} have no declared fields",
            hint="declare them with a dataclass or a TypedDict: as value= of a topic, or as the"
            " annotated result of a step. flowlog infer FILE prints the class for a file, and"
            " flowlog infer --topic NAME that for a topic",
        )
    return serde.data_type()
