"""docs/reference/python.md, from signatures and docstrings.

Signatures are taken from the source text, so that they do not depend on the version of Python.
"""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Iterator
from functools import cache, partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import flowlog
from flowlog import io, testing, tracing

from . import docstrings
from .markdown import code, fenced, link, table

Function = ast.FunctionDef | ast.AsyncFunctionDef

LINE_MAX: Final = 80
MOST_USED: Final = (
    ("fl.App", "class fl.App", "An app. Its options set the error policy and the partitions."),
    ("app.topic", "App.topic", "Declares a topic, with the type and the time of its records."),
    ("app.source", "App.source", "Fills a topic from files, a database or another system."),
    ("app.stream", "App.stream", "Calls a function for each record, to transform or drop it."),
    ("app.table", "App.table", "Keeps a value for each key: the latest, or the result of a fold."),
    ("app.join", "App.join", "Combines the records of streams and tables that have the same key."),
    ("app.view", "App.view", "Keeps the result of an SQL query up to date."),
    ("stream.by", "Stream.by", "Gives the records another key."),
    ("stream.to", "Stream.to", "Writes the records of a stream or a table to a topic or a sink."),
    ("fl.tumbling", "fl.tumbling", "Windows of one size, such as each minute or each hour."),
    ("fl.agg", "fl.agg", "Counts, sums and other aggregates, without a function of your own."),
    ("fl.dlq", "fl.dlq", "Keeps records that fail as dead letters, so that the app goes on."),
    ("fl.io.sql", "fl.io.sql", "A sink that writes to PostgreSQL, MySQL or SQLite, exactly once."),
    ("app.connect", "App.connect", "Lets another program send records and query tables."),
    ("app.test", "App.test", "Runs the app in memory, for a test."),
)
"""The names that the page opens with: each as users write it, its heading, and what it is for."""
SECTIONS: Final = {
    "Apps": ("app", "on_error", "worker_processes"),
    "Streams and tables": ("stream", "table"),
    "Inside a step": ("context", "records"),
    "Windows": ("kinds", "calendar", "emit"),
    "Aggregates": (),
    "Queries": ("reading", "indexes", "ranking_feed"),
    "Binary numbers": ("serde",),
    "Connectors": (),
    "Writing a connector": ("protocols",),
    "A broker in your process": ("embedded",),
    "Testing": (
        "testing",
        "check",
        "inputs",
        "checks",
        "rules",
        "broker_process",
        "cluster_process",
    ),
    "Tracing": ("tracing",),
    "Exceptions": ("errors",),
    "Other": (),
}
"""The last part of the names of the modules whose objects each section shows."""
PACKAGES: Final = {"flowlog.io.": "Connectors", "flowlog.streams.aggregates.": "Aggregates"}
"""The packages whose objects are all in one section."""
REACHED: Final = {
    "running.worker_processes": ("Workers",),
    "streams.api.stream": ("StreamFunction",),
    "streams.api.table": ("TableFunction", "WindowedTableFunction"),
    "streams.connection.ranking_feed": ("RankingFeed",),
    "streams.queries.reading": ("Scan", "LocalView", "LocalWindows"),
    "streams.testing": ("Record",),
    "testing.connectors.checks": ("ConnectorReport",),
    "testing.broker_process": ("BrokerProcess",),
    "testing.cluster_process": ("ClusterProcess",),
}
"""Classes that users get from a call, and that `flowlog` does not export."""
INTERNAL: Final = {
    "App.set_query_service",
    "Ctx.bind",
    "Ctx.close",
    "Ctx.take_back",
    "Topic.choose_partition",
    "Topic.key_serde_or_text",
}
"""Members that only the runtime calls."""
CONSTRUCTED: Final = {"App", "Broker", "BrokerProcess", "ClusterProcess"}
CONSTANTS: Final = {
    "int32": "A big-endian 32-bit integer, as Java's `IntegerSerializer` writes it.",
    "int64": "A big-endian 64-bit integer, as Java's `LongSerializer` writes it.",
    "float64": "A big-endian 64-bit float, as Java's `DoubleSerializer` writes it.",
}


def _section_of(module: str) -> str:
    for package, title in PACKAGES.items():
        if module.startswith(package):
            return title
    last_part = module.rpartition(".")[2]
    return next((title for title in SECTIONS if last_part in SECTIONS[title]), "Other")


def blocks() -> Iterator[str]:
    objects = {f"fl.{name}": getattr(flowlog, name) for name in flowlog._HOMES}
    objects |= {f"fl.testing.{name}": getattr(testing, name) for name in testing._HOMES}
    objects |= {f"fl.tracing.{name}": getattr(tracing, name) for name in tracing.__all__}
    objects |= {
        f"fl.io.{name}": value
        for name, value in vars(io).items()
        if callable(value) and not name.startswith("_") and value.__module__.startswith("flowlog.")
    }
    for module, names in REACHED.items():
        objects |= {name: getattr(import_module(f"flowlog.{module}"), name) for name in names}
    sections: dict[str, list[str]] = {title: [] for title in SECTIONS}
    for name, value in objects.items():
        sections[_section_of(value.__module__)].append(name)
    sections = {title: names for title, names in sections.items() if names}
    # Anchors ignore case, and `fl.Rec` is not `fl.rec`.
    headings = {name: "class " * inspect.isclass(one) + name for name, one in objects.items()}

    yield "# Python API"
    yield f"Most apps need only these names. {link('All names', 'All names')} follow below."
    yield table(
        ("name", "what it is for"),
        [(link(code(name), heading), purpose) for name, heading, purpose in MOST_USED],
    )
    yield "## All names"
    yield (
        "`import flowlog as fl` gives the names that begin with `fl.`, and `flowlog.__all__` lists them."
        " The other classes on this page are returned by flowlog."
        ' A duration is text with a unit, such as `"10s"`, milliseconds, or a `timedelta`.'
    )
    yield table(
        ("section", "names"),
        [
            (link(title, title), ", ".join(link(code(name), headings[name]) for name in names))
            for title, names in sections.items()
        ],
    )
    shown: dict[Any, str] = {}
    for title, names in sections.items():
        yield f"## {title}"
        for name in names:
            yield f"### {headings[name]}"
            yield from _object(name, objects[name], shown)
        if title == "Testing":
            yield from _fixtures()


def _object(name: str, value: Any, shown: dict[Any, str]) -> Iterator[str]:
    if inspect.isclass(value):
        yield from _class(name, value, shown)
    elif inspect.isfunction(value):
        yield from _function(name, value)
    else:
        yield f"{CONSTANTS[name.removeprefix('fl.')]} Give it as `key=` or `value=` of a topic."


def _class(name: str, kind: type, shown: dict[Any, str]) -> Iterator[str]:
    """`shown` has the heading of each member that the page has explained, for those inherited."""
    if kind.__name__ in CONSTRUCTED:
        yield fenced("python", _signature(name, kind.__init__, returns=False))
    elif (fields := _fields(kind)) and not issubclass(kind, Exception):
        yield fenced("python", "\n    ".join([f"class {kind.__name__}:", *fields]))
    yield from docstrings.blocks(inspect.getdoc(kind) or "")
    if kind.__name__ in CONSTRUCTED:
        yield from docstrings.blocks(ast.get_docstring(_definition(kind.__init__)) or "")
    members = dict(_members(kind))
    inherited = [link(code(one), shown[f]) for one, f in members.items() if f in shown]
    yield f"It also has {', '.join(inherited)}." if inherited else ""
    for member, function in members.items():
        if function not in shown:
            shown[function] = heading = f"{kind.__name__}.{member}"
            yield f"#### {heading}"
            is_property = isinstance(inspect.getattr_static(kind, member), property)
            yield from _function(member, function, is_property=is_property)


def _members(kind: type) -> Iterator[tuple[str, Any]]:
    """The public methods and properties that flowlog defines, in the order of the source."""
    names = dict.fromkeys(name for base in kind.__mro__ for name in vars(base))
    for name in names:
        if name.startswith("_") or f"{kind.__name__}.{name}" in INTERNAL:
            continue
        member = inspect.getattr_static(kind, name)
        function = member.fget if isinstance(member, property) else member
        if inspect.isfunction(function) and function.__module__.startswith("flowlog."):
            yield name, function


def _fields(kind: type) -> list[str]:
    return [
        f"{ast.unparse(node.target)}: {ast.unparse(node.annotation)}".replace("'", '"')
        for node in _definition(kind).body
        if isinstance(node, ast.AnnAssign) and not ast.unparse(node.target).startswith("_")
    ]


def _function(name: str, function: Any, *, is_property: bool = False) -> Iterator[str]:
    node = _definition(function)
    if is_property:
        yield fenced("python", f"{name}: {ast.unparse(node.returns)}")
    else:
        yield fenced("python", _signature(name, function))
    yield from docstrings.blocks(ast.get_docstring(node) or inspect.getdoc(function) or "")


def _signature(name: str, function: Any, *, returns: bool = True) -> str:
    node = _definition(function)
    arguments, parameter = node.args, partial(_parameter, inspect.signature(function))
    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = [None] * (len(positional) - len(arguments.defaults)) + arguments.defaults
    parts = list(map(parameter, positional, defaults))
    if arguments.posonlyargs:
        parts.insert(len(arguments.posonlyargs), "/")
    if arguments.vararg or arguments.kwonlyargs:
        parts.append("*" + (ast.unparse(arguments.vararg) if arguments.vararg else ""))
    parts += map(parameter, arguments.kwonlyargs, arguments.kw_defaults)
    if arguments.kwarg:
        parts.append("**" + ast.unparse(arguments.kwarg))
    parts = [part for part in parts if part.partition(":")[0] != "self"]
    start = f"{'async ' * isinstance(node, ast.AsyncFunctionDef)}{name}("
    end = f") -> {ast.unparse(node.returns)}" if returns and node.returns else ")"
    line = start + ", ".join(parts) + end
    return line if len(line) <= LINE_MAX else f"{start}\n    " + ",\n    ".join(parts) + f",\n{end}"


def _parameter(signature: inspect.Signature, argument: ast.arg, default: ast.expr | None) -> str:
    """A default that is a named constant is shown as its value; a private marker as `...`."""
    if default is None:
        return ast.unparse(argument)
    value, text = signature.parameters[argument.arg].default, ast.unparse(default)
    if type(value) in (str, int, float):
        text = repr(value)
    return f"{ast.unparse(argument)} = {'...' if text.startswith('_') else text}"


def _definition(value: Any) -> Any:
    """The syntax of a class or function; of overloads, the implementation."""
    value = inspect.unwrap(value)
    node: Any = _syntax(sys.modules[value.__module__].__file__)
    for name in value.__qualname__.split("."):
        node = [child for child in node.body if getattr(child, "name", None) == name][-1]
    return node


@cache
def _syntax(path: str) -> ast.Module:
    return ast.parse(Path(path).read_text(encoding="utf-8"))


def _fixtures() -> Iterator[str]:
    """Read, not imported: pytest need not be installed."""
    spec = find_spec("flowlog.testing.pytest_plugin")
    assert spec is not None
    yield "### pytest fixtures"
    yield "pytest finds these once flowlog is installed."
    for node in _syntax(spec.origin).body:
        if isinstance(node, Function) and "fixture" in "".join(
            map(ast.unparse, node.decorator_list)
        ):
            yield f"#### {node.name}"
            yield from docstrings.blocks(ast.get_docstring(node) or "")
