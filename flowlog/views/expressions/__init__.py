"""The values and expressions of views: DuckDB's meaning, as generated Python with our own type rules.

Nothing here calls DuckDB, and SQLGlot only parses, so no upgrade of either alters a plan or a retraction.

Types. `SqlType` says which Python values an expression has, and whether NULL is among them.
`columns_of(cls)` gives the columns of a declared class, and `python_type(type)` is the way back.

Trees. An `Expr` is a `Column`, a `Constant` or a `Call`. It has `type`, `text()`, `columns()`, `walk()` and
`substitute({old: new})`, and is compared by structure. A column is known by its `table` and `name`.
`AND` is `Call.name == "and"` with two or more `args`; comparisons are "=", "<>", "<", "<=", ">" and ">=".
BETWEEN is two comparisons. Both `args` of a comparison are cast so that equal values have equal keys.
Such a cast is a call named "implicit cast".

    bind(node, resolve, functions)      from SQLGlot; `resolve(node)` is asked first for every node
    bind_condition(...)                 the same, for WHERE, ON and HAVING
    call("and", a, b), cast(a, type), constant(1), unified([a, b])      to build trees
    is_constant(e), value_of(e)         an interval is a `timedelta`, or an int if its kind is "months"

Code. Each function takes one argument for each input, or with `as_pair=True` one tuple of them. An input
is a `TupleInput(columns)` or a `ClassInput(cls, table)`, and `may_be_none` in an outer join.

    compile_filter(condition, inputs)                   gives something true or false
    compile_row(exprs, inputs, into=, names=, where=)   a tuple, dict or class; None if `where` fails
    compile_value(expr, inputs)
    compile_key(exprs, inputs, into=, names=)           like a row; equal values have one spelling
    compile_order([SortKey(e, descending, nulls_first)], inputs)        bytes
    key_of(expr)                                        the expression with one spelling for equal values
    same_group(a, b)                                    an equality by which NULL equals NULL
    row_serde(types)                                    for tuples: rows and keys

Aggregates. `bind_aggregate(node, ...)`, for a node that `is_aggregate`, gives a `Call` with
`function.is_aggregate`, which can stay in a tree. `plan_aggregates(calls, input)` gives the `fl.agg`, the
input that reads its results, and `results`, with which `substitute` replaces the calls.

Errors. `UnsupportedSqlError(reason, hint=, node=)` is raised at the declaration, and `SqlValueError` for a row.
"""

from .aggregates import (
    AggregatePlan,
    aggregate,
    bind_aggregate,
    is_aggregate,
    keeps_values,
    plan_aggregates,
)
from .casts import cast, unified
from .code import (
    ClassInput,
    Input,
    TupleInput,
    compile_filter,
    compile_row,
    compile_value,
    is_constant,
    value_of,
)
from .declared import DeclaredColumn, columns_of, python_type
from .errors import SqlValueError, UnsupportedSqlError
from .functions import call
from .rows import SortKey, compile_key, compile_order, key_of, row_serde, same_group
from .sql_types import SqlType
from .syntax import Functions, Resolve, bind, bind_condition
from .tree import Call, Column, Constant, Expr, constant, remembered

__all__ = [
    "AggregatePlan",
    "Call",
    "ClassInput",
    "Column",
    "Constant",
    "DeclaredColumn",
    "Expr",
    "Functions",
    "Input",
    "Resolve",
    "SortKey",
    "SqlType",
    "SqlValueError",
    "TupleInput",
    "UnsupportedSqlError",
    "aggregate",
    "bind",
    "bind_aggregate",
    "bind_condition",
    "call",
    "cast",
    "columns_of",
    "compile_filter",
    "compile_key",
    "compile_order",
    "compile_row",
    "compile_value",
    "constant",
    "is_aggregate",
    "is_constant",
    "keeps_values",
    "key_of",
    "plan_aggregates",
    "python_type",
    "remembered",
    "row_serde",
    "same_group",
    "unified",
    "value_of",
]
