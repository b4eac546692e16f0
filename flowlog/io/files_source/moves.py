"""File source: recognizes the files of a project that was moved or copied to another folder.

A position is named by its file's absolute path, and notes the folder of the code that declared the
source. A file is the same if it has kept its place relative to that code:

    read as /old/in/a.csv by code in /old
    found as /new/in/a.csv by code in /new      the same file if it begins with the same rows
    found as /old/feb/in/a.csv by code in /old  another file

With other rows, it is a corrected file if the data folder has moved along, as to /new/data. Otherwise only
the code was deployed to a new folder, and the file is a new delivery.

A *position* is the stored record of how far one file has been read.
"""

from __future__ import annotations

import os
from collections.abc import Container, Mapping
from pathlib import Path

from msgspec.structs import replace

from .positions import EARLIER_FILES, Position


def positions_after_move(
    positions: Mapping[str, Position],
    found: Container[str],
    code_folder: str,
    data_folder: Path | None,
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
        elif position.code_folder and _has_moved_along(
            data_folder, position.code_folder, code_folder
        ):
            new_name = _moved_name(name, position.code_folder, code_folder)
            if new_name in found and new_name not in positions and new_name not in changes:
                changes[name] = None
                changes[new_name] = replace(position, code_folder=code_folder)
    return changes


def may_have_moved(old_name: str, position: Position, new_name: str, code_folder: str) -> bool:
    """Whether the position of another name may be this file's. The rows must prove it."""
    if position.code_folder is not None:
        return _moved_name(old_name, position.code_folder, code_folder) == new_name
    project = os.path.commonpath([new_name, code_folder]).rstrip(os.sep)
    return old_name.endswith(new_name.removeprefix(project))


def _moved_name(name: str, old_code_folder: str, code_folder: str) -> str:
    return os.path.normpath(os.path.join(code_folder, os.path.relpath(name, old_code_folder)))


def _has_moved_along(data_folder: Path | None, old_code_folder: str, code_folder: str) -> bool:
    """Whether the data lies in a folder that has the code now, and did not have it before."""
    if data_folder is None:
        return False
    project = os.path.commonpath([data_folder.resolve(), code_folder])
    return project == code_folder or not Path(old_code_folder).is_relative_to(project)
