"""For an SQL view over a function's output: checks its guessed event-time column in each record."""

from __future__ import annotations

from typing import Any

from flowlog.streams.functions.context import Ctx
from flowlog.streams.functions.signatures import Form, Function
from flowlog.streams.records import UNSET, timestamp_ms_of
from flowlog.streams.topology.graph.nodes import MapNode, Node
from flowlog.views.expressions import SqlValueError, columns_of
from flowlog.views.sources import Source


def with_checked_times(source: Source, name: str) -> Node:
    """Add a step that fails each record whose `time_column` differs from its timestamp.

    The later steps go by the timestamp.
    """
    field = next(
        column for column in columns_of(source.declared) if column.name == source.time_column
    )

    def checked(value: Any, ctx: Ctx) -> Any:
        time = value.get(field.attribute) if field.by_key else getattr(value, field.attribute)
        if time is None or timestamp_ms_of(time) != ctx.timestamp:
            raise SqlValueError(
                f"{field.name} of {source.name} is {time}, but the record's event time is"
                f" {ctx.timestamp} ms: keep the time in the step, or set it there with"
                " fl.rec(value, timestamp=...)"
            )
        return value

    parent = source.node()
    node = MapNode(
        name=name,
        key_serde=parent.key_serde,
        value_serde=parent.value_serde,
        function=Function(checked, Form.PLAIN, None, UNSET, UNSET, False, True),
        input_key_serde=parent.key_serde,
    )
    parent.add(node)
    return node
