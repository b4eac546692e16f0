"""Resolves names in the user's source: to their variables, their imports, and the arguments of calls."""

from __future__ import annotations

import ast
import inspect
from collections.abc import Iterable, Iterator, Mapping, Sequence
from importlib.util import resolve_name
from typing import Any, Final, NamedTuple

from flowlog.streams.topology.graph.declarations import Declaration

from .module_source import Binding, ModuleSource, Namespace, Scope, namespace_of, source_of
from .own_code import OwnCode, is_flowlogs

UNKNOWN: Final = object()
"""Stands for the value of a variable that cannot be read."""


class Place(NamedTuple):
    """A scope in one of the user's modules.

    is_source_only: a function imports the module when it is called. Its values are not read, so that a
        search finds the same before and after that call.
    """

    namespace: Namespace
    source: ModuleSource
    scope: Scope
    is_source_only: bool = False

    @classmethod
    def of(cls, namespace: Namespace, *, is_source_only: bool = False) -> Place:
        """The top level of a module."""
        source = source_of(namespace)
        return cls(namespace, source, source.tree, is_source_only)

    @property
    def module(self) -> str:
        return str(self.namespace.get("__name__", ""))

    @property
    def bindings(self) -> Mapping[str, list[Binding]]:
        return self.source.bindings_in(self.scope)

    def within(self, scope: Scope) -> Place:
        return self._replace(scope=scope)

    def around(self, syntax: ast.AST) -> Place:
        return self.within(self.source.scope_around(syntax))

    def of_variable(self, name: str) -> Place:
        """The place that has the variable which a name means here."""
        return self.within(self.source.scope_of(name, self.scope))

    def value_of(self, name: str, *attributes: str) -> Any:
        """The value of a global variable, or of an attribute of it. No code of the user's runs."""
        is_global = self.of_variable(name).scope is self.source.tree
        value = self.namespace.get(name, UNKNOWN) if is_global else UNKNOWN
        for attribute in attributes:
            value = inspect.getattr_static(value, attribute, UNKNOWN)
        return UNKNOWN if self.is_source_only and not is_flowlogs(value) else value


class Imported(NamedTuple):
    """One thing that an import statement gives: a module, or a variable of that module.

    bound: the name that it gets; "*" for all variables of the module.
    """

    bound: str
    module: str
    variable: str = ""


def imports_of(statement: ast.AST, importer: Namespace) -> Iterator[Imported]:
    """What a statement imports. `import a.b` gives both modules."""
    if isinstance(statement, ast.Import):
        for alias in statement.names:
            parts = alias.name.split(".")
            for end in range(len(parts)):
                yield Imported(alias.asname or parts[0], ".".join(parts[: end + 1]))
    elif isinstance(statement, ast.ImportFrom):
        relative_name = "." * statement.level + (statement.module or "")
        try:
            module = resolve_name(relative_name, importer.get("__package__"))
        except ImportError:
            return
        for alias in statement.names:
            yield Imported(alias.asname or alias.name, module, alias.name)


def dotted_name(expression: ast.AST) -> list[str]:
    """The parts of a name such as `a.b`, also if it is called; none for any other expression."""
    if isinstance(expression, ast.Call):
        expression = expression.func
    attributes: list[str] = []
    while isinstance(expression, ast.Attribute):
        attributes.insert(0, expression.attr)
        expression = expression.value
    return [expression.id, *attributes] if isinstance(expression, ast.Name) else []


def declaring_syntax(
    declarations: Iterable[Declaration], own: OwnCode, *, with_method_calls: bool = True
) -> Iterator[tuple[ast.AST, Place]]:
    """All syntax of the statements that declare some steps, and of those that make their variables.

    `with_method_calls`: a statement such as `rules.append(...)` makes its variable too. That also
    leads from `orders` to the other steps that read it, as in `orders.count()`.
    """
    left: list[tuple[ast.AST, Place]] = []
    for name, file, line in declarations:
        namespace = namespace_of(name)
        if namespace.get("__file__") != file:  # The app was sent here from another process.
            namespace = {"__name__": name, "__file__": file}
        module = Place.of(namespace) if own.has_module(namespace) else None
        if module and (statement := module.source.statement_at(line)):
            parts = getattr(statement, "decorator_list", [statement])
            left += ((part, module.around(statement)) for part in parts)
    seen: set[ast.AST] = set()
    while left:
        syntax, place = left.pop()
        if syntax not in seen:
            seen.add(syntax)
            yield syntax, place
            left += ((child, place) for child in ast.iter_child_nodes(syntax))
            for binding, bound_in in _bindings_of(syntax, place, own):
                if with_method_calls or not isinstance(binding.statement, ast.Expr):
                    left += ((cause, bound_in) for cause in binding.causes)


def _bindings_of(syntax: ast.AST, place: Place, own: OwnCode) -> Iterator[tuple[Binding, Place]]:
    """The statements that make the value of a name, or of a module's attribute."""
    if isinstance(syntax, ast.Name):
        name = syntax.id
        place = place.of_variable(syntax.id)
    elif isinstance(syntax, ast.Attribute) and (owner := dotted_name(syntax.value)):
        module = place.value_of(*owner)
        if not (inspect.ismodule(module) and own.has_module(vars(module))):
            return
        name = syntax.attr
        place = Place.of(vars(module))
    else:
        return
    for binding in place.bindings.get(name, ()):
        yield binding, place
        for imported in imports_of(binding.statement, place.namespace):
            if imported.bound == name and own.has_module(origin := namespace_of(imported.module)):
                exporter = Place.of(origin)
                for exported in exporter.bindings.get(imported.variable, ()):
                    yield exported, exporter


def arguments_for(
    parameter: str, function: Place, calls: Sequence[tuple[ast.AST, Place]]
) -> Iterator[tuple[ast.AST, Place]]:
    """What these calls give a function for one of its parameters, or else the parameter's default."""
    definition = function.scope
    if not isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef):
        return
    declared = definition.args
    positional = [argument.arg for argument in (*declared.posonlyargs, *declared.args)]
    defaults = dict(zip(reversed(positional), reversed(declared.defaults), strict=False))
    for argument, default in zip(declared.kwonlyargs, declared.kw_defaults, strict=True):
        defaults |= {argument.arg: default} if default else {}
    if isinstance(function.around(definition).scope, ast.ClassDef):
        positional = positional[1:]
    given = []
    for call, caller in calls:
        if isinstance(call, ast.Call) and dotted_name(call)[-1:] == [definition.name]:
            by_name = dict(zip(positional, call.args, strict=False))
            by_name |= {keyword.arg or "**": keyword.value for keyword in call.keywords}
            unpacked = [argument for argument in call.args if isinstance(argument, ast.Starred)]
            if parameter in by_name and not unpacked:
                given.append((by_name[parameter], caller))
            elif unpacked or "**" in by_name or parameter not in defaults:
                given.append((call, caller))
    yield from given
    if parameter in defaults and not given:
        yield defaults[parameter], function.around(definition)
