"""Dependency injection: matches a step's `fl.Resource[T]` parameters to `@app.resource` functions.

A *resource* is an object that steps share, such as an HTTP client or a database pool.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from flowlog.errors import ConfigError
from flowlog.schema.type_hints import Unresolved
from flowlog.streams.errors import RUN_CELLS_AGAIN, TopologyError
from flowlog.streams.functions.signatures import Parameter, annotations_of, parameters_of
from flowlog.streams.records import UNSET

from .function_checks import class_of, shown

Fakes = Mapping[Any, object]
"""The objects that replace resources in a test, by the resource's function or its name."""

_NO_FUNCTION: Final = "put @app.resource, without parentheses, over a function"


@dataclass(frozen=True, slots=True, eq=False)
class DeclaredResource:
    """A function under `@app.resource`.

    needs: the earlier resources that it is called with.
    fake: what a test uses instead of calling it; UNSET outside tests.
    """

    name: str
    type: Any
    function: Callable[..., Any]
    needs: tuple[str, ...]
    fake: Any = UNSET

    @property
    def yields(self) -> bool:
        """Whether it is a generator, which closes the resource after its `yield`."""
        return _is_generator(self.function)


def _is_generator(function: Callable[..., Any]) -> bool:
    inner = inspect.unwrap(function)
    return inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner)


def read_resource(
    function: Callable[..., Any], locals_: Mapping[str, Any], earlier: Sequence[DeclaredResource]
) -> DeclaredResource:
    """Read a resource's declaration from its function.

    Raises ConfigError or TopologyError if the function cannot open a resource.
    """
    name = getattr(function, "__name__", "")
    if not callable(function) or not name:
        raise ConfigError(f"{function!r} is not a function", hint=_NO_FUNCTION)
    if any(resource.name == name for resource in earlier):
        raise TopologyError(
            f"two resources are named {name}",
            code="NAME_TAKEN",
            hint=f"rename one. {RUN_CELLS_AGAIN}",
        )
    hints = annotations_of(function, locals_)
    given = hints.get("return", UNSET)
    if _is_generator(function):
        given = (*typing.get_args(given), UNSET)[0]
    if given in (UNSET, Any, None, type(None)):
        raise TopologyError(
            f"the type of resource {name} is not known",
            code="TYPE_UNKNOWN",
            hint="annotate its result: -> Client, or -> Iterator[Client] if it yields",
        )
    needs = []
    may_follow = True
    for parameter in parameters_of(function, hints) or ():
        if parameter.is_resource and may_follow and parameter.is_positional:
            needs.append(find_resource(earlier, parameter, f"resource {name}").name)
        elif parameter.is_resource or (parameter.is_required and not parameter.is_variadic):
            raise ConfigError(
                f"resource {name}: nothing can fill its parameter {parameter.name}",
                hint="it takes earlier resources, as fl.Resource[T], then parameters with defaults",
            )
        else:
            may_follow = False
    return DeclaredResource(name, given, function, tuple(needs))


def find_resource(
    declared: Sequence[DeclaredResource], parameter: Parameter, user: str
) -> DeclaredResource:
    """The resource of the parameter's type. Among several, the one that has the parameter's name.

    Raises:
        TopologyError: none fits, or several do.
    """
    wanted = (*typing.get_args(parameter.type), Any)[0]
    fitting = [resource for resource in declared if _fits(resource.type, wanted)]
    named = [resource for resource in fitting if resource.name == parameter.name]
    best = named or [resource for resource in fitting if resource.type == wanted] or fitting
    if len(best) == 1:
        return best[0]
    asks = f"{user} asks for {parameter.name}: fl.Resource[{shown(wanted)}]"
    if best:
        names = ", ".join(resource.name for resource in best)
        raise TopologyError(
            f"{asks}, and several resources fit: {names}",
            code="RESOURCE_UNKNOWN",
            hint="name the parameter after one of them",
        )
    others = ", ".join(f"{resource.name} -> {shown(resource.type)}" for resource in declared)
    raise TopologyError(
        f"{asks}, and no resource fits" + (f"; there are: {others}" if others else ""),
        code="RESOURCE_UNKNOWN",
        hint=f"declare it with @app.resource: def {parameter.name}() -> {shown(wanted)}",
    )


def _fits(given: Any, wanted: Any) -> bool:
    """Whether a resource's type fits a parameter.

    Unlike `function_checks.fits`, false if in doubt: a step must not get the wrong object.
    """
    if wanted is Any or given == wanted:
        return True
    if isinstance(given, Unresolved) or isinstance(wanted, Unresolved):
        return shown(given).rpartition(".")[2] == shown(wanted).rpartition(".")[2]
    given_class = class_of(given)
    if given_class is None or not isinstance(wanted, type):
        return False
    try:
        return issubclass(given_class, wanted)
    except TypeError:  # a protocol that cannot be checked at run time
        members = (name for name in dir(wanted) if not name.startswith("_"))
        return getattr(wanted, "_is_protocol", False) and set(members) <= set(dir(given_class))


def with_fakes(declared: Sequence[DeclaredResource], fakes: Fakes) -> tuple[DeclaredResource, ...]:
    """The resources, with these fakes in place.

    Raises ConfigError if a fake is for no resource.
    """
    replaced = list(declared)
    for target, fake in fakes.items():
        places = [
            index
            for index, resource in enumerate(declared)
            if target in (resource.name, resource.function)
        ]
        if not places:
            names = ", ".join(resource.name for resource in declared) or "none"
            raise ConfigError(
                f"{getattr(target, '__name__', target)!r} is not a resource; the app has: {names}",
                hint="resources={http: fake}, with the function under @app.resource or its name",
            )
        replaced[places[0]] = replace(declared[places[0]], fake=fake)
    return tuple(replaced)
