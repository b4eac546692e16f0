"""Reads the commits of f987fd9 and b95a1ce7, which have no format number.

The result is only good for looking at the app. The steps `app_01` and `app_02` replace these commits.
"""

from __future__ import annotations

from typing import Any

from .first_format import decode_first_commit


def convert(text: str, commit: dict[str, Any]) -> dict[str, Any]:
    """Raises ValueError if neither release has written the commit."""
    if first := decode_first_commit(text):
        tables = list(first.changelog_ends)
        return {"t": first.stream_time_ms, "s": tables, "h": first.owner}
    if "n" not in commit:
        raise ValueError("a commit of b95a1ce7 has a commit number")
    return commit
