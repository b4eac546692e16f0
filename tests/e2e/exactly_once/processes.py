"""`CopierProcess`: a worker that can be killed, or frozen and thawed."""

from __future__ import annotations

import sys
from pathlib import Path

from tests.process import Process


class CopierProcess:
    """Starts at once; `kill` and `start` again and again. What it says goes to a file."""

    def __init__(self, bootstrap: str, name: str, log: Path, *, is_plain: bool) -> None:
        self._command = [sys.executable, "-m", "tests.e2e.exactly_once.copier", bootstrap, name]
        self._command += ["--plain"] if is_plain else []
        self.log = log
        self.start()

    def start(self) -> None:
        self._process = Process(self._command, self.log)

    def kill(self) -> None:
        """SIGKILL: nothing is committed, aborted or handed over."""
        self._process.kill()

    def freeze(self) -> None:
        """Stop it where it is: to others it looks dead, and does not know it."""
        self._process.freeze()

    def thaw(self) -> None:
        self._process.thaw()
