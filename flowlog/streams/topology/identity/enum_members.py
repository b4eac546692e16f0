"""Detects members of an enum whose values have moved, as when one is inserted among those with `auto()`.

An enum is stored by value, so what was written as one member would be read as another.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import EnumType
from typing import Any, Final

from flowlog.schema.annotations import describe
from flowlog.schema.model import DataType
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.walks import in_order, with_side_stores
from flowlog.streams.topology.topology import Topology

Enums = dict[str, dict[str, int | str]]
"""By the name of each enum, the values of its members by their names."""

ENUM_CHANGE: Final = "enum"
"""The first word of each change."""
KEEP_VALUES: Final = (
    "give each member the value that it had, in place of auto(), and new members new values"
)


def enums_in(data_types: Iterable[DataType]) -> Enums:
    """The enums within these types. Those of the same name are told apart by their modules."""
    classes = {part.cls for whole in data_types for part in whole.walk()}
    enums: list[Any] = [cls for cls in classes if isinstance(cls, EnumType)]
    found: Enums = {}
    for cls in sorted(enums, key=_full_name):
        has_twin = sum(other.__name__ == cls.__name__ for other in enums) > 1
        values = {name: member.value for name, member in cls.__members__.items()}
        found[_full_name(cls) if has_twin else cls.__name__] = {
            name: value for name, value in values.items() if type(value) in (int, str)
        }
    return found


def enums_of(serdes: Iterable[Serde[Any] | None]) -> Enums:
    """The enums that these serdes write by value. The user's own functions may write anything."""
    known = (serde for serde in serdes if serde is not None and not serde.is_own)
    types = {id(kind): kind for serde in known for kind in (serde.type, serde.row_type) if kind}
    return enums_in(map(describe, types.values()))


def enums_of_app(topology: Topology) -> Enums:
    """The enums in an app's topics, steps and stores."""
    serdes: list[Serde[Any] | None] = [topic.value_serde for topic in topology.external_topics]
    for step in with_side_stores(in_order(topology.roots)):
        serdes += (
            step.key_serde,
            step.value_serde,
            *(step.store.stored_serdes if step.store else ()),
        )
    return enums_of(serdes)


def doubtful_renames(before: Enums, now: Enums) -> Iterator[str]:
    """The members that may have been renamed in place, or renamed and moved by a new member."""
    for name in before.keys() & now.keys():
        old = before[name]
        new = now[name]
        added = {value: member for member, value in new.items() if member not in old}
        if not any(_moves(old, new)) and added.keys() - old.values():
            for member, value in old.items():
                if member not in new and value in added:
                    yield f"{ENUM_CHANGE} {name} would read a stored {member} ({value!r}) as {added[value]}"


def moved_members(before: Enums, now: Enums) -> Iterator[str]:
    """For each enum, a member whose stored values would be read as another member.

    A member that is renamed keeps its value, and so has not moved.
    """
    for name, old in before.items():
        renamed = {
            other: new
            for other, new in now.items()
            if other not in before and old.keys() <= new.keys()
        }
        for new_name, new in ({name: now[name]} if name in now else renamed).items():
            if change := next(_moves(old, new), ""):
                yield f"{ENUM_CHANGE} {new_name} would read {change}"


def _moves(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    readers = {value: member for member, value in reversed(new.items())}
    for member, value in old.items():
        reader = readers.get(value, member)
        has_moved = new.get(member, value) != value or old.get(reader, value) != value
        if has_moved and reader != member:
            yield f"a stored {member} ({value!r}) as {reader}"


def _full_name(cls: type) -> str:
    return f"{cls.__module__}.{cls.__qualname__}"
