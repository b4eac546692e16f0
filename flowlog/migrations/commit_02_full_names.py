"""Abbreviates the names in a compressed commit of format 6 or 7, which has them in full."""

from __future__ import annotations

from itertools import pairwise
from typing import Any


def convert(commit: dict[str, Any]) -> dict[str, Any]:
    """An abbreviation says how much to cut off the previous name, and what to append."""
    return commit | {
        field: [f"{len(previous)} {name}" for previous, name in pairwise(["", *commit[field]])]
        for field in commit.keys() & {"s", "ch"}
    }
