"""Rearranges the lines of an operator chain whose blocks are nested more deeply than Python allows.

Each step's lines are nested in those of the step before it, and Python compiles only about 20 levels
of `for` and `try`, and 100 of indentation. So the body of a deep block becomes a function within
`run`. All variables remain those of `run`, so no line changes its meaning.
"""

from __future__ import annotations

import symtable
from collections.abc import Sequence
from typing import Final, NamedTuple

from flowlog.streams.topology.operator_chain import BLOCK_PREFIX

_INDENT: Final = "    "
_RUN_BODY_LEVEL: Final = 2
_LEVELS_MAX: Final = 16
"""The levels of indentation in one function. An `except` counts as two more blocks for Python."""


class Line(NamedTuple):
    """A line of source, and the index of the given line whose step it belongs to."""

    text: str
    origin: int


class _Body(NamedTuple):
    """The lines of one function, and the level of indentation that was taken off them."""

    level: int
    lines: list[Line]


def with_deep_blocks_moved(lines: Sequence[str]) -> list[Line]:
    """Rearrange the lines of `run`, which begin with its `def`.

    Only its outer levels may have `continue` or `return`.
    """
    run_body, *blocks = _bodies(lines)
    moved: list[Line] = []
    for number, block in enumerate(blocks, 1):
        variables = _assigned_in(block.lines)
        # An annotation makes it a variable of `run`, and gives it no value.
        moved += [Line(f"{name}: object", 0) for name in variables]
        moved.append(Line(f"def {BLOCK_PREFIX}{number}():", 0))
        if variables:
            moved.append(Line(f"{_INDENT}nonlocal {', '.join(variables)}", 0))
        moved += _indented(block.lines, 1)
    return [Line(lines[0], 0), *_indented([*moved, *run_body.lines], _RUN_BODY_LEVEL)]


def _bodies(lines: Sequence[str]) -> list[_Body]:
    """Split the lines into the body of `run` and those of the functions that it needs."""
    bodies = [_Body(_RUN_BODY_LEVEL, [])]
    open_bodies = [bodies[0]]
    for index, line in enumerate(lines[1:], 1):
        level = (len(line) - len(line.lstrip())) // len(_INDENT)
        while level < open_bodies[-1].level:
            open_bodies.pop()
        if level - open_bodies[-1].level == _LEVELS_MAX:
            call = f"{_INDENT * _LEVELS_MAX}{BLOCK_PREFIX}{len(bodies)}()"
            open_bodies[-1].lines.append(Line(call, index))
            bodies.append(_Body(level, []))
            open_bodies.append(bodies[-1])
        body = open_bodies[-1]
        body.lines.append(Line(line.removeprefix(_INDENT * body.level), index))
    return bodies


def _assigned_in(lines: Sequence[Line]) -> list[str]:
    source = "\n".join(["def block():", *(line.text for line in _indented(lines, 1))])
    function = symtable.symtable(source, "<block>", "exec").lookup("block").get_namespace()
    assert isinstance(function, symtable.Function), function
    return sorted(function.get_locals())


def _indented(lines: Sequence[Line], levels: int) -> list[Line]:
    return [Line(_INDENT * levels + line.text, line.origin) for line in lines]
