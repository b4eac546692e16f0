"""`fl.testing.check`: gives each simulated worker its own global variables, as a process has.

Only variables that the app's functions name are found, and only plain containers are copied. Other
objects stay shared, like a database that all workers use.
"""

from __future__ import annotations

import gc
import sysconfig
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Hashable, Iterator, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from functools import partial
from types import CellType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

_MAPS: Final = (dict, defaultdict, Counter, OrderedDict)
_SEQUENCES: Final = (list, deque)
_CARRIERS: Final = (*_MAPS, list, tuple, partial, MethodType, CellType)
_LIBRARIES: Final = tuple(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib"))


@dataclass(frozen=True, slots=True)
class _Variable:
    """A global variable, or one of an enclosing function."""

    name: str
    home: dict[str, Any] | CellType

    def get(self) -> Any:
        return self.home[self.name] if isinstance(self.home, dict) else self.home.cell_contents

    def set(self, value: Any) -> None:
        if isinstance(self.home, dict):
            self.home[self.name] = value
        else:
            self.home.cell_contents = value


class Variables:
    """The variables of an app's functions. Every owner begins with a copy of their present values."""

    def __init__(self, topology: object) -> None:
        by_place = {
            (id(variable.home), variable.name): variable
            for variable in _variables_in(topology, set())
        }
        self.changed: list[str] = []
        """The names of those that the app has changed; see `keep_changed`."""
        self._variables = list(by_place.values())
        self._original = [variable.get() for variable in self._variables]
        self._values: dict[Hashable, Sequence[Any]] = {}
        self._owner: Hashable = None

    def switch(self, owner: Hashable) -> None:
        """Give the variables an owner's values; None: the original ones."""
        if owner is self._owner:
            return
        self._values[self._owner] = [variable.get() for variable in self._variables]
        if owner not in self._values:
            self._values[owner] = _copied(self._original, {})
        for variable, value in zip(self._variables, self._values[owner], strict=True):
            variable.set(value)
        self._owner = owner

    def keep_changed(self) -> None:
        """Stop copying the variables that no owner has changed: they may be large constants."""
        self.switch(None)
        kept = [
            index
            for index, original in enumerate(self._original)
            if not all(_is_same(original, values[index], set()) for values in self._values.values())
        ]
        # Another name of a changed container is changed too, so both stay one object.
        self._variables = [self._variables[index] for index in kept]
        self._original = [self._original[index] for index in kept]
        self.changed = sorted({variable.name for variable in self._variables})
        self.forget()

    def forget(self) -> None:
        """Return to the original values, and drop those of all owners."""
        self.switch(None)
        self._values.clear()


def _variables_in(thing: object, seen: set[int]) -> Iterator[_Variable]:
    """Follow flowlog's own objects to the user's functions, and those to the ones that they call."""
    pending = [thing]
    while pending:
        thing = pending.pop()
        if id(thing) in seen:
            continue
        seen.add(id(thing))
        if isinstance(thing, FunctionType) and _is_users(
            thing.__globals__, thing.__code__.co_filename
        ):
            for variable in _named_by(thing):
                with suppress(KeyError, ValueError):  # It is a built-in name, or has no value yet.
                    if isinstance(value := variable.get(), FunctionType | partial | MethodType):
                        pending.append(value)
                    elif not isinstance(value, ModuleType | type):
                        yield variable
        elif isinstance(thing, FunctionType):
            pending += thing.__closure__ or ()
        elif type(thing) in _CARRIERS or type(thing).__module__.startswith("flowlog."):
            pending += gc.get_referents(thing)


def _is_users(module: dict[str, Any], file: str) -> bool:
    is_ours = str(module.get("__name__")).partition(".")[0] == "flowlog"
    return not is_ours and not file.startswith(("<flowlog", *_LIBRARIES))


def _named_by(function: FunctionType) -> Iterator[_Variable]:
    code = function.__code__
    yield from map(_Variable, code.co_freevars, function.__closure__ or ())
    names = [*_names(code)]
    homes = [function.__globals__]
    for module in map(function.__globals__.get, names):
        file = getattr(module, "__file__", None) if isinstance(module, ModuleType) else None
        if file and _is_users(vars(module), file):  # as in `state.seen`
            homes.append(vars(module))
    yield from (_Variable(name, home) for home in homes for name in names)


def _names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _names(inner)


def _copied(value: Any, copies: dict[int, Any]) -> Any:
    """Like `deepcopy`, for plain containers only."""
    if type(value) not in (*_MAPS, *_SEQUENCES, set):
        return value
    if id(value) not in copies:
        duplicate = copies[id(value)] = copy(value)
        if type(value) is not set:
            for key, member in value.items() if type(value) in _MAPS else enumerate(value):
                duplicate[key] = _copied(member, copies)
    return copies[id(value)]


def _is_same(original: Any, value: Any, seen: set[int]) -> bool:
    """Whether a copy is unchanged. It calls no `__eq__` of the user's values."""
    kind = type(original)
    if original is value or kind is not type(value) or kind not in (*_MAPS, *_SEQUENCES, set):
        return original is value
    if id(value) in seen:
        return True
    seen.add(id(value))
    if kind is set:
        return bool(original == value)
    pairs = [*zip(original, value, strict=False)]
    if kind in _MAPS:
        pairs += zip(original.values(), value.values(), strict=False)
    return len(original) == len(value) and all(_is_same(a, b, seen) for a, b in pairs)
