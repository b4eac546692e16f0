"""Lists the members that one of the user's classes defines, and says which run without being named."""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterator, Sequence
from enum import Enum
from functools import cached_property
from types import FunctionType
from typing import Any, Final, NamedTuple

from .module_source import Binding
from .objects import is_lazy
from .own_code import OwnCode
from .places import UNKNOWN, Place, dotted_name

_PLAIN_DECORATORS: Final = {
    *("property", "setter", "deleter", "cached_property", "classmethod", "staticmethod"),
    *("cache", "lru_cache", "abstractmethod", "final", "overload", "override"),
}

_METHODS: Final = FunctionType, property, cached_property, classmethod, staticmethod


class Member(NamedTuple):
    """A method, a field or a constant of a class.

    bindings: none if the class has no source.
    is_hook: Python or a library uses it, as with `__lt__`, a validator or `model_config`.
    overrides: a base class has it too.
    """

    name: str
    value: Any
    bindings: Sequence[tuple[Binding, Place]]
    is_method: bool
    is_field: bool
    is_hook: bool
    overrides: bool


def members_of(classes: Sequence[Place], cls: type | None, own: OwnCode) -> Iterator[Member]:
    """`classes`: its statements. `cls` is None if only the source counts."""
    written = defaultdict[str, list[tuple[Binding, Place]]](list)
    for place in classes:
        for name, bindings in place.bindings.items():
            written[name] += ((binding, place) for binding in bindings)
    if cls is not None and not classes:
        written |= {name: [] for name, value in vars(cls).items() if _is_written(value, cls)}
    written.pop("__slots__", None)
    bases = () if cls is None else cls.__mro__[1:]
    for name, placed in sorted(written.items()):
        statements = [binding.statement for binding, _ in placed]
        value = UNKNOWN if cls is None else vars(cls).get(_stored_name(name, cls), UNKNOWN)
        value = UNKNOWN if is_lazy(value) else value
        is_method = isinstance(value, _METHODS) or any(map(_is_function, statements))
        is_field = any(map(_is_field, statements))
        overridden = [base for base in bases if name in vars(base)]
        is_hook = (
            (name.startswith("__") and name.endswith("__"))
            or any(map(registering_decorators, statements))
            or not (is_field or all(map(own.has, overridden)))
            or name in ("Config", "Meta")
        )
        is_field = is_field or (Enum in bases and not is_method)
        overrides = bool(overridden)
        yield Member(
            _stored_name(name, cls), value, placed, is_method, is_field, is_hook, overrides
        )


def registering_decorators(statement: ast.AST) -> list[ast.expr]:
    """A method's decorators that may have a library call it, as that of a validator does."""
    decorators = getattr(statement, "decorator_list", ()) if _is_function(statement) else ()
    return [
        decorator
        for decorator in decorators
        if _PLAIN_DECORATORS.isdisjoint(dotted_name(decorator)[-1:])
    ]


def _is_field(statement: ast.AST) -> bool:
    is_annotated = isinstance(statement, ast.AnnAssign)
    return is_annotated and "ClassVar" not in ast.unparse(statement).partition("=")[0]


def _is_function(statement: ast.AST) -> bool:
    return isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef)


def _stored_name(name: str, cls: type | None) -> str:
    """The name as Python stores it: that of a private member begins with its class."""
    is_private = name.startswith("__") and not name.endswith("__")
    return f"_{cls.__name__.lstrip('_')}{name}" if cls and is_private else name


def _is_written(value: object, cls: type) -> bool:
    """Whether a member of a class without source is a method that no library has generated."""
    if isinstance(value, FunctionType):
        code = value.__code__
        return (
            code.co_qualname.startswith(f"{cls.__qualname__}.") and code.co_name != "__annotate__"
        )
    return isinstance(value, _METHODS)
