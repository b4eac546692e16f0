"""Finding a user's app from `module:attr` or `file.py[:attr]`, with errors a person can act on."""

from __future__ import annotations

import importlib
import importlib.util
import logging
import os
import sys
import traceback
from dataclasses import dataclass, replace
from difflib import get_close_matches
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from flowlog.base.logs import set_app_argument
from flowlog.base.text_files import user_path
from flowlog.config.file import suggestion
from flowlog.errors import ConfigError, FlowlogError

from .app_files import import_file, package_of

log: Final = logging.getLogger("flowlog.cli")

NOT_FOUND: Final = "APP_NOT_FOUND"
FAILED: Final = "APP_FAILED"

_FLOWLOG: Final = Path(__file__).parents[2]


@dataclass(frozen=True, slots=True)
class AppTarget:
    """An app's location: a file or a module, and the attribute's name ("" to look for the app)."""

    module: str
    file: Path | None
    attribute: str

    def source(self) -> Path | None:
        """The file or package folder to watch; None where the module cannot be found."""
        if self.file is not None:
            package = package_of(self.file)
            return self.file if package is None else package.folder
        with _import_path(Path.cwd()):
            try:
                spec = importlib.util.find_spec(self.module.partition(".")[0])
            except ImportError, ValueError:
                return None
        if spec is None or spec.origin is None:
            return None
        origin = Path(spec.origin)
        return origin.parent if origin.name == "__init__.py" else origin


def parse_target(text: str) -> AppTarget:
    """Read `module:attr`, `module`, `file.py` or `file.py:attr`.

    Raises:
        FlowlogError: APP_NOT_FOUND; a file that is not there.
    """
    name, separator, attribute = text.rpartition(":")
    # The colon of a Windows drive is no separator.
    if not separator or os.sep in attribute or "/" in attribute:
        name = text
        attribute = ""
    if not name.endswith(".py"):
        return AppTarget(name, None, attribute)
    file = user_path(name).absolute()
    if not file.is_file():
        near = [path.name for path in file.parent.glob("*.py")] if file.parent.is_dir() else []
        raise FlowlogError(f"no file {name!r}", code=NOT_FOUND, hint=suggestion(file.name, near))
    return AppTarget(file.stem, file, attribute)


def is_code(app: str) -> bool:
    """Whether a command's APP is the app's code, not only its name."""
    return ":" in app or app.endswith(".py")


def require_code(app: str) -> None:
    """Raises ConfigError if a command's APP is only the app's name."""
    if not is_code(app):
        raise ConfigError(
            f"{app!r} does not name the app's code", hint="give APP as module:attr or file.py"
        )


def load_app(text: str, *, is_deployed: bool = False) -> Any:
    """Import the module and return its app. From now on, hints say `text` in place of APP.

    `is_deployed`: a plan or a worker will compare the app with its cluster, which keeps its state.

    Raises:
        FlowlogError: APP_NOT_FOUND (no such module or attribute, or it is not an app), APP_FAILED
            (importing it raised).
    """
    target = parse_target(text)
    module = _import(target)
    app = _pick(module, target)
    set_app_argument(text)
    _note_unimported(app, module, is_deployed=is_deployed)
    return app


def load_app_with_login(text: str) -> Any:
    """Like `load_app`, for a command that may need the app's schema registry."""
    from flowlog.running.workers import share_login_with_registry

    from . import options

    app = load_app(text)
    share_login_with_registry(app, options.current().settings())
    return app


def _note_unimported(app: Any, module: ModuleType, *, is_deployed: bool) -> None:
    """Tell the app of the modules with steps that it lacks; see `control/checks/unimported_steps`.

    Other commands may have no cluster, or a new one each time. So they warn here, of the clear cases.
    """
    from .step_modules import find_unimported

    found = find_unimported(app, module)
    if not is_deployed:
        for steps in found:
            if steps.is_missed == "always":
                log.warning("%s: %s. Hint: %s", app.name, steps.message, steps.hint)
        found = [
            replace(steps, is_missed="if they have run")
            for steps in found
            if steps.is_missed != "always"
        ]
    if found:
        app._unimported = tuple(found)
        app._changed()


def _import(target: AppTarget) -> ModuleType:
    try:
        if target.file is not None:
            return import_file(target.file)
        with _import_path(Path.cwd()):
            return importlib.import_module(target.module)
    except ModuleNotFoundError as error:
        is_target = error.name is not None and f"{target.module}.".startswith(f"{error.name}.")
        if is_target and target.file is None:
            raise FlowlogError(
                f"no module {target.module!r}",
                code=NOT_FOUND,
                hint="give a file as in app.py, or a module that python can import as in shop.app:app",
            ) from None
        raise _failed(target, error) from error
    except SyntaxError as error:
        place = f"{_short(error.filename)}:{error.lineno}"
        raise FlowlogError(
            f"{place}: {type(error).__name__}: {error.msg}",
            code=FAILED,
            hint=(error.text or "").strip(),
        ) from error
    except Exception as error:
        raise _failed(target, error) from error


def _pick(module: ModuleType, target: AppTarget) -> Any:
    apps = {name: value for name, value in vars(module).items() if is_app(value)}
    if target.attribute:
        if target.attribute in apps:
            return apps[target.attribute]
        close = get_close_matches(target.attribute, apps, n=1) or list(apps)[:1]
        raise FlowlogError(
            f"{target.module} has no app named {target.attribute!r}",
            code=NOT_FOUND,
            hint=f"did you mean {close[0]!r}?" if close else "it defines no fl.App",
        )
    if "app" in apps:
        return apps["app"]
    distinct = {id(value): name for name, value in apps.items()}
    if len(distinct) == 1:
        return next(iter(apps.values()))
    if not apps:
        raise FlowlogError(
            f"{target.module} defines no app", code=NOT_FOUND, hint='as in app = fl.App("shop")'
        )
    names = ", ".join(sorted(distinct.values()))
    raise FlowlogError(
        f"{target.module} has several apps: {names}", code=NOT_FOUND, hint="name one after a colon"
    )


def is_app(value: object) -> bool:
    """Whether the value is an `fl.App`, checked without importing the streams package."""
    return any(
        base.__name__ == "App" and base.__module__.startswith("flowlog.")
        for base in type(value).__mro__
    )


def _failed(target: AppTarget, error: BaseException) -> FlowlogError:
    """The error for a failed import. It names the last line that is in the user's own code."""
    frames = [
        frame
        for frame in traceback.extract_tb(error.__traceback__)
        if "importlib" not in frame.filename
        and Path(frame.filename).parent != Path(__file__).parent
    ]
    own = [
        frame
        for frame in frames
        if "site-packages" not in frame.filename
        and not Path(frame.filename).is_relative_to(_FLOWLOG)
        and not Path(frame.filename).is_relative_to(Path(traceback.__file__).parent)
    ]
    candidates = own or frames
    place = f"{_short(candidates[-1].filename)}:{candidates[-1].lineno}" if candidates else ""
    return FlowlogError(
        f"{place or target.module}: {type(error).__name__}: {error}",
        code=FAILED,
        hint=getattr(error, "hint", "") or ((candidates[-1].line or "") if candidates else ""),
    )


def _short(filename: str | None) -> str:
    if filename is None:
        return "?"
    relative = os.path.relpath(filename)
    return filename if relative.startswith("..") else relative


class _import_path:
    """A context manager that makes a folder's modules importable, as `python -m` does.

    That is not undone on exit.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = str(folder)

    def __enter__(self) -> None:
        if self._folder not in sys.path:
            sys.path.insert(0, self._folder)

    def __exit__(self, *_: object) -> None:
        """Keep the folder on the path: the app may import more of it while it runs."""
