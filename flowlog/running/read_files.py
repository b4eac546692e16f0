"""Tracks the files that an app's own code reads, such as a query or a table of rates.

A change to one counts as an edit of the code, so `flowlog dev` and `flowlog run --data` compute the
results again. The *project* is the folder of the app's code, or the nearest one above it that has a
`pyproject.toml`. A file outside it may be a token that is renewed, so its change starts only a
recompute that needs no consent.

No digest of a step shows a file that the step opens while it runs, so an audit hook notes them.
"""

from __future__ import annotations

import hashlib
import os
import sys
import sysconfig
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from types import FrameType
from typing import Any, Final

import msgspec

from flowlog.base.durable_files import write_durably
from flowlog.streams.control.commands.recompute.input_changes import CodeFileChanges

_OWN_FOLDER: Final = f"{Path(__file__).parents[1]}{os.sep}"
_LIBRARIES: Final = (_OWN_FOLDER, *map(sysconfig.get_path, ("stdlib", "purelib", "platlib")))
_CONNECTORS: Final = (
    f"{_OWN_FOLDER}streams/connectors/",
    f"{_OWN_FOLDER}streams/runtime/connectors/",
)
_VOLATILE_FOLDERS: Final = "/proc/", "/sys/", "/dev/fd/", "/run/secrets/", "/var/run/"
"""Their files, such as counters and tokens, change by themselves."""
_SETTINGS_FOLDERS: Final = "/etc/", "/usr/", os.path.expanduser("~/.")
"""Where libraries look for their own settings, credentials and caches."""
_WRITING: Final = os.O_WRONLY | os.O_RDWR
_WRITTEN: Final = "written"
"""The marker that is stored in place of a digest for a file that the app writes."""
_IGNORED: Final = "ignored"
"""The marker for a file whose change was ignored: the results may come from several of its versions."""
HASHED_BYTES_MAX: Final = 16 << 20
PATHS_MAX: Final = 200
"""Code that opens more files takes them for data, and each run would have to read them all."""
_WATCHING: Final[list[ReadFiles]] = []


class ReadFiles:
    """The files that the code reads and does not write, with their digests as of the stored state."""

    def __init__(self, *, owns_process: bool = True) -> None:
        """In another program's process, only the code that flowlog has called counts."""
        self._owns_process = owns_process
        self._is_written: dict[Any, bool] = {}
        """By the name with which a file was opened."""
        self._paths: dict[str, bool] = {}
        """For each, whether the import has read it."""
        self._written: set[str] = set()
        self._stored_names: dict[str, str] = {}
        """By absolute path. A name that the code gives as relative is stored so, and moves with it."""
        self._is_importing = False
        self._modules: list[str] = []
        """The files of the user's modules that the import has run, in that order."""
        self._modules_digest = ""
        self._code_folder = _folder_of_caller_outside_flowlog()
        self._record: Path | None = None

    @contextmanager
    def importing(self) -> Iterator[None]:
        """A block to import the app in, so that the files which the import reads are known."""
        self.watch()
        self._is_importing = True
        try:
            yield
        finally:
            self._is_importing = False
        if self._modules:
            self._code_folder = os.path.dirname(os.path.abspath(self._modules[0]))
            digests = "".join(map(_digest, self._modules))
            self._modules_digest = hashlib.sha256(digests.encode()).hexdigest()

    def watch(self) -> None:
        """Note the files that are opened, from now until `close`."""
        _add_hook()
        if self not in _WATCHING:
            _WATCHING.append(self)

    def close(self) -> None:
        if self in _WATCHING:
            _WATCHING.remove(self)

    def keep_in(self, record_dir: Path, app: str) -> None:
        self._record = record_dir / f"{app}.files"

    def paths(self) -> list[str]:
        """The files that this process or an earlier one has read."""
        stored = self._stored()
        return sorted(path for path in self._known(stored) if not self._is_output(path, stored))

    def changed(self, is_edited: bool) -> CodeFileChanges:
        """The files that have changed since the state was computed.

        What the import reads shows in the digests, if any differs.
        """
        stored = self._stored()
        read = (path for path in stored if not self._is_output(path, stored))
        differing = [path for path in read if _digest(path) not in ("", stored[path])]
        imported = [path for path in differing if is_edited and self._paths.get(path)]
        others = [path for path in differing if path not in imported]
        is_project_same = self._has_same_modules() and not any(map(self._is_in_project, differing))
        return CodeFileChanges(
            inside=[path for path in others if self._is_in_project(path)],
            outside=[path for path in others if not self._is_in_project(path)],
            imported=imported if is_project_same else (),
        )

    def remember(self) -> None:
        """Add the files that are new."""
        self._remember(as_current=False)

    def remember_as_current(self, *, ignored: Collection[str]) -> None:
        """Note that the state counts as computed from today's files, except for the `ignored` ones."""
        self._remember(as_current=True, ignored=ignored)
        if self._record is not None and not self._has_same_modules():
            write_durably(self._record.with_suffix(".modules"), self._modules_digest.encode())

    def _has_same_modules(self) -> bool:
        """Whether the text of the app's modules is known to be as it was for the stored state."""
        with suppress(OSError):
            if self._record is not None and self._modules_digest:
                return self._record.with_suffix(".modules").read_text() == self._modules_digest
        return False

    def _is_in_project(self, path: str) -> bool:
        own = Path(self._code_folder).resolve()
        marked = (
            above for above in (own, *own.parents) if os.path.exists(above / "pyproject.toml")
        )
        return Path(os.path.realpath(path)).is_relative_to(next(marked, own))

    def _remember(self, *, as_current: bool, ignored: Collection[str] = ()) -> None:
        stored = self._stored()
        now = dict[str, str]()
        for path in self._known(stored):
            if self._is_output(path, stored):
                now[path] = _WRITTEN
            elif path in ignored:
                now[path] = _IGNORED
            else:
                is_read = as_current or path not in stored
                now[path] = (is_read and _digest(path)) or stored.get(path, "")
        named = {
            self._stored_names.get(path, path): digest for path, digest in now.items() if digest
        }
        if self._record is not None and named != self._read_record():
            write_durably(self._record, msgspec.json.encode(named))

    def _known(self, stored: Mapping[str, str]) -> list[str]:
        return [*{**self._paths.copy(), **stored}][:PATHS_MAX]

    def _is_output(self, path: str, stored: Mapping[str, str]) -> bool:
        return path in self._written or stored.get(path) == _WRITTEN

    def _stored(self) -> dict[str, str]:
        """The stored digests, by absolute path."""
        digests = {}
        for name, digest in self._read_record().items():
            path = os.path.abspath(name)
            self._stored_names.setdefault(path, name)
            digests[path] = digest
        return digests

    def _read_record(self) -> dict[str, str]:
        with suppress(OSError, msgspec.DecodeError):
            if self._record is not None:
                return msgspec.json.decode(self._record.read_bytes(), type=dict[str, str])
        return {}

    def note_executed(self, file: str) -> None:
        if self._is_importing and file.endswith(".py") and not _is_library(file):
            self._modules.append(file)

    def note_opened(self, name: str, is_written: bool, frame: FrameType) -> None:
        if self._is_written.get(name) in (True, is_written):
            return
        if (folder := _folder_of_caller(frame, self._owns_process)) is None:
            return
        path = os.path.abspath(name)
        self._is_written[name] = is_written
        if is_written:
            self._written.add(path)
        elif _is_app_file(path, folder, frame):
            self._stored_names[path] = name
            self._paths.setdefault(path, self._is_importing)


@cache
def _add_hook() -> None:
    """Install the audit hook.

    Python cannot remove a hook, so there is one for all runs of a process.
    """
    sys.addaudithook(_on_event)


def _on_event(event: str, arguments: tuple[Any, ...]) -> None:
    if event not in ("open", "exec") or not _WATCHING or isinstance(arguments[0], int):
        return
    if event == "exec":
        for files in _WATCHING.copy():
            files.note_executed(getattr(arguments[0], "co_filename", ""))
    elif not (name := os.fsdecode(arguments[0])).endswith((".py", ".pyc")):
        for files in _WATCHING.copy():
            files.note_opened(name, bool(arguments[2] & _WRITING), sys._getframe(1))


def _folder_of_caller_outside_flowlog() -> str:
    """The folder of the user's code that has called flowlog; the current folder if it has no file."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and _is_library(frame.f_code.co_filename):
        frame = frame.f_back
    file = frame.f_code.co_filename if frame else ""
    return os.path.dirname(os.path.abspath(file)) if file.endswith(".py") else os.getcwd()


def _folder_of_caller(frame: FrameType | None, is_called: bool) -> str | None:
    """The folder of the user's innermost code; None if flowlog opens the file, or a source or a
    sink does.

    It is None too if flowlog has not called that code, unless `is_called` says so.
    """
    folder = None
    while frame is not None:
        file = frame.f_code.co_filename
        if file.startswith(_OWN_FOLDER if folder is None else _CONNECTORS):
            return None
        is_called = is_called or file.startswith(_OWN_FOLDER)
        if folder is None and file.endswith(".py") and not _is_library(file):
            folder = os.path.dirname(os.path.abspath(file))
        frame = frame.f_back
    return folder if is_called else None


def _is_app_file(path: str, code_folder: str, frame: FrameType) -> bool:
    """Whether a file that is opened in this frame is the app's, and not the system's or a library's."""
    if _is_library(path) or not path.isprintable() or not os.path.isfile(path):
        return False
    if path.startswith((code_folder + os.sep, os.getcwd() + os.sep)):
        return True
    if path.startswith(_SETTINGS_FOLDERS):
        opener = frame.f_code.co_filename
        return not _is_library(opener) or "pathlib" in opener
    return not path.startswith(_VOLATILE_FOLDERS)


def _is_library(path: str) -> bool:
    return path.startswith(_LIBRARIES) or "/site-packages/" in path


def _digest(path: str) -> str:
    """A digest of a file's content; "" for a file that is gone."""
    try:
        if (status := os.stat(path)).st_size > HASHED_BYTES_MAX:
            return f"{status.st_size} bytes at {status.st_mtime_ns}"
        return hashlib.sha256(Path(path).read_bytes()).hexdigest()
    except OSError:
        return ""
