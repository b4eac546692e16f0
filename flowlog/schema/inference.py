"""Finds the type of undeclared data: the cells of a CSV column, or decoded JSON and MessagePack.

Each value is put into a category, and the set of categories gives the type. Values that look like
numbers or times never become text silently: `TypeFinder.doubts` says why, for the caller to report.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, time
from decimal import Decimal
from typing import Any, Final, NamedTuple
from uuid import UUID

from . import spellings
from .model import DECIMAL_PRECISION, SCALAR_CLASSES, DataField, DataType
from .spellings import ANY, DATE_ORDERS, MISSING
from .text_reading import Conventions
from .value_reading import EXACT_IN_DOUBLE, is_printed_double

FieldPath = tuple[str | None, ...]
"""The fields that lead to some values. None stands for the items of a list or a map."""

FIELDS_MAX: Final = 200
"""A nested object with more different fields is a map in disguise, and stays JSON."""
DEPTH_MAX: Final = 16
_LEAST_WHOLE_DIGITS: Final = 20
"""Any 64-bit integer fits, and DuckDB computes in 128 bits, so that products do not overflow early."""
_VALUE_CHARACTERS_MAX: Final = 100
_PLACEHOLDERS_MAX: Final = 3
"""So few different words among numbers stand for missing values, however often they occur."""
_WORDS_MAX: Final = 200
"""With so many different words, and more words than values, a column is text beyond doubt."""

_IDENTIFIER: Final = re.compile(
    r"\+[\d ]{7,}|[-+(]?0\d.*|[-(]?\d{16,}\)?|\d+[eE]\d{3}|[\d ]+ \d+|(\d{1,3}\.){3}\d{1,3}|\d+-"
)
"""What may be read as a number, but is more often a phone number, a code, an id or an address."""
_PAIR: Final = re.compile(r"-?\d+,\d+")
_AMOUNT: Final = re.compile(r"[-+(]?[$€£¥₹] ?-?\d[\d.,' ]*\)?|[-+]?[\d.,][\d.,' ]*\s?[$€£¥₹%]")
_OTHER_DATE: Final = re.compile(
    r"\d{1,4}([-/])\d\d?\1\d{1,4}([ T].*)?|\d\d?\.\d\d?\.\d{4}( .*)?|\d\d?/\d{4}"
    r"|(\d\d?[- ])?(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*[-. ]+\d[-\d,: ]*"
    r"|\d\d?[- ](jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)|.* \d\d:\d\d:\d\d [a-z]{3,4}( \d{4})?",
    re.IGNORECASE,
)

_TYPES: Final = [
    ({"bool"}, DataType("bool")),
    ({"int", "long"}, DataType("int", bits=64)),
    ({"int", "float", "nan"}, DataType("float")),
    ({"not finite"}, DataType("text")),  # Nan is also a name.
    ({"number", "not finite"}, DataType("decimal")),
    ({"date"}, DataType("date")),
    ({"date", "naive"}, DataType("datetime", has_zone=False)),
    ({"aware"}, DataType("datetime", has_zone=True)),
    ({"date", "naive", "aware"}, DataType("datetime")),
    ({"minutes"}, DataType("text")),
    ({"time", "minutes"}, DataType("time")),
    ({"duration"}, DataType("duration")),
    ({"uuid"}, DataType("uuid")),
    ({"bytes"}, DataType("bytes")),
]
"""The first entry that has all categories of a column gives its type."""
_NUMBERS: Final = {"int", "long", "huge", "float", "decimal"}
_TIMES: Final = {"date", "naive", "aware", "time"}
_LOOKS: Final = {
    **dict.fromkeys(
        (*_NUMBERS, "nan", "number", "identifier", "pair", "amount", "quoted"), "number"
    ),
    **dict.fromkeys(("date", "naive", "aware", "other date", "short year", "fine date"), "date"),
    **dict.fromkeys(("time", "minutes", "fine time"), "time"),
    "bool": "bool",
}
_OBSTACLES: Final = {
    "identifier": "may be a code or an id",
    "pair": "may be a list of two numbers",
    "amount": "has a unit",
    "quoted": "is a number in quotes",
    "other date": "is no date of a known form",
    "minutes": "may be a time of day, a duration or a score",
    "short year": "is a date without its century",
    "fine date": "has nanoseconds",
    "fine time": "has nanoseconds or a time zone",
    "huge": "has too many digits",
}
_OPTIONS: Final = {
    "pair": ("decimal", ","),
    **dict.fromkeys(("other date", "short year"), ("dates", "FORMAT")),
}
_WITHOUT_TEXT: Final = {"object", "list", "bytes", "other"}
_CLASS_NAMES: Final[dict[type, str]] = {
    **dict.fromkeys((int, float, Decimal), "number"),
    str: "text",
    bool: "boolean",
    dict: "object",
    tuple: "list",
    datetime: "timestamp",
}
_ISO_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d([T ][\d:.]+(Z|[-+]\d\d:\d\d)?)?")


class Doubt(NamedTuple):
    """A reason why values that look like numbers, times or truth values are text.

    value, place: the first value that is in the way, and where it is.
    reason: continues a sentence about the value.
    looks_like: "number", "date", "datetime", "time" or "bool"; or a declared kind.
    option: an option of `Conventions` that would settle the doubt, with its values; or empty.
    """

    path: FieldPath
    value: Any
    place: Any
    reason: str
    looks_like: str
    option: tuple[str, ...] = ()


class TypeFinder:
    """A finder of the type of the values in one place, such as a column.

    It goes by the values added so far.
    """

    def __init__(
        self,
        conventions: Conventions | None = None,
        *,
        has_commas: bool = False,
        depth: int = 0,
        only_iso: bool = False,
    ) -> None:
        """
        Args:
            has_commas: commas separate the cells, so `1,2` is no proof of a decimal comma.
            only_iso: strings stay text unless all are ISO 8601 of one type, and a UUID is text.
        """
        self._only_iso = only_iso
        self._classes: set[type] = set()
        self._conventions = conventions or Conventions()
        self._has_commas = has_commas
        self._depth = depth
        self._counts: Counter[str] = Counter()
        self._examples: dict[str, tuple[Any, Any]] = {}
        self._words: set[str] = set()
        self._known_times: dict[str, str] = {}
        """The category of each cell with a date or a time."""
        self._has_other_than_iso = False
        self._whole_digits = self._scale = 0
        self.is_text_for_good = False
        """Further texts need not be looked at."""
        self.fields: dict[str, TypeFinder] = {}
        self.item: TypeFinder | None = None
        self.date_orders = set(DATE_ORDERS)
        """The date orders that fit all dates so far."""

    # Taking values

    def add_cells(self, counts: Mapping[str, int], place_of: Callable[[str], Any]) -> None:
        """Take cells of a text file, with how often each occurs."""
        for cell, count in counts.items():
            if self.is_text_for_good:
                return
            if known := self._known_times.get(cell):
                self._counts[known] += count
            elif (text := cell.strip()) not in MISSING:
                for category in self._categories(text, is_cell=True):
                    if category not in self._examples:
                        self._examples[category] = cell, place_of(cell)
                self._counts[category] += count
                if category in _TIMES and len(self._known_times) < spellings.REMEMBERED_TEXTS:
                    self._known_times[cell] = category

    def add(self, value: Any, place: Any = None) -> None:
        """Take a decoded value. A JSON number that a float would round must be a `Decimal`."""
        if value is None:
            return
        self._classes.add(type(value))
        if not isinstance(value, str):
            categories = [self._value_category(value, place)]
        elif self.is_text_for_good and self._words:
            return
        elif self.is_text_for_good or (self._only_iso and not _ISO_DATE.fullmatch(value)):
            categories = ["text"]
        else:
            categories = self._categories(value, is_cell=False)
            self._has_other_than_iso = self._has_other_than_iso or not _ISO_DATE.fullmatch(value)
        for category in categories:
            self._examples.setdefault(category, (value, place))
        self._counts[categories[-1]] += 1

    def _value_category(self, value: Any, place: Any) -> str:
        if type(value) in (int, float, Decimal):
            return self._number_category(value)
        if isinstance(value, datetime):
            return "aware" if value.tzinfo else "naive"
        if isinstance(value, time) and value.tzinfo:
            return "fine time"
        if isinstance(value, UUID) and self._only_iso:
            return "text"
        if not isinstance(value, dict | list | tuple) or self._depth >= DEPTH_MAX:
            kinds = (kind for kind, cls in SCALAR_CLASSES.items() if isinstance(value, cls))
            return next(kinds, "other")
        if not isinstance(value, dict):
            self.item = self.item or self._inner()
            for part in value:
                self.item.add(part, place)
            return "list"
        for name, part in value.items():
            if name not in self.fields:
                if not isinstance(name, str) or (self._depth and len(self.fields) >= FIELDS_MAX):
                    return "other"
                self.fields[name] = self._inner()
            self.fields[name].add(part, place)
        return "object"

    def _inner(self) -> TypeFinder:
        return TypeFinder(self._conventions, depth=self._depth + 1, only_iso=self._only_iso)

    def _number_category(self, value: int | float | Decimal) -> str:
        _, digits, exponent = Decimal(str(value) if type(value) is float else value).as_tuple()
        if isinstance(exponent, str):
            return "nan"
        self._whole_digits = max(self._whole_digits, len(digits) + exponent)
        self._scale = max(self._scale, -exponent)
        if not isinstance(value, int):
            return "float" if isinstance(value, float) or is_printed_double(value) else "decimal"
        if abs(value) <= EXACT_IN_DOUBLE:
            return "int"
        return "long" if -(2**63) <= value < 2**63 else "huge"

    def _categories(self, text: str, *, is_cell: bool) -> list[str]:
        """The last is the text's category. "unclear" before it marks a date that needs evidence."""
        found = self._spelling(text, is_cell) if len(text) <= _VALUE_CHARACTERS_MAX else ["text"]
        if found[-1] == "text" or (found[-1] in _OBSTACLES and found[-1] != "minutes"):
            if len(self._words) < _WORDS_MAX:
                self._words.add(text[:_VALUE_CHARACTERS_MAX])
            else:
                self.is_text_for_good = self._counts[found[-1]] * 2 > self._counts.total()
        return found

    def _spelling(self, text: str, is_cell: bool) -> list[str]:
        if form := self._conventions.date_format:
            with suppress(ValueError):
                moment = datetime.strptime(text, form)
                return [self._moment_category(moment, bool(re.search("%[HIXc]", form)))]
        if numbers := spellings.number_readings(text):
            if _IDENTIFIER.fullmatch(text):
                return ["identifier"]
            may_be_pair = self._has_commas and self._conventions.decimal is None
            is_pair = may_be_pair and "." not in numbers and _PAIR.fullmatch(text)
            return ["quoted" if not is_cell else "pair" if is_pair else "number"]
        if dates := spellings.date_readings(text):
            is_short = spellings.has_short_year(text)
            if form and is_short:
                return ["other date"]
            if not is_cell and (is_short or spellings.has_nanoseconds(text)):
                return ["short year" if is_short else "fine date"]
            category = self._moment_category(next(iter(dates.values())), spellings.has_clock(text))
            if ANY in dates or self._conventions.dates in DATE_ORDERS:
                return [category]
            self.date_orders &= dates.keys()
            return ["unclear", category] if is_short or not is_cell else [category]
        return [_other_category(text, is_cell)]

    def _moment_category(self, moment: datetime, has_clock: bool) -> str:
        if not has_clock:
            return "date"
        return "aware" if moment.tzinfo or self._conventions.tz else "naive"

    # Results

    def data_type(self) -> DataType:
        """The type that holds all values exactly. The numbers in cells are decimals without a scale.

        It is "null" without a value, "text" for scalars of several kinds, and "json" for other mixtures.
        """
        found = self._data_type()
        spelling = ""
        if found.kind == "text" and self._classes - {str}:
            spelling = "mixed"
        elif found.kind in ("date", "datetime") and len(self.date_orders) == 1:
            [spelling] = self.date_orders
        return replace(found, is_optional=True, is_inferred=True, spelling=spelling)

    @property
    def class_names(self) -> list[str]:
        """What the decoded values were, in a user's words."""
        return sorted({_CLASS_NAMES.get(cls, cls.__name__) for cls in self._classes})

    @property
    def has_only_numbers(self) -> bool:
        """Whether all cells spell numbers, even if some may be codes or ids."""
        return self._counts.keys() <= {"number", "identifier", "not finite"}

    @property
    def is_final(self) -> bool:
        """Whether only a value that breaks a declaration could still change the type."""
        return False

    @property
    def is_uniform(self) -> bool:
        """Whether all values are of one category."""
        return len(self._counts) <= 1

    @property
    def is_respelled(self) -> bool:
        """Whether strings are read as dates or times that `only_iso` would leave as text."""
        is_time = self.data_type().kind in ("date", "datetime", "time") and str in self._classes
        return is_time and (self._has_other_than_iso or not self.is_uniform)

    @property
    def awaits_evidence(self) -> bool:
        """Whether the values are text, but further ones may show them to be dates or times."""
        are_dates = self._counts.keys() <= {"date", "naive", "aware"} and len(self.date_orders) > 1
        return (are_dates and self._has_unclear_dates) or self._counts.keys() == {"minutes"}

    def _data_type(self) -> DataType:
        categories = self._counts.keys()
        if not categories:
            return DataType("null")
        if self._only_iso and self._classes == {str} and not self.is_uniform:
            return DataType("text")
        for held, described in _TYPES:
            if categories <= held and not self._has_unclear_dates:
                return described
        if categories <= _NUMBERS and self._whole_digits + self._scale <= DECIMAL_PRECISION:
            return decimal_column(self._whole_digits, self._scale)
        if categories == {"list"} and self.item:
            return DataType("list", items=(self.item.data_type(),))
        if categories == {"object"} and self.fields and fit_a_struct(self.fields):
            fields = (
                DataField(n, f.data_type(), is_required=False) for n, f in self.fields.items()
            )
            return DataType("record", fields=tuple(fields))
        return DataType("json" if categories & _WITHOUT_TEXT else "text")

    @property
    def _has_unclear_dates(self) -> bool:
        return "unclear" in self._examples and len(self.date_orders) != 1

    def doubts(self, *path: str | None) -> Iterator[Doubt]:
        """The doubts about this place, whose path is given, and about the places within it."""
        return filter(None, (finder.own_doubt(inner) for inner, finder in self.leaves(*path)))

    def leaves(self, *path: str | None) -> Iterator[tuple[FieldPath, TypeFinder]]:
        """The places without parts within this one, whose path is given."""
        if self._data_type().kind not in ("list", "record") or self.own_doubt(path):
            yield path, self
        elif self.item:
            yield from self.item.leaves(*path, None)
        else:
            for name, finder in self.fields.items():
                yield from finder.leaves(*path, name)

    def own_doubt(self, path: FieldPath) -> Doubt | None:
        if self._data_type().kind not in ("text", "json"):
            return None
        looks: Counter[str] = Counter()
        for category in filter(_LOOKS.__contains__, self._counts):
            looks[_LOOKS[category]] += self._counts[category]
        is_mostly_words = self._counts["text"] > looks.total()
        if not looks or (is_mostly_words and len(self._words) > _PLACEHOLDERS_MAX):
            return None
        usual = looks.most_common(1)[0][0]
        has_clock = usual == "date" and self._counts.keys() & {"naive", "aware", "fine date"}
        looks_like = "datetime" if has_clock else usual
        others = [seen for seen in self._counts if _LOOKS.get(seen) != usual]
        others = [seen for seen in others if (seen, usual) != ("not finite", "number")]
        obstacles = [seen for seen in _OBSTACLES if seen in self._counts]
        option: tuple[str, ...] = ()
        if others:
            category = others[0]
            reason = f"is no {looks_like}"
        elif obstacles:
            category = obstacles[0]
            reason = _OBSTACLES[obstacles[0]]
            option = _OPTIONS.get(category, ())
        elif self._has_unclear_dates:
            category = "unclear"
            reason = "is a date whose order the other values do not settle"
            option = ("dates", *sorted(self.date_orders or DATE_ORDERS))
        else:
            category = list(self._counts)[-1]
            reason = "fits no number type with the other values"
        return Doubt(path, *self._examples[category], reason, looks_like, option)


def decimal_column(whole_digits: int, scale: int) -> DataType:
    """The type for numbers with so many digits before and after the point.

    It leaves digits unused. If the common type of two decimals would need over 38, as in CASE,
    COALESCE or UNION, DuckDB silently rounds the one with the larger scale.
    """
    precision = min(max(whole_digits, _LEAST_WHOLE_DIGITS) + scale, DECIMAL_PRECISION)
    return DataType("decimal", precision=precision, scale=scale)


def fit_a_struct(names: Collection[str]) -> bool:
    """SQL ignores case, also in a struct."""
    return len({name.lower() for name in names if name and name.isprintable()}) == len(names)


def _other_category(text: str, is_cell: bool) -> str:
    if ":" in text:
        with suppress(ValueError):
            if (spellings.time_of(text).tzinfo or spellings.has_nanoseconds(text)) and not is_cell:
                return "fine time"
            return "minutes" if len(text) <= len("12:00") else "time"
    if is_cell and text.lower() in ("true", "false"):
        return "bool"
    if spellings.not_finite(text):
        return "not finite"
    if _AMOUNT.fullmatch(text):
        return "amount"
    return "other date" if _OTHER_DATE.fullmatch(text) else "text"
