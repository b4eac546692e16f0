"""Warns of JSON whose optional field seems to be misspelled, so that it always gets its default.

A class has `discount_cents: int = 0`, and a producer writes `discountCents`. Decoding cannot refuse that,
because unknown fields are allowed. So a few values are parsed a second time.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable, Iterator
from difflib import SequenceMatcher
from itertools import islice
from typing import Any, Final

import msgspec

from flowlog.schema.annotations import describe
from flowlog.schema.model import DataType

log: Final = logging.getLogger("flowlog.streams.tasks")

FIRST_VALUES: Final = 20
BATCHES_PER_VALUE: Final = 256
"""After the first values, one is checked in so many batches: a producer may change at any time."""
_VALUE_BYTES_MAX: Final = 16_384
_LIKENESS_MIN: Final = 0.9


class FieldNameCheck:
    """A check for misspelled fields in the JSON of one topic or file. It warns at most once."""

    def __init__(self, place: str, value_type: Any) -> None:
        self._place = place
        self._type = describe(value_type)
        fields = (field for part in self._type.walk() for field in part.fields)
        self._is_done = all(field.is_required for field in fields)
        self._value_count = 0
        self._batch_count = 0

    def sample(self, values: Iterable[bytes | None]) -> None:
        """Take the values of a batch, of which few or none are looked at."""
        self._batch_count += 1
        is_due = self._value_count < FIRST_VALUES or self._batch_count % BATCHES_PER_VALUE == 0
        if self._is_done or not is_due:
            return
        for value in islice(values, max(1, FIRST_VALUES - self._value_count)):
            self._value_count += 1
            if value and len(value) <= _VALUE_BYTES_MAX and not self._is_done:
                self._check(value)

    def _check(self, value: bytes) -> None:
        try:
            parsed = msgspec.json.decode(value)
        except msgspec.DecodeError, ValueError, RecursionError:
            return  # Whoever decodes the value reports that.
        if names := next(_misspellings(parsed, self._type), None):
            self._is_done = True
            log.warning(
                "%s has the field %.80r, which is ignored, and lacks %r, which gets its default."
                " If they are the same field, give them the same name",
                self._place,
                *names,
            )


def _misspellings(value: Any, data_type: DataType) -> Iterator[tuple[str, str]]:
    """Each unknown name in a value, with the name of the absent optional field that it resembles."""
    if isinstance(value, list) and value and data_type.kind == "list":
        yield from _misspellings(value[0], data_type.items[0])
    if not isinstance(value, dict):
        return
    known = {name for field in data_type.fields for name in (field.stored_name, *field.other_names)}
    for field in data_type.fields:
        if field.stored_name in value:
            yield from _misspellings(value[field.stored_name], field.type)
        elif not field.is_required and value.keys().isdisjoint(field.other_names):
            for name in value:
                if name not in known and _are_alike(name, field.stored_name):
                    yield name, field.stored_name


def _are_alike(written: str, declared: str) -> bool:
    """Whether two names differ only in case, punctuation or a typo. Another number is no typo."""
    if re.findall(r"\d+", written) != re.findall(r"\d+", declared):
        return False
    matcher = SequenceMatcher(None, _letters(written), _letters(declared))
    return matcher.quick_ratio() >= _LIKENESS_MIN and matcher.ratio() >= _LIKENESS_MIN


def _letters(name: str) -> str:
    return re.sub(r"[\W_]", "", name.casefold())
