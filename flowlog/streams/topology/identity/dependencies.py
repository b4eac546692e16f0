"""Detects edits of the constants and helpers that a store's functions use, by a checksum of each.

Workers compare these with each other's, so a constant counts by the source text that assigns it. Its value,
which a `CodeDigest` takes, may be a cache, a counter, a host's name or the time of the start.

    VAT = 0.19                  an edit changes the checksum of VAT
    HOST = gethostname()        the checksum is the same in every worker
"""

from __future__ import annotations

import ast
import dis
import inspect
import re
import sys
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from importlib.util import resolve_name
from pathlib import Path
from types import CodeType, FunctionType, ModuleType, NoneType
from typing import Any, Final
from weakref import WeakKeyDictionary
from zlib import crc32

from flowlog.schema.model import SCALAR_CLASSES
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import reachable

from .checksums import code_text, user_functions
from .code_digest import names_in
from .step_digests import is_installed

_DATA: Final = (*SCALAR_CLASSES.values(), NoneType, tuple, list, dict, set, frozenset, re.Pattern)

Namespace = Mapping[str, Any]
"""The global variables of a module."""

_texts_by_function: Final = WeakKeyDictionary[FunctionType, Mapping[str, set[str]]]()
"""Each function is searched once, because its files may be replaced while it runs."""


def dependency_checksums(store: Node) -> dict[str, str]:
    """The checksums for a store's steps, back to the previous stores. `is_other_code` compares them."""
    texts = defaultdict[str, set[str]](set)
    for function in user_functions(_functions_before(store)):
        if function not in _texts_by_function:
            _texts_by_function[function] = _Search(function).texts
        for name, function_texts in _texts_by_function[function].items():
            texts[name] |= function_texts
    python = f"{sys.hexversion:x}.{sys.flags.optimize}"
    return {
        name: f"{python}:{crc32(repr(sorted(texts[name])).encode()):x}" for name in sorted(texts)
    }


def _functions_before(store: Node) -> Iterator[object]:
    def stateless_parents(node: Node) -> list[Node]:
        return [parent for parent in node.parents if not parent.has_store]

    for node in reachable([store], stateless_parents):
        if node.in_view is not None:
            yield from node.in_view.functions
        else:
            yield from (node.code.function, node.code.undo, node.code.key_of, *node.code.options)


class _Search:
    """The search for all that one function uses.

    texts: by name, what defines it. Several modules may use the same name.
    """

    def __init__(self, function: FunctionType) -> None:
        self.texts = defaultdict[str, set[str]](set)
        self._package = function.__globals__["__name__"].partition(".")[0]
        self._seen: set[object] = set()
        with suppress(RecursionError):
            self._follow_function(function)

    def _is_own(self, namespace: Namespace) -> bool:
        """Whether a module is the user's. The app itself may be an installed package."""
        module = namespace.get("__name__", "builtins")
        return module.partition(".")[0] == self._package or not is_installed(module)

    def _follow_function(self, function: FunctionType) -> None:
        namespace = function.__globals__
        attributes = frozenset(names_in(function.__code__))
        for name in _globals_read_by(function.__code__):
            self._follow_name(name, namespace, attributes)
        if not (function.__defaults__ or function.__kwdefaults__):
            return
        for statement in _bindings(namespace, function.__qualname__):
            if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef):
                defaults = [*statement.args.defaults, *filter(None, statement.args.kw_defaults)]
                name = f"a default of {function.__name__}"
                self._add_expression(name, ast.Tuple(defaults, ast.Load()), namespace)

    def _follow_name(self, name: str, namespace: Namespace, attributes: frozenset[str]) -> None:
        """`attributes`: the names that may be read from it, if it is a module."""
        if name not in namespace or not self._is_own(namespace):
            return
        value = namespace[name]
        is_module = isinstance(value, ModuleType)
        visit = (id(namespace), name, attributes if is_module else None)
        if visit in self._seen:
            return
        self._seen.add(visit)
        if is_module:
            for attribute in attributes:
                self._follow_name(attribute, vars(value), attributes)
        elif isinstance(value, _DATA):
            self._follow_constant(name, namespace)
        else:
            helper = inspect.getattr_static(value, "__wrapped__", value)
            if isinstance(helper, FunctionType) and self._is_own(helper.__globals__):
                self.texts[name].add(code_text(helper.__code__))
                self._follow_function(helper)

    def _follow_constant(self, name: str, namespace: Namespace) -> None:
        for statement in _bindings(namespace, name):
            if isinstance(statement, ast.Assign | ast.AnnAssign) and statement.value:
                self._add_expression(name, statement.value, namespace)
            elif isinstance(statement, ast.ImportFrom):
                origin = _imported_namespace(statement, namespace)
                for alias in statement.names:
                    if (alias.asname or alias.name) == name:
                        self._follow_name(alias.name, origin, frozenset())

    def _add_expression(self, name: str, expression: ast.expr, namespace: Namespace) -> None:
        self.texts[name].add(ast.dump(expression))
        parts = list(ast.walk(expression))
        attributes = frozenset(part.attr for part in parts if isinstance(part, ast.Attribute))
        for part in parts:
            if isinstance(part, ast.Name):
                self._follow_name(part.id, namespace, attributes)


def _globals_read_by(code: CodeType) -> Iterator[str]:
    for instruction in dis.get_instructions(code):
        if instruction.opname == "LOAD_GLOBAL":
            yield instruction.argval
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _globals_read_by(constant)


def _imported_namespace(statement: ast.ImportFrom, importer: Namespace) -> Namespace:
    relative_name = "." * statement.level + (statement.module or "")
    try:
        return vars(sys.modules[resolve_name(relative_name, importer.get("__package__"))])
    except (ImportError, KeyError):
        return {}


def _bindings(namespace: Namespace, name: str) -> Collection[ast.stmt]:
    """The statements at the top level of a module that bind a name; none if it has no source."""
    try:
        return _bindings_in(Path(namespace.get("__file__") or "").read_bytes()).get(name, ())
    except (OSError, SyntaxError, ValueError):
        return ()


@lru_cache(maxsize=16)
def _bindings_in(source: bytes) -> Mapping[str, list[ast.stmt]]:
    bindings = defaultdict[str, list[ast.stmt]](list)
    for statement in ast.parse(source).body:
        for name in _names_bound_by(statement):
            bindings[name].append(statement)
    return bindings


def _names_bound_by(statement: ast.stmt) -> list[str]:
    match statement:
        case ast.FunctionDef() | ast.AsyncFunctionDef():
            return [statement.name]
        case ast.ImportFrom():
            return [alias.asname or alias.name for alias in statement.names]
        case ast.AnnAssign(target=ast.Name(id=name)):
            return [name]
        case ast.Assign():
            parts = (part for target in statement.targets for part in ast.walk(target))
            return [part.id for part in parts if isinstance(part, ast.Name)]
    return []
