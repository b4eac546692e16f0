"""Joins without an equality, where one side has only a few rows, as a total has.

All rows then meet under one key, in one task. A change of the small side visits each row of the other,
unless the join becomes one of `total_filters`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from flowlog.views.expressions import Column, Expr, constant
from flowlog.views.expressions.sql_types import BOOLEAN
from flowlog.views.plan import FEW_ROWS, ONE_KEY, Aggregate, Join
from flowlog.views.terms import refs


def on_one_key(join: Join, conditions: Sequence[Expr]) -> Join | None:
    """The join with these conditions; None if both sides may have many rows."""
    if not join.has_pairs and refs(conditions).isdisjoint(join.right.refs):
        # It only matters whether the right side has a row.
        any_row = Aggregate(join.right, ((Column("any row", BOOLEAN), constant(True)),))
        join = replace(join, right=any_row)
    if all(one.most_rows > FEW_ROWS for one in join.inputs):
        return None
    return replace(join, equal=ONE_KEY, conditions=tuple(dict.fromkeys(conditions)))
