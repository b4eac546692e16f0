"""The syntax tree of one of the user's modules: where its functions are, and what binds each name."""

from __future__ import annotations

import ast
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

FunctionSyntax = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda
Scope = ast.Module | ast.ClassDef | FunctionSyntax
Namespace = Mapping[str, Any]
"""The global variables of a module."""

_BLOCKS: Final = "body", "orelse", "finalbody", "handlers", "cases"


class Binding(NamedTuple):
    """A statement that binds a name, or changes its object in place.

    causes: the syntax that decides the value, with the conditions and loops around the statement.
    """

    statement: ast.AST
    causes: tuple[ast.AST, ...]


class ModuleSource:
    """The parsed source of a module. That of a module without source is empty."""

    def __init__(self, text: bytes) -> None:
        try:
            self.tree = ast.parse(text)
            compiled = compile(self.tree, "<source>", "exec", dont_inherit=True)
        except SyntaxError, ValueError, RecursionError:
            self.tree = ast.parse("")
            compiled = compile(self.tree, "<source>", "exec")
        self._codes = set(codes_in(compiled))
        self._parents = {
            child: parent
            for parent in ast.walk(self.tree)
            for child in ast.iter_child_nodes(parent)
        }
        self._functions = defaultdict[int, list[FunctionSyntax]](list)
        """By their first line, which is that of their first decorator."""
        for node in self._parents:
            if isinstance(node, FunctionSyntax):
                self._functions[_first_line(node)].append(node)
        self._bindings: dict[Scope, Mapping[str, list[Binding]]] = {}

    def function_of(self, code: CodeType) -> FunctionSyntax | None:
        """The syntax that gives this code; None if the file has changed since it was imported."""
        if code not in self._codes:
            return None
        candidates = [
            function
            for function in self._functions[code.co_firstlineno]
            if getattr(function, "name", "<lambda>") == code.co_name
        ]
        if len(candidates) > 1:  # The parents come first, so the last lambda is the innermost.
            candidates = [function for function in candidates if _contains(function, code)]
        return candidates[-1] if candidates else None

    def classes_named(self, qualified_name: str) -> Sequence[ast.ClassDef]:
        """The statements that define a class. There may be several, as in the branches of an `if`."""
        found: list[Any] = [self.tree]
        for name in qualified_name.replace(".<locals>", "").split("."):
            found = [
                binding.statement
                for scope in found
                for binding in self.bindings_in(scope).get(name, ())
                if isinstance(binding.statement, Scope)
            ]
        return [statement for statement in found if isinstance(statement, ast.ClassDef)]

    def statement_at(self, line: int) -> ast.stmt | None:
        """The innermost statement that has this line."""
        around = [
            node
            for node in self._parents
            if isinstance(node, ast.stmt) and _first_line(node) <= line <= (node.end_lineno or 0)
        ]
        return around[-1] if around else None

    def scope_around(self, node: ast.AST) -> Scope:
        """The function, class or module in which a statement or an expression stands."""
        parent = self._parents.get(node, self.tree)
        return parent if isinstance(parent, Scope) else self.scope_around(parent)

    def scope_of(self, name: str, scope: Scope) -> Scope:
        """The scope that has the variable which code in `scope` means by this name."""
        while scope is not self.tree and name not in self.bindings_in(scope):
            scope = self.scope_around(scope)
            while isinstance(scope, ast.ClassDef):
                scope = self.scope_around(scope)
        return scope

    def bindings_in(self, scope: Scope) -> Mapping[str, list[Binding]]:
        """By name, the bindings of a scope's own variables. That of a parameter is its `ast.arg`."""
        if scope not in self._bindings:
            bindings = defaultdict[str, list[Binding]](list)
            if isinstance(scope, FunctionSyntax):
                for parameter in parameters_of(scope):
                    bindings[parameter.arg].append(Binding(parameter, ()))
            variables = set(bindings)
            changes = []
            for statement, headers in _statements_in(scope, ()):
                for name, is_bound, causes in _effects_of(statement):
                    changes.append((name, Binding(statement, (*headers, *causes))))
                    if is_bound or scope is self.tree:
                        variables.add(name)
            for name, binding in changes:
                if name in variables:
                    bindings[name].append(binding)
            self._bindings[scope] = dict(bindings)
        return self._bindings[scope]


_sources: Final = WeakKeyDictionary[ModuleType, tuple[object, ModuleSource]]()
"""With the module's `__spec__`, which a reload replaces."""


def source_of(namespace: Namespace) -> ModuleSource:
    """A module's source as it was first read, because a deploy may replace the file of a running worker."""
    module = sys.modules.get(namespace.get("__name__", ""))
    if not isinstance(module, ModuleType) or vars(module) is not namespace:
        return _read(namespace.get("__file__"))
    spec = namespace.get("__spec__")
    if module not in _sources or _sources[module][0] is not spec:
        _sources[module] = spec, _read(namespace.get("__file__"))
    return _sources[module][1]


def namespace_of(module: str) -> Namespace:
    """A module's global variables. If it is not imported, they only say where it is."""
    if module in sys.modules:
        return getattr(sys.modules[module], "__dict__", {})
    spec = _find(module)
    if spec is None:
        return {}
    return {"__name__": module, "__package__": spec.parent, "__file__": spec.origin}


def _find(module: str) -> ModuleSpec | None:
    """Find a module without importing the packages that it is in."""
    package = module.rpartition(".")[0]
    if not package:
        return PathFinder.find_spec(module)
    folders = getattr(sys.modules.get(package), "__path__", None)
    if folders is None and (parent := _find(package)):
        folders = parent.submodule_search_locations
    return PathFinder.find_spec(module, folders) if folders else None


def _read(file: str | None) -> ModuleSource:
    try:
        return _parsed(Path(file).read_bytes() if file and file.endswith(".py") else b"")
    except OSError:
        return _parsed(b"")


_parsed: Final = lru_cache(maxsize=64)(ModuleSource)


def codes_in(code: CodeType) -> Iterator[CodeType]:
    """A code object, and those of the functions and classes in it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from codes_in(constant)


def parameters_of(function: FunctionSyntax) -> list[ast.arg]:
    arguments = function.args
    positional = *arguments.posonlyargs, *arguments.args
    return list(
        filter(None, (*positional, arguments.vararg, *arguments.kwonlyargs, arguments.kwarg))
    )


def defaults_of(function: FunctionSyntax) -> list[ast.expr]:
    return [*function.args.defaults, *filter(None, function.args.kw_defaults)]


def _first_line(node: ast.stmt | ast.expr) -> int:
    return min(part.lineno for part in (node, *getattr(node, "decorator_list", ())))


def _contains(function: FunctionSyntax, code: CodeType) -> bool:
    """Whether the instructions of the code come from the body of a lambda."""
    body = function.body
    if not isinstance(body, ast.expr):
        return False
    spans = [
        ((line, start or 0), (end_line, end))
        for line, end_line, start, end in code.co_positions()
        if line and end_line and end
    ]
    if not spans:  # Python may note no position for a constant that is returned.
        return isinstance(body, ast.Constant) and body.value == code.co_consts[-1]
    first = (body.lineno, body.col_offset)
    last = (body.end_lineno or 0, body.end_col_offset or 0)
    return all(first <= start and end <= last for start, end in spans)


def _statements_in(
    parent: ast.AST, headers: tuple[ast.AST, ...]
) -> Iterator[tuple[ast.AST, tuple[ast.AST, ...]]]:
    """A scope's statements, each with the heads of the compound statements around it."""
    for block in (getattr(parent, name, ()) for name in _BLOCKS):
        for statement in block if isinstance(block, list) else ():
            yield statement, headers
            if not isinstance(statement, Scope):
                yield from _statements_in(statement, (*headers, *_head_of(statement)))


def _head_of(statement: ast.AST) -> list[ast.AST]:
    """What a compound statement has besides its blocks, such as its condition."""
    blocks = ast.stmt | ast.ExceptHandler | ast.match_case
    return [child for child in ast.iter_child_nodes(statement) if not isinstance(child, blocks)]


def _effects_of(statement: ast.AST) -> Iterator[tuple[str, bool, Sequence[ast.AST]]]:
    """For each variable that a statement affects: its name, whether it is bound, and the causes."""
    match statement:
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            yield statement.name, True, ()
        case ast.Import() | ast.ImportFrom():
            for alias in statement.names:
                yield alias.asname or alias.name.partition(".")[0], True, ()
        case ast.Assign():
            for target in statement.targets:
                yield from _assigned(target, statement.value)
        case ast.AnnAssign(target=ast.Name(id=name), value=None):
            yield name, True, ()
        case ast.AnnAssign(value=ast.expr() as value):
            yield from _assigned(statement.target, value)
        case ast.For() | ast.AsyncFor():
            yield from _assigned(statement.target, statement.iter, is_whole=True)
        case ast.With() | ast.AsyncWith():
            for item in statement.items:
                if item.optional_vars:
                    yield from _assigned(item.optional_vars, item.context_expr)
        case ast.AugAssign(target=target) | ast.Expr(ast.Call(ast.Attribute(target))):
            if name := _variable_of(target):
                yield name, False, (statement,)


def _assigned(
    target: ast.expr, value: ast.expr, *, is_whole: bool = False
) -> Iterator[tuple[str, bool, Sequence[ast.AST]]]:
    """`is_whole`: the value's items do not belong to the target's items."""
    if isinstance(target, ast.Name):
        yield target.id, True, (value,)
    elif not isinstance(target, ast.Tuple | ast.List):
        if name := _variable_of(target):
            yield name, isinstance(target, ast.Starred), (target, value)
    elif isinstance(value, ast.Tuple) and len(value.elts) == len(target.elts) and not is_whole:
        for inner_target, inner_value in zip(target.elts, value.elts, strict=True):
            yield from _assigned(inner_target, inner_value)
    else:
        for inner_target in target.elts:
            for name, is_bound, _ in _assigned(inner_target, value, is_whole=True):
                yield name, is_bound, (target, value)


def _variable_of(target: ast.expr) -> str:
    """The variable at the start of a target such as `rates["a"].low`; "" if there is none."""
    while isinstance(target, ast.Attribute | ast.Subscript | ast.Starred):
        target = target.value
    return target.id if isinstance(target, ast.Name) else ""
