"""Finds the modules of a project that add steps to an app, and that loading the app has not imported.

It only reads their source. Importing a module on a guess could run anything.
"""

from __future__ import annotations

import ast
import os
import re
import sys
import warnings
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from flowlog.base.code_files import is_installed_file
from flowlog.streams.topology.graph.unimported import Suspicion, UnimportedSteps

from .app_files import package_of

FILES_MAX: Final = 2_000
_ADDING: Final = ("stream", "table", "join", "view", "aggregate", "cron", "source", "to")
"""The methods that add a step. So does any other that is given a `name=`."""
_NAMED_FIRST: Final = ("view", "aggregate", "source")
_USING: Final = ("connect", "test", "run", "start", "topology")
"""The methods of an app whose results are no parts of it."""
_IMPORT: Final = re.compile(r"^[ \t]*(?:from|import)\s[^\n(]*(?:\([^)]*)?", re.MULTILINE)
_ENTRIES: Final = ("main", "__main__")


def find_unimported(app: Any, module: ModuleType) -> list[UnimportedSteps]:
    """The modules near the loaded one that would add steps to its app."""
    if not (file := getattr(module, "__file__", None)):
        return []
    named = Path(os.path.abspath(file))
    package = package_of(named)
    if package is None and is_installed_file(file):  # Its neighbours are other projects.
        return []
    project = _Project(app, named.parent if package is None else package.folder)
    others = project.unloaded_users()
    if not (missing := [source for source in others if source.adds_steps]):
        return []
    with_steps = project.loaded_with_steps()
    is_alone = with_steps <= {named}  # So it is no module whose job is to import the others.
    found = []
    for source in missing:
        entry = next((other for other in others if other.is_entry_for(source)), None)
        is_missed: Suspicion = "if they have run"
        if is_alone:
            is_missed = "always" if entry or not _has_steps(app) else "at the first start"
        cure = f"add `import {project.name_of(source)}` at the end of {_shown(named)}"
        cure += ", or name a module that imports both"
        if entry is not None and is_alone:
            cure = f"name {_shown(entry.path)} in place of {_shown(named)}"
        hint = f"{cure}. If you no longer want those steps, delete them"
        names = tuple(dict.fromkeys(source.step_names))
        found.append(UnimportedSteps(_shown(source.path), names, hint, is_missed))
    return found


def _has_steps(app: Any) -> bool:
    """Whether anything follows one of its inputs."""
    return any(root.children for root in (*app._roots.values(), *app._patterns.values()))


def _shown(path: Path) -> str:
    return str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)


@dataclass
class _Source:
    """What the top level of a module does with the app.

    parts: its names for the app, and for the app's topics, streams and tables.
    modules: by its name for each, the project's modules that it imports whole.
    """

    path: Path
    parts: set[str] = field(default_factory=set)
    modules: dict[str, Path] = field(default_factory=dict)
    step_names: list[str] = field(default_factory=list)
    adds_steps: bool = False
    has_app: bool = False
    uses_package: bool = False

    def is_entry_for(self, steps: _Source) -> bool:
        """Whether this is the module to name, so that the app has those steps."""
        is_main = self.path.stem in _ENTRIES
        if self is steps:
            return self.has_app and is_main
        return (
            self.has_app
            and steps.path in self.modules.values()
            and (is_main or not self.adds_steps)
        )


class _Project:
    """The Python files in and below a folder, without its tests."""

    def __init__(self, app: Any, folder: Path) -> None:
        self._app = app
        self._folder = folder
        self._files = list(islice(_python_files(folder), FILES_MAX))
        self._loaded: dict[Path, ModuleType] = {}
        real_folder = Path(os.path.realpath(folder))
        known = set(self._files)
        names = {path.name for path in self._files}
        for module, file in _imported_files():
            if os.path.basename(file) in names:
                real = Path(os.path.realpath(file))
                inside = real.is_relative_to(real_folder)
                path = folder / real.relative_to(real_folder) if inside else Path(file)
                if path in known:
                    self._loaded[path] = module
        self._parts = {
            path: {name for name, value in list(vars(module).items()) if self._is_part(value)}
            for path, module in self._loaded.items()
        }

    def loaded_with_steps(self) -> set[Path]:
        """The imported files that have added steps."""
        return {path for path in self._loaded if self._parts[path] and self._read(path).adds_steps}

    def unloaded_users(self) -> list[_Source]:
        """The files that are not imported, and that use the app or a module that does.

        Only those are parsed whose imports name such a module, because a project may be large.
        """
        imported = {path: _imported_words(path) for path in self._files if path not in self._loaded}
        users: dict[Path, _Source] = {}
        owners = [path for path, parts in self._parts.items() if parts]
        while owners:
            words = {path.parent.name if path.stem == "__init__" else path.stem for path in owners}
            words |= {"." for path in owners if path.stem == "__init__"}
            owners = []
            for path in (path for path, own in imported.items() if own & words):
                source = users[path] = self._read(path)
                if source.parts - self._parts.get(path, set()):
                    self._parts[path] = source.parts
                    owners.append(path)
        return list(users.values())

    def name_of(self, source: _Source) -> str:
        """The name by which to import a module."""
        root = self._folder.parent if source.uses_package else self._folder
        parts = source.path.relative_to(root).with_suffix("").parts
        return ".".join(parts).removesuffix(".__init__")

    def _read(self, path: Path) -> _Source:
        source = _Source(path, set(self._parts.get(path, ())))
        for statement in _top_level(_parsed(path)):
            if isinstance(statement, ast.Import | ast.ImportFrom):
                self._follow_import(source, statement)
            else:
                self._follow_statement(source, statement)
        return source

    def _is_part(self, value: Any) -> bool:
        is_ours = any(str(base.__module__).startswith("flowlog.") for base in type(value).__mro__)
        return value is self._app or (is_ours and getattr(value, "_app", None) is self._app)

    def _follow_import(self, source: _Source, statement: ast.Import | ast.ImportFrom) -> None:
        for alias in statement.names:
            name = alias.asname or alias.name
            if isinstance(statement, ast.Import):
                if path := self._find(source, alias.name, 0):
                    source.modules[name] = path
                continue
            module = statement.module or ""
            level = statement.level
            origin = self._find(source, module, level)
            parts = set() if origin is None else self._parts.get(origin, set())
            if origin is not None and (
                taken := parts if alias.name == "*" else parts & {alias.name}
            ):
                source.parts |= taken if alias.name == "*" else {name}
                source.has_app |= any(self._is_app(origin, part) for part in taken)
            elif path := self._find(source, f"{module}.{alias.name}", level):
                source.modules[name] = path

    def _is_app(self, path: Path, name: str) -> bool:
        if path in self._loaded:
            return vars(self._loaded[path]).get(name) is self._app
        return name == "app"

    def _find(self, source: _Source, module: str, level: int) -> Path | None:
        """The project's file that an import names."""
        parts = [part for part in module.split(".") if part]
        package_root = self._folder.parent
        roots = (
            source.path.parents[level - 1 : level]
            if level
            else (source.path.parent, self._folder, package_root)
        )
        for root in roots:
            place = root.joinpath(*parts)
            for path in place / "__init__.py", place.parent / f"{place.name}.py":
                if path != source.path and path.is_relative_to(self._folder) and path.is_file():
                    source.uses_package |= bool(level) or root == package_root
                    return path
        return None

    def _follow_statement(self, source: _Source, statement: ast.stmt) -> None:
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef):
            own = [use for use in statement.decorator_list if self._is_of_app(source, use)]
            if steps := [use for use in own if getattr(use, "attr", "") != "resource"]:
                source.adds_steps = True
                source.parts.add(statement.name)
                names = [name for use in steps for name in _given_names(use)]
                source.step_names += names or [statement.name.strip("_").replace("_", "-")]
        elif isinstance(statement, ast.Expr | ast.Assign | ast.AnnAssign) and statement.value:
            if not self._is_of_app(source, statement.value):
                return
            if any(map(_adds_step, _calls_in(statement.value))):
                source.adds_steps = True
                source.step_names += _given_names(statement.value)
            targets = getattr(statement, "targets", [getattr(statement, "target", None)])
            source.parts |= {target.id for target in targets if isinstance(target, ast.Name)}

    def _is_of_app(self, source: _Source, expression: ast.expr) -> bool:
        """Whether a chain of attributes and calls begins at a part of the app, and does not run it."""
        match expression:
            case ast.Name(name):
                return name in source.parts
            case ast.Call(function):
                return self._is_of_app(source, function)
            case ast.Attribute(owner, name) if path := source.modules.get(ast.unparse(owner)):
                return name in self._parts.get(path, ())
            case ast.Attribute(owner, name):
                return name not in _USING and self._is_of_app(source, owner)
        return False


def _imported_files() -> Iterator[tuple[ModuleType, str]]:
    for module in list(sys.modules.values()):
        if issubclass(type(module), ModuleType):  # Any other access would import a lazy module.
            file = object.__getattribute__(module, "__dict__").get("__file__")
            if isinstance(file, str):
                yield module, file


def _python_files(folder: Path) -> Iterator[Path]:
    """The search stops at folders without Python files, as that of `flowlog dev` does."""
    for path in sorted(folder.glob("*.py")):
        is_test = path.stem.startswith("test_") or path.stem.endswith("_test")
        if path.stem.isidentifier() and not is_test and path.stem not in ("conftest", "tests"):
            yield path
    for entry in sorted(folder.glob("*")):
        is_package = entry.name.isidentifier() and entry.name not in ("test", "tests")
        if is_package and not entry.is_symlink() and any(entry.glob("*.py")):
            yield from _python_files(entry)


def _imported_words(path: Path) -> set[str]:
    """The words in a file's lines that begin an import, and "." if one of those is relative."""
    try:
        lines = " ".join(_IMPORT.findall(path.read_text(errors="replace")))
    except OSError:
        return set()
    return {*re.findall(r"\w+", lines), *(["."] if "from ." in lines else [])}


def _parsed(path: Path) -> list[ast.stmt]:
    try:
        with warnings.catch_warnings(action="ignore"):  # of invalid escapes, for example
            return ast.parse(path.read_bytes()).body
    except SyntaxError, ValueError, OSError, RecursionError:
        return []


def _top_level(statements: list[ast.stmt]) -> Iterator[ast.stmt]:
    """The statements that an import runs, also in loops. Those under an `if` may not run."""
    for statement in statements:
        if isinstance(statement, ast.For | ast.With | ast.Try):
            yield from _top_level(statement.body)
        else:
            yield statement


def _calls_in(chain: ast.expr) -> Iterator[ast.Call]:
    while isinstance(chain, ast.Call | ast.Attribute):
        if isinstance(chain, ast.Call):
            yield chain
        chain = chain.func if isinstance(chain, ast.Call) else chain.value


def _adds_step(call: ast.Call) -> bool:
    method = getattr(call.func, "attr", "")
    has_name = any(word.arg == "name" for word in call.keywords)
    if method == "table" and not call.keywords:  # A script may do that to query a topic's table.
        return False
    return method in _ADDING or (has_name and method != "topic")


def _given_names(chain: ast.expr) -> list[str]:
    given: list[ast.expr] = []
    for call in _calls_in(chain):
        given += [word.value for word in call.keywords if word.arg == "name"]
        given += call.args[:1] if getattr(call.func, "attr", "") in _NAMED_FIRST else []
    return [
        name.value
        for name in given
        if isinstance(name, ast.Constant) and isinstance(name.value, str)
    ]
