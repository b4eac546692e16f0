"""`fl.io.webhook`: adds the fields of a body that its class does not declare to the checked record.

Declared fields stay as the class writes them, with their defaults. So the app reads the same value
with and without the other fields, and later code can read those too.
"""

from __future__ import annotations

import json
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import fields, is_dataclass
from typing import Any, Final, NamedTuple

import msgspec

from flowlog.streams.serdes.serde import Converted, Serde

TRIES_MAX: Final = 400
"""How often a record is read again to find the fields that its class must not see."""
_ENCODER: Final = json.JSONEncoder(ensure_ascii=False)


class _Number(str):
    """A number as it was spelt, so that no digit is lost."""

    __slots__ = ()


class _Extra(NamedTuple):
    """A field that only the body has, and the record's object that it belongs to."""

    owner: dict[str, Any]
    name: str
    value: Any


def with_all_fields(body: bytes, value: Any, serde: Serde[Any]) -> bytes:
    """The record to store for the value that `serde` has read from `body`.

    Only plain JSON has room for other fields.
    """
    if serde.format != "json" or isinstance(serde, Converted):
        return serde.encode(value)
    _set_defaults(value)
    if (checked := serde.encode(value)) == body:
        return checked
    record = _parse(checked)
    groups: dict[tuple[str, ...], list[_Extra]] = defaultdict(list)
    for path, extra in _extras(_parse(body), record, ()):
        groups[path].append(extra)
    if not groups:
        return checked
    return _add_unread(record, list(groups.values()), _same_value_test(checked, serde)) or checked


def _set_defaults(value: Any) -> None:
    """Give each dataclass its defaults. msgspec leaves them in the class, and then does not write them."""
    parts: Iterable[Any] = ()
    if isinstance(value, dict):
        parts = value.values()
    elif isinstance(value, list | tuple | set | frozenset | deque):
        parts = value
    elif isinstance(value, msgspec.Struct):
        parts = msgspec.structs.astuple(value)
    elif attributes := getattr(type(value), "__attrs_attrs__", None):
        parts = [getattr(value, attribute.name, None) for attribute in attributes]
    elif is_dataclass(value):
        names = [field.name for field in fields(value) if hasattr(value, field.name)]
        parts = [getattr(value, name) for name in names]
        for name, part in zip(names, parts, strict=True):
            if hasattr(value, "__dict__") and name not in vars(value):
                object.__setattr__(value, name, part)
    for part in parts:
        _set_defaults(part)


def _extras(
    sent: Any, kept: Any, path: tuple[str, ...]
) -> Iterator[tuple[tuple[str, ...], _Extra]]:
    """The fields that `kept` lacks, each with its path. All items of a list have one path."""
    if isinstance(sent, dict) and isinstance(kept, dict):
        for name, value in sent.items():
            if name not in kept:
                yield (*path, name), _Extra(kept, name, value)
            elif isinstance(value, dict | list):
                yield from _extras(value, kept[name], (*path, name))
    elif isinstance(sent, list) and isinstance(kept, list):
        for sent_item, kept_item in _pairs(sent, kept):
            yield from _extras(sent_item, kept_item, path)


def _pairs(sent: list[Any], kept: list[Any]) -> Iterator[tuple[Any, Any]]:
    """Each kept item with the item that it was read from.

    A set or a validator may reorder objects, or drop some. So they are matched by the fields that the
    check has left as they were, and by their order among equals.
    """
    if not (kept and all(isinstance(item, dict) for item in (*sent, *kept))):
        yield from zip(sent, kept, strict=False)
        return
    names = [
        name
        for name in kept[0]
        if all(name in item for item in (*sent, *kept))
        and {_text(item[name]) for item in kept} <= {_text(item[name]) for item in sent}
    ]
    if not names and len(sent) != len(kept):
        return
    waiting: dict[str, deque[Any]] = defaultdict(deque)
    for item in sent:
        waiting[_text([item[name] for name in names])].append(item)
    pairs = [
        (equals.popleft(), item)
        for item in kept
        if (equals := waiting[_text([item[name] for name in names])])
    ]
    yield from pairs
    if len(pairs) < len(kept) == len(sent):  # The check has changed one of those fields.
        paired = {id(item) for pair in pairs for item in pair}
        rest = ([item for item in items if id(item) not in paired] for items in (sent, kept))
        yield from zip(*rest, strict=True)


def _add_unread(
    record: Any, groups: Sequence[list[_Extra]], is_same: Callable[[bytes], bool]
) -> bytes | None:
    """The record with those groups of fields that do not change its value; None if there are none.

    A class may read a field that it does not write under that name, as by an alias.
    """
    stored = None
    untried = deque([groups])
    for _ in range(TRIES_MAX):
        if not untried:
            return stored
        tried = untried.popleft()
        extras = [extra for group in tried for extra in group]
        for extra in extras:
            extra.owner[extra.name] = extra.value
        if is_same(candidate := _text(record).encode()):
            stored = candidate
            continue
        for extra in extras:
            del extra.owner[extra.name]
        if half := len(tried) // 2:
            untried += tried[:half], tried[half:]
    raise ValueError("its class reads too many fields that it does not write")


def _same_value_test(checked: bytes, serde: Serde[Any]) -> Callable[[bytes], bool]:
    """A function that tells whether the app would read a record as it reads `checked`."""
    try:
        expected = serde.decode(checked)
        written = serde.encode(expected)
        again = serde.decode(checked)
        if serde.encode(again) != written:  # Each read gives another value, as with a new id.
            return lambda data: _is_readable(data, serde)
    except Exception:  # The class needs a field that it does not write.
        return lambda _: True
    is_comparable = _are_equal(again, expected)

    def is_same(data: bytes) -> bool:
        try:
            value = serde.decode(data)
        except Exception:  # A serde may raise anything on invalid input.
            return False
        return _are_equal(value, expected) if is_comparable else serde.encode(value) == written

    return is_same


def _is_readable(data: bytes, serde: Serde[Any]) -> bool:
    try:
        serde.decode(data)
    except Exception:  # A serde may raise anything on invalid input.
        return False
    return True


def _are_equal(one: Any, other: Any) -> bool:
    try:
        return bool(one == other)
    except ValueError:  # NumPy arrays have no single answer.
        return False


def _parse(data: bytes) -> Any:
    text = data.decode("utf-8-sig", "replace")
    return json.loads(text, parse_int=_Number, parse_float=_Number, parse_constant=_Number)


def _text(value: Any) -> str:
    if isinstance(value, _Number):
        return value
    if isinstance(value, dict):
        return "{" + ",".join(f"{_text(name)}:{_text(part)}" for name, part in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(_text, value)) + "]"
    return _ENCODER.encode(value)
