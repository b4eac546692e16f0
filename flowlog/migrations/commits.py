"""Runs the steps that convert the metadata of a single commit.

They need nothing but that text, so commands and clients can read an app that no worker has migrated yet.
"""

from __future__ import annotations

from typing import Any

import msgspec

from . import (
    commit_01_unnumbered,
    commit_02_full_names,
    commit_03_ids_by_command,
    sink_01_plain_positions,
)


def migrate_commit(text: str, number: int, *, is_compressed: bool) -> str:
    """The JSON of a task's commit of this format, in today's form. It keeps that number.

    The number is 0 if the commit has none. It then lacks its definition, and may lack tables, until
    `apps.migrate_app` has run.

    Raises:
        ValueError, msgspec.DecodeError: another program has written it.
    """
    commit = msgspec.json.decode(text, type=dict[str, Any])
    if not number:
        commit = commit_01_unnumbered.convert(text, commit)
    if is_compressed and number < 8:
        commit = commit_02_full_names.convert(commit)
    if number < 12:
        commit = commit_03_ids_by_command.convert(commit)
    return msgspec.json.encode(commit | {"af": number}).decode()


def migrate_sink_commit(text: str, offset: int) -> str:
    """The JSON of a sink's commit whose text is no JSON object."""
    return msgspec.json.encode(sink_01_plain_positions.convert(text, offset)).decode()
