"""Detects incompatible changes of a store's key, value and window types between deployments.

A *form* is the text that names these types. The app's stored `Definition` has one for each store.
"""

from __future__ import annotations

from typing import Any, Final

from flowlog.streams.aggregates.aggregation import NO_COLUMNS
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import field_names
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.windows.kinds import window_text

_PARTS: Final = ("keys", "values", "windows")
_TEXTS: Final = {"int": 1, "str": 2, "bytes": 3}
"""Key types stored as text; each is a subset of the next."""


def state_form(node: StoreNode, serde: Serde[Any] | None = None) -> str:
    """The key, value and window types and the fields of a stored state; "" for other nodes.

    `serde`: of an earlier type of the state.
    """
    if not node.has_state_type:
        return ""
    serde = serde or node.state_serde
    value = _kind(serde)
    if value in ("int", "float"):  # the numeric type may change; decoding checks it
        value = "json"
    window = window_text(node.window)
    names = field_names(serde.type) if value in ("json", "agg") else ()
    if node.takes_changes:  # A fold without them would not know the rows that it has had.
        value += "+lists"
    fields = ",".join(sorted(name for name in names if not name.startswith(NO_COLUMNS)))
    return f"{_kind(node.state_key_serde)} {value} {window} {fields}".rstrip()


def form_change(before: str, now: str, *, subtracts: bool = False) -> str:
    """The first difference, as in "windows changed from none to tumbling(1m)"; "" without one.

    Keys that are text may become another kind of text: 42 and "42" are the same bytes.
    `subtracts`: the fold undoes old rows, which a new field has never counted.
    """
    for part, old, new in zip(_PARTS, before.split(), now.split(), strict=False):
        if old != new and not (part == "keys" and {old, new} <= _TEXTS.keys()):
            return f"{part} changed from {old} to {new}"
    removed = _fields(before) - _fields(now)
    added = _fields(now) - _fields(before)
    if removed and added:  # Probably a rename: the values would be reset to the default.
        return f"field {min(removed)} was replaced by {min(added)}"
    if subtracts and added and _fields(before):
        return f"field {min(added)} is new"
    return ""


def have_same_values(before: str, now: str) -> bool:
    """Whether two forms have the same kind of values, with the same names of fields."""
    return before.split()[1:2] == now.split()[1:2] and _fields(before) == _fields(now)


def window_of_form(form: str) -> str:
    """See `window_text`."""
    return form.split()[2] if form else "none"


def _fields(form: str) -> set[str]:
    return {name for names in form.split(" ", 3)[3:] for name in names.split(",")}


def has_narrower_keys(before: str, now: str) -> bool:
    """Whether some keys of the earlier form may be invalid in the new form."""
    old, new = (_TEXTS.get(form.partition(" ")[0], 0) for form in (before, now))
    return old > new > 0


def _kind(serde: Serde[Any]) -> str:
    return "other" if serde.format == "session" else serde.format
