"""Where the drivers of other languages keep what they install or compile: outside the repository."""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import subprocess
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import NoReturn


class UnavailableError(Exception):
    """A toolchain or its packages cannot be had here; the message says which and why."""


def skip_unless_ci(reason: object) -> NoReturn:
    """Skip a test whose tool is missing or cannot be built. In CI, fail it."""
    import pytest

    if os.environ.get("FLOWLOG_CI"):
        raise UnavailableError(str(reason))
    pytest.skip(str(reason))


def require(*tools: str) -> None:
    """Refuse where a tool is not on the PATH.

    Raises:
        UnavailableError: names the first that is missing.
    """
    for tool in tools:
        if shutil.which(tool) is None:
            raise UnavailableError(f"there is no {tool} on the PATH")


def made(name: str, sources: Iterable[Path], make: Callable[[Path], None]) -> Path:
    """The folder that `make` filled for these sources, now or in an earlier run.

    It is made beside its place and renamed, so that a half-made one is never taken for whole. Test
    processes that want the same one wait for the first of them: a compiler for each would take
    three times as long.

    Raises:
        UnavailableError: what `make` raises.
    """
    digest = hashlib.sha256()
    for source in sorted(sources):
        digest.update(source.name.encode() + b"\0" + source.read_bytes())
    folder = cache_folder() / name / digest.hexdigest()[:16]
    if folder.exists():
        return folder
    fresh = folder.with_name(f"{folder.name}.{os.getpid()}")
    fresh.mkdir(parents=True)
    with folder.with_name(f"{folder.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            if not folder.exists():
                make(fresh)
                fresh.rename(folder)
        finally:
            shutil.rmtree(fresh, ignore_errors=True)
    return folder


def run(command: Sequence[str], folder: Path, *, timeout_s: float, **variables: str) -> None:
    """Run an installer or a compiler, with more environment variables.

    Raises:
        UnavailableError: it failed, with its last line, or took too long.
    """
    try:
        subprocess.run(
            command,
            cwd=folder,
            env=os.environ | variables,
            check=True,
            capture_output=True,
            timeout=timeout_s,
        )
    except subprocess.CalledProcessError as error:
        said = (error.stderr + error.stdout).decode(errors="replace").strip().splitlines()
        raise UnavailableError(f"{command[0]} failed: {said[:3]}") from error
    except subprocess.TimeoutExpired as error:
        raise UnavailableError(f"{command[0]} did not end within {timeout_s:.0f} s") from error


def cache_folder() -> Path:
    base = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(base) / "flowlog-tests"
