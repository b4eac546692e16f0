"""Reads a user function's signature, to learn how to call it and which types it takes and returns."""

from __future__ import annotations

import dis
import inspect
import logging
import sys
import types
import typing
from annotationlib import Format
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Generator,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from dataclasses import dataclass, replace
from enum import Enum
from typing import Any, Final

from flowlog.errors import ConfigError, FlowlogError
from flowlog.schema.type_hints import Unresolved, function_hints, is_for_type_checkers, type_hints
from flowlog.streams.errors import TopologyError
from flowlog.streams.records import UNSET, Rec, Tombstone
from flowlog.streams.serdes.resolve import without_none
from flowlog.streams.serdes.serde import serdes_in

from .context import Batch, Ctx, ResourceParameter, State, StateMap

log = logging.getLogger(__name__)

_ITERABLES: Final = (Iterator, Iterable, Generator)
_INJECTED: Final = (Ctx, State, StateMap, ResourceParameter)


class Form(Enum):
    """The way in which a function gives its results, such as by returning or by yielding."""

    PLAIN = "plain"
    GENERATOR = "generator"
    COROUTINE = "async"


@dataclass(frozen=True, slots=True)
class Parameter:
    """One parameter of a function; its type is UNSET without an annotation."""

    name: str
    type: Any
    kind: inspect._ParameterKind = inspect.Parameter.POSITIONAL_OR_KEYWORD
    is_required: bool = True

    @property
    def is_injected(self) -> bool:
        """Whether its annotation says what it gets, as `fl.Ctx` does."""
        return self.origin in _INJECTED

    @property
    def is_resource(self) -> bool:
        """Whether it is an `fl.Resource`."""
        return self.origin is ResourceParameter

    @property
    def is_positional(self) -> bool:
        """Whether it takes one argument by position."""
        return self.kind in (self.kind.POSITIONAL_ONLY, self.kind.POSITIONAL_OR_KEYWORD)

    @property
    def is_variadic(self) -> bool:
        """Whether it is `*args` or `**kwargs`."""
        return self.kind in (self.kind.VAR_POSITIONAL, self.kind.VAR_KEYWORD)

    @property
    def origin(self) -> Any:
        """Its type without type arguments."""
        return _origin(self.type)


@dataclass(frozen=True, slots=True)
class Function:
    """A function and what its signature says.

    parameters: None where Python cannot tell, as for some built-in functions.
    result_type: of one value, without None and Tombstone; UNSET without an annotation.
    key_type: of the keys it sets by `fl.Rec[K, V]`; UNSET if it sets none.
    returns_nothing: it has no `return` with a value, and does not say that this is meant.
    may_be_ignored: its annotations need names that only type checkers import.
        They are never the reason for a refusal, or for other stored bytes; see `result_types`.
    """

    call: Callable[..., Any]
    form: Form
    parameters: tuple[Parameter, ...] | None
    result_type: Any
    key_type: Any
    returns_nothing: bool
    takes_context: bool
    may_be_ignored: bool = False

    @property
    def name(self) -> str:
        """The function's name, for messages."""
        return getattr(self.call, "__name__", type(self.call).__name__)

    @property
    def parameter_types(self) -> tuple[Any, ...]:
        """The types of its parameters, in order."""
        return tuple(parameter.type for parameter in self.parameters or ())

    @property
    def first_type(self) -> Any:
        """The type of its first parameter; UNSET without an annotation."""
        return self.parameter_types[0] if self.parameters else UNSET

    def takes_none(self, position: int) -> bool:
        """Whether the parameter at this position is annotated as `T | None`."""
        wanted = self.parameter_types[position : position + 1]
        return any(without_none(annotation) != annotation for annotation in wanted)

    @property
    def state_type(self) -> Any:
        """T of its parameter `fl.State[T]`; UNSET if it has none."""
        for parameter_type in self.parameter_types:
            if _origin(parameter_type) is State:
                return (*typing.get_args(parameter_type), Any)[0]
        return UNSET

    @property
    def map_types(self) -> dict[str, tuple[Any, ...]]:
        """K and V of its parameters `fl.StateMap[K, V]`, by name."""
        maps = (parameter for parameter in self.parameters or () if parameter.origin is StateMap)
        return {parameter.name: typing.get_args(parameter.type) for parameter in maps}

    @property
    def resources(self) -> list[Parameter]:
        """Its parameters `fl.Resource[T]`."""
        return [parameter for parameter in self.parameters or () if parameter.is_resource]

    @property
    def has_state(self) -> bool:
        """Whether it asks for an `fl.State` or an `fl.StateMap`."""
        return self.state_type is not UNSET or bool(self.map_types)


def read_function(
    function: Callable[..., Any],
    locals_: Mapping[str, Any] | None = None,
    *,
    is_batch: bool = False,
) -> Function:
    """Read a function's signature.

    Args:
        locals_: names of the place where it is defined, for annotations that need them.
        is_batch: it takes an `fl.Batch`. The types that are read are those of one record.

    Raises:
        ConfigError: this form of function cannot be a step.
    """
    may_be_ignored = is_for_type_checkers(function, locals_)
    try:
        read = _with_hints(function, annotations_of(function, locals_), is_batch=is_batch)
    except ConfigError as error:
        if not may_be_ignored:
            raise
        read = _with_hints(function, {})
        _warn_of_ignoring(read, error)
        return read
    return replace(read, may_be_ignored=may_be_ignored)


def _with_hints(
    function: Callable[..., Any], hints: Mapping[str, Any], *, is_batch: bool = False
) -> Function:
    result = hints.get("return", UNSET)
    form = _form_of(function, result)
    parameters = parameters_of(function, hints)
    if is_batch:
        parameters = _of_one_record(function, parameters)
        result = _batch_item(function, result)
    elif form is not Form.PLAIN and result is not UNSET:
        result = _item_type(result)
    may_be_none = result in (None, type(None), Any, object) or without_none(result) != result
    key_type: Any = UNSET
    if result is not UNSET:
        result = _without_markers(result)
        if _is_rec(result):
            key_type, result = _rec_types(result)
    return Function(
        function,
        form,
        parameters,
        result,
        key_type,
        returns_nothing=(
            form is not Form.GENERATOR and not may_be_none and _returns_nothing(function)
        ),
        takes_context=any(parameter.type is Ctx for parameter in parameters or ()),
    )


def annotations_of(
    function: Callable[..., Any], locals_: Mapping[str, Any] | None = None
) -> dict[str, Any]:
    """The annotations as types. A part that cannot be resolved is an `Unresolved`.

    Only one that names a serde keeps its `Annotated`.
    """
    if isinstance(function, type):
        try:
            return type_hints(function)
        except NameError, TypeError, AttributeError:
            return {}
    hints = function_hints(function, locals_)
    for name, hint in function_hints(function, locals_, include_extras=True).items():
        if any(serdes_in(hint)):
            hints[name] = hint
    return hints


def checked(read: Function, check: Callable[[Function], object]) -> Function:
    """The function, once it has passed a check.

    If it passes only without annotations that `may_be_ignored`, they are ignored with a warning.
    """
    try:
        check(read)
    except (ConfigError, TopologyError) as error:
        if not read.may_be_ignored:
            raise
        plain = _with_hints(read.call, {})
        try:
            check(plain)
        except ConfigError, TopologyError:
            raise error from None
        _warn_of_ignoring(plain, error)
        return plain
    return read


def _warn_of_ignoring(read: Function, error: FlowlogError) -> None:
    log.warning(
        "the annotations of %s are ignored, so it gets no deletes and a list is one result: %s%s",
        read.name,
        error.args[0],
        f" ({error.hint})" if error.hint else "",
    )


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Like `inspect.signature`, also if an annotation names something that is not defined yet."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def caller_locals(depth: int) -> Mapping[str, Any]:
    """The local names `depth` calls above the caller of this."""
    return sys._getframe(depth + 1).f_locals


def parameters_of(
    function: Callable[..., Any], hints: Mapping[str, Any]
) -> tuple[Parameter, ...] | None:
    """The parameters with these annotations; None where Python cannot tell."""
    try:
        parameters = signature_of(function).parameters.values()
    except ValueError:
        return None
    return tuple(
        Parameter(
            parameter.name,
            _injected_type(hints.get(parameter.name, UNSET)),
            parameter.kind,
            is_required=parameter.default is parameter.empty,
        )
        for parameter in parameters
    )


def _injected_type(annotation: Any) -> Any:
    """A parameter's type, without `None` if the parameter is injected.

    `fl.Ctx | None` is a context too, for functions that are also called without one.
    """
    alone = without_none(annotation)
    return alone if _origin(alone) in _INJECTED else annotation


def _returns_nothing(function: Callable[..., Any]) -> bool:
    """Whether every return in the function's bytecode returns None."""
    code = getattr(function, "__code__", None)
    if not isinstance(code, types.CodeType):
        return False
    ends = []
    before = None
    for instruction in dis.get_instructions(code):
        if instruction.opname == "RETURN_VALUE":
            is_none = before is not None and before.opname == "LOAD_CONST" and before.argval is None
            ends.append(is_none and not instruction.is_jump_target)
        before = instruction
    return bool(ends) and all(ends)


def _origin(annotation: Any) -> Any:
    return typing.get_origin(annotation) or annotation


def _form_of(function: Callable[..., Any], result: Any) -> Form:
    if inspect.isasyncgenfunction(function) or typing.get_origin(result) is AsyncIterator:
        raise ConfigError("an async generator is not a step", hint="use async def with return")
    inner = inspect.unwrap(function)  # A decorator's plain wrapper returns what this returns.
    if inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(inner):
        return Form.COROUTINE
    is_generator = inspect.isgeneratorfunction(function) or inspect.isgeneratorfunction(inner)
    if is_generator or typing.get_origin(result) in _ITERABLES:
        return Form.GENERATOR
    return Form.PLAIN


def _item_type(result: Any) -> Any:
    """`Iterator[T]` and `Awaitable[T]` as T; anything else is what a coroutine returns."""
    if typing.get_origin(result) in (*_ITERABLES, Awaitable):
        return typing.get_args(result)[0]
    return result


def _of_one_record(
    function: Callable[..., Any], parameters: tuple[Parameter, ...] | None
) -> tuple[Parameter, ...] | None:
    """Give the first parameter, an `fl.Batch[V]`, the type V."""
    if not parameters or _says_nothing(parameters[0].type):
        return parameters
    first = parameters[0]
    if first.origin is not Batch:
        raise ConfigError(
            f"{getattr(function, '__name__', function)} has batch=, so it gets an fl.Batch",
            hint=f"{first.name}: fl.Batch[V], with the type of one value",
        )
    return replace(first, type=(*typing.get_args(first.type), UNSET)[0]), *parameters[1:]


def _batch_item(function: Callable[..., Any], result: Any) -> Any:
    """The R of a batch step's `list[R]`."""
    if result is type(None) or _says_nothing(result):
        return result
    results = without_none(result)
    if _origin(results) not in (list, Sequence, Batch, *_ITERABLES):
        raise ConfigError(
            f"{getattr(function, '__name__', function)} has batch=, so it returns a list or None",
            hint="-> list[R], with one result for each record",
        )
    return (*typing.get_args(results), UNSET)[0]


def _says_nothing(annotation: Any) -> bool:
    return annotation in (UNSET, Any) or isinstance(without_none(annotation), Unresolved)


def _without_markers(result: Any) -> Any:
    """Remove `None` and `type[fl.Tombstone]` from a union."""
    if typing.get_origin(result) in (typing.Union, types.UnionType):
        rest = [part for part in typing.get_args(result) if part != type[Tombstone]]
        result = rest[0]
        for part in rest[1:]:
            result = result | part
    return without_none(result)


def _is_rec(result: Any) -> bool:
    return result is Rec or typing.get_origin(result) is Rec


def _rec_types(result: Any) -> tuple[Any, Any]:
    arguments = typing.get_args(result)
    return (arguments[0], without_none(arguments[1])) if arguments else (UNSET, UNSET)
