"""Declares a step whose function takes a Polars or Arrow frame. Its annotations say the rest.

`Annotated[pl.DataFrame, Click, "_offset"]` names the type of a row, and more columns of the record.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from types import NoneType, UnionType
from typing import TYPE_CHECKING, Any, Final, Protocol

from flowlog.base.extras import require
from flowlog.errors import ConfigError
from flowlog.schema.type_hints import function_hints, is_for_type_checkers
from flowlog.streams.errors import TopologyError
from flowlog.streams.functions.context import ResourceParameter
from flowlog.streams.functions.signatures import Form, Function, annotations_of, parameters_of
from flowlog.streams.on_error import OnError
from flowlog.streams.records import UNSET, Rec
from flowlog.streams.serdes.resolve import key_serde_for, serde_for
from flowlog.streams.serdes.serde import STR, Serde, plain_of
from flowlog.streams.serdes.typed_json import type_name
from flowlog.streams.topology.graph.function_checks import check_arguments, check_returns, fits
from flowlog.streams.topology.graph.nodes import FrameNode, Node
from flowlog.streams.topology.graph.topics import Topic as DeclaredTopic

if TYPE_CHECKING:
    from .app_core import AppCore
    from .stream import Output

_LIBRARIES: Final = {("polars", "DataFrame"): "polars", ("pyarrow", "Table"): "pyarrow"}
_OTHER_FRAMES: Final = {
    ("polars", "LazyFrame"),
    ("pyarrow", "RecordBatch"),
    ("pandas", "DataFrame"),
}
_EXTRAS: Final = ("_partition", "_offset", "_headers", "_deleted")


class Frame(Protocol):
    """A Polars `DataFrame` or an Arrow `Table`, for type checkers."""

    def __arrow_c_stream__(self, requested_schema: Any = None) -> Any: ...


@dataclass(frozen=True, slots=True)
class _Notes:
    """The types and extra columns that the `Annotated` of a frame names."""

    row_type: Any = UNSET
    key_type: Any = UNSET
    columns: tuple[str, ...] = ()


def _class_name(annotation: Any) -> tuple[str, str]:
    """The package and the name of a class. This imports neither Polars nor Arrow."""
    module = getattr(annotation, "__module__", None) or ""
    return module.partition(".")[0], getattr(annotation, "__name__", "")


def takes_frame(function: Callable[..., Any], names: Mapping[str, Any]) -> bool:
    """Whether its first parameter is annotated as a frame. Raises ConfigError for another kind."""
    parameters = parameters_of(function, annotations_of(function, names))
    first = _class_name(parameters[0].type if parameters else None)
    if first in _OTHER_FRAMES and not is_for_type_checkers(function, names):
        raise ConfigError(
            f"a step cannot take a {'.'.join(first)}",
            hint="take a polars.DataFrame or a pyarrow.Table, and convert it in the function",
        )
    return first in _LIBRARIES


def frame_step(
    app: AppCore,
    read: Function,
    names: Mapping[str, Any],
    *,
    name: str,
    sources: Sequence[Any],
    to: Output | None,
    on_error: OnError | None,
) -> tuple[Node, FrameNode]:
    """Make the step, and return it with its parent.

    `names` are the local names of the place where the function is defined.

    Raises:
        ConfigError: the function cannot be such a step, or a library is missing.
        TopologyError: a type is not known, or does not fit.
    """
    library = _LIBRARIES[_class_name(read.first_type)]
    require("pyarrow", extra="polars", needed_by="a step on frames")
    _check_function(read, wants_result=to is not None)
    given, returned = _notes_of(read, names)
    parent = app._input(sources, given.row_type)
    sink = app._topics.get(to) if isinstance(to, str) else to
    sink = sink if isinstance(sink, DeclaredTopic) else None
    input_key = plain_of(parent.key_serde) or STR
    key_serde = (plain_of(sink.key_serde) if sink else None) or input_key
    value_serde = plain_of(sink.value_serde) if sink else serde_for(dict[str, Any])
    node = FrameNode(
        name=name,
        key_serde=key_serde if returned.key_type is UNSET else key_serde_for(returned.key_type),
        value_serde=value_serde if returned.row_type is UNSET else serde_for(returned.row_type),
        on_error=on_error,
        takes_deletes="_deleted" in given.columns,
        function=read,
        library=library,
        extras=given.columns,
        input_key_serde=input_key,
        input_value_serde=_input_serde(read, parent, given.row_type),
    )
    node.frames()
    return parent, node


def _check_function(read: Function, *, wants_result: bool) -> None:
    if read.form is not Form.PLAIN:
        raise ConfigError(f"{read.name} takes a frame, so it must be a plain function")
    check_arguments(read, [("frame", UNSET)], injectable=(ResourceParameter,))
    check_returns(read, wants_result=wants_result)
    result = _class_name(read.result_type)
    is_frame = result in _LIBRARIES or (result in _OTHER_FRAMES and result[0] != "pandas")
    if not is_frame and read.result_type not in (UNSET, Any, NoneType):
        raise ConfigError(
            f"{read.name} takes a frame, so it returns a frame or None",
            hint="-> Annotated[pl.DataFrame, Result] also gives the type of a row",
        )


def _notes_of(read: Function, names: Mapping[str, Any]) -> tuple[_Notes, _Notes]:
    """The notes of the first parameter, and of the result."""
    assert read.parameters, "it takes a frame"
    hints = function_hints(inspect.unwrap(read.call), names, include_extras=True)
    given = _notes(hints.get(read.parameters[0].name))
    wanted = [name for name in given.columns if name not in ("_key", "_timestamp")]
    if unknown := [name for name in wanted if name not in _EXTRAS]:
        raise ConfigError(
            f"{read.name} asks for {unknown[0]!r}, which is not a column of the record",
            hint=f"beside _key and _timestamp, those are {', '.join(_EXTRAS)}",
        )
    return replace(given, columns=tuple(dict.fromkeys(wanted))), _notes(hints.get("return"))


def _notes(annotation: Any) -> _Notes:
    if typing.get_origin(annotation) in (typing.Union, UnionType):
        annotation = next(
            member for member in typing.get_args(annotation) if member is not NoneType
        )
    notes = getattr(annotation, "__metadata__", ())
    columns = tuple(note for note in notes if isinstance(note, str))
    row_type = next((note for note in notes if not isinstance(note, str)), UNSET)
    if typing.get_origin(row_type) is Rec:
        key_type, row_type = typing.get_args(row_type)
        return _Notes(row_type, key_type, columns)
    return _Notes(row_type, columns=columns)


def _input_serde(read: Function, parent: Node, row_type: Any) -> Serde[Any]:
    from flowlog.streams.frames.columns import is_untyped

    serde = parent.value_serde or (None if row_type is UNSET else serde_for(row_type))
    if serde is None or is_untyped(serde) or parent.carries_rows:
        raise TopologyError(
            f"{read.name} takes a frame, but the fields of {parent.name} are not known",
            code="TYPE_UNKNOWN",
            hint="give its values a class, such as a dataclass or a TypedDict",
        )
    if not fits(serde.row_type or serde.type, row_type):
        raise TopologyError(
            f"{read.name} takes rows of {type_name(row_type)} and gets {type_name(serde.type)}"
            f" from {parent.name}",
            code="TYPE_MISMATCH",
            hint="leave the type out of the annotation",
        )
    return plain_of(serde)
