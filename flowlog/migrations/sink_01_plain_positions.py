"""Converts the commits of the sinks of 02b56778, which are plain text."""

from __future__ import annotations


def convert(text: str, offset: int) -> dict[str, int]:
    """The text is the target's position, or says that the topic was shorter than the target."""
    if text.isdecimal():
        return {"position": int(text)}
    return {"position": offset, "claimed": offset} if text.startswith("ahead ") else {}
