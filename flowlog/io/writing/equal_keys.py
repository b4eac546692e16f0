"""Sink connectors: keeps two keys of an app's table from overwriting one row in the target system.

An app compares keys as bytes, so 10.5 and 10.50 are two keys, and so is one instant in two zones.
A target compares values. The spelling that comes first owns the target's row until it is deleted.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, MutableMapping, Sequence
from datetime import UTC, datetime
from decimal import MAX_PREC, Context, Decimal
from itertools import islice
from typing import Any, Final, NamedTuple

from flowlog.streams.connectors.protocols import BadRowError

log: Final = logging.getLogger("flowlog.io")

REMEMBERED_KEYS: Final = 100_000
_ADVICE: Final = "give equal keys one spelling, as with quantize() or astimezone(UTC)"
_EXACT: Final = Context(prec=MAX_PREC)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class KeyChange(NamedTuple):
    """A change of one key.

    Keys that the target finds equal have one `identity`. `row` is None for a delete.
    """

    spelling: str
    identity: str
    key: Any
    row: Any

    @classmethod
    def of(cls, in_app: Sequence[Any], in_target: Sequence[Any], row: Any) -> KeyChange:
        """Make the change of a key.

        SQL sinks store the spelling and the identity, so their texts must not change.
        """
        spelling = ", ".join(map(str, in_app))
        return cls(spelling, ascii(list(map(_identity, in_target))), in_app, row)


def _identity(part: Any) -> str:
    if isinstance(part, datetime):
        return str(part.replace(tzinfo=part.tzinfo or UTC) - _EPOCH)
    if isinstance(part, int | float | Decimal):
        number = Decimal(part)
        return "NaN" if number.is_nan() else str(_EXACT.normalize(number) or 0)
    return str(part)


def last_changes(changes: Iterable[KeyChange], owners: MutableMapping[str, str]) -> list[KeyChange]:
    """The last change of each row. It updates `owners`, the spelling of each identity.

    Raises:
        BadRowError: a row would replace the row of another spelling.
    """
    last = {}
    for change in changes:
        owner = owners.setdefault(change.identity, change.spelling)
        if owner == change.spelling:
            last[change.identity] = change
            if change.row is None:
                del owners[change.identity]
        elif change.row is not None:
            raise BadRowError(
                f"({owner}) and ({change.spelling}) are two keys in the app, but one key in the"
                f" target; {_ADVICE}, and write to a new target"
            )
    return list(last.values())


class RememberedOwners:
    """An in-memory record of which spelling of a key owns each row.

    It is for a target that cannot store that.

    It knows only the last keys of one writer.
    """

    def __init__(self, target: str) -> None:
        self._owners: dict[str, str] = {}
        self._claimed: list[KeyChange] = []
        log.warning(
            "%s takes keys such as 10.5 and 10.50, or one instant in two zones, for one key, and the"
            " sink cannot notice every such pair; %s",
            target,
            _ADVICE,
        )

    def claim(self, changes: Sequence[KeyChange]) -> list[KeyChange]:
        """The last change of each row, given the remembered owners; see `last_changes`."""
        known = self._owners.keys() & {change.identity for change in changes}
        self._claimed = last_changes(
            changes, {identity: self._owners[identity] for identity in known}
        )
        return self._claimed

    def commit(self) -> None:
        """Remember the owners of the last `claim`, once the target has its result."""
        for change in self._claimed:
            self._owners.pop(change.identity, None)
            if change.row is not None:
                self._owners[change.identity] = change.spelling
        for oldest in list(islice(self._owners, max(0, len(self._owners) - REMEMBERED_KEYS))):
            del self._owners[oldest]
