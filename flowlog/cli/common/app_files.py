"""Imports an app that is given as a file, alone or as a module of its package.

The module's `__name__` is the file's stem, also in a package, because stored data may have that name:
a pickled state does, for example. `shop.main` is a second name of the same module.
"""

from __future__ import annotations

import ast
import importlib
import importlib.util
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from types import ModuleType

from flowlog.base.code_files import is_installed_file


@dataclass(frozen=True, slots=True)
class Package:
    """The package that a file belongs to.

    folder: the top-level package.
    module: the file's dotted name.
    is_imported: the file imports from the package, so `__init__.py` runs first, as in pytest.
    is_script: the file may import its siblings by their bare names, even those named like a library.
    """

    folder: Path
    module: str
    is_imported: bool
    is_script: bool


def import_file(file: Path) -> ModuleType:
    """Import a file. Its folder, and its package if it has one, stay importable."""
    package = package_of(file)
    name = file.stem
    if package is None:
        _add_to_path(file.parent, is_first=True)
        return _Finder(file, name, name).run()
    if package.is_imported and _is_name_taken(file, package):
        name = package.module
    _add_to_path(package.folder.parent, is_first=package.is_imported)
    if not _has_module(file.parent, package.folder.name):  # That would hide a namespace package.
        _add_to_path(file.parent, is_first=package.is_script)
    finder = _Finder(file, name, package.module)
    sys.meta_path[:] = [finder, *(other for other in sys.meta_path if type(other) is not _Finder)]
    if not package.is_imported:
        return finder.run()
    sys.modules.pop(package.module, None)
    return importlib.import_module(package.module)


def package_of(file: Path) -> Package | None:
    """The file's package, from its folders and its imports. None if it is to be imported alone."""
    imports = _Imports(file)
    folder = _top_folder(file, imports)
    if folder is None or imports.has_fallback(folder.name):
        return None
    parts = file.relative_to(folder.parent).with_suffix("").parts
    module = ".".join(parts[:-1] if file.stem == "__init__" else parts)
    if imports.needs_package:
        return Package(folder, module, is_imported=True, is_script=False)
    is_named = any(name.partition(".")[0] == folder.name for name in imports.names)
    if _has_module(file.parent, folder.name):  # Its bare name is that of a sibling, or of the file.
        if (file.parent / folder.name).is_dir() or not imports.reaches_into(folder):
            return None
        return Package(folder, module, is_imported=True, is_script=False)
    places = _places_of(folder.name)
    if places is not None and not any(
        (place / file.relative_to(folder)).exists() for place in places
    ):
        return None  # Its name is that of a library.
    has_siblings = any(_has_module(file.parent, name.partition(".")[0]) for name in imports.names)
    return Package(folder, module, is_named, not is_named or (has_siblings and places is not None))


class _Imports:
    """The import statements of a file.

    names: the modules that it imports by their absolute names.
    level: the most dots of its relative imports.
    needs_package: it cannot run without a relative import.
    """

    def __init__(self, file: Path) -> None:
        try:
            self._tree = ast.parse(file.read_bytes())
        except SyntaxError, ValueError, OSError:  # The import reports it.
            self._tree = ast.Module([], [])
        self.names = set(_absolute_imports(self._tree))
        self.level = max(map(_level, ast.walk(self._tree)))
        self.needs_package = any(map(_level, self._tree.body))

    def reaches_into(self, folder: Path) -> bool:
        """Whether it imports a module that is in this folder, under the folder's name."""
        paths = (name.split(".") for name in self.names)
        return any(
            path[0] == folder.name and len(path) > 1 and _has_module(folder, path[1])
            for path in paths
        )

    def has_fallback(self, package: str) -> bool:
        """Whether it has other imports for when it is not in its package.

        Such a file is imported alone, and stored data may have the names from those imports.
        """
        if self.needs_package:
            return False
        for node in ast.walk(self._tree):
            if isinstance(node, ast.If) and "__package__" in ast.unparse(node.test):
                return True
            if isinstance(node, ast.Try) and any(map(any, map(_absolute_imports, node.handlers))):
                tried = ast.Module(node.body, [])
                tops = {name.partition(".")[0] for name in _absolute_imports(tried)}
                if package in tops or any(map(_level, ast.walk(tried))):
                    return True
        return False


def _absolute_imports(tree: ast.AST) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and not node.level:
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


def _level(node: ast.AST) -> int:
    return node.level if isinstance(node, ast.ImportFrom) else 0


def _top_folder(file: Path, imports: _Imports) -> Path | None:
    """The last of the folders with `__init__.py`, or a higher one that the imports treat as a package."""
    top = None
    is_regular = True
    for depth, folder in enumerate(file.parents, 1):
        if not folder.name.isidentifier():
            break
        is_regular = is_regular and (folder / "__init__.py").is_file()
        is_named = imports.reaches_into(folder) and (top is None or top.name != folder.name)
        if is_regular or depth <= imports.level or is_named:
            top = folder
            is_regular = True
    return top


def _has_module(folder: Path, name: str) -> bool:
    return (folder / f"{name}.py").is_file() or any((folder / name).glob("*.py"))


def _places_of(name: str) -> list[Path] | None:
    """The folders of the top-level package of this name; None if Python finds no such module."""
    try:
        spec = importlib.util.find_spec(name)
    except ValueError:  # It is imported, and has no spec.
        return []
    return None if spec is None else list(map(Path, spec.submodule_search_locations or ()))


def _is_name_taken(file: Path, package: Package) -> bool:
    """Whether the file's stem would hide its package or a library, as that of `shop/celery.py` would."""
    if file.stem in ("__init__", "__main__", package.folder.name):
        return True
    if package.is_script:
        return False
    spec = None if file.stem in sys.modules else importlib.util.find_spec(file.stem)
    origin = spec.origin if spec else getattr(sys.modules.get(file.stem), "__file__", None)
    return file.stem in sys.stdlib_module_names or is_installed_file(origin or "")


def _add_to_path(folder: Path, *, is_first: bool) -> None:
    if str(folder) not in sys.path:
        sys.path.insert(0 if is_first else len(sys.path), str(folder))


class _Finder(SourceFileLoader):
    """The finder and loader of one file, which runs it once, under whichever name it is imported."""

    def __init__(self, file: Path, name: str, dotted_name: str) -> None:
        super().__init__(name, str(file))
        self._dotted_name = dotted_name
        self._module: ModuleType | None = None

    def run(self) -> ModuleType:
        """Run the file without importing its package first."""
        spec = self.find_spec(self._dotted_name)
        assert spec is not None, "it finds its own name"
        module = importlib.util.module_from_spec(spec)
        self.exec_module(module)
        return module

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name not in (self.name, self._dotted_name) or target is not None:
            return None
        folders = [str(Path(self.path).parent)] if Path(self.path).stem == "__init__" else None
        return importlib.util.spec_from_file_location(
            name,
            self.path,
            loader=self,
            submodule_search_locations=folders if self.name != "__init__" else None,
        )

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        return self._module

    def exec_module(self, module: ModuleType) -> None:
        if module is self._module:
            return
        module.__name__ = self.name
        module.__package__ = module.__package__ or self._dotted_name.rpartition(".")[0]
        self._module = sys.modules[self.name] = module
        try:
            super().exec_module(module)
        except BaseException:
            self._module = None
            sys.modules.pop(self.name, None)
            raise
