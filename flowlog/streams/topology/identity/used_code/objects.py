"""Says what a live object refers to. None of it calls the user's code."""

from __future__ import annotations

import dis
import re
import typing
from annotationlib import Format, ForwardRef, get_annotations
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import fields, is_dataclass
from functools import cached_property, lru_cache, partial, partialmethod, singledispatchmethod
from inspect import getattr_static
from itertools import chain, islice
from operator import attrgetter, methodcaller
from types import CodeType, FunctionType, MappingProxyType, MethodType, SimpleNamespace
from typing import Any, Final, NamedTuple

from flowlog.schema.class_fields import pydantic_fields
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.topics import Topic

from .module_source import codes_in
from .own_code import OwnCode, is_flowlogs

ITEMS_MAX: Final = 1000
"""So many items of a collection are searched for code. The others are taken for data."""
_NAME_IN_TEXT: Final = re.compile(r"(?:^|\.)([^\W\d]\w*)")
"""Matches the attributes in `"address.city"` and in `"{order.total}"`."""


class Uses(NamedTuple):
    """The global variables that a function reads, and the members of objects that it may name."""

    variables: tuple[str, ...]
    members: frozenset[str]


@lru_cache(maxsize=4096)
def uses_of(code: CodeType) -> Uses:
    variables = set()
    members = set()
    for inner in codes_in(code):
        for instruction in dis.get_instructions(inner):
            if instruction.opname in ("LOAD_GLOBAL", "LOAD_NAME"):
                variables.add(instruction.argval)
            elif instruction.opcode in dis.hasname:
                members.add(instruction.argval)
            elif instruction.opcode in dis.hasconst:
                members.update(members_named_by(instruction.argval))
    return Uses(tuple(sorted(variables)), frozenset(members))


def members_named_by(value: object) -> Iterator[str]:
    """The attributes that a text or a getter may stand for."""
    if isinstance(value, str):
        yield from _NAME_IN_TEXT.findall(value)
    elif isinstance(value, attrgetter | methodcaller):
        yield from members_named_by(value.__reduce__()[1])
    elif isinstance(value, tuple | frozenset):
        for part in value:
            yield from members_named_by(part)


def objects_in(value: Any, own: OwnCode) -> list[object]:
    """The objects that a collection, a wrapper, or an instance of flowlog's or the user's holds."""
    if isinstance(value, dict | MappingProxyType):
        pairs = islice(dict.items(value) if isinstance(value, dict) else value.items(), ITEMS_MAX)
        factory = value.default_factory if isinstance(value, defaultdict) else None
        return [factory, *chain.from_iterable(pairs)]
    if isinstance(value, list | tuple | set | frozenset | deque):
        return list(islice(value, ITEMS_MAX))
    if isinstance(value, FunctionType):
        enclosed = (content for _, content in enclosed_by(value))
        return [*enclosed, value.__defaults__, vars(value).get("__wrapped__")]
    if isinstance(value, MethodType):
        return [value.__func__, value.__self__]
    if isinstance(value, classmethod | staticmethod):
        return [value.__func__]
    if isinstance(value, property):
        return [value.fget, value.fset]
    if isinstance(value, partial | partialmethod):
        return [value.func, *value.args, *value.keywords.values()]
    if isinstance(value, cached_property | singledispatchmethod):
        return [value.func]
    if isinstance(value, Topic) or is_app(value):
        return []
    if is_flowlogs(value) and isinstance(node := attributes_of(value).get("_node"), Node):
        return [node]  # The step says which of its functions make its rows.
    if is_flowlogs(value) or own.has(type(value)) or isinstance(value, SimpleNamespace):
        return list(attributes_of(value).values())
    return [getattr_static(value, "__wrapped__", None)]


def registered_in(collection: Any, own: OwnCode) -> str:
    """The text of a registry: a collection that has functions, classes or instances of the user's.

    A decorator or an `__init_subclass__` may have put them there, so that no statement shows them.
    Several instances of one class may be data from a file, so only their class counts.
    """
    entries: Iterable[tuple[object, object]] = ()
    if issubclass(type(collection), dict):
        entries = islice(dict.items(collection), ITEMS_MAX)
    elif issubclass(type(collection), list | set):
        entries = (("", item) for item in objects_in(collection, own))
    texts = set()
    for key, item in entries:
        code: Any = item if own.has(item) else type(item)
        if own.has(code):
            is_keyed = code is item and type(key) in (str, int)
            texts.add(f"{key if is_keyed else ''}:{code.__name__}")
    return ",".join(sorted(texts))


def attributes_of(instance: object) -> dict[str, object]:
    """An instance's attributes and slots, in the order of their names."""
    attributes = {}
    with suppress(AttributeError):
        attributes.update(object.__getattribute__(instance, "__dict__"))
    for base in type(instance).__mro__:
        slots = vars(base).get("__slots__", ())
        for slot in {slots} if isinstance(slots, str) else {*slots} - {"__dict__", "__weakref__"}:
            with suppress(AttributeError):
                attributes[slot] = object.__getattribute__(instance, slot)
    return dict(sorted(attributes.items()))


def enclosed_by(function: FunctionType) -> Iterator[tuple[str, object]]:
    """The variables of enclosing functions that a function uses, with their values."""
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # An empty cell.
            yield name, cell.cell_contents


def field_names(cls: type) -> list[str]:
    """The fields of a dataclass, a pydantic model or a msgspec struct; none for any other class."""
    if is_dataclass(cls):
        return [field.name for field in fields(cls)]
    if (declared := pydantic_fields(cls)) is not None:
        return list(declared)
    return list(getattr(cls, "__struct_fields__", ()))


def field_types(cls: type) -> dict[str, Any]:
    """A class's annotations, as far as they can be resolved."""
    try:
        return typing.get_type_hints(cls, include_extras=True)
    except Exception:  # An annotation may name a local class, or be any expression.
        hints = get_annotations(cls, format=Format.FORWARDREF)
    texts = get_annotations(cls, format=Format.STRING) if hints else {}
    return {name: texts[name] if _is_undefined(hint) else hint for name, hint in hints.items()}


def _is_undefined(hint: Any) -> bool:
    """Whether a part of an annotation names something that does not exist."""
    return isinstance(hint, ForwardRef) or any(map(_is_undefined, typing.get_args(hint)))


def is_app(value: object) -> bool:
    return is_flowlogs(value) and hasattr(value, "_roots")


def is_lazy(value: object) -> bool:
    """Whether it is a proxy that even `isinstance` would set up, as Django's settings are."""
    return not callable(value) and any(
        "__class__" in vars(base) for base in type(value).__mro__[:-1]
    )
