"""Checks that the directories in `log.dirs` are consistent, before anything is changed.

The metadata log lists the topics. Without it every other log looks like a *stray*, a log of an
unknown topic, so a broker refuses to start if it is missing and the directories were used before.
It also refuses if there are two metadata logs, or if a directory belongs to another cluster.
"""

from __future__ import annotations

import logging
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from flowlog.broker.storage.files.file_system import FileSystem
from flowlog.broker.storage.files.names import directory_name, parse_directory_name
from flowlog.errors import ConfigError

from . import directory_files as df
from .log_directory import METADATA_TOPIC_ID, take_lock

METADATA_LOG: Final = METADATA_TOPIC_ID, 0
RESTORE: Final = "log.stray.restore"

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class FoundDirectory:
    """One of `log.dirs` as it was found."""

    path: str
    error: OSError | None = None
    """Set if the directory is unreadable; the other fields are then unknown."""
    identity: Mapping[str, str] | None = None
    logs: frozenset[df.LogKey] = frozenset()
    has_checkpoints: bool = False

    @property
    def has_metadata_log(self) -> bool:
        return METADATA_LOG in self.logs

    @property
    def was_used(self) -> bool:
        """Whether a broker served from it."""
        return bool(self.logs) or self.has_checkpoints

    @property
    def is_empty(self) -> bool:
        """No broker files exist: the directory is new, or the disk is not mounted."""
        return self.error is None and self.identity is None and not self.was_used


def inspect_directory(files: FileSystem, path: str) -> FoundDirectory:
    """Raises ConfigError if `meta.properties` is damaged."""
    try:
        entries = files.list_dir(path)
        identity = df.read_identity(files, path)
    except FileNotFoundError:
        return FoundDirectory(path)
    except OSError as error:
        return FoundDirectory(path, error)
    names = {entry.name for entry in entries if not entry.is_directory}
    keys = (parse_directory_name(entry.name) for entry in entries if entry.is_directory)
    return FoundDirectory(
        path,
        identity=identity,
        logs=frozenset(key for key in keys if key is not None),
        has_checkpoints=df.RECOVERY_POINTS in names,
    )


class DirectorySurvey:
    """An inspection of all directories in `log.dirs`.

    `check_consistent` says whether a broker can start from them.
    """

    def __init__(self, files: FileSystem, paths: Sequence[str], *, starts_anew: bool) -> None:
        """With `starts_anew`, inconsistent data is set aside instead of refused."""
        self._files = files
        self._paths = paths
        self._starts_anew = starts_anew
        self._found = {path: inspect_directory(files, path) for path in paths}

    def check_consistent(self) -> list[FoundDirectory]:
        """Check and return the directories, the one with the metadata log first.

        Raises:
            ConfigError: they are inconsistent (the hint has remedies); nothing was changed.
        """
        holders = [found for found in self._found.values() if found.has_metadata_log]
        if not holders:
            self._check_is_new()
        for other in holders[1:]:
            self._refuse_unless_anew(
                f"there is a metadata log in {holders[0].path} and another one in {other.path}",
                f"use only one of the two, or move {directory_name(*METADATA_LOG)} out of the wrong one",
            )
            self._set_aside(other.path, [METADATA_LOG])
        self._check_clusters(holders[0].path if holders else self._paths[0])
        return sorted(self._found.values(), key=lambda found: not found.has_metadata_log)

    def _check_is_new(self) -> None:
        """Without a metadata log, require that all directories are unused."""
        every = list(self._found.values())
        used = [found for found in every if found.was_used]
        is_replaced = every[0].is_empty and any(found.identity for found in every)
        if not used and not is_replaced:
            return
        unreadable = "".join(
            f"; {folder.path} cannot be read: {folder.error}" for folder in every if folder.error
        )
        count = sum(len(found.logs) for found in used)
        self._refuse_unless_anew(
            f"there is no metadata log, which defines the topics ({count} logs were found)"
            + unreadable,
            f"mount or specify the data directory that has {directory_name(*METADATA_LOG)}, or copy "
            "that folder back",
            command_options=f"-X {df.START_ANEW}=true -X {RESTORE}=true",
        )
        for found in used:
            self._set_aside(found.path, found.logs)

    def _check_clusters(self, metadata_path: str) -> None:
        """Check that all directories have the same cluster id as the first that has one."""
        in_order = sorted(self._found.values(), key=lambda found: found.path != metadata_path)
        ids = [
            (folder.path, folder.identity.get("cluster.id"))
            for folder in in_order
            if folder.identity is not None
        ]
        for path, cluster_id in ids[1:]:
            if cluster_id != ids[0][1]:
                self._refuse_unless_anew(
                    f"{path} belongs to another cluster ({cluster_id}) than {ids[0][0]} "
                    f"({ids[0][1]})",
                    "use the data directories of one cluster only",
                )
                with self._changing(path):
                    self._files.remove(f"{path}/{df.META_PROPERTIES}")

    def _refuse_unless_anew(
        self, problem: str, remedy: str, *, command_options: str = f"-X {df.START_ANEW}=true"
    ) -> None:
        if not self._starts_anew:
            raise refusal(problem, remedy, self._paths, command_options)
        logger.warning("storage.anew: %s; inconsistent logs are set aside", problem)

    def _set_aside(self, path: str, keys: Iterable[df.LogKey]) -> None:
        with self._changing(path):
            for key in sorted(keys):
                aside = df.rename_to_stray(self._files, path, key)
                topic = df.topic_of(self._files, aside) or key[0]
                logger.warning(
                    "storage.stray: the log of %s-%d is kept as %s", topic, key[1], aside
                )

    @contextmanager
    def _changing(self, path: str) -> Iterator[None]:
        lock = take_lock(self._files, path)
        try:
            yield
        finally:
            lock.release()
        self._found[path] = inspect_directory(self._files, path)


class DirectoriesError(ConfigError):
    """The error raised when the directories in `log.dirs` are inconsistent."""

    cluster_hint = ""
    """Replaces the hint and the command in a cluster, where other brokers have the records."""


def refusal(
    problem: str,
    remedy: str,
    paths: Iterable[str],
    command_options: str = f"-X {df.START_ANEW}=true",
) -> DirectoriesError:
    """The error for refusing to start from these directories, with both remedies."""
    first_remedy = (
        f"nothing was changed. {remedy[0].upper()}{remedy[1:]}; then start again."
        " If that is not possible,"
    )
    error = DirectoriesError(
        f"log.dirs: {problem}",
        hint=f"{first_remedy} start once as below: old logs are kept as ...-stray; with -X"
        f" {RESTORE}=true they are also restored as topics",
        try_command=f"flowlog broker --data-dir {shlex.quote(','.join(paths))} {command_options}",
    )
    error.cluster_hint = (
        f"{first_remedy} add -X {df.START_ANEW}=true for one start: old logs are kept as"
        " ...-stray, and fetched again from other replicas"
    )
    return error
