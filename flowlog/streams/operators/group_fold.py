"""Fast aggregation: updates state once per group instead of once per record.

A group is a batch's records with the same key and pane (a window's time slice), held as columns.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from operator import ne
from types import NoneType
from typing import Any, Final

from flowlog.streams.column_functions import ColumnFunction
from flowlog.streams.records import UNSET
from flowlog.streams.state.entry import Entry

from .column_batch import GROUP_COUNT, GROUP_LATEST_TIME, ColumnBatch, Group

GroupUpdate = Callable[[Any, Group], Any]
"""From a state to the state after a group's records. If it raises, it has changed nothing."""

_NEVER_NAN: Final = frozenset((int, bool, str, bytes))


@dataclass(frozen=True, slots=True)
class GroupInput:
    """One field or function that is aggregated.

    classes, fits: tell that a value has its declared type. `fits` applies if there are no classes.
    needs_records: the fold keeps whole records, which this input ranks.
    """

    function: ColumnFunction
    classes: frozenset[type] | None
    fits: Callable[[Any], bool]
    needs_records: bool

    @property
    def is_comparable(self) -> bool:
        """Whether no value fails against a stored one, as a datetime without a zone may."""
        return self.classes is not None and (len(self.classes) == 1 or self.classes <= {int, float})

    def column(self, batch: ColumnBatch) -> list[Any]:
        """This input's value for each record.

        Raises ValueError if a value needs the checks that single records get.
        """
        column = batch.column(self.function)
        value_classes = set(map(type, column)) - {NoneType}
        if self.classes is None:
            fits = all(value is None or self.fits(value) for value in column)
        else:
            fits = value_classes <= self.classes
        if not fits or (not value_classes <= _NEVER_NAN and any(map(ne, column, column))):
            raise ValueError("a value is NaN, or lacks its declared type")
        return column


@dataclass(frozen=True, slots=True)
class GroupFold:
    """A reducer (fold) that adds a whole group of records to a state in one call.

    It gives the same state as folding the records one by one.
    can_combine: states of its groups merge exactly, and no merge can fail; see `partial_aggregates`.
    """

    update: GroupUpdate
    inputs: Sequence[GroupInput] = ()
    can_combine: bool = False

    def columns(self, batch: ColumnBatch) -> Iterator[list[Any]]:
        """The columns that `update` expects in a group. Raises whatever an input raises."""
        for group_input in self.inputs:
            column = group_input.column(batch)
            yield column
            if group_input.needs_records:
                pairs = zip(column, batch.values, strict=True)
                yield [None if score is None else (batch.decode, value) for score, value in pairs]


def _add_size(count: int, group: Group) -> Any:
    return count + group[GROUP_COUNT]


COUNT_GROUPS: Final = GroupFold(_add_size)


def fold_groups(
    groups: Sequence[Group],
    entries: Sequence[Entry],
    update: GroupUpdate,
    init: Callable[[], Any],
    dirty: list[Entry],
) -> list[Group]:
    """Fold each group into its entry, and note the entry in `dirty`. Returns the groups that fail."""
    failed = []
    for group, entry in zip(groups, entries, strict=True):
        try:
            entry.value = update(init() if entry.value is UNSET else entry.value, group)
        except Exception:  # Its records are folded one by one, which finds the bad ones.
            failed.append(group)
            continue
        if group[GROUP_LATEST_TIME] > entry.timestamp_ms:
            entry.timestamp_ms = group[GROUP_LATEST_TIME]
        if not entry.is_dirty:
            entry.is_dirty = True
            dirty.append(entry)
    return failed
