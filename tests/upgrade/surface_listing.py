"""Prints, as JSON, what a program can use of the flowlog that this interpreter imports.

It runs under every release, so it may only rely on what all of them have.

    python surface_listing.py [MODULE:NAME ...]

Public Python names are those of `flowlog`, `PUBLIC_MODULES` and `PUBLIC_PACKAGES`, the names in the
arguments, and the classes that their functions return, with all members without an underscore.
"""

import ast
import inspect
import json
import re
import sys
import typing
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from unittest.mock import MagicMock

import click

import flowlog

PUBLIC_MODULES = ("flowlog.errors", "flowlog.streams.errors", "flowlog.streams.testing")
PUBLIC_PACKAGES = ("flowlog.io", "flowlog.testing")
SPECIAL_METHODS = (
    *("__call__", "__getitem__", "__contains__", "__len__", "__iter__"),
    *("__enter__", "__aenter__", "__aiter__", "__await__"),
)
NOT_FOLLOWED = ("flowlog.streams.topology.", "flowlog.client.", "flowlog.broker.config.")
"""Classes from here are public only if they are imported by name, or listed in `FOLLOWED`."""
FOLLOWED = ("Topology",)


def python_names(imports):
    """The signature of each public name; None if it is not a function."""
    found, classes = {}, []
    for module, name in _entry_points(imports):
        try:
            value = getattr(import_module(module), name)
        except (ImportError, AttributeError):
            continue
        found[f"{module}.{name}"] = _signature(value)
        classes += [value] if inspect.isclass(value) else _returned_classes(value)
        if inspect.isclass(value) and value.__name__ != name:  # an earlier name of the class
            found |= {
                f"{name}.{key}": _signature(member) for key, member in _members(value).items()
            }
    seen = set()
    while classes:
        cls = classes.pop()
        if cls not in seen and cls.__module__.startswith("flowlog"):
            seen.add(cls)
            for name, member in _members(cls).items():
                found[f"{cls.__name__}.{name}"] = _signature(member)
                classes += _returned_classes(member)
    return found


def _entry_points(imports):
    yield from (("flowlog", name) for name in flowlog._HOMES)
    for module in PUBLIC_MODULES:
        for name, value in vars(import_module(module)).items():
            if name[0] != "_" and inspect.isclass(value) and value.__module__ == module:
                yield module, name
    for module in filter(_exists, PUBLIC_PACKAGES):
        package = import_module(module)
        for name in dir(package):
            if name[0] != "_" and getattr(getattr(package, name), "__module__", "").startswith(
                "flowlog"
            ):
                yield module, name
    plugin = import_module("flowlog.testing.pytest_plugin")
    yield from ((plugin.__name__, name) for name in vars(plugin) if name.startswith("flowlog_"))
    yield "flowlog.testing.broker_process", "BrokerProcess"  # what a fixture gives
    yield "flowlog.streams.testing", "Record"  # defined elsewhere, and still imported from there
    yield from (text.split(":") for text in imports)


def _exists(package):
    """Whether this release has the package."""
    return find_spec(package) is not None


def _members(cls):
    members = {}
    for base in reversed(cls.__mro__):
        if base.__module__.startswith("flowlog"):
            members |= dict.fromkeys([*inspect.get_annotations(base), *_assigned_attributes(base)])
            members |= vars(base)
        if base.__module__.startswith(("flowlog", "builtins")) and base is not object:
            members[f"(is a {base.__name__})"] = None
    return {
        name: member
        for name, member in members.items()
        if (name[0] != "_" or name in SPECIAL_METHODS) and not name.startswith("(is a _")
    }


def _assigned_attributes(cls):
    try:
        return re.findall(r"\bself\.(\w+)(?:: [^=\n]+)? = ", inspect.getsource(cls.__init__))
    except (OSError, TypeError):  # generated, or not written in Python
        return []


def _signature(value):
    """Name, kind and default of each parameter, and whether the result is awaited."""
    if not inspect.isfunction(value) and not inspect.isclass(value):
        return None
    try:
        parameters = inspect.signature(value).parameters.values()
    except ValueError:
        return None
    return {
        "is_async": inspect.iscoroutinefunction(value),
        "parameters": [
            {"name": one.name, "kind": one.kind.name, "default": _default(one)}
            for one in parameters
        ]
        + [
            {"name": name, "kind": "KEYWORD_ONLY", "default": "..."}
            for one in parameters
            for name in _unpacked_names(one, value)
        ],
    }


def _unpacked_names(parameter, function):
    """The keywords that `**options: Unpack[Options]` stands for."""
    found = re.match(r"Unpack\[(\w+)", str(parameter.annotation))
    if not found or not inspect.isfunction(function):
        return []
    return list(_resolve(found[1], inspect.unwrap(function)).__annotations__)


def _default(parameter):
    if parameter.default is parameter.empty:
        return None
    is_plain = isinstance(parameter.default, int | float | str | None)
    return repr(parameter.default) if is_plain else "..."


def _returned_classes(member):
    function = member.fget if isinstance(member, property) else member
    if not inspect.isfunction(function):
        return []
    function = inspect.unwrap(function)
    forms = [function, *typing.get_overloads(function)]
    names = re.findall(r"\w+", " ".join(str(one.__annotations__.get("return")) for one in forms))
    values = [_resolve(name, function) for name in names]
    return [
        value
        for value in values
        if inspect.isclass(value)
        and (value.__name__ in FOLLOWED or not value.__module__.startswith(NOT_FOLLOWED))
    ]


def _resolve(name, function):
    """What a name in an annotation means, also if it is imported only for type checkers."""
    if name in function.__globals__ or not name[0].isupper() or name == "None":
        return function.__globals__.get(name)
    for node in ast.walk(ast.parse(Path(function.__globals__["__file__"]).read_text())):
        if isinstance(node, ast.ImportFrom) and name in [one.name for one in node.names]:
            module = "." * node.level + node.module
            return getattr(import_module(module, function.__globals__["__package__"]), name)
    return None


def commands():
    """Each command, flag, argument and environment variable, with what it takes."""
    from flowlog.cli.main import cli

    found = {}

    def add(path, command):
        found[path] = None
        context = click.Context(command)
        arguments = [one for one in command.params if isinstance(one, click.Argument)]
        for place, argument in enumerate(arguments):
            found[f"{path} (argument {place + 1})"] = _takes(argument)
        for option in command.params:
            if isinstance(option, click.Option):
                for flag in [*option.opts, *option.secondary_opts]:
                    found[f"{path} {flag}"] = _takes(option)
                if option.envvar:
                    found[f"{path} ${option.envvar}"] = None
        if isinstance(command, click.Group):
            for name in command.list_commands(context):
                add(f"{path} {name}", command.get_command(context, name))

    add("flowlog", cli)
    return found


def _takes(parameter):
    return {
        "is_flag": bool(getattr(parameter, "is_flag", False) or getattr(parameter, "count", False)),
        "is_required": parameter.required,
        "repeats": parameter.multiple or parameter.nargs == -1,
        **_range(
            getattr(parameter.type, "choices", ()),
            getattr(parameter.type, "min", None),
            getattr(parameter.type, "max", None),
        ),
    }


def _range(choices, low, high):
    return {"choices": list(choices), "low": low, "high": high}


def worker_routes():
    """Each route of a worker, and each query parameter that their module reads."""
    [path] = Path(flowlog.__file__).parent.rglob("http_routes.py")
    name = path.relative_to(Path(flowlog.__file__).parent.parent).with_suffix("")
    module = import_module(".".join(name.parts))
    found = {
        f"{method} {route.path_format}": None
        for route in module.build_asgi(MagicMock(), MagicMock()).routes
        for method in route.methods
    }
    if path.with_name("http_requests.py").exists():
        module = import_module(".http_requests", module.__package__)
    table = getattr(module, "TABLE_PARAMETERS", ("prefix", "limit"))
    key = getattr(module, "KEY_PARAMETERS", ("since",))
    found |= {f"GET /v1/tables/{{table}}?{name}=": None for name in table}
    return found | {f"GET /v1/tables/{{table}}/{{key}}?{name}=": None for name in key}


def console_routes():
    if not _exists("flowlog.console"):
        return {}
    from flowlog.console.app import Console

    def lines(prefix, routes):
        for route in routes:
            yield from lines(prefix + route.path, getattr(route, "routes", ()))
            for method in getattr(route, "methods", ()):
                yield f"console {method} {prefix}{route.path}"

    return dict.fromkeys(lines("", Console(MagicMock())._app.routes))


def registry_routes():
    if not _exists("flowlog.registry"):
        return {}
    from flowlog.registry.server.routes import _ROUTES

    return {f"registry {method} /{path}": None for path in _ROUTES for method in _ROUTES[path]}


def file_keys():
    """The tables and keys of `flowlog.toml`. Those of `[broker]` are the broker's settings."""
    if not _exists("flowlog.config"):
        return {}
    from flowlog.client.properties import COMMON
    from flowlog.config.file import SECTIONS
    from flowlog.config.sections import HTTP_VARIABLES, WORKER_VARIABLES

    keys = {"client": COMMON, "worker": WORKER_VARIABLES, "http": HTTP_VARIABLES}
    found = {f"flowlog.toml [{table}]": None for table in SECTIONS}
    return found | {f"flowlog.toml [{table}] {key}": None for table in keys for key in keys[table]}


def settings():
    """Each setting with the values that it allows, and each environment variable."""
    found = {}
    for kind in ("broker", "topic", "group", "metrics"):
        keys = getattr(import_module(f"flowlog.broker.config.{kind}_keys"), f"{kind.upper()}_KEYS")
        for name, key in keys.items():
            found[f"{kind} {name}"] = {
                "is_dynamic": key.dynamic,
                **_range(key.choices, key.low, key.high),
            }
    for path in Path(flowlog.__file__).parent.rglob("*.py"):
        for name in re.findall(r'"(FLOWLOG_[A-Z_]+)"', path.read_text()):
            found[f"environment {name}"] = None
    return found


if __name__ == "__main__":
    listing = {
        "python": python_names(sys.argv[1:]),
        "commands": commands(),
        "routes": worker_routes() | console_routes() | registry_routes(),
        "settings": settings() | file_keys(),
    }
    json.dump(listing, sys.stdout, indent=1)
