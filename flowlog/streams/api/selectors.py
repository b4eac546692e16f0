"""Turns the argument of `by=`, `on=` and their like into a function of a record's value.

Such a *selector* is the name of a field, several names, or already a function.
"""

from __future__ import annotations

import keyword
import re
import typing
from collections.abc import Callable
from functools import cache
from types import FunctionType
from typing import Any

from flowlog.errors import ConfigError
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import field_names, is_dict, type_name
from flowlog.streams.topology.graph.names import step_name

Fields = str | tuple[str, ...] | list[str]
"""Several fields make a tuple."""
Selector = Fields | Callable[[Any], Any]


def function_of(selector: Selector, serde: Serde[Any] | None) -> Callable[[Any], Any]:
    """The function that selects from values of this serde.

    For fields it is the lambda that a user would write. So it has that lambda's checksum, and an app
    can go from one form to the other without a change of its state.

    Raises:
        ConfigError: the values have no such field, or their type is not known.
    """
    if callable(selector):
        return selector
    names = _names(selector)
    if serde is None:
        raise ConfigError(
            f"cannot select {selector!r} from values whose type is not known",
            hint="annotate the result of the step before it, or pass a function",
        )
    for name in names:
        check_field(name, serde)
    reads = [_read(name, by_key=is_dict(serde.type)) for name in names]
    return _compiled(reads[0] if isinstance(selector, str) else f"({', '.join(reads)},)")


def is_selector(given: object) -> bool:
    """Whether it is meant to select from a value, and is not a type."""
    return isinstance(given, str | tuple | list | FunctionType)


def check_field(name: str, serde: Serde[Any]) -> None:
    """Raises ConfigError unless the values may have this field."""
    fields = field_names(serde.type)
    if is_dict(serde.type):
        is_known = name in fields or not typing.is_typeddict(serde.type)
    else:
        is_known = name in fields or hasattr(serde.type, name)
    if not is_known:
        own = ", ".join(sorted(field for field in fields if field.isidentifier()))
        raise ConfigError(
            f"{type_name(serde.type)} has no field {name!r}",
            hint=f"name one of {own}, or pass a function" if own else "pass a function",
        )


def name_by(parent: str, selector: Selector) -> str:
    """The default name of a step, as "orders-by-customer". Raises ConfigError for a lambda."""
    if getattr(selector, "__name__", "") == "<lambda>":
        raise ConfigError(
            "by() with a lambda needs a name, which becomes part of a topic's name",
            hint=f'name the field, as in by("customer"), or add name="{parent}-by-..."',
        )
    what = step_name(selector) if callable(selector) else "-".join(_names(selector))
    return re.sub(r"[^\w.-]", "_", f"{parent}-by-{what}", flags=re.ASCII)


def _names(selector: object) -> list[str]:
    names = [selector] if isinstance(selector, str) else selector
    if not (isinstance(names, tuple | list) and names and all(type(name) is str for name in names)):
        raise ConfigError(
            f"{selector!r} is not a field's name, several names, or a function of the value",
            hint='as in "page", ("page", "day") or lambda click: click.page.lower()',
        )
    return list(names)


def _read(name: str, *, by_key: bool) -> str:
    if by_key:
        return f"value[{name!r}]"
    is_plain = all(part.isidentifier() and not keyword.iskeyword(part) for part in name.split("."))
    return f"value.{name}" if is_plain else f"getattr(value, {name!r})"


@cache
def _compiled(expression: str) -> Callable[[Any], Any]:
    code = compile(f"lambda value: {expression}", f"<{expression}>", "eval")
    function: Callable[[Any], Any] = eval(code, {"__name__": "<selector>"})
    return function
