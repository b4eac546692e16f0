"""Recognizes the files of a project that was moved or copied to another folder.

A position is named by its file's absolute path, and notes the folder of the code that declared the
source. A file is the same if it has kept its place relative to that code:

    read as /old/in/a.csv by code in /old
    found as /new/in/a.csv by code in /new      the same file, whatever its times and rows are now
    found as /old/feb/in/a.csv by code in /old  another file
"""

from __future__ import annotations

import os
from collections.abc import Container, Mapping

from msgspec.structs import replace

from .positions import EARLIER_FILES, Position


def positions_after_move(
    positions: Mapping[str, Position], found: Container[str], code_folder: str
) -> dict[str, Position | None]:
    """The changes that give the positions the names under which their files are `found` now.

    The position of a missing file stays as it is, so the file may come back at either place.
    """
    changes: dict[str, Position | None] = {}
    for name, position in positions.items():
        if position.code_folder == code_folder or name == EARLIER_FILES:
            continue
        if name in found:
            changes[name] = replace(position, code_folder=code_folder)
        elif position.code_folder is not None:
            relative_name = os.path.relpath(name, position.code_folder)
            new_name = os.path.normpath(os.path.join(code_folder, relative_name))
            if new_name in found and new_name not in positions and new_name not in changes:
                changes[name] = None
                changes[new_name] = replace(position, code_folder=code_folder)
    return changes


def may_have_moved(old_name: str, position: Position, new_name: str, code_folder: str) -> bool:
    """Whether a position that lacks its code's folder may be this file's. The rows must prove it."""
    if position.code_folder is not None:
        return False
    project = os.path.commonpath([new_name, code_folder]).rstrip(os.sep)
    return old_name.endswith(new_name.removeprefix(project))
