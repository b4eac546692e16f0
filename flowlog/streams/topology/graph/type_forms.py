"""Schema compatibility checks: records a type's fields, to tell if new code can read the old data."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from hashlib import sha256
from typing import Any, Final

import msgspec

from flowlog.schema.annotations import describe
from flowlog.schema.model import DataType
from flowlog.streams.serdes.serde import Serde

_ALSO_READ_AS: Final = {
    "int": ("float", "decimal"),
    "float": ("decimal",),
    "list": ("set", "tuple"),
    "set": ("list",),
    "tuple": ("list",),
    "record": ("map",),
    "map": ("record",),
    **dict.fromkeys(("decimal", "uuid", "date", "time", "datetime", "duration"), ("text",)),
}


class FieldForm(msgspec.Struct, frozen=True, omit_defaults=True):
    """The schema of one place in a type: a field, a collection's items, or the value itself.

    kinds: the `Kind`s of its values. A member of an enum is like "text=paid".
    record: the path of the record that it is a field of; None for other places, such as a list's items.
    other_paths: it is also read under these.
    """

    kinds: tuple[str, ...]
    record: str | None = None
    is_required: bool = False
    other_paths: tuple[str, ...] = ()


class TypeForm(msgspec.Struct, frozen=True, omit_defaults=True):
    """A type's schema as a flat map of fields, without class names. It is stored to check later code.

    fields: by path, such as "lines[].cents". The value itself has the path "", and a tagged class its tag.
    removed: the fields of earlier types, which stored values may still have.
    """

    fields: dict[str, FieldForm] = {}
    removed: dict[str, FieldForm] = {}

    @classmethod
    def of(cls, serde: Serde[Any]) -> TypeForm:
        return cls.of_type(describe(serde.row_type or serde.type))

    @classmethod
    def of_type(cls, data_type: DataType) -> TypeForm:
        return cls(dict(_places("", data_type, FieldForm(()))))

    @property
    def id(self) -> str:
        """A hash that is the same for types with the same fields, whatever their defaults."""
        kinds = {path: form.kinds for path, form in self.fields.items()}
        return sha256(msgspec.json.encode(kinds, order="sorted")).hexdigest()[:12]

    def __str__(self) -> str:
        named = [f"{path}: {_text(form)}" for path, form in self.fields.items() if path]
        return ", ".join(named) or _text(self.fields[""])

    def after(self, before: TypeForm | None) -> TypeForm:
        """This form, with the fields that it lacks of an earlier one."""
        known = {} if before is None else before.removed | before.fields
        return TypeForm(
            self.fields, {path: form for path, form in known.items() if path not in self.fields}
        )


def retyped_fields(before: TypeForm, now: TypeForm, *, may_narrow: bool = False) -> Iterator[str]:
    """The places whose stored values the new type may not accept.

    `may_narrow`: leave out those where it accepts some values of the old type.
    """
    for path, old in (before.removed | before.fields).items():
        new = now.fields.get(path)
        if new is not None and not all(_is_read(kind, new) for kind in old.kinds):
            if may_narrow and (_overlaps(old, new) or _overlaps(new, old)):
                continue
            removed = ", which was removed but is still stored," if path in before.removed else ""
            place = f"field {path}{removed}" if path else "type"
            yield f"{place} changed from {_text(old)} to {_text(new)}"


def misread_fields(before: TypeForm, now: TypeForm, *, may_narrow: bool = False) -> Iterator[str]:
    """Why values of the earlier type would fail as the new one, or get a default in place of their data.

    `may_narrow`: see `retyped_fields`.
    """
    yield from retyped_fields(before, now, may_narrow=may_narrow)
    read = {
        read_path for path, form in now.fields.items() for read_path in (path, *form.other_paths)
    }
    gone = {form.record: path for path, form in before.fields.items() if path not in read}
    for path, new in now.fields.items():
        is_known = not before.fields.keys().isdisjoint((path, *new.other_paths))
        if is_known or not _is_record(before.fields, new.record):
            continue
        if new.record in gone:
            yield f"field {gone[new.record]} was replaced by {path}"
        elif new.is_required:
            yield f"field {path} is new and has no default"


def removed_classes(before: TypeForm, now: TypeForm) -> list[str]:
    """The tags that the new type does not know, also those of types before the earlier one."""
    known = before.removed | before.fields
    return [
        path for path, form in known.items() if form.kinds == ("class",) and path not in now.fields
    ]


def _is_record(fields: Mapping[str, FieldForm], path: str | None) -> bool:
    return (
        path is not None
        and path in fields
        and not {"record", "class", "tuple"}.isdisjoint(fields[path].kinds)
    )


def _is_read(kind: str, field: FieldForm) -> bool:
    base = kind.partition("=")[0]
    return kind == "json" or not {kind, base, "json", *_ALSO_READ_AS.get(base, ())}.isdisjoint(
        field.kinds
    )


def _overlaps(form: FieldForm, other: FieldForm) -> bool:
    return any(_is_read(kind, other) for kind in form.kinds)


def _text(field: FieldForm) -> str:
    return " or ".join(field.kinds)


def _places(path: str, data_type: DataType, field: FieldForm) -> Iterator[tuple[str, FieldForm]]:
    members = data_type.items if data_type.kind == "union" else (data_type,)
    kinds = {kind for member in members for kind in _kinds(member)}
    if data_type.is_optional and "json" not in kinds:
        kinds.add("null")
    yield path, msgspec.structs.replace(field, kinds=tuple(sorted(kinds)))
    for member in members:
        yield from _inner_places(path, member)


def _kinds(data_type: DataType) -> list[str]:
    if data_type.form == "root":
        return ["json"]
    kind = "record" if data_type.kind == "reference" else data_type.kind
    if data_type.form == "array":
        kind = "tuple"
    return [f"{kind}={symbol}" for symbol in data_type.symbols] or [kind]


def _inner_places(path: str, data_type: DataType) -> Iterator[tuple[str, FieldForm]]:
    if data_type.tag is not None:
        yield _joined(path, str(data_type.tag[1])), FieldForm(("class",))
    for inner_path, _, inner_type, form in inner_types(path, data_type):
        yield from _places(inner_path, inner_type, form)


def inner_types(
    path: str, data_type: DataType
) -> Iterator[tuple[str, str | int | None, DataType, FieldForm]]:
    """For each field or item of a type: its path, its name in Python, its type, and its form without kinds.

    The name is None for the items of a collection, except those of a tuple.
    """
    if data_type.tag is not None:
        path = _joined(path, str(data_type.tag[1]))
    for position, item_type in enumerate(data_type.items):
        if (
            data_type.kind == "map"
            and item_type.kind == "text"
            and not (position or item_type.symbols)
        ):
            continue  # Every key can be read as text.
        index = {"tuple": str(position), "map": "" if position else "key"}.get(data_type.kind, "")
        step = position if data_type.kind == "tuple" else None
        yield f"{path}[{index}]", step, item_type, FieldForm(())
    is_tuple = isinstance(data_type.cls, type) and issubclass(data_type.cls, tuple)
    for position, field in enumerate(data_type.fields):
        name = f"{field.name}[{position}]" if data_type.form == "array" else field.stored_name
        others = tuple(_joined(path, other) for other in field.other_names)
        form = FieldForm((), path, field.is_required, others)
        yield _joined(path, name), position if is_tuple else field.name, field.type, form


def _joined(path: str, name: str) -> str:
    return f"{path}.{name}" if path else name
