"""Checksums of the bytecode of a step's own functions, which are a part of the id of a `Definition`.

They are a stored format, and some differences in them stop an app. Whether a
table is stale is for `table_code` to say.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from operator import attrgetter, itemgetter
from types import CodeType, FunctionType
from typing import Final
from zlib import crc32

from flowlog.streams.functions.signatures import Function
from flowlog.streams.topology.graph.nodes import (
    Node,
    StoreNode,
)
from flowlog.streams.topology.graph.time_readers import (
    TimestampOf,
    before_all_records,
    other_unit,
    ts_as_written,
)
from flowlog.streams.topology.topology import SubTopology

KEY_FUNCTION: Final = "key function"
KEY_FIELD: Final = "key field"
_UNIT_MARK: Final = " in unit "


def code_checksums(sub_topology: SubTopology) -> dict[str, list[str]]:
    """By store, checksums of its steps back to the previous stores.

    The first includes its output topics. The others leave out one
    topic or all, so that the same steps with other outputs have a checksum in common.
    """
    checksums = {}
    for node in sub_topology.stores:
        sinks = sorted(topic.name for topic in node.sink_topics)
        steps = list(_definition(node))
        choices = [sinks, *([sink for sink in sinks if sink != other] for other in sinks), []]
        texts = dict.fromkeys(repr((topics, steps)).encode() for topics in choices)
        checksums[node.name] = [f"{sys.version_info.minor}:{crc32(text):x}" for text in texts]
    return checksums


def _definition(node: Node) -> Iterator[str]:
    code = node.code
    function = code.key_of or code.function
    if isinstance(function, Function):
        function = function.call
    if node.in_view is not None:
        function = None
        yield from (node.in_view.fact.text, *_user_code(node.in_view.functions))
    cells = getattr(function, "__closure__", None) or ()  # A table's filter is wrapped.
    with suppress(ValueError):  # An empty cell.
        for candidate in (function, *(cell.cell_contents for cell in cells), *code.options):
            if isinstance(candidate, FunctionType):
                yield code_text(candidate.__code__)
    yield from code.chosen
    for parent in node.parents:
        if parent.decodes_stream or parent.has_store:
            yield parent.name
        else:
            yield from _definition(parent)


def row_functions(node: StoreNode) -> dict[str, str]:
    """For a regrouped table or an `fk` join, checksums of the user's functions, by their role.

    A difference may stop the app. So they leave out flowlog's own code, and name the exact Python.
    The fields of an `attrgetter` or `itemgetter` are compared under any Python.
    """
    python = f"{sys.hexversion:x}.{sys.flags.optimize}"
    own = [node.code.function, node.code.undo]
    if node.takes_changes and node.in_view is not None:
        code = repr(list(_user_code(node.in_view.functions))).encode()
        return {"function": f"{python}:{crc32(code):x}"}
    if rows := node.rows:
        repeated = rows.repeated_functions
        fields = [
            function.__reduce__()[1]
            for function in repeated
            if isinstance(function, attrgetter | itemgetter)
        ]
        code = repr(list(_user_code(repeated))).encode()
        return {
            KEY_FUNCTION: f"{python}:{crc32(code):x}",
            KEY_FIELD: f"any:{fields}",
            "function": f"{python}:{crc32(repr(list(_user_code(own))).encode()):x}",
        }
    keys = [parent.code.key_of for parent in node.parents if parent.carries_rows]
    checksums = {
        role: f"{python}:{crc32(repr(list(_user_code(functions))).encode()):x}"
        for role, functions in ((KEY_FUNCTION, keys), ("function", own))
        if keys
    }
    # A getter has no code. The field of `fk="field"` is part of the wiring.
    is_wired = any(parent.code.key_field for parent in node.parents)
    getters = [key_of for key_of in keys if isinstance(key_of, attrgetter | itemgetter)]
    if getters and not is_wired:
        checksums[KEY_FIELD] = f"any:{[getter.__reduce__()[1] for getter in getters]}"
    return checksums


def time_origins(node: Node) -> dict[str, str]:
    """For each topic that a step gets records from, the `origin_of` its `ts=`, with its unit."""
    if (topic := node.read_topic) is None:
        return {name: ts for parent in node.parents for name, ts in time_origins(parent).items()}
    reader = topic.timestamp_of
    written = "" if reader is None or reader is before_all_records else ts_as_written(reader)
    return {topic.name: origin_of(written) + unit_suffix(reader)}


def unit_suffix(reader: TimestampOf | None) -> str:
    """What `ts_unit=` adds to the description of a `ts=`: nothing for milliseconds."""
    return f"{_UNIT_MARK}{unit}" if (unit := other_unit(reader)) else ""


def topics_with_keys_of(node: Node) -> set[str]:
    """The topics whose records reach a step without being grouped by another key."""
    if topic := node.read_topic:
        return {topic.name}
    parents = () if node.code.key_of else node.parents
    return {name for parent in parents for name in topics_with_keys_of(parent)}


def origin_of(choice: object) -> str:
    """What a `ts=` or a `key=` is: a field's name, or the checksum of a function."""
    if isinstance(choice, str):
        return f"any:{choice}"
    if isinstance(choice, attrgetter | itemgetter):
        return f"any:{','.join(map(str, choice.__reduce__()[1]))}"
    checksum = crc32(repr(list(_user_code([choice]))).encode())
    return f"{sys.version_info.minor}:{checksum:x}"


def is_other_origin(before: str, now: str) -> bool:
    """Whether two results of `origin_of` differ. Functions of two Python versions cannot be compared."""
    has_field = "any:" in (before[:4], now[:4])
    has_other_unit = before.partition(_UNIT_MARK)[2] != now.partition(_UNIT_MARK)[2]
    return before != now if has_field or has_other_unit else is_other_code(before, now)


def _user_code(functions: Iterable[object]) -> Iterator[str]:
    return (code_text(function.__code__) for function in user_functions(functions))


def user_functions(functions: Iterable[object], depth: int = 3) -> Iterator[FunctionType]:
    """The user's functions among these objects, and those that flowlog's functions among them wrap."""
    for given in functions:
        function = given.call if isinstance(given, Function) else given
        if isinstance(function, FunctionType):
            if not function.__globals__.get("__name__", "flowlog.").startswith("flowlog."):
                yield function
            elif depth:
                with suppress(ValueError):  # An empty cell.
                    wrapped = [cell.cell_contents for cell in function.__closure__ or ()]
                    yield from user_functions(wrapped, depth - 1)


def is_other_code(before: str, now: str) -> bool:
    """Whether two checksums differ. Those of different Python versions cannot be compared."""
    return before != now and before.partition(":")[0] == now.partition(":")[0]


def code_text(code: object) -> str:
    """Bytecode or a constant as text, without line numbers and the names of local variables."""
    if isinstance(code, CodeType):
        return repr((code.co_code, code.co_names, [*map(code_text, code.co_consts)]))
    return repr(sorted(map(repr, code)) if isinstance(code, frozenset) else code)
