"""The rules by which a sink writes its target, which depend on whether the target has the format mark.

**Recorded fact:** a sink marks each target that it begins: with a row of `flowlog_offsets`, a file of a
Parquet folder, or a property of an Iceberg table. A target that the release 02b56778 has begun has no mark,
and never gets one. It keeps the rules of that release, or a column would have two meanings, and an upsert
would miss its row.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from flowlog.schema.clock_times import in_utc, local_in_utc


@dataclass(frozen=True, slots=True)
class TargetRules:
    """The rules for one target.

    takes_mark: the target has the mark, or is to get it.
    to_utc: converts a time for a column of instants.
    prefers_plain_columns: a column that fits both forms of a value gets that of `Column.plain`.
    lets_triggers_skip: a change that a trigger drops is only a warning.
    """

    takes_mark: bool
    to_utc: Callable[[datetime], datetime]
    prefers_plain_columns: bool
    lets_triggers_skip: bool


MARKED: Final = TargetRules(
    takes_mark=True, to_utc=in_utc, prefers_plain_columns=False, lets_triggers_skip=False
)
UNMARKED: Final = TargetRules(
    takes_mark=False, to_utc=local_in_utc, prefers_plain_columns=True, lets_triggers_skip=True
)


def rules_for(*, has_mark: bool, is_begun: bool) -> TargetRules:
    """The rules of a target. `is_begun`: a sink has stored its offsets or its columns there."""
    return UNMARKED if is_begun and not has_mark else MARKED
