"""Fast path: runs a user's simple function on a batch's columns, without an object for each record.

A function is simple if its bytecode only computes with the value's fields and with constants, as
`lambda bid: str(bid.bidder)` does. It cannot tell that it gets a stand-in for the value. It has no
side effects either, so it may be called again if the batch has to be processed record by record.
"""

from __future__ import annotations

import builtins
import dis
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum, EnumType
from itertools import pairwise
from operator import attrgetter
from types import FunctionType, NoneType
from typing import Any, Final

import msgspec

WHOLE: Final = ""
"""The name of the only field of a value that is one of `SCALARS`."""
SCALARS: Final = (int, float, str, bytes)
PURE_SOURCE: Final = "<flowlog pure>"
"""The file name of generated functions that are known to have no side effects."""

Fields = Mapping[str, list[Any]]

_PURE: Final = (abs, bool, float, int, len, max, min, round, str, Decimal)
_CONSTANTS: Final = (*SCALARS, bool, NoneType, Decimal, date, datetime, timedelta, EnumType)
_HARMLESS: Final = (
    *("BINARY_", "BUILD_", "CALL", "COMPARE_OP", "CONTAINS_OP", "CONVERT_VALUE", "COPY", "FORMAT_"),
    *("IS_OP", "JUMP_FORWARD", "LOAD_ATTR", "LOAD_CONST", "LOAD_DEREF"),
    *("LOAD_FAST", "LOAD_GLOBAL", "LOAD_SMALL_INT", "NOP", "NOT_TAKEN", "POP_TOP"),
    *("POP_JUMP_IF", "PUSH_NULL", "RESUME"),
    *("RETURN_VALUE", "STORE_FAST", "SWAP", "TO_BOOL", "UNARY_"),
)
"""How the names of the allowed instructions begin. Those of a newer Python only cost speed."""
_FIND_LOCALS: Final = {"breakpoint", "eval", "exec", "f_locals", "locals", "super", "vars"}


@dataclass(frozen=True, slots=True)
class ColumnFunction:
    """A function of a value, made to run on columns.

    `call` takes the columns of `fields` and the number of rows. It raises if the function does.
    """

    fields: tuple[str, ...]
    call: Callable[[Fields, int], list[Any]]


def column_function(function: Any, value_type: Any) -> ColumnFunction | None:
    """The form on columns of a function or the name of a field; None unless it is simple."""
    if isinstance(function, attrgetter) and len(names := function.__reduce__()[1]) == 1:
        function = names[0]
    if isinstance(function, str):
        return ColumnFunction((function,), lambda columns, _: columns[function])
    is_pure = _is_pure(function)
    if value_type in SCALARS and (is_pure or function in _PURE):
        return ColumnFunction((WHOLE,), lambda columns, _: list(map(function, columns[WHOLE])))
    if not is_pure or (read := fields_read(function)) is None:
        return None
    fields = tuple(sorted(read))
    if not fields:
        return ColumnFunction((), lambda _, count: [function(None)] * count)
    stand_in = msgspec.defstruct("Fields", fields, gc=False)

    def call(columns: Fields, _count: int) -> list[Any]:
        return list(map(function, map(stand_in, *(columns[name] for name in fields))))

    return ColumnFunction(fields, call)


def _is_pure(function: Any) -> bool:
    if not isinstance(function, FunctionType):
        return False
    code = function.__code__
    if code.co_argcount != 1 or code.co_kwonlyargcount:
        return False
    if code.co_filename == PURE_SOURCE:
        return True
    steps = list(dis.get_instructions(code))
    known = vars(builtins) | function.__globals__
    try:
        used = [known[step.argval] for step in steps if step.opname == "LOAD_GLOBAL"]
        used += [cell.cell_contents for cell in function.__closure__ or ()]
    except KeyError, ValueError:  # It is not defined yet.
        return False
    return all(step.opname.startswith(_HARMLESS) for step in steps) and all(map(_is_constant, used))


def _is_constant(value: Any) -> bool:
    if type(value) in (tuple, frozenset):
        return all(map(_is_constant, value))
    return type(value) in _CONSTANTS or isinstance(value, Enum) or any(value is f for f in _PURE)


def fields_read(function: Any, position: int = 0) -> set[str] | None:
    """The attributes that any function reads of one argument; None if it may do more with it."""
    if not isinstance(function, FunctionType) or position >= function.__code__.co_argcount:
        return None
    code = function.__code__
    argument = code.co_varnames[position]
    fields = set[str]()
    if argument in code.co_cellvars or not _FIND_LOCALS.isdisjoint(code.co_names):
        return None
    for step, following in pairwise(dis.get_instructions(function)):
        # One instruction may have two variables.
        names = step.argval if isinstance(step.argval, tuple) else (step.argval,)
        if "FAST" in step.opname and argument in names:
            is_read = "LOAD" in step.opname and following.opname == "LOAD_ATTR"
            if not is_read or argument in names[:-1] or following.argval.startswith("_"):
                return None
            fields.add(following.argval)
    return fields
