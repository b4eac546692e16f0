"""Hashes objects by their content, with the code that a `CodeSearch` finds and the values that it reads."""

from __future__ import annotations

import re
import typing
from datetime import timezone
from enum import Enum
from functools import cached_property, partial
from hashlib import sha256
from operator import attrgetter, itemgetter
from types import FunctionType, MethodType, ModuleType, NoneType, SimpleNamespace
from typing import Any, Final
from zoneinfo import ZoneInfo

from flowlog.schema.model import SCALAR_CLASSES
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.topology.identity.checksums import code_text

from .objects import attributes_of, enclosed_by, field_types, is_app, objects_in, uses_of
from .own_code import OwnCode, is_flowlogs
from .search import CodeSearch
from .texts import function_text

_CONSTANTS: Final = *SCALAR_CLASSES.values(), NoneType, timezone, ZoneInfo, attrgetter, itemgetter
_FIELD_OPTIONS: Final = "__struct_defaults__", "__struct_encode_fields__", "__pydantic_fields__"
_ARRAY_LIBRARIES: Final = "numpy", "pandas", "polars", "pyarrow"
_CONTENT_METHODS: Final = "to_pylist", "to_dicts", "to_dict", "to_list", "tolist"


class ValueDigest:
    """The digest of an object, and of all that it refers to.

    Steps and topics count by their names, because each has a digest of its own.

    named: those steps.
    """

    def __init__(self, own: OwnCode, value: object, left_out: str | None = None) -> None:
        """`left_out`: a text object that does not count."""
        self.named: set[Node] = set()
        self._own = own
        self._left_out = left_out
        self._search = search = CodeSearch(own, by_value=True)
        self._followed: dict[int, tuple[int, object]] = {}
        """By id, each object's number. Holding the object keeps its id from being used again."""
        texts = [self._text(value)]
        search.finish()
        while search.values:
            found = sorted(search.values, key=itemgetter(0))
            search.values.clear()
            texts += (f"{name}={self._text(content)}" for name, content in found)
            search.finish()
        code = sorted(text for used in search.texts.values() for text in used)
        self.digest = sha256(repr((texts, code)).encode()).digest()

    def _text(self, value: Any) -> str:
        if type(value) is str and value is self._left_out:
            return ""
        if isinstance(value, Node):
            self.named.add(value)
        if isinstance(value, Node | Topic):
            return f"<{value.name}>"
        if isinstance(value, Enum):
            return self._text((type(value), value.name, value.value))
        if isinstance(value, _CONSTANTS):
            return repr(value)
        if isinstance(value, re.Pattern):
            return repr((value.pattern, value.flags))
        if isinstance(value, tuple):
            return f"({','.join(map(self._text, value))})"
        if isinstance(value, set | frozenset):
            return ",".join(sorted(map(self._text, value)))
        if id(value) in self._followed:
            return f"#{self._followed[id(value)][0]}"
        self._followed[id(value)] = len(self._followed), value
        return self._object_text(value)

    def _object_text(self, value: Any) -> str:
        if isinstance(value, list | dict):
            return self._text(tuple(value.items() if isinstance(value, dict) else value))
        if isinstance(value, partial):
            return self._text((value.func, value.args, value.keywords))
        if isinstance(value, MethodType | classmethod | staticmethod | property | cached_property):
            return self._text(objects_in(value, self._own))
        if (origin := typing.get_origin(value)) is not None:
            return self._text((origin, typing.get_args(value), getattr(value, "__metadata__", ())))
        if isinstance(value, ModuleType):
            self._search.add(value)
            return value.__name__
        if isinstance(value, FunctionType):
            return self._function_text(value)
        return self._class_text(value) if isinstance(value, type) else self._instance_text(value)

    def _function_text(self, function: FunctionType) -> str:
        code = function.__code__
        namespace = function.__globals__
        held: list[object] = [function.__defaults__, function.__kwdefaults__]
        held += (content for _, content in enclosed_by(function))
        if self._own.has(function):
            self._search.add(function)
            text = function_text(function)
        elif "__name__" in namespace:
            text = code.co_qualname
        else:  # It is generated, as the functions of an `fl.agg` are.
            text = code_text(code)
            held += map(namespace.get, uses_of(code).variables)
        return text + self._text(tuple(held))

    def _class_text(self, cls: type) -> str:
        if not self._own.has(cls):
            return cls.__qualname__
        self._search.add(cls)
        options = [getattr(cls, option, None) for option in _FIELD_OPTIONS]
        if (config := getattr(cls, "__struct_config__", None)) is not None:
            options.append((config.tag, config.tag_field, config.forbid_unknown_fields))
        # A library may have generated some, such as an `__init__` that holds the defaults of fields.
        members = [
            (name, member)
            for name, member in sorted(vars(cls).items())
            if isinstance(member, FunctionType | staticmethod) or not name.startswith("__")
            if not name.startswith("__annotate")  # It holds the class's docstring and line number.
        ]
        return self._text((cls.__name__, cls.__bases__, options, field_types(cls), members))

    def _instance_text(self, value: Any) -> str:
        cls = type(value)
        if is_app(value):
            return "<app>"
        if is_flowlogs(value) and getattr(cls, "has_secrets", False):
            return repr(value)  # A new password changes no result.
        if is_flowlogs(value) or self._own.has(cls) or cls is SimpleNamespace:
            attributes = attributes_of(value)
            for name in getattr(cls, "undigested_fields", ()):
                attributes.pop(name, None)
            return self._text((cls, *attributes.items()))
        if (wrapped := attributes_of(value).get("__wrapped__")) is not None:
            return self._text(wrapped)
        if cls.__module__.partition(".")[0] in _ARRAY_LIBRARIES:  # Their texts leave out items.
            for method in (name for name in _CONTENT_METHODS if hasattr(cls, name)):
                return repr(getattr(value, method)())
        text = repr(value)
        return cls.__qualname__ if " at 0x" in text else text
