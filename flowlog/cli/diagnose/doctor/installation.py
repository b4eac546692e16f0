"""`flowlog doctor`. Checks this machine: Python, the compiled libraries, the choice of Kafka client,
open files and disk space.
"""

from __future__ import annotations

import os
import platform
import shutil
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Final

import flowlog
from flowlog.base.platforms import SUPPORTED, unsupported_reason
from flowlog.cli.common.text import short_size
from flowlog.config.sections import WorkerSettings, worker_settings

from .findings import Finding

if TYPE_CHECKING:
    from flowlog.client.settings import ClientSettings
    from flowlog.config.file import ConfigFile

COMPILED: Final = ("confluent_kafka", "rocksdict", "crc32c", "cramjam", "orjson", "uvloop")
OPEN_FILES_MIN: Final = 4096
FREE_BYTES_MIN: Final = 10**9


def check_programs() -> Iterator[Finding]:
    """Whether flowlog can run here at all."""
    if reason := unsupported_reason():
        yield Finding("platform", "failed", reason, SUPPORTED)
        return
    python = f"Python {platform.python_version()} on {platform.system()} {platform.machine()}"
    yield Finding("platform", "ok", f"flowlog {flowlog.__version__}, {python}")
    yield from _libraries()
    yield _native_codec()
    yield _open_files()


def _libraries() -> Iterator[Finding]:
    is_complete = True
    for name in COMPILED:
        try:
            import_module(name)
        except Exception as error:  # A compiled library may fail in any way.
            is_complete = False
            package = name.replace("_", "-")
            message = f"{package} cannot be loaded: {error}"
            command = f"pip install --force-reinstall {package}"
            yield Finding("libraries", "failed", message, "install it again", command)
    if is_complete:
        version = import_module("confluent_kafka").libversion()[0]
        message = f"librdkafka {version}, RocksDB and the other compiled libraries load"
        yield Finding("libraries", "ok", message)


def _native_codec() -> Finding:
    from flowlog.records import native

    if native.codec is not None:
        return Finding("native-codec", "ok", "the native codec loads")
    hint = (
        "without it, workers are slower and brokers check large batches less thoroughly."
        " The build also needs Python's headers; give pip --force-reinstall --no-cache-dir"
    )
    return Finding("native-codec", "warning", native.why_missing, hint)


def _open_files() -> Finding:
    """Check the hard limit on open files, to which brokers and workers raise their soft one."""
    import resource

    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    if limit == resource.RLIM_INFINITY:
        return Finding("open-files", "ok", "no limit on open files")
    if limit >= OPEN_FILES_MIN:
        return Finding("open-files", "ok", f"up to {limit:,} open files")
    return Finding(
        "open-files",
        "warning",
        f"only {limit:,} open files; each partition and each table needs several",
        "raise the hard limit: LimitNOFILE= in systemd, or --ulimit nofile= in Docker",
    )


def check_transport(settings: ClientSettings, file: ConfigFile) -> Finding:
    """Which client a worker would use here. Raises `ConfigError` if it would not start."""
    from flowlog.client.choice import choose_transport

    choice = choose_transport(settings, worker_settings(file, WorkerSettings()).transport)
    return Finding("transport", "ok", f"workers use {choice}")


def check_state_dir(folder: Path) -> Iterator[Finding]:
    """Whether a worker could keep its tables there. Nothing is created."""
    nearest = next(path for path in (folder, *folder.absolute().parents) if os.path.exists(path))
    elsewhere = "or give workers another folder with --state-dir"
    if not (nearest.is_dir() and os.access(nearest, os.W_OK | os.X_OK)):
        message = f"workers cannot write to {folder}"
        yield Finding("disk", "warning", message, f"make {nearest} a writable folder, {elsewhere}")
        return
    free_bytes = shutil.disk_usage(nearest).free
    message = f"{short_size(free_bytes)} free for {folder}"
    if free_bytes < FREE_BYTES_MIN:
        yield Finding("disk", "warning", f"only {message}", f"free some space, {elsewhere}")
    else:
        yield Finding("disk", "ok", message)
