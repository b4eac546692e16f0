"""Finds the user's functions, methods and constants that a step may use, and gives a text for each.

An edit shows as another text. The plan and the workers compare the texts through `table_code`, and
`flowlog dev` and `flowlog run` through `step_digests`.

A constant counts by the statements that make it, because its value may be a cache or a secret.

    VAT = 0.19                  an edit changes the text of VAT
    HOST = gethostname()        the text is the same in every worker

Python does not say whose method `order.total()` calls. So a member of a class or a module counts once
any code that was found names it.
"""

from __future__ import annotations

import ast
import sys
import typing
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import is_dataclass
from enum import Enum
from functools import cached_property, partial
from inspect import ismodule
from logging import Logger
from operator import attrgetter, itemgetter
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType, NoneType
from typing import Any, Final

from flowlog.streams.functions.signatures import Function
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.declarations import Declaration
from flowlog.streams.topology.graph.nodes import Node

from .members import Member, members_of, registering_decorators
from .module_source import FunctionSyntax, defaults_of, namespace_of
from .objects import (
    attributes_of,
    enclosed_by,
    field_names,
    field_types,
    is_lazy,
    members_named_by,
    objects_in,
    registered_in,
    uses_of,
)
from .own_code import OwnCode, is_flowlogs
from .places import (
    UNKNOWN,
    Imported,
    Place,
    arguments_for,
    declaring_syntax,
    dotted_name,
    imports_of,
)
from .texts import WITHOUT_SOURCE, definition_text, function_text, syntax_text

_WITHOUT_CODE: Final = {str, bytes, int, float, bool, NoneType}
_DEFINITIONS: Final = ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef
_IMPORTS: Final = ast.Import, ast.ImportFrom
_USING_ALL_FIELDS: Final = (
    *("asdict", "astuple", "vars", "__dict__"),
    *("model_dump", "model_dump_json", "to_builtins"),
)
"""Code that has one of these names may read fields without naming them."""


class CodeSearch:
    """A search for the user's code that some objects use. Add them, and then call `finish`.

    texts: by the name under which the code is used. Several modules may use the same name.
    values: the variables and classes that were met, each with its name.
    steps: those that the code refers to, such as a table that it queries.
    """

    def __init__(
        self, own: OwnCode, declarations: Iterable[Declaration] = (), *, by_value: bool = False
    ) -> None:
        """Begin a search.

        Args:
            declarations: of the steps. They show what the factories of their functions were given.
            by_value: the caller compares the `values`, so the statements that make them are left out.
                All members of a class count, because files such as templates may name them.
        """
        self.texts = defaultdict[str, set[str]](set)
        self.values: list[tuple[str, object]] = []
        self.steps: set[Node] = set()
        self._own = own
        self._declarations = list(declarations)
        self._by_value = by_value
        self._left: list[Callable[[], None]] = []
        self._seen: dict[object, object] = {}
        self._named: set[str] = set()
        self._unnamed = defaultdict[str, list[Callable[[], None]]](list)
        """By name, how to follow the members that no code has named so far."""
        self._used_whole: set[str] = set()
        """The names that the code uses not only to get an attribute, as in `point == ORIGIN`."""
        self._prefixes: tuple[str, ...] = ()
        """How the names begin that the code computes for `getattr`."""
        self._classes: list[tuple[str, bool, list[Member]]] = []
        """For each: its name, whether it has source, and its members."""

    def add(self, value: object, name: str = "") -> None:
        """Follow any object. `name`: that under which it is used, if it has one."""
        if type(value) not in _WITHOUT_CODE and not is_lazy(value):
            self._later(self._follow_object, value, name)

    def add_given(self, given: object, left_out: object = None) -> str:
        """Follow what flowlog was given to call, and return the text of its outermost functions."""
        called = given.call if isinstance(given, Function) else given
        texts = set(self._follow_given(given, met={id(left_out): left_out}))
        return _library_text(called) + "".join(sorted(texts))

    def add_record_type(self, annotation: Any) -> None:
        """Follow a type of records or rows. All its fields count, because flowlog fills and stores them."""
        self._later(self._follow_type, annotation, True)

    def add_options(self, options: Iterable[str]) -> None:
        """Follow the arguments that the steps' declarations pass under these keywords."""
        declared = list(declaring_syntax(self._declarations, self._own, with_method_calls=False))
        if not declared:
            return
        for option in options:
            given = [
                (syntax.value, place)
                for syntax, place in declared
                if isinstance(syntax, ast.keyword) and syntax.arg == option
            ]
            self.texts[f"its {option}="].add(str(len(given)))  # Adding the option is an edit too.
            for argument, place in given:
                self._add_constant(f"its {option}=", [argument], place)

    def add_member_names(self, names: Iterable[str]) -> None:
        for name in sorted(set(names) - self._named):
            self._named.add(name)
            self._left += self._unnamed.pop(name, ())

    def has_named(self, *names: str) -> bool:
        """Whether the code that was found names a member like one of these."""
        return not self._named.isdisjoint(names)

    def finish(self) -> None:
        """Follow all that has been added. More may be added afterwards."""
        while self._left:
            self._left.pop()()
            if not self._left:
                self.add_member_names(self._fields_of_whole_objects())
        for name, has_source, members in self._classes:
            listed = [member.name for member in members if self._matters_by_itself(member)]
            self.texts[name].add(f"class with {listed}{'' if has_source else WITHOUT_SOURCE}")

    def _fields_of_whole_objects(self) -> Iterator[str]:
        """The fields of the constants that the code passes on or compares. It may use any of them."""
        for name, value in self.values:
            if name in self._used_whole and self._own.has(cls := type(value)):
                yield from (*field_names(cls), *field_types(cls))

    def _matters_by_itself(self, member: Member) -> bool:
        """Whether adding this member is an edit, although no other code changes."""
        is_found = member.is_method and member.name.startswith(self._prefixes)
        return member.is_hook or is_found or (member.overrides and member.name in self._named)

    def _later(self, follow: Callable[..., None], *arguments: object) -> None:
        self._left.append(partial(follow, *arguments))

    def _when_named(self, name: str, follow: Callable[[], None]) -> None:
        is_named = name in self._named or name.startswith(self._prefixes)
        (self._left if is_named else self._unnamed[name]).append(follow)

    def _when_field_used(self, name: str, follow: Callable[[], None]) -> None:
        for used in name, *_USING_ALL_FIELDS:
            self._when_named(used, follow)

    def _is_new(self, *parts: object) -> bool:
        """Whether these objects come together for the first time. They are kept, to keep their ids."""
        key = tuple(part if type(part) is str else id(part) for part in parts)
        return self._seen.setdefault(key, parts) is parts

    # Objects

    def _follow_given(self, given: Any, met: dict[int, object]) -> Iterator[str]:
        if id(given) in met:
            return
        met[id(given)] = given
        self.add_member_names(members_named_by(given))
        inner: list[object] = []
        if isinstance(given, Function):
            inner = [given.call]
        elif isinstance(given, FunctionType) and self._own.has(given):
            yield function_text(given)
            self._later(self._follow_function, given)
            inner = [vars(given).get("__wrapped__")]
        elif isinstance(given, type | Serde | Node) or self._own.has(type(given)):
            self.add(given)
        else:
            inner = objects_in(given, self._own)
        self._follow_origin(given)
        for part in inner:
            yield from self._follow_given(part, met)

    def _follow_origin(self, given: object) -> None:
        """Follow the syntax by which a step is given an instance, one of its methods, or a `partial`."""
        instance = given.__self__ if isinstance(given, MethodType) else given
        is_partial = isinstance(given, partial) and self._own.has(given.func)
        if not (is_partial or self._own.has(type(instance))):
            return
        class_name = type(instance).__name__
        for syntax, place in self._declaring_syntax:
            if isinstance(given, MethodType):
                is_origin = isinstance(syntax, ast.Attribute) and syntax.attr == given.__name__
            elif isinstance(syntax, ast.Call):
                is_origin = class_name in dotted_name(syntax)
            else:
                is_origin = bool(name := dotted_name(syntax)) and place.value_of(*name) is given
            if is_origin:
                self._add_constant(f"the arguments of {class_name}", [syntax], place)

    @cached_property
    def _declaring_syntax(self) -> list[tuple[ast.AST, Place]]:
        return list(declaring_syntax(self._declarations, self._own))

    def _follow_object(self, value: Any, name: str) -> None:
        if isinstance(value, FunctionType) and self._own.has(value):
            self.texts[name or value.__name__].add(function_text(value))
            self._follow_function(value)
        elif isinstance(value, type) or typing.get_origin(value) is not None:
            self._follow_type(value, is_record=False)
        elif isinstance(value, Node):
            self.steps.add(value)
        elif isinstance(value, ModuleType):
            if self._own.has_module(vars(value)):
                self._follow_module(Place.of(vars(value)))
        elif not self._is_new(value):
            pass
        elif isinstance(value, Serde):
            self.add_record_type(value.type)
            self.add((value.encode, value.decode) if value.is_own else None)
        else:
            self.add(type(value))
            if callable(value):
                self.add_member_names(members_named_by(value))
            for inner in objects_in(value, self._own):
                self.add(inner, name)

    # Functions

    def _follow_function(self, function: FunctionType) -> None:
        if not self._is_new(function):
            return
        module = Place.of(function.__globals__)
        uses = uses_of(function.__code__)
        syntax = module.source.function_of(function.__code__)
        self.add_member_names(uses.members | {*uses.variables}.intersection(_USING_ALL_FIELDS))
        self.add((function.__defaults__, function.__kwdefaults__))
        for name in uses.variables:
            self._later(self._follow_name, name, module)
        for name, value in enclosed_by(function):
            has_own_name = type(value) is FunctionType and value.__name__.isidentifier()
            self.add(value, "" if has_own_name else name)
            if syntax is not None and not (is_flowlogs(value) or issubclass(type(value), Logger)):
                self._later(self._follow_name, name, module.around(syntax))
        if syntax is not None:
            self._follow_definition(syntax, module.around(syntax))
        elif "getattr" in uses.variables:
            self._add_prefix("")

    def _follow_definition(self, function: FunctionSyntax, place: Place) -> None:
        """Follow what only a function's syntax shows: its defaults, its own decorators and its imports."""
        if not self._by_value:
            self._follow_syntax(defaults_of(function), place)
        self._follow_own_decorators(function, place)
        for syntax in ast.walk(function):
            self._follow_dynamic(syntax, place)

    def _follow_own_decorators(self, definition: ast.AST, place: Place) -> None:
        for decorator in getattr(definition, "decorator_list", ()):
            if (name := dotted_name(decorator)) and self._own.has(place.value_of(*name)):
                self._add_constant(f"@{name[-1]}", [decorator], place)

    def _follow_dynamic(self, syntax: ast.AST, place: Place) -> None:
        """Follow an import within a function, a call of `getattr`, or the use of a whole object."""
        if not isinstance(syntax, ast.Attribute):
            for operand in ast.iter_child_nodes(syntax):
                self._used_whole.update(dotted_name(operand)[-1:])
        for imported in imports_of(syntax, place.namespace):
            self._follow_import(imported, is_source_only=True)
        match syntax:
            case ast.Call(ast.Name("getattr"), [_, name, *_]) if not isinstance(name, ast.Constant):
                self._add_prefix(_known_start_of(name))

    def _add_prefix(self, prefix: str) -> None:
        self._prefixes += (prefix,)
        self.add_member_names([name for name in self._unnamed if name.startswith(prefix)])

    # Variables

    def _add_constant(
        self, name: str, causes: Sequence[ast.AST], place: Place, more: str = ""
    ) -> None:
        if place.is_source_only or not self._by_value:
            self.texts[name].add(syntax_text(causes) + more)
            self._follow_syntax(causes, place)

    def _follow_syntax(
        self, roots: Iterable[ast.AST], place: Place, *, is_body: bool = False
    ) -> None:
        """`is_body`: the syntax is all of the place's function, so its own variables add nothing."""
        for syntax in (syntax for root in roots for syntax in ast.walk(root)):
            self._follow_dynamic(syntax, place)
            match syntax:
                case ast.Name(name) if not (is_body and name in place.bindings):
                    self._later(self._follow_name, name, place)
                case ast.Attribute(attr=name):
                    self.add_member_names([name])
                case ast.Constant(value):
                    self.add_member_names(members_named_by(value))

    def _follow_name(self, name: str, place: Place) -> None:
        place = place.of_variable(name)
        value = place.value_of(name)
        if not self._is_new(place.module, place.scope, place.is_source_only, name, value):
            return
        if value is not UNKNOWN:
            self.values.append((name, value))
            self.add(value, name)
        if is_flowlogs(value) or issubclass(type(value), Logger):
            return  # The definition has the options of topics and tables that matter.
        bindings = place.bindings.get(name) or place.bindings.get("*", [])
        causes: list[ast.AST] = []
        for statement, own_causes in bindings:
            if isinstance(statement, ast.arg):
                for argument, caller in arguments_for(name, place, self._declaring_syntax):
                    self._add_constant(name, [argument], caller)
            elif isinstance(statement, _IMPORTS):
                self._follow_imported_name(name, statement, place)
            elif not isinstance(statement, _DEFINITIONS):
                causes += own_causes
            elif place.is_source_only:
                self._follow_source_of(name, statement, place)
        if causes:
            causes = self._without_fields(name, causes, value, place)
            self._add_constant(name, causes, place, registered_in(value, self._own))

    def _without_fields(
        self, name: str, causes: list[ast.AST], value: object, place: Place
    ) -> list[ast.AST]:
        """Take the fields out of `name = Settings(field=...)`. Each counts only if the code uses it."""
        match causes:
            case [ast.Call(called, positional, keywords)] if self._own.has(type(value)):
                is_constructor = dotted_name(called)[-1:] == [type(value).__name__]
                fields = field_names(type(value)) if is_constructor else []
                for field in fields:
                    given = [keyword.value for keyword in keywords if keyword.arg == field]
                    self._when_field_used(
                        field, partial(self._add_constant, f"{name}.{field}", given, place)
                    )
                others = [keyword for keyword in keywords if keyword.arg not in fields]
                return [ast.Call(called, positional, others)]
        return causes

    def _follow_source_of(self, name: str, definition: ast.AST, place: Place) -> None:
        """Follow a function or a class whose object is not at hand."""
        if isinstance(definition, ast.ClassDef):
            self._follow_class(name, [place.within(definition)], None, is_record=False)
            self._follow_syntax(definition.bases, place)
        elif isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef):
            self.texts[name].add(definition_text(definition))
            self._follow_syntax(defaults_of(definition), place)
            self._follow_syntax(definition.body, place.within(definition), is_body=True)

    # Modules

    def _follow_imported_name(self, name: str, statement: ast.AST, place: Place) -> None:
        for bound, module, variable in imports_of(statement, place.namespace):
            is_standard = module.partition(".")[0] in sys.stdlib_module_names
            if bound == name and (is_standard or variable not in ("", name)):
                self.texts[name].add(variable or module)  # As for `from rates import LOW as RATE`.
            if bound in (name, "*"):
                imported = Imported(name, module, name if bound == "*" else variable)
                self._follow_import(imported, is_source_only=place.is_source_only)

    def _follow_import(self, imported: Imported, *, is_source_only: bool) -> None:
        if not self._own.has_module(namespace := namespace_of(imported.module)):
            return
        module = Place.of(namespace, is_source_only=is_source_only)
        if imported.variable:
            self._later(self._follow_name, imported.variable, module)
        if is_source_only and imported.variable:
            submodule = Imported("", f"{imported.module}.{imported.variable}")
            self._follow_import(submodule, is_source_only=True)
        elif is_source_only:
            self._follow_module(module)

    def _follow_module(self, module: Place) -> None:
        if self._is_new(module.module, module.is_source_only):
            for name in sorted(module.bindings if module.is_source_only else module.namespace):
                if not name.startswith("__"):
                    self._when_named(name, partial(self._follow_name, name, module))

    # Classes

    def _follow_type(self, annotation: Any, is_record: bool) -> None:
        if annotation is None or not self._is_new(annotation, is_record):
            return
        inner = []
        if not isinstance(annotation, type):
            alias = getattr(annotation, "__value__", None)
            inner = [typing.get_origin(annotation), *typing.get_args(annotation), alias]
            for option in getattr(annotation, "__metadata__", ()):  # It may hold a validator.
                self.add(attributes_of(option) if is_dataclass(option) else option)
        elif self._own.has(annotation):
            module = Place.of(namespace_of(annotation.__module__))
            classes = map(module.within, module.source.classes_named(annotation.__qualname__))
            self.values.append((annotation.__name__, annotation))
            self._follow_class(annotation.__name__, list(classes), annotation, is_record=is_record)
            self._when_named("__subclasses__", partial(self._follow_subclasses, annotation))
            inner = [*annotation.__bases__, *field_types(annotation).values()]
        for part in inner:
            self._later(self._follow_type, part, is_record)

    def _follow_subclasses(self, cls: type) -> None:
        subclasses: list[type] = type.__subclasses__(cls)
        self.texts[cls.__name__].add(registered_in(subclasses, self._own))
        self.add(subclasses)

    def _follow_class(
        self, name: str, statements: Sequence[Place], cls: type | None, *, is_record: bool
    ) -> None:
        members = list(members_of(statements, cls, self._own))
        self._classes.append((name, bool(statements), members))
        for place in statements:
            self._follow_own_decorators(place.scope, place.around(place.scope))
        if is_record or (cls is not None and issubclass(cls, Enum)):
            self.add_member_names(member.name for member in members if member.is_field)
        for member in members:
            follow = partial(self._follow_member, f"{name}.{member.name}", member)
            if self._by_value or member.is_hook:
                self._left.append(follow)
            elif member.is_field:
                self._when_field_used(member.name, follow)
            else:
                self._when_named(member.name, follow)

    def _follow_member(self, name: str, member: Member) -> None:
        if member.value is not UNKNOWN:
            self.add(member.value, name)
        for (statement, causes), place in member.bindings:
            if decorators := registering_decorators(statement):
                self._add_constant(name, decorators, place)
            if isinstance(statement, ast.AnnAssign):  # As in `Annotated[int, Field(gt=0)]`.
                options = ast.walk(statement.annotation)
                causes = (*(option for option in options if isinstance(option, ast.Call)), *causes)
            if isinstance(member.value, Enum) and type(member.value.value) in _WITHOUT_CODE:
                self.texts[name].add(repr(member.value.value))  # It may be spelled `auto()`.
            elif not isinstance(statement, _DEFINITIONS):
                if causes:
                    self._add_constant(name, causes, place, registered_in(member.value, self._own))
            elif place.is_source_only or decorators:  # A library may have wrapped the function.
                self._follow_source_of(name, statement, place)


def _library_text(function: object) -> str:
    """The text of a getter or a built-in function, as in `by=len`; "" for anything else."""
    if isinstance(function, attrgetter | itemgetter):
        return repr(function.__reduce__()[1])
    is_built_in = isinstance(function, BuiltinFunctionType) and ismodule(function.__self__)
    return getattr(function, "__name__", "") if is_built_in else ""


def _known_start_of(text: ast.expr) -> str:
    """The constant with which an expression such as `f"on_{kind}"` or `"on_" + kind` begins."""
    match text:
        case ast.JoinedStr([ast.Constant(str(start)), *_]):
            return start
        case ast.BinOp(ast.Constant(str(start)), ast.Add()):
            return start
    return ""
