"""Generates the source code of Python classes for a `DataType`, such as one inferred from a file.

A name from data becomes an identifier or a string, never code.
"""

from __future__ import annotations

import builtins
import re
import unicodedata
from collections.abc import Container, Iterable, Mapping, Sequence
from itertools import chain, count
from keyword import iskeyword
from typing import Final

from .model import SCALAR_CLASSES, DataField, DataType

_MODULES: Final = {
    **{cls.__name__: cls.__module__ for cls in (*SCALAR_CLASSES.values(), list, dict)},
    "Any": "typing",
    "dataclass": "dataclasses",
    "Struct": "msgspec",
    "field": "msgspec",
}
"""The names that classes may need, with their modules."""
_NO_ALIAS: Final = re.compile(r'[\\"\x00-\x1f]')
"""msgspec cannot rename a field to a name with one of these."""


def literal(text: str) -> str:
    """A string in Python. Characters that are not printable are escapes."""
    shown = repr(text)
    return shown if '"' in shown else f'"{shown[1:-1]}"'


def words_of(name: str) -> list[str]:
    """The parts of a name that an identifier can have, in lower case."""
    name = unicodedata.normalize("NFKC", unicodedata.normalize("NFKC", name).lower())
    kept = (
        character if f"a{character}".isidentifier() and character.isprintable() else " "
        for character in name
    )
    return "".join(kept).replace("_", " ").split()


def free_name(name: str, taken: Container[str], gap: str = "_") -> str:
    """The name itself, or else with a number."""
    numbered = chain([name], (f"{name}{gap}{number}" for number in count(2)))
    return next(candidate for candidate in numbered if candidate not in taken)


def field_names(names: Sequence[str], *, keeps_case: bool) -> dict[str, str]:
    """A different attribute for each name. Those that need no change keep theirs."""
    found = {
        given: given
        for given in names
        if _is_attribute(given) and (keeps_case or given == given.lower())
    }
    taken = set(found)
    for name in (given for given in names if given not in found):
        own = "_".join(words_of(name)) or "column"
        if not _is_attribute(own):
            own = f"{own}_" if _is_attribute(f"{own}_") else f"column_{own}"
        found[name] = free_name(own if _is_attribute(own) else "column", taken)
        taken.add(found[name])
    return found


def _is_attribute(name: str) -> bool:
    """`dataclass` would take an attribute of every class, such as `mro`, for a default."""
    is_plain = name.isidentifier() and name == unicodedata.normalize("NFKC", name)
    is_reserved = iskeyword(name) or name.startswith("__") or hasattr(type, name)
    return is_plain and name.isprintable() and not is_reserved


class ClassWriter:
    """A generator of Python source, which collects the classes and imports that annotations need.

    A class is a dataclass, unless it has to rename a field, which only a `msgspec.Struct` can.
    """

    def __init__(self, root: DataType, reserved: Iterable[str] = ()) -> None:
        """`reserved`: the module's other names."""
        self.left_out: list[str] = []
        """The fields whose names no class can have."""
        self.taken = {*_MODULES, *dir(builtins), *reserved}
        self._hiding: set[str] = set()
        """The fields that hide a type of their name within their class: those with a value, and all of a Struct."""
        for record in root.walk():
            names = [field.name for field in record.fields]
            for keeps_case in True, False:
                own = field_names(names, keeps_case=keeps_case)
                self.taken.update(own.values())
                is_struct = keeps_case and any(own[name] != name for name in names)
                self._hiding.update(
                    own[field.name] for field in record.fields if is_struct or not field.is_required
                )
        self._imports: dict[str, str] = {}
        self.classes: list[str] = []
        """Each comes after those that it uses."""

    def import_lines(self) -> list[list[str]]:
        """The import lines in two groups: the standard library's, and the others."""
        by_module: dict[str, list[str]] = {}
        for name, alias in sorted(self._imports.items()):
            if alias != name or _MODULES[name] != "builtins":
                shown = name if alias == name else f"{name} as {alias}"
                by_module.setdefault(_MODULES[name], []).append(shown)
        lines = {
            module: f"from {module} import {', '.join(by_module[module])}"
            for module in sorted(by_module)
        }
        others = [lines.pop("msgspec")] if "msgspec" in lines else []
        return [list(lines.values()), others]

    def annotation(self, described: DataType, name: str) -> str:
        """The source of a type's annotation. `name`: what a class for it is named after."""
        if described.kind in SCALAR_CLASSES:
            text = self._name(SCALAR_CLASSES[described.kind].__name__)
        elif described.kind == "record" and described.fields:
            text = self.record(described, name)
        elif described.kind == "list":
            text = f"{self._name('list')}[{self.annotation(described.items[0], name)}]"
        elif described.kind == "map":
            key, value = (self.annotation(part, name) for part in described.items)
            text = f"{self._name('dict')}[{key}, {value}]"
        elif described.kind == "union" and all(
            part.kind in SCALAR_CLASSES for part in described.items
        ):
            text = " | ".join(self.annotation(part, name) for part in described.items)
        else:
            return self._name("Any")
        return text + " | None" * described.is_optional

    def record(self, described: DataType, name: str, names: Mapping[str, str] | None = None) -> str:
        """Add its class, and return the class's name. `names`: attributes that the reader maps itself."""
        fields = described.fields
        own = self._class_name(name)
        is_mapped = names is not None
        renames = False
        if names is None:
            self.left_out += [field.name for field in fields if _NO_ALIAS.search(field.name)]
            fields = tuple(field for field in fields if not _NO_ALIAS.search(field.name))
            names = field_names([field.name for field in described.fields], keeps_case=True)
            renames = any(names[field.name] != field.name for field in fields)
        lines = [self._field(field, names[field.name], is_mapped) for field in fields] or ["pass"]
        needed = [field.is_required for field in fields]
        by_name = "kw_only=True" * (needed != sorted(needed, reverse=True))
        if renames:
            head = f"class {own}({self._name('Struct')}{by_name and f', {by_name}'}):"
        else:
            head = f"@{self._name('dataclass')}{by_name and f'({by_name})'}\nclass {own}:"
        self.classes.append("\n    ".join([head, *lines]))
        return own

    def _field(self, field: DataField, attribute: str, is_mapped: bool) -> str:
        described = field.type if field.is_required else field.type.optional()
        line = f"{attribute}: {self.annotation(described, field.name)}"
        if is_mapped or attribute == field.name:
            return line + " = None" * (not field.is_required)
        default = ", default=None" * (not field.is_required)
        return f"{line} = {self._name('field')}(name={literal(field.name)}{default})"

    def _name(self, name: str) -> str:
        if name not in self._imports:
            self._imports[name] = name
            if name in self._hiding:
                self._imports[name] = free_name(f"{name.capitalize()}Type", self.taken, "")
                self.taken.add(self._imports[name])
        return self._imports[name]

    def _class_name(self, name: str) -> str:
        words = [word for word in words_of(name) if word.isascii() and word[0].isalpha()] or ["row"]
        words[-1] = re.sub(r"(?<=..[^siue])s$|(?<=..[^ihsx]e)s$", "", words[-1])
        own = "".join(map(str.capitalize, words))
        self.taken.add(own := free_name(own + "Row" * (own in self.taken), self.taken, ""))
        return own
