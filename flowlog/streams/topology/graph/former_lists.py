"""Gives a stored list its `maxlen`, after the type of a state has changed from a list to a deque.

A *former list* is a place in a state that is a deque now, and was a list in an earlier type. Its `maxlen`
is that of the same place in a new key's state, or of its field's default.

A deque without a `maxlen` has the same JSON as a list. So a row that has one in such a place names the
place in its shape, and keeps all its items.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

from flowlog.schema.annotations import describe
from flowlog.schema.class_fields import NO_DEFAULT, class_fields
from flowlog.schema.model import DataType
from flowlog.streams.serdes.losses import SCALARS, parts_of
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.shapes import unbounded_places, with_parts, with_unbounded_places

from .type_forms import TypeForm, inner_types

_LISTS: Final = frozenset(("list", "set", "tuple"))


class DequePlace(NamedTuple):
    """A place in a state that holds a deque.

    path: as in `TypeForm`.
    steps: the names of the parts that lead there from the state. None stands for all items.
    maxlen: of the deque that a new state has there; None if it has none, or that is unknown.
    """

    path: str
    steps: tuple[str | int | None, ...]
    maxlen: int | None


def list_paths(forms: Iterable[TypeForm]) -> frozenset[str]:
    """The paths at which any of these types has a list."""
    places = (place for form in forms for place in form.fields.items())
    return frozenset(path for path, field in places if not _LISTS.isdisjoint(field.kinds))


def has_deques(serde: Serde[Any]) -> bool:
    """Whether a state of this serde may have former lists."""
    return serde.format == "json" and any(part.cls is deque for part in describe(serde.type).walk())


def deque_places(serde: Serde[Any], first_state: Any) -> list[DequePlace]:
    """The deques in a type. `first_state`: that of a new key, or None."""
    return list(_places("", (), describe(serde.type), first_state))


def _places(path: str, steps: tuple[Any, ...], whole: DataType, first: Any) -> Iterator[DequePlace]:
    for part in whole.items if whole.kind == "union" else (whole,):
        if part.cls is deque:
            yield DequePlace(path, steps, first.maxlen if isinstance(first, deque) else None)
        for inner_path, step, inner, _ in inner_types(path, part):
            if any(nested.cls is deque for nested in inner.walk()):
                yield from _places(
                    inner_path, (*steps, step), inner, _first_part(part, first, step)
                )


def _first_part(whole: DataType, first: Any, step: str | int | None) -> Any:
    """What a new value has as this part; None if that is unknown."""
    if step is None:
        return first.default_factory() if getattr(first, "default_factory", None) else None
    if (found := (parts_of(first) or {}).get(step)) is not None:
        return found
    fields = class_fields(whole.cls) if whole.kind == "record" else None
    for field in fields or ():
        if field.name == step:
            return field.default if field.factory is NO_DEFAULT else _made_by(field.factory)
    return None


def _made_by(factory: Any) -> Any:
    try:
        return factory()
    except TypeError:  # It takes the other fields.
        return None


def with_former_lists(
    serde: Serde[Any], places: Sequence[DequePlace], paths: Collection[str]
) -> Serde[Any]:
    """Wrap the serde of a store, so that the lists at these paths are read with their `maxlen`."""
    former = [place for place in places if place.path in paths and place.maxlen is not None]
    if not former:
        return serde

    def encode(state: Any) -> bytes:
        stored = serde.encode(state)
        unbounded = [place.path for place in former if _is_unbounded(state, place.steps)]
        return with_unbounded_places(stored, unbounded) if unbounded else stored

    def decode(stored: bytes) -> Any:
        state = serde.decode(stored)
        unbounded = unbounded_places(stored)
        for path, steps, maxlen in former:
            if path not in unbounded:
                state = _bounded(state, steps, maxlen)
        return state

    return replace(serde, encode=encode, decode=decode)


def _parts_at(value: Any, step: str | int | None) -> dict[Any, Any]:
    parts = parts_of(value) or {}
    if step is None:
        return {name: part for name, part in parts.items() if type(part) not in SCALARS}
    return {step: parts[step]} if step in parts else {}


def _is_unbounded(value: Any, steps: Sequence[Any]) -> bool:
    if not steps:
        return type(value) is deque and value.maxlen is None
    return any(_is_unbounded(part, steps[1:]) for part in _parts_at(value, steps[0]).values())


def _bounded(value: Any, steps: Sequence[Any], maxlen: int | None) -> Any:
    if not steps:
        return deque(value, maxlen) if _is_unbounded(value, ()) else value
    if isinstance(value, defaultdict) and value.default_factory is not None:
        value.default_factory = partial(_bounded_default, value.default_factory, steps[1:], maxlen)
    parts = _parts_at(value, steps[0])
    changed = {name: _bounded(part, steps[1:], maxlen) for name, part in parts.items()}
    return with_parts(value, changed) if changed else value


def _bounded_default(factory: Any, steps: Sequence[Any], maxlen: int | None) -> Any:
    return _bounded(factory(), steps, maxlen)
