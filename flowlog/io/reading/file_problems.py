"""File sources: collects and reports the files that cannot be read.

The source goes on with the other files. Each one that fails is named in the log and by
`flowlog doctor`.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from flowlog.streams.connectors.protocols import ConnectorError

log: Final = logging.getLogger("flowlog.io.files")

REPEAT_S: Final = 300.0

Problems = dict[str, str]
"""By the path of a file or folder, why it cannot be read."""


class DamagedFileError(ConnectorError):
    """The error raised when a source's file is damaged.

    No option and no other class would make the rest of this file readable.
    """


@contextmanager
def noting_problem(path: str, problems: Problems) -> Iterator[None]:
    """Catch the operating system's errors. A path that does not exist is no problem."""
    try:
        yield
    except FileNotFoundError, NotADirectoryError:
        pass
    except OSError as error:
        problems[path] = error.strerror or str(error)


class ProblemWarnings:
    """A reporter that warns of each problem when it begins, and again for as long as it lasts."""

    def __init__(self, report_count: Callable[[int], object]) -> None:
        self._report_count = report_count
        self._warned_s: dict[str, float] = {}

    def update(self, problems: Problems) -> None:
        self._report_count(len(problems))
        now_s = time.monotonic()
        self._warned_s = {
            path: then_s
            for path, then_s in self._warned_s.items()
            if path in problems and now_s - then_s < REPEAT_S
        }
        for path in sorted(problems.keys() - self._warned_s.keys()):
            log.warning(
                "%s cannot be read: %s. The source keeps trying, and goes on with the other files",
                path,
                problems[path],
            )
            self._warned_s[path] = now_s
