"""Chooses the type of a function's results: from its annotation, or else from a call with a probe.

An annotation that needs an import under `if TYPE_CHECKING:` counts only where it gives the same bytes as the
inferred type, because stored results may have those.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from flowlog.errors import ConfigError
from flowlog.schema.annotations import describe
from flowlog.schema.type_hints import is_result_for_type_checkers, require_resolved, unresolved_in
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.probe import key_type_of
from flowlog.streams.serdes.resolve import key_serde_for, serde_for
from flowlog.streams.serdes.serde import Serde

from .signatures import Function, annotations_of

_JSON_VALUES: Final = {"int", "float", "json"}


def selected_key_type(key_of: Callable[[Any], Any], values: Serde[Any] | None) -> Any:
    """The type of the keys that a function selects from these values; UNSET if it is not known."""
    annotated = _annotated(key_of)
    if annotated is not UNSET and not is_result_for_type_checkers(key_of):
        return annotated
    inferred = UNSET if values is None else key_type_of(key_of, values.type)
    declared = _format(key_serde_for, annotated)
    probed = _format(key_serde_for, inferred)
    return annotated if declared is not None and probed in (None, declared) else inferred


def mapped_serde(read: Function, values: Serde[Any] | None) -> Serde[Any] | None:
    """For a `map` whose annotations `may_be_ignored`: the annotated serde, if that is to be used."""
    is_new = is_result_for_type_checkers(read.call)
    inferred = key_type_of(read.call, values.type) if values and is_new else UNSET
    declared = _format(serde_for, read.result_type)
    probed = _format(serde_for, inferred)
    if declared is None or not (probed in (None, declared) or {probed, declared} <= _JSON_VALUES):
        return None
    return replace(serde_for(read.result_type), is_unchecked=True)


def column_type(reader: Callable[[Any], Any], value_type: Any) -> Any:
    """The type of what a column of `fl.agg` reads from a value; UNSET if it is not known."""
    annotated = _annotated(reader)
    if annotated is not UNSET and not is_result_for_type_checkers(reader):
        return annotated
    if (inferred := key_type_of(reader, value_type)) is not UNSET:
        return inferred
    require_resolved(annotations_of(reader).get("return"))
    return annotated


def source_key_type(key_of: Callable[[Any], Any]) -> Any:
    """The type of the keys that a source's `key=` makes; None for the default, which is text."""
    annotated = _annotated(key_of)
    if annotated is UNSET or (
        is_result_for_type_checkers(key_of) and describe(annotated).kind == "text"
    ):
        return None
    return annotated


def _annotated(function: Callable[..., Any]) -> Any:
    result = annotations_of(function).get("return", UNSET)
    return UNSET if unresolved_in(result) else result


def _format(serde_of: Callable[[Any], Serde[Any]], kind: Any) -> str | None:
    """The format of a type's serde; None if the type is unknown or has none."""
    try:
        return None if kind is UNSET else serde_of(kind).format
    except ConfigError:
        return None
