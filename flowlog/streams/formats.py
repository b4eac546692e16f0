"""The format numbers of an app's stored data, by which it is migrated or refused.

An app has one format, which its commits, its definition log and its version log state. A release that changes
what an app stores raises `FORMAT`, and adds a step to `flowlog/migrations`. Data with a higher number is refused
untouched.

Each kind of data states a number of its own too, for those who read only that kind. It is the app's format as of
the last change that such a reader would misread.
"""

from __future__ import annotations

from typing import Final

from flowlog.streams.errors import StateError

FORMAT: Final = 12
COMMIT_FORMAT: Final = 11
"""Of commits, by which connected programs find the workers."""
STATE_FORMAT: Final = 2
"""Of local stores, changelogs, watermarks and the states of aggregates."""
LOG_FORMAT: Final = 3
"""Of the entries of control logs."""
MEMBER_SUFFIX: Final = f"@{FORMAT}"
"""Ends the client id of a worker in a connector's group, which has no commits with a number."""


class NewerFormatError(StateError):
    """The error for data that a later release has written in a newer format."""

    def __init__(self, what: str, found: int | str, newest: int = STATE_FORMAT) -> None:
        super().__init__(
            f"{what} has format {found}, and this release of flowlog reads formats up to {newest}",
            code="NEWER_FORMAT",
            hint="upgrade flowlog to the release that wrote it, or to a later one; the data is unchanged",
        )


def check_format(found: int | str, what: str, newest: int = STATE_FORMAT) -> None:
    """Raises NewerFormatError unless this release reads that format."""
    if not str(found).isdecimal() or int(found) > newest:
        raise NewerFormatError(what, found, newest)
