"""Converts datetimes for storage in a column. A time without a zone keeps its clock reading."""

from __future__ import annotations

from datetime import UTC, datetime


def in_utc(value: datetime) -> datetime:
    """The time in UTC, for a column of instants.

    12:00 without a zone is 12:00 in UTC, wherever the worker runs.
    """
    return value.replace(tzinfo=UTC) if value.tzinfo is None else value.astimezone(UTC)


def local_in_utc(value: datetime) -> datetime:
    """Like `in_utc`, but a time without a zone is the worker's local time."""
    try:
        return value.astimezone(UTC)
    except ValueError:  # Python finds no local offset on the first and last day of its calendar.
        return value.replace(tzinfo=value.replace(year=2001).astimezone().tzinfo).astimezone(UTC)
