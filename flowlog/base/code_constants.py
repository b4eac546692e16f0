"""Lists the constants that a function's code has."""

from __future__ import annotations

import dis
from functools import lru_cache
from types import CodeType


@lru_cache(maxsize=1024)
def constants_of(code: CodeType) -> tuple[object, ...]:
    """Like `co_consts`, followed by what that leaves out: small integers, and the parts of slices."""
    constants = list(code.co_consts)
    for constant in code.co_consts:
        if isinstance(constant, slice):
            constants += constant.start, constant.stop, constant.step
    for instruction in dis.get_instructions(code):
        if instruction.opname == "LOAD_SMALL_INT":
            constants.append(instruction.argval)
    return tuple(constants)
