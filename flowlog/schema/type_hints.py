"""Resolves the annotations of users' functions and classes.

Linters move an import that only annotations use under `if TYPE_CHECKING:`, where it never runs. When
an annotation needs such a name, that one import is read from the module's source and run in the module.
So msgspec and pydantic find the name too, as they would after a plain import.
"""

from __future__ import annotations
import __future__

import ast
import inspect
import linecache
import re
import sys
import typing
from annotationlib import Format, get_annotations
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from importlib.util import find_spec, resolve_name
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any, Final, ForwardRef, Literal
from weakref import WeakSet

from flowlog.errors import ConfigError

Namespace = dict[str, Any]

_FAILURES: Final = "__flowlog_failed_imports__"
"""In a module's namespace: by statement, the error of each import that has failed."""
_COMPLETE: Final = WeakSet[type]()
"""The classes whose fields, and those of all classes within them, have their imports."""
_NAME: Final = re.compile(r"(?<![\w.])[^\W\d]\w*")


class Unresolved(type):
    """A stand-in for a part of an annotation that cannot be evaluated. Its name is that part's text."""

    reason: str

    def __eq__(cls, other: object) -> bool:
        return isinstance(other, Unresolved) and cls.__name__ == other.__name__

    def __hash__(cls) -> int:
        return hash(cls.__name__)

    def __repr__(cls) -> str:
        return cls.__name__


def type_hints(owner: Any, *, include_extras: bool = False) -> dict[str, Any]:
    """Like `typing.get_type_hints`, for a class or a function, with the imports for type checkers.

    Raises:
        NameError: a field of a class cannot be resolved. A function gets an `Unresolved` instead.
    """
    if not isinstance(owner, type):
        return function_hints(owner, include_extras=include_extras)
    _import_for_class(owner)
    try:
        return typing.get_type_hints(owner, include_extras=include_extras)
    except NameError:  # A class within a function may name itself.
        return typing.get_type_hints(owner, None, {owner.__name__: owner}, include_extras)


def function_hints(
    function: Any, locals_: Mapping[str, Any] | None = None, *, include_extras: bool = False
) -> dict[str, Any]:
    """A function's annotations, each resolved by itself. A part that fails is an `Unresolved`.

    `locals_`: the names of the place where it is defined.
    """
    written = _written(function)
    scope = _Scope(function, locals_)
    _import_names(_names_in(written.values()), scope.globals)
    hints = {name: scope.resolve(annotation) for name, annotation in written.items()}
    return hints if include_extras else typing.get_type_hints(_annotated_with(hints), {})


def is_for_type_checkers(function: Any, locals_: Mapping[str, Any] | None = None) -> bool:
    """Whether a function's annotations have a part that Python alone does not resolve."""
    return bool(_for_type_checkers(function, locals_))


def is_result_for_type_checkers(function: Any) -> bool:
    """Whether Python alone does not resolve a function's result. Of texts it resolves all or none."""
    names = _for_type_checkers(function, None)
    return "return" in names if _is_lazy(function) else bool(names)


def _for_type_checkers(function: Any, locals_: Mapping[str, Any] | None) -> set[str]:
    if isinstance(function, type):
        return set()
    guarded = _guarded_statements(_Scope(function, None).globals).keys()
    written = (
        get_annotations(function, format=Format.STRING)
        if guarded and _is_lazy(function)
        else _written(function)
    )
    return {
        name
        for name, hint in function_hints(function, locals_, include_extras=True).items()
        if unresolved_in(hint) or not guarded.isdisjoint(_names_in([written.get(name)]))
    }


def import_field_types(annotation: Any) -> None:
    """Run the imports for type checkers that the fields of the classes within a type need.

    Call it before msgspec or pydantic gets the type.
    """
    seen: dict[int, Any] = {}
    waiting = [annotation]
    classes = []
    has_failed = False
    while waiting:
        part = waiting.pop()
        if id(part) in seen or (isinstance(part, type) and part in _COMPLETE):
            continue
        seen[id(part)] = part
        waiting += [typing.get_origin(part), *typing.get_args(part)]
        if isinstance(part, type) and typing.get_origin(part) is None:
            classes.append(part)
            try:
                waiting += _field_hints(part)
            except Exception:  # The library reports the fields that it cannot read.
                has_failed = True
        elif type(part).__name__ == "TypeAliasType":
            _import_for_alias(part)
            with suppress(NameError):
                waiting.append(part.__value__)
    for cls in reversed(classes):
        _complete_model(cls)
        has_failed = has_failed or not (
            _is_of_library(cls) or getattr(cls, "__pydantic_complete__", True)
        )
    if not has_failed:
        _COMPLETE.update(classes)


def unresolved_in(annotation: Any) -> Unresolved | None:
    """The first `Unresolved` within an annotation."""
    if isinstance(annotation, Unresolved):
        return annotation
    return next(filter(None, map(unresolved_in, _arguments(annotation))), None)


def require_resolved(annotation: Any) -> None:
    """Raises ConfigError, which names the class, if a part of the annotation is `Unresolved`."""
    if (missing := unresolved_in(annotation)) is not None:
        raise ConfigError(
            f"flowlog needs the class {missing!r} at run time, and {missing.reason}",
            hint=import_hint(repr(missing)),
        )


def import_hint(name: str) -> str:
    """The cure for an annotation that cannot be resolved."""
    return (
        f"import {name} outside `if TYPE_CHECKING:`, or define it at the top level of its module"
        " before it is used. If the import is circular, move the class to a module of its own"
    )


class _Scope:
    """The names that a function's annotations can use."""

    def __init__(self, function: Any, locals_: Mapping[str, Any] | None) -> None:
        inner = inspect.unwrap(function)
        self.globals: Namespace = getattr(inner, "__globals__", {})
        self._locals = dict(locals_ or {})
        self._locals |= {kind.__name__: kind for kind in getattr(inner, "__type_params__", ())}
        annotate = getattr(inner, "__annotate__", None)
        if cells := getattr(annotate, "__closure__", None):
            for name, cell in zip(annotate.__code__.co_freevars, cells, strict=True):  # type: ignore[union-attr]  # it has cells
                with suppress(ValueError):  # An empty cell.
                    self._locals[name] = cell.cell_contents

    def resolve(self, annotation: Any) -> Any:
        try:
            holder = _annotated_with({"it": annotation})
            return typing.get_type_hints(holder, self.globals, self._locals, True)["it"]
        except Exception as error:  # An annotation may be any expression.
            with suppress(Exception):
                return self._resolve_parts(annotation)
            text = str(getattr(annotation, "__forward_arg__", annotation))
            return Unresolved(text, (), {"reason": self._reason(text, error)})

    def _resolve_parts(self, annotation: Any) -> Any:
        """Resolve what is around the part that fails, such as the `None` in `Missing | None`."""
        text = getattr(annotation, "__forward_arg__", annotation)
        if not isinstance(text, str):
            parts = map(self.resolve, _arguments(annotation))
            notes = getattr(annotation, "__metadata__", ())
            return _subscripted(typing.get_origin(annotation), (*parts, *notes))
        match ast.parse(text, mode="eval").body:
            case ast.Constant(str(quoted)):
                return self.resolve(quoted)
            case ast.BinOp(left, ast.BitOr(), right):
                return self.resolve(ast.unparse(left)) | self.resolve(ast.unparse(right))
            case ast.Subscript(generic, inside):
                origin = self._evaluate(ast.unparse(generic))
                first, *others = map(ast.unparse, getattr(inside, "elts", [inside]))
                read = self._note if origin is Annotated else self.resolve
                return _subscripted(origin, (self.resolve(first), *map(read, others)))
        raise ValueError(f"{text} has no parts")

    def _note(self, text: str) -> Any:
        try:
            return self._evaluate(text)
        except Exception:
            return self.resolve(text)

    def _evaluate(self, text: str) -> Any:
        return eval(text, self.globals, self._locals)

    def _reason(self, text: str, error: Exception) -> str:
        failures = self.globals.get(_FAILURES, {})
        guarded = _guarded_statements(self.globals)
        for name in _NAME.findall(text):
            for statement in map(ast.unparse, guarded.get(name, ())):
                if statement in failures:
                    return f"`{statement}` fails with {failures[statement]}"
        return f"its annotation fails with {type(error).__name__}: {error}"


def _annotated_with(annotations: dict[str, Any]) -> Any:
    return SimpleNamespace(__annotations__=annotations)


def _subscripted(origin: Any, arguments: tuple[Any, ...]) -> Any:
    if getattr(origin, "__name__", "") == "UnionType":
        origin = typing.Union
    return origin[arguments[0] if len(arguments) == 1 else arguments]


def _arguments(annotation: Any) -> tuple[Any, ...]:
    """The arguments of an annotation that are types."""
    origin = typing.get_origin(annotation)
    arguments = typing.get_args(annotation)
    return () if origin is Literal else arguments[:1] if origin is Annotated else arguments


def _written(owner: Any) -> dict[str, Any]:
    """The annotations of a function, or those that a class itself has, before they are resolved."""
    try:
        if isinstance(owner, type):
            return inspect.get_annotations(owner)
        return dict(getattr(owner, "__annotations__", None) or {})
    except Exception:
        return get_annotations(owner, format=Format.STRING)


def _is_lazy(function: Any) -> bool:
    """Whether its annotations are expressions that are evaluated at their first use."""
    inner = inspect.unwrap(function)
    is_text = getattr(inner, "__globals__", {}).get("annotations") is __future__.annotations
    return getattr(inner, "__annotate__", None) is not None and not is_text


def _names_in(annotations: Iterable[Any]) -> Iterator[str]:
    """The names in the parts of annotations that are still text."""
    for annotation in annotations:
        if isinstance(annotation, str | ForwardRef):
            yield from _NAME.findall(getattr(annotation, "__forward_arg__", annotation))  # type: ignore[arg-type]  # both are text
        else:
            yield from _names_in(_arguments(annotation))


# Classes


def _import_for_class(cls: type) -> None:
    for base in cls.__mro__:
        if _is_of_library(base):
            continue
        for annotation in _written(base).values():
            # A TypedDict has the annotations of its bases, which name their own module.
            module = getattr(annotation, "__forward_module__", None) or base.__module__
            _import_names(_names_in([annotation]), getattr(sys.modules.get(module), "__dict__", {}))
        for parent in vars(base).get("__orig_bases__", ()) if typing.is_typeddict(base) else ():
            if typing.is_typeddict(parent):
                _import_for_class(parent)


def _import_for_alias(alias: Any) -> None:
    """The value of `type Lines = list[Line]` is evaluated at its first use, and has no text."""
    namespace = getattr(sys.modules.get(alias.__module__), "__dict__", {})
    for _ in _guarded_statements(namespace):
        try:
            alias.__value__  # noqa: B018 - evaluates it
        except NameError as error:
            _import_names([error.name or ""], namespace)


def _is_of_library(cls: type) -> bool:
    package = str(cls.__module__).partition(".")[0]
    return package in ("builtins", "typing", "flowlog", "msgspec", "pydantic")


def _field_hints(cls: type) -> list[Any]:
    """The types of the fields, if it is a class that msgspec or pydantic takes apart."""
    marks = "__dataclass_fields__", "__struct_fields__", "__attrs_attrs__", "__required_keys__"
    if not any(hasattr(cls, mark) for mark in (*marks, "_fields", "__pydantic_validator__")):
        return []
    if not hasattr(cls, "model_fields"):
        return list(type_hints(cls).values())
    _import_for_class(cls)
    _complete_model(cls)
    hints = [field.annotation for field in cls.model_fields.values()]
    with suppress(NameError):
        hints += typing.get_type_hints(cls).values()
    return hints


def _complete_model(cls: Any) -> None:
    """Build a pydantic class again, if it lacked a name when it was defined."""
    if getattr(cls, "__pydantic_complete__", True) or _is_of_library(cls):
        return
    with suppress(Exception):  # pydantic reports it when the class is used.
        if hasattr(cls, "model_rebuild"):
            cls.model_rebuild(raise_errors=False, _parent_namespace_depth=0)
        else:
            from pydantic.dataclasses import rebuild_dataclass

            rebuild_dataclass(cls, raise_errors=False, _parent_namespace_depth=0)


# Imports under `if TYPE_CHECKING:`


def _import_names(names: Iterable[str], namespace: Namespace, *around: str) -> None:
    """Give a module those of these names that it has only for type checkers.

    `around`: the aliases whose values need them.
    """
    wanted = [name for name in dict.fromkeys(names) if name not in around]
    guarded = _guarded_statements(namespace) if wanted else {}
    for name in wanted:
        for statement in guarded.get(name, ()):
            if name not in namespace or _is_missing_submodule(statement, namespace[name]):
                if not isinstance(statement, ast.Import | ast.ImportFrom):
                    used = _NAME.findall(ast.unparse(statement))
                    _import_names(used, namespace, name, *around)
                _run(statement, namespace)


def _is_missing_submodule(statement: ast.stmt, bound: Any) -> bool:
    """Whether it is an `import a.b` that has not run, while another import has bound `a`."""
    if not isinstance(statement, ast.Import) or statement.names[0].asname:
        return False
    module = statement.names[0].name
    return module not in sys.modules and bound is sys.modules.get(module.partition(".")[0])


def _run(statement: ast.stmt, namespace: Namespace) -> None:
    """Run a statement in a module. An import may fail, as a circular one or one of stubs does."""
    text = ast.unparse(statement)
    new_module = _new_module_of(statement, namespace)
    if new_module and text in namespace.get(_FAILURES, {}):
        return  # The module's code would run again, up to the same error.
    try:
        if new_module and _is_running_script(new_module):
            raise ImportError("it would run the script a second time")
        exec(text, namespace)
    except (Exception, SystemExit) as error:
        namespace.setdefault(_FAILURES, {})[text] = f"{type(error).__name__}: {error}"


def _new_module_of(statement: ast.stmt, namespace: Namespace) -> str:
    """The module that a statement names, if that is not imported yet; else ""."""
    module = statement.names[0].name if isinstance(statement, ast.Import) else ""
    if isinstance(statement, ast.ImportFrom):
        with suppress(ImportError):
            relative_name = "." * statement.level + (statement.module or "")
            module = resolve_name(relative_name, namespace.get("__package__"))
    return "" if module in sys.modules else module


def _is_running_script(module: str) -> bool:
    spec = find_spec(module)
    script = getattr(sys.modules.get("__main__"), "__file__", None)
    if not (spec and spec.origin and script):
        return False
    return Path(spec.origin).resolve() == Path(script).resolve()


def _guarded_statements(namespace: Namespace) -> Mapping[str, list[ast.stmt]]:
    """By name, the imports and type aliases of a module that only type checkers run."""
    file = namespace.get("__file__")
    if not isinstance(file, str):
        return {}
    linecache.checkcache(file)
    return _parse_guarded("".join(linecache.getlines(file, namespace)))


@lru_cache(maxsize=256)
def _parse_guarded(source: str) -> Mapping[str, list[ast.stmt]]:
    found = defaultdict[str, list[ast.stmt]](list)
    with suppress(SyntaxError):  # The file was edited after its import.
        for block in _top_level(ast.parse(source)) if "TYPE_CHECKING" in source else ():
            if isinstance(block, ast.If) and _is_guard(block.test):
                for statement in _top_level(ast.Module(block.body, [])):
                    for name, binding in _bindings(statement):
                        found[name].append(binding)
    return dict(found)


def _is_guard(test: ast.expr) -> bool:
    return getattr(test, "id", getattr(test, "attr", "")) == "TYPE_CHECKING"


def _top_level(node: ast.AST) -> Iterator[ast.AST]:
    """The statements within a node, except those in functions and classes."""
    for child in ast.iter_child_nodes(node):
        yield child
        if isinstance(child, ast.If | ast.Try | ast.ExceptHandler | ast.With):
            yield from _top_level(child)


def _bindings(statement: ast.AST) -> Iterator[tuple[str, ast.stmt]]:
    """Each name that an import or a type alias binds, with a statement that binds only that name."""
    match statement:
        case ast.Import(aliases):
            for alias in aliases:
                yield alias.asname or alias.name.partition(".")[0], ast.Import([alias])
        case ast.ImportFrom(module, aliases, level):
            for alias in aliases:
                yield alias.asname or alias.name, ast.ImportFrom(module, [alias], level)
        case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, value) if (
            value and not any(isinstance(part, ast.Call) for part in ast.walk(value))
        ):
            yield name, ast.Assign([ast.Name(name, ast.Store())], value, lineno=0)
