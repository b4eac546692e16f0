"""Speeds up a process's exit by skipping Python's last garbage collection, where that is safe.

That collection takes a tenth of a short run.
"""

from __future__ import annotations

import atexit
import gc
import io
from functools import cache
from typing import Any, Final

_MODULES_WITHOUT_DATA: Final = frozenset({"builtins", "socket", "asyncio", "_asyncio"})
"""The finalizers of their classes only release what the operating system releases anyway."""
_STANDARD_STREAMS: Final = ("<stdin>", "<stdout>", "<stderr>")


@cache
def skip_last_collection() -> None:
    """Call this before the user's code is loaded, so that its own exit handlers run first."""
    atexit.register(_freeze_unless_needed)


def _freeze_unless_needed() -> None:
    """The search stays if a finalizer may save data, as that of a file which the app has left open."""
    objects = gc.get_objects()
    classes = set(filter(_has_finalizer, set(map(type, objects))))
    if all(_is_finished_file(found) for found in objects if type(found) in classes):
        gc.freeze()


def _has_finalizer(cls: type) -> bool:
    if not any("__del__" in vars(base) for base in cls.__mro__):
        return False
    return cls.__module__.partition(".")[0] not in _MODULES_WITHOUT_DATA


def _is_finished_file(found: Any) -> bool:
    if type(found) not in (io.FileIO, io.BufferedReader, io.BufferedWriter, io.TextIOWrapper):
        return False
    try:
        return bool(found.closed or found.name in _STANDARD_STREAMS)
    except AttributeError, ValueError:  # It wraps no file, or has been detached.
        return False
