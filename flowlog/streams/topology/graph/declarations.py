"""Notes where the user's code declares a step, so that edits of the step's arguments can be found."""

from __future__ import annotations

import sys
from types import FrameType
from typing import NamedTuple


class Declaration(NamedTuple):
    """A line that was running when a step was declared."""

    module: str
    file: str
    line: int


def running_declarations() -> tuple[Declaration, ...]:
    """The lines outside flowlog that lead here from the top level of a module, the innermost first."""
    found = []
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        module = str(frame.f_globals.get("__name__", "flowlog."))
        if not module.startswith("flowlog."):
            found.append(Declaration(module, frame.f_code.co_filename, frame.f_lineno))
        is_top_level = found and frame.f_code.co_name == "<module>"
        frame = None if is_top_level else frame.f_back
    return tuple(found)
