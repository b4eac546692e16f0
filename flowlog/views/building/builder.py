"""The shared tools for compiling an SQL view's query plan into stream-processing steps.

Each part of the plan is built into `Rows`, and the `Builder` turns those into steps.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Literal

import msgspec

from flowlog.streams.api import row_steps
from flowlog.streams.api.app_core import AppCore
from flowlog.streams.functions.context import Ctx
from flowlog.streams.functions.signatures import Form, Function
from flowlog.streams.operators.changing_rows.native_changers import KeyColumns, Pick
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.nodes import MapNode, Node, StoreNode
from flowlog.streams.topology.graph.nodes.base import RecordNeeds
from flowlog.streams.topology.graph.nodes.changes import ChangesNode
from flowlog.streams.topology.graph.nodes.row_stores import RowJoinNode
from flowlog.views.expressions import (
    Column,
    Expr,
    Input,
    TupleInput,
    UnsupportedSqlError,
    compile_row,
    row_serde,
)
from flowlog.views.failing import FAILURES, can_fail
from flowlog.views.hints import JOINS_IN_TIME
from flowlog.views.plan import Join, Plan
from flowlog.views.terms import Output, Ref, all_of, inlined, ref, refs, title_of

Make = Callable[..., Callable[..., Any]]
"""Like `compile_row`: from expressions, inputs, `where` and `as_pair` to a function."""


@dataclass(frozen=True, slots=True)
class RecordKey:
    """A column that is the key of the record or row, and the function that gives its SQL value."""

    column: Column
    read: Callable[[Any], Any]


@dataclass(frozen=True, slots=True)
class Rows:
    """A compiled part of a plan: its last step, and the filters and projections still to apply.

    That work waits for the next step that is needed anyway, so that it costs no step of its own.

    form: the step emits the records of a stream, is a table, or emits additions and retractions of rows.
    inputs: how expressions read its values. With several, a value is a tuple with one for each.
    values: the columns of the plan that the inputs lack, as expressions over the inputs.
    conditions: over the inputs.
    """

    node: Node
    form: Literal["records", "table", "changes"]
    inputs: tuple[Input, ...]
    values: Mapping[Ref, Expr] = field(default_factory=dict)
    conditions: tuple[Expr, ...] = ()
    key: RecordKey | None = None

    def read(self, exprs: Iterable[Expr]) -> list[Expr]:
        """Expressions over the plan's columns, restated over the inputs."""
        return [inlined(expr, self.values) for expr in exprs]

    def where(self, conditions: Iterable[Expr]) -> Rows:
        return replace(self, conditions=(*self.conditions, *self.read(conditions)))

    def select(self, outputs: Iterable[Output]) -> Rows:
        return replace(
            self, values={ref(column): inlined(expr, self.values) for column, expr in outputs}
        )

    def needs_key(self, exprs: Iterable[Expr]) -> bool:
        read = refs([*self.read(exprs), *self.conditions])
        return self.key is not None and ref(self.key.column) in read

    def function(self, exprs: Sequence[Expr], make: Make = compile_row) -> Callable[..., Any]:
        """Compile the function from a value to a row, or to None unless the conditions hold.

        The function also takes the record's key if `needs_key` is true.
        """
        values = self.read(exprs)
        where = all_of(self.conditions)
        if self.key is None or not self.needs_key(exprs):
            return make(values, self.inputs, where=where, as_pair=len(self.inputs) > 1)
        # The key comes first, so that it hides a field of the same name.
        inputs = TupleInput([self.key.column], is_bare=True), *self.inputs
        function = make(values, inputs, where=where)
        read = self.key.read
        return lambda value, key: function(read(key), value)


def tuples(node: Node, columns: Sequence[Column]) -> Rows:
    """The rows of a step that emits tuples of these columns."""
    form: Any = "changes" if node.emits_changes else "table" if node.emits_updates else "records"
    return Rows(node, form, (TupleInput(columns),))


def serde_of(exprs: Iterable[Expr], origins: Sequence[Expr] = ()) -> Serde[Any]:
    """The serde for tuples of these expressions.

    Its `to_json` names the values for dead letters and late rows, by their `origins` if given.
    """
    exprs = list(exprs)
    if any(map(_is_failure, exprs)):
        return _with_failures(exprs, origins or exprs)
    names = [
        title_of(expr if any(column.title for column in origin.columns()) else origin)
        for expr, origin in zip(exprs, origins or exprs, strict=True)
    ]
    names = [
        name if name not in names[:index] else f"{name}_{index}" for index, name in enumerate(names)
    ]
    return replace(
        row_serde([expr.type for expr in exprs]),
        to_json=lambda row: msgspec.json.encode(dict(zip(names, row, strict=True))),
    )


def _is_failure(expr: Expr) -> bool:
    return isinstance(expr, Column) and expr.table == FAILURES


def _with_failures(exprs: Sequence[Expr], origins: Sequence[Expr]) -> Serde[Any]:
    """The serde for rows with columns that carry failures.

    A row without a failure is stored as if those columns were not there.
    """
    failures = [index for index, expr in enumerate(exprs) if _is_failure(expr)]
    others = [index for index in range(len(exprs)) if index not in failures]
    short = serde_of([exprs[index] for index in others], [origins[index] for index in others])
    whole = row_serde([expr.type for expr in exprs])
    to_json = short.to_json
    assert to_json is not None

    def shortened(row: Any) -> tuple[Any, ...]:
        return tuple([row[index] for index in others])

    def encode(row: Any) -> bytes:
        has_failed = any(row[index] is not None for index in failures)
        return whole.encode(row) if has_failed else short.encode(shortened(row))

    def decode(data: bytes) -> tuple[Any, ...]:
        try:
            row = list(short.decode(data))
        except msgspec.ValidationError:  # A row with a failure has more columns.
            return whole.decode(data)
        for index in failures:
            row.insert(index, None)
        return tuple(row)

    return replace(short, encode=encode, decode=decode, to_json=lambda row: to_json(shortened(row)))


class Builder:
    """The builder that adds the steps of one view to the app."""

    def __init__(self, app: AppCore, view: str, *, keep_streams: bool, has_grace: bool) -> None:
        self.app = app
        self.view = view
        self.has_grace = has_grace
        self.bounds: dict[Node, str] = {}
        """For each store, what it keeps. The text follows the word "keeps"."""
        self.needs: dict[Node, RecordNeeds] = {}
        self.failing: set[Node] = set()
        """See `ViewPart.may_fail`."""
        self.shared: dict[str, Rows] = {}
        self._keep_streams = keep_streams
        self._counts = Counter[str]()

    def name(self, kind: str) -> str:
        """Make the name of a new step, such as "revenue-join-1"."""
        self._counts[kind] += 1
        return f"{self.view}-{kind}-{self._counts[kind]}"

    def computes(self, step: Node, exprs: Iterable[Expr]) -> None:
        """Note the expressions that a step computes for each changing row."""
        if any(map(can_fail, exprs)):
            self.failing.add(step)

    def keeps(
        self,
        store: Node,
        bound: str,
        plan: Plan,
        streams: Sequence[str] = (),
        remedy: str = "aggregate the stream first",
    ) -> None:
        """Note a store's bound. `streams` names the streams whose every record it would keep.

        Raises:
            UnsupportedSqlError: there are such streams, and `keep_streams` is not set.
        """
        names = " and ".join(dict.fromkeys(streams))
        if names and not self._keep_streams:
            raise UnsupportedSqlError(
                f"this would keep every record of {names} forever",
                hint=f"{remedy}, or declare it with app.table if its records replace"
                " each other. To accept the growing state, pass keep_streams=True"
                + f". {JOINS_IN_TIME}"
                * isinstance(plan, Join),
                node=plan.origin,
            )
        if names:
            bound += f"; it grows with every record of {names}"
        self.bounds[store] = bound

    def records(
        self,
        rows: Rows,
        exprs: Sequence[Expr],
        *,
        name: str = "",
        make: Make = compile_row,
        serde: Serde[Any] | None = None,
    ) -> MapNode:
        """A stream of these expressions, as tuples by default. The rows must only grow."""
        parent = rows.node
        call = rows.function(exprs, make)
        if isinstance(parent, ChangesNode):
            parent = row_steps.added_rows(parent, name=self.name("added"))
        takes_key = rows.needs_key(exprs)
        node = MapNode(
            name=name or self.name("select"),
            key_serde=parent.key_serde,
            value_serde=serde or serde_of(exprs, rows.read(exprs)),
            function=Function(
                _with_key(call) if takes_key else call,
                Form.PLAIN,
                None,
                UNSET,
                UNSET,
                False,
                takes_key,
            ),
            input_key_serde=parent.key_serde,
        )
        parent.add(node)
        return node

    def changes(
        self,
        rows: Rows,
        exprs: Sequence[Expr],
        *,
        make: Make = compile_row,
        serde: Serde[Any] | None = None,
        stays: bool = False,
        gives_several: bool = False,
    ) -> ChangesNode:
        """Changing rows of these expressions, as tuples by default. Give them a key before a store.

        Args:
            stays: they are a table's, and the next store takes them under its keys, in its task.
            gives_several: the function that `make` gives returns any number of rows. Not for records.
        """
        node = rows.node
        if rows.form == "records":
            node = self.records(rows, exprs, make=make, serde=serde)
            return row_steps.stream_rows(node, name=self.name("rows"))
        if rows.form == "table":
            assert isinstance(node, StoreNode), node.name
            node = row_steps.table_rows(node, name=self.name("rows"), stays=stays)
        assert isinstance(node, ChangesNode), node.name
        mapped = row_steps.map_rows(
            node,
            rows.function(exprs, make),
            serde or serde_of(exprs),
            name=self.name("select"),
            takes_key=rows.needs_key(exprs),
            gives_several=gives_several,
        )
        self.computes(mapped, [*rows.read(exprs), *rows.conditions])
        if make is compile_row and serde is None and isinstance(node, RowJoinNode):
            mapped.picks = _picks(rows, exprs)
        return mapped


def _picks(rows: Rows, exprs: Sequence[Expr]) -> tuple[Pick, ...] | None:
    """See `RowMapNode.picks`. The rows are those of a join."""
    columns = [column for source in rows.inputs for column in source.columns]
    if rows.conditions or len(rows.inputs) != 2 or any(map(_is_failure, [*columns, *exprs])):
        return None
    places = {
        ref(column): Pick(side, place)
        for side, source in enumerate(rows.inputs)
        for place, column in enumerate(source.columns)
    }
    values = rows.read(exprs)
    picks = tuple(places[ref(value)] for value in values if isinstance(value, Column))
    return picks if len(picks) == len(values) and len(places) == len(columns) else None


def key_columns(
    values: Sequence[Expr], columns: Sequence[Column], *, spells_null: bool
) -> KeyColumns | None:
    """Where rows of these columns have what a key of these values reads.

    `spells_null`: NULL is a key, so that other values may have to be escaped.
    """
    if any(map(_is_failure, columns)):
        return None
    read = refs(values)
    places = tuple(place for place, column in enumerate(columns) if ref(column) in read)
    is_column = len(values) == 1 and isinstance(values[0], Column)
    return KeyColumns(places, is_bare=is_column and not spells_null)


def _with_key(function: Callable[[Any, Any], Any]) -> Callable[[Any, Ctx], Any]:
    return lambda value, ctx: function(value, ctx.key)
