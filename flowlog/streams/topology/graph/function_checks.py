"""Checks of user functions that can be made before anything runs.

Only definite type mismatches are reported: a missing annotation, or one that cannot be checked at
run time, passes.
"""

from __future__ import annotations

import types
import typing
from collections.abc import Sequence
from typing import Any, Final

from flowlog.errors import ConfigError
from flowlog.schema.type_hints import Unresolved, require_resolved
from flowlog.streams.errors import TopologyError
from flowlog.streams.functions.context import Ctx, ResourceParameter, State, StateMap
from flowlog.streams.functions.signatures import Function, Parameter
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.further_classes import is_further_class
from flowlog.streams.serdes.typed_json import type_name

from .nodes import Node

Given = tuple[str, Any]
"""Where a value comes from, and its type (UNSET: not known)."""

_ANNOTATIONS: Final = {
    Ctx: "fl.Ctx",
    State: "fl.State[T]",
    StateMap: "fl.StateMap[K, V]",
    ResourceParameter: "fl.Resource[T]",
}
_MAY_REPEAT: Final = (StateMap, ResourceParameter)


STEP_INJECTABLE: Final = (Ctx, State, StateMap, ResourceParameter)
"""What a function under `@app.stream`, or that of its timer, may ask for."""


def given_by(node: Node) -> Given:
    """The source and type of the values that a step passes to the next function."""
    serde = node.given_serde
    return node.name, UNSET if serde is None or serde.is_unchecked else serde.type


def or_none(given: Given) -> Given:
    """Make the type optional."""
    source, value_type = given
    return source, value_type if value_type is UNSET else value_type | None


def fits(given: Any, wanted: Any) -> bool:
    """Whether a value of one type may be passed where another is wanted; true if in doubt."""
    if given is UNSET or wanted is UNSET or given is Any or wanted is Any:
        return True
    if is_further_class(given):  # An array does for a list, for example.
        return True
    if _is_union(given):
        return all(fits(part, wanted) for part in typing.get_args(given))
    if _is_union(wanted):
        return any(fits(given, part) for part in typing.get_args(wanted))
    given = class_of(given)
    wanted = class_of(wanted)
    if given is None or wanted is None or (given is int and wanted in (float, complex)):
        return True
    try:
        return issubclass(given, wanted)
    except TypeError:  # a protocol, for instance
        return True


def class_of(value_type: Any) -> type | None:
    """The class of the values of a type; None if it has none that is known at run time."""
    if isinstance(value_type, Unresolved):
        return None
    if hasattr(value_type, "__supertype__"):  # typing.NewType
        return class_of(value_type.__supertype__)
    if typing.get_origin(value_type) is typing.Annotated:
        return class_of(value_type.__origin__)
    if typing.is_typeddict(value_type):
        return dict
    origin = typing.get_origin(value_type) or value_type
    return origin if isinstance(origin, type) else None


def check_arguments(
    function: Function, given: Sequence[Given], *, injectable: Sequence[type] = (Ctx,)
) -> None:
    """Check that a function can be called with these values and its injected parameters.

    Raises:
        ConfigError: a parameter that nothing fills, or too few of them.
        TopologyError: types that do not fit.
    """
    if function.parameters is None:
        return
    positional = [parameter for parameter in function.parameters if parameter.is_positional]
    values = [parameter for parameter in positional[: len(given)] if not parameter.is_injected]
    takes_all = any(
        parameter.kind is parameter.kind.VAR_POSITIONAL for parameter in function.parameters
    )
    if len(values) < len(given) and not takes_all:
        raise ConfigError(
            f"{function.name} gets {len(given)} values and takes {len(values)}",
            hint=f"def {function.name}({', '.join(_parameter(source) for source, _ in given)})",
        )
    _check_types(function, values, given)
    _check_others(
        function,
        [parameter for parameter in function.parameters if parameter not in values],
        injectable,
    )


def _check_types(function: Function, values: Sequence[Parameter], given: Sequence[Given]) -> None:
    for parameter, (source, value_type) in zip(values, given, strict=False):
        if fits(value_type, parameter.type):
            continue
        hint = f"{parameter.name}: {shown(value_type)}"
        wanted = [other.type for other in reversed(values)]
        if len(values) > 1 and all(map(fits, [given_type for _, given_type in given], wanted)):
            hint = "swap its parameters"
        raise TopologyError(
            f"{function.name} takes {parameter.name}: {shown(parameter.type)}"
            f" and gets {shown(value_type)} from {source}",
            code="TYPE_MISMATCH",
            hint=hint,
        )


def _check_others(
    function: Function, parameters: Sequence[Parameter], injectable: Sequence[type]
) -> None:
    """Check the parameters after the values: each is injected by annotation or has a default."""
    may_follow = True
    seen = set[Any]()
    for parameter in parameters:
        if parameter.is_variadic:
            continue
        if not parameter.is_injected and not parameter.is_required:
            may_follow = False
            continue
        kind = parameter.origin
        if kind not in injectable:
            suggestions = [f"{parameter.name}: {_ANNOTATIONS[known]}" for known in injectable]
            raise ConfigError(
                f"{function.name}: nothing can fill its parameter {parameter.name}",
                hint=" or ".join([*suggestions, "give it a default"]),
            )
        if kind in seen and kind not in _MAY_REPEAT:
            raise ConfigError(
                f"{function.name} asks for {_ANNOTATIONS[kind]} twice",
                hint="combine both in one class",
            )
        if not may_follow or not parameter.is_positional:
            raise ConfigError(
                f"{function.name}: {parameter.name} must come right after the values",
                hint="parameters with defaults come last",
            )
        seen.add(kind)


def check_returns(function: Function, *, wants_result: bool) -> None:
    """Check that a function has the `return` that its annotation or its use requires.

    Raises:
        ConfigError: it has none.
    """
    if function.returns_nothing and (wants_result or function.result_type is not UNSET):
        raise ConfigError(f"{function.name} returns nothing", hint="it has no return with a value")
    if wants_result and function.result_type is type(None):
        raise ConfigError(f"{function.name} returns nothing: it is annotated with -> None")


def require_result_class(node: Node) -> None:
    """Raises ConfigError if a step's results have no serde because their class cannot be resolved."""
    function = node.code.function
    if isinstance(function, Function):
        require_resolved(function.result_type)
    else:
        for parent in node.parents:
            if parent.value_serde is None:
                require_result_class(parent)


def shown(value_type: Any) -> str:
    """Format a type as it is written in source code."""
    if _is_union(value_type):
        return " | ".join(map(shown, typing.get_args(value_type)))
    return "None" if value_type is type(None) else type_name(value_type)


def _is_union(value_type: Any) -> bool:
    return typing.get_origin(value_type) in (typing.Union, types.UnionType)


def _parameter(source: str) -> str:
    name = source.replace("-", "_").replace(".", "_")
    return name if name.isidentifier() else "value"
