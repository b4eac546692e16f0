"""A digest of each part of an app, by which `flowlog dev` and `flowlog run` tell an edit from a comment.

A digest that differs without need costs a recompute, and one that misses an edit leaves old rows. So
these go further than those of indexes: into objects, annotations and flowlog's own wrappers.

A *recompute* deletes an app's state after its code or files have changed, and processes the input again.
"""

from __future__ import annotations

import ast
import dis
import sys
import sysconfig
import typing
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import fields
from functools import cache, cached_property, partial
from pathlib import Path
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from flowlog.streams.connectors.corrections import CorrectedSource
from flowlog.streams.topology.graph.connectors import DeclaredConnector
from flowlog.streams.topology.graph.names import serves_gathering
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.topology.topology import Topology, all_steps

from .code_digest import CodeDigest

WHOLE_APP: Final = "app settings"
PATTERN: Final = "'s pattern"
_NOT_RESULTS: Final = "children", "indexes", "backfill", "backfilled_outputs"
"""The fields of a step that do not change what it computes from the whole input."""
_VIEW_FIELDS: Final = "in_view", "parents", "on_error", "late_topic", "idle_close_ms"
"""All else in a step of a view is generated from these."""
_TOPIC_FIELDS: Final = "key_serde", "value_serde", "timestamp_of", "partitions", "partitioner"
_FIELD_OPTIONS: Final = "__struct_defaults__", "__struct_encode_fields__", "__pydantic_fields__"
_ARRAY_LIBRARIES: Final = "numpy", "pandas", "polars", "pyarrow"
_CONTENT_METHODS: Final = "to_pylist", "to_dicts", "to_dict", "to_list", "tolist"
_LIBRARY_FOLDERS: Final = (
    *(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")),
    f"{Path(__file__).parents[3]}/",
)


def part_of(connector: DeclaredConnector) -> str:
    """A connector's name among the digests."""
    return f"{connector.kind} {connector.name}"


def parts_of(connector: DeclaredConnector) -> list[str]:
    """A connector's names among the digests.

    The pattern of a source of files has a digest of its own.
    """
    has_pattern = connector.kind == "source" and isinstance(connector.source, CorrectedSource)
    return [part_of(connector), *[part_of(connector) + PATTERN] * has_pattern]


class StepDigests:
    """The digests of an app's parts. Make them before the app's code has run.

    parts: by names such as "step revenue" or "source sales".
    """

    def __init__(self, topology: Topology) -> None:
        stores = [node for _, node in topology.stores()]
        nodes = dict.fromkeys([*all_steps(topology), *stores, *topology.global_tables])
        self._steps = {node: _StepDigest(_description(node)) for node in nodes}
        by_part: dict[str, list[_StepDigest]] = defaultdict(list)
        by_part[WHOLE_APP] = [
            _StepDigest(setting)
            for setting in (topology.app, topology.on_error, topology.time_rules)
        ]
        for node, digest in self._steps.items():
            if not serves_gathering(node.name):  # These follow from the views.
                by_part[f"step {node.name}"].append(digest)
        for connector in topology.connectors:
            outside = (
                (connector.source, connector.is_history)
                if connector.kind == "source"
                else connector.sink
            )
            pattern = None
            for name in parts_of(connector)[1:]:
                by_part[name].append(_StepDigest(pattern := connector.info.description))
            declared = outside, connector.on_error, _declaration(connector.topic)
            by_part[part_of(connector)].append(_StepDigest(declared, left_out=pattern))
        for resource in topology.resources:
            by_part[f"resource {resource.name}"].append(_StepDigest(resource.function))
        self.parts = {name: _joined(digests) for name, digests in by_part.items()}

    def undo_run(self, before: StepDigests, after: StepDigests) -> None:
        """Take back what a run in this process has changed, such as a list that a step appends to."""
        for name in (part for part in self.parts if self.parts[part] == after.parts.get(part)):
            self.parts[name] = before.parts[name]
        for node, step_digest in after._steps.items():
            if node in self._steps and self._steps[node].digest == step_digest.digest:
                self._steps[node] = before._steps[node]

    def of_steps(self, steps: Iterable[Node]) -> str:
        """The digest of these steps.

        Unlike `parts`, it tells apart steps of the same name, such as filters.
        """
        return _joined(self._steps[step] for step in steps if step in self._steps)

    def named_by(self, step: Node) -> Collection[Node]:
        """The steps that its options and its functions refer to, such as a table that it queries."""
        return self._steps[step].named if step in self._steps else ()


def _joined(digests: Iterable[_StepDigest]) -> str:
    return "".join(sorted(step_digest.digest.hex()[:16] for step_digest in digests))


def _description(node: Node) -> object:
    own = {
        field.name: getattr(node, field.name)
        for field in fields(node)
        if field.name not in _NOT_RESULTS
    }
    if node.in_view is not None:
        own = {name: own[name] for name in _VIEW_FIELDS}
    return (
        type(node),
        own,
        [_declaration(value) for value in own.values() if isinstance(value, Topic)],
    )


def _declaration(topic: Topic[Any, Any]) -> list[object]:
    return [topic.name, *(getattr(topic, name) for name in _TOPIC_FIELDS)]


class _StepDigest(CodeDigest):
    """The digest of one step.

    Other steps count by their names, because each has a digest of its own.
    """

    followed_max = sys.maxsize

    def __init__(self, *parts: object, left_out: str | None = None) -> None:
        self.named: set[Node] = set()
        self._left_out = left_out
        super().__init__(*parts)

    def _text(self, value: Any, names: Collection[str] = ()) -> str:
        if type(value) is str and value is self._left_out:
            return ""
        if isinstance(value, Node):
            self.named.add(value)
        if isinstance(value, Node | Topic):
            return f"<{value.name}>"
        if isinstance(value, ModuleType) and is_installed(value.__name__):
            return value.__name__
        if isinstance(value, ModuleType):  # With the names, or two swapped constants would match.
            read = {name: vars(value)[name] for name in sorted(names) if name in vars(value)}
            return self._text(tuple(read.items()), set(names) - read.keys())
        return super()._text(value, names)

    def _object_text(self, value: Any) -> str | None:
        if isinstance(value, list | dict | partial):
            return super()._object_text(value)
        if (origin := typing.get_origin(value)) is not None:
            return self._text((origin, typing.get_args(value), getattr(value, "__metadata__", ())))
        if isinstance(value, MethodType):
            return self._text((value.__func__, value.__self__))
        if isinstance(value, FunctionType):
            return self._function_text(value)
        if isinstance(value, type):
            return value.__qualname__ if is_installed(value.__module__) else self._class_text(value)
        return self._instance_text(value)

    def _function_text(self, function: FunctionType) -> str:
        if is_installed(function.__globals__.get("__name__", "")):
            return function.__code__.co_qualname + self._text(tuple(_enclosed(function)))
        imported = tuple(_imported_inside(function.__code__))
        return super()._function_text(function) + self._text(imported)

    def _class_text(self, cls: type) -> str:
        members: list[object] = [
            cls.__name__,
            *(getattr(cls, option, None) for option in _FIELD_OPTIONS),
        ]
        if (config := getattr(cls, "__struct_config__", None)) is not None:
            members.append((config.tag, config.tag_field, config.forbid_unknown_fields))
        try:
            members.append(typing.get_type_hints(cls, include_extras=True))
        except Exception:  # An annotation may name a local class, or be any expression.
            members.append(vars(cls).get("__annotations__"))
        for base in (ancestor for ancestor in cls.__mro__ if not is_installed(ancestor.__module__)):
            for name, member in sorted(vars(base).items()):
                if isinstance(member, property | cached_property):
                    member = member.fget if isinstance(member, property) else member.func
                member = getattr(member, "__func__", member)
                if isinstance(member, FunctionType) or not name.startswith("__"):
                    members.append((name, member))
        return self._text(tuple(members))

    def _instance_text(self, value: Any) -> str:
        cls = type(value)
        is_ours = cls.__module__.startswith("flowlog.")
        if is_ours and hasattr(value, "_roots"):
            return "<app>"
        if is_ours and getattr(cls, "has_secrets", False):  # A new password changes no result.
            return repr(value)
        if is_ours or not is_installed(cls.__module__):
            slots = [slot for base in cls.__mro__ for slot in getattr(base, "__slots__", ())]
            names = {*getattr(value, "__dict__", ()), *slots} - {"__dict__", "__weakref__"}
            names -= {*getattr(cls, "undigested_fields", ())}
            return self._text(
                (cls, *((name, getattr(value, name, None)) for name in sorted(names)))
            )
        if (wrapped := getattr(value, "__dict__", {}).get("__wrapped__")) is not None:
            return self._text(wrapped)
        if cls.__module__.partition(".")[0] in _ARRAY_LIBRARIES:  # Their texts leave out items.
            for method in (name for name in _CONTENT_METHODS if hasattr(cls, name)):
                return repr(getattr(value, method)())
        if cls.__name__ == "SimpleNamespace":
            return self._text(vars(value))
        text = repr(value)
        return cls.__qualname__ if " at 0x" in text else text


@cache
def is_installed(module: str) -> bool:
    """Whether it belongs to Python, flowlog or another package that no edit changes."""
    if module.partition(".")[0] in ("builtins", "flowlog"):
        return True
    if module not in sys.modules:
        return False
    file = getattr(sys.modules[module], "__file__", None)
    if file is None:
        return module.partition(".")[0] in sys.stdlib_module_names
    return bool(file.startswith(_LIBRARY_FOLDERS)) or "/site-packages/" in file


def _enclosed(function: FunctionType) -> Iterator[object]:
    yield function.__defaults__
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # An empty cell.
            yield cell.cell_contents


def _imported_inside(code: CodeType) -> Iterator[str]:
    """The modules beside a function's file that it may import only when it is called."""
    for name in _imports(code):
        path = Path(code.co_filename).parent / name.replace(".", "/")
        for file in path.with_suffix(".py"), *sorted(path.glob("*.py") if name else ()):
            with suppress(OSError):
                source = file.read_bytes()
                try:
                    yield ast.dump(ast.parse(source))
                except (SyntaxError, ValueError):
                    yield repr(source)


def _imports(code: CodeType) -> Iterator[str]:
    yield from (
        instruction.argval
        for instruction in dis.get_instructions(code)
        if instruction.opname == "IMPORT_NAME"
    )
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _imports(inner)
