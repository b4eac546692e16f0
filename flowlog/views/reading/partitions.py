"""Plans an SQL view's aggregates over a whole window partition, as a GROUP BY and a join.

An example is `sum(x) over (partition by k)`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flowlog.views.expressions import (
    Call,
    Column,
    Expr,
    bind_aggregate,
    constant,
    is_aggregate,
    is_constant,
    same_group,
)
from flowlog.views.plan import Aggregate, Join, Plan, reusable
from flowlog.views.terms import Ref, or_null, ref, refs

from .syntax import Node, check_parts, refusal

if TYPE_CHECKING:
    from .select import Lift, Select


def is_over_partition(node: Node) -> bool:
    """Whether a function with OVER is an aggregate whose frame is the whole partition."""
    if not is_aggregate(node.this):
        return False
    if (spec := node.args.get("spec")) is None:
        return not node.args.get("order")
    ends = [str(spec.args.get(part)).lower() for part in ("start", "start_side", "end", "end_side")]
    is_unbounded = ends == ["unbounded", "preceding", "unbounded", "following"]
    return is_unbounded and not spec.args.get("exclude")


class Partitions:
    """A collector of one SELECT's aggregates over whole partitions.

    The aggregates over one partition share a fold and a join.
    """

    def __init__(self, select: Select) -> None:
        self._select = select
        self._columns: dict[tuple[Expr, ...], dict[Call, Column]] = {}
        self._origin: Node = None

    @property
    def refs(self) -> set[Ref]:
        return {ref(column) for columns in self._columns.values() for column in columns.values()}

    def read(self, node: Node) -> Column:
        """The column of a function that `is_over_partition`."""
        check_parts(node, "this partition_by order spec over")
        select = self._select
        self._origin = self._origin or node

        def bind(term: Node) -> Expr:
            return select.bind(term, "groups")

        if order := node.args.get("order"):  # It has no effect, but a wrong name is an error.
            list(select.sort_keys(order, bind))
        terms = dict.fromkeys(map(bind, node.args.get("partition_by") or ()))
        function = bind_aggregate(node.this, bind, select.reader.functions)
        columns = self._columns.setdefault(
            tuple(term for term in terms if not is_constant(term)), {}
        )
        if function not in columns:
            column = select.reader.namer.output(function)[0]
            columns[function] = or_null(column) if select.has_sets else column
        return columns[function]

    def add(self, plan: Plan, lift: Lift) -> Plan:
        """Join each partition's aggregates to the plan. This method is an `Addition`."""
        if not self._columns:
            return plan
        read = [expr for partition, calls in self._columns.items() for expr in (*partition, *calls)]
        if not self.refs.isdisjoint(plan.outer_refs | refs(read)):
            raise refusal(self._origin, "compute it in a subquery, and use its result outside")
        namer = self._select.reader.namer
        plan = rows = reusable(plan, namer)
        for partition, columns in self._columns.items():
            keys = tuple(namer.output(lift(term)) for term in partition)
            calls = tuple(
                (column, call.function.of([lift(arg) for arg in call.args], call.type))
                for call, column in columns.items()
            )
            groups = keys or (namer.output(constant(True)),)
            totals = Aggregate(rows, groups, calls, origin=self._origin)
            conditions = tuple(same_group(value, column) for column, value in keys)
            plan = Join(plan, totals, "inner", conditions, origin=self._origin)
        return plan
