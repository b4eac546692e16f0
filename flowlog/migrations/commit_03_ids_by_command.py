"""Records that a task's undecided commands may have had calls whose `ctx.id` goes by the command.

That was the rule up to 0.5.0, and in 0.6.0 until a task's commits had the field `ei`. A killed worker may have
made such calls without committing them. Only the task of an aggregate reads the new field.
"""

from __future__ import annotations

from typing import Any


def convert(commit: dict[str, Any]) -> dict[str, Any]:
    return commit if commit.get("ei") or not commit.get("s") else commit | {"ic": True}
