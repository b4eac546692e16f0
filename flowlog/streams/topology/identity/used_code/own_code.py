"""Tells the user's own modules from libraries, whose code no edit of the app changes."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from types import FunctionType
from typing import Final

from flowlog.base.code_files import is_library_file
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.identity.checksums import user_functions

from .module_source import Namespace, namespace_of

_NEVER_OWN: Final = {*sys.stdlib_module_names, "flowlog", ""}


class OwnCode:
    """The user's code: all that is not installed, and the packages that have or declare these steps.

    So an app has the same code in its checkout and when it is installed from a wheel.
    """

    def __init__(self, steps: Iterable[Node]) -> None:
        modules: list[str] = []
        for step in steps:
            code = step.code
            given = code.function, code.undo, code.key_of, *code.options, *code.others.values()
            modules += (function.__module__ or "" for function in user_functions(given))
            modules += (declaration.module for declaration in step.declared_at[:1])
        # A file that is run has a name of its own, and may still be in a package.
        modules += [namespace_of(module).get("__package__") or "" for module in set(modules)]
        self._packages = {module.partition(".")[0] for module in modules} - _NEVER_OWN

    def has(self, value: object) -> bool:
        """Whether it is a function or a class of the user's."""
        if not callable(value):
            return False
        if isinstance(value, FunctionType):
            return self.has_module(value.__globals__)
        if not isinstance(value, type):
            return False
        module = str(value.__module__)
        return self.has_module(namespace_of(module) or {"__name__": module})

    def has_module(self, namespace: Namespace) -> bool:
        package = namespace.get("__name__", "").partition(".")[0]
        if package in self._packages:
            return True
        if file := namespace.get("__file__"):
            return not is_library_file(file)
        folders = namespace.get("__path__", ())  # A package without `__init__.py` has no file.
        return package not in _NEVER_OWN and not any(map(is_library_file, folders))


def is_flowlogs(value: object) -> bool:
    """Whether it is an instance of one of flowlog's classes, such as a table."""
    return str(type(value).__module__).startswith("flowlog.")
