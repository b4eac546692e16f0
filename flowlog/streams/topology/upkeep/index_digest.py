"""The id of an index: a hash of its functions, with the constants, helpers and classes that they use.

It is a stored format. Another hash would have every index built again, and its queries fail meanwhile.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress
from datetime import timezone
from enum import Enum
from functools import cached_property, partial
from hashlib import sha256
from operator import attrgetter, itemgetter
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final
from zoneinfo import ZoneInfo

from flowlog.schema.model import SCALAR_CLASSES
from flowlog.streams.topology.identity.checksums import code_text

FOLLOWED_MAX: Final = 500
_CONSTANTS: Final = (
    *SCALAR_CLASSES.values(),
    type(None),
    timezone,
    ZoneInfo,
    attrgetter,
    itemgetter,
)
_LIBRARIES: Final = {*sys.stdlib_module_names, "flowlog", "msgspec", "pydantic", "google"}


class IndexDigest:
    """The digest of some objects, and of all that they refer to.

    `is_complete` is False if a function reads an object whose content cannot be compared.
    """

    def __init__(self, *parts: object) -> None:
        self.is_complete = True
        self._followed: dict[int, tuple[int, object]] = {}
        """By id, each object's number. Holding the object keeps its id from being used again."""
        self.digest = sha256(self._text(parts).encode()).digest()

    def _text(self, value: Any, names: Collection[str] = ()) -> str:
        """The text that stands for a value.

        `names`: the attributes that may be read from a module.
        """
        if isinstance(value, Enum):
            return self._text((value.name, value.value))
        if isinstance(value, _CONSTANTS):
            return repr(value)
        if isinstance(value, re.Pattern):
            return repr((value.pattern, value.flags))
        if isinstance(value, tuple):
            return f"({','.join(self._text(element, names) for element in value)})"
        if isinstance(value, set | frozenset):
            return ",".join(sorted(map(self._text, value)))
        if isinstance(value, ModuleType):
            read = [name for name in sorted(names) if name in vars(value)]
            others = set(names) - set(read)
            return self._text(tuple(vars(value)[name] for name in read), others)
        if id(value) in self._followed:
            return f"#{self._followed[id(value)][0]}"
        if len(self._followed) < FOLLOWED_MAX:
            self._followed[id(value)] = len(self._followed), value
            if (text := self._object_text(value)) is not None:
                return text
        self.is_complete = False
        return "?"

    def _object_text(self, value: Any) -> str | None:
        if isinstance(value, list | dict):
            return self._text(tuple(value.items() if isinstance(value, dict) else value))
        if isinstance(value, partial):
            return self._text((value.func, value.args, value.keywords))
        if _is_of_library(value):
            return f"{value.__module__}.{value.__qualname__}"
        if isinstance(value, FunctionType):
            return self._function_text(value)
        return self._class_text(value) if isinstance(value, type) else None

    def _function_text(self, function: FunctionType) -> str:
        names = sorted(set(names_in(function.__code__)))
        read = [function.__globals__[name] for name in names if name in function.__globals__]
        for cell in function.__closure__ or ():
            with suppress(ValueError):  # An empty cell.
                read.append(cell.cell_contents)
        defaults = function.__defaults__, function.__kwdefaults__
        return code_text(function.__code__) + self._text((*read, *defaults), names)

    def _class_text(self, cls: type) -> str:
        """The text of a class's members.

        Libraries put many objects into a class. These do not make the digest incomplete.
        """
        was_complete = self.is_complete
        members = []
        for base in (ancestor for ancestor in cls.__mro__ if not _is_of_library(ancestor)):
            for name, member in sorted(vars(base).items()):
                if isinstance(member, property | cached_property):
                    member = member.fget if isinstance(member, property) else member.func
                if name == "__post_init__" or not name.startswith("__"):
                    members.append((name, getattr(member, "__func__", member)))
        text = self._text(tuple(members))
        self.is_complete = was_complete and len(self._followed) < FOLLOWED_MAX
        return text


def _is_of_library(value: object) -> bool:
    """Whether it is a function or a class that its name describes well enough."""
    package = str(getattr(value, "__module__", "")).partition(".")[0]
    return package in _LIBRARIES and hasattr(value, "__qualname__")


def names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from names_in(inner)
