"""One framework's program while it runs: what it says, and what it uses."""

from __future__ import annotations

import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

_ROOT = Path(__file__).parent.parent.parent
_STOP_S = 20.0
_ASK_EVERY_S = 0.1


class ProgramFailedError(Exception):
    """It ended by itself with an error; carries the end of what it wrote to standard error."""


class Program:
    """Runs a command; `with` ends it.

    A program reports in lines of a word and numbers: `first SECONDS` (since 1970),
    `restored SECONDS` (that it took). A JVM also reports `ready` before each job,
    and Flink and Bytewax report `ended` at the end of their input.
    """

    def __init__(self, command: Sequence[str]) -> None:
        self._command = command
        self._reports: dict[str, list[float]] = {}

    def __enter__(self) -> Self:
        self._errors = tempfile.TemporaryFile("w+")
        self._process = subprocess.Popen(
            self._command,
            cwd=_ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            text=True,
        )
        self._listener = threading.Thread(target=self._listen)
        self._listener.start()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._process.terminate()
        try:
            self._process.wait(_STOP_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._listener.join()
        self._process.__exit__(None, None, None)  # Closes the pipes.
        self._errors.close()

    @property
    def pid(self) -> int:
        return self._process.pid

    def send(self, *words: str) -> None:
        """Forget the reports so far, and write a line of tab-separated words to the program."""
        self._reports.clear()
        print(*words, sep="\t", file=self._process.stdin, flush=True)

    def report(self, word: str) -> list[float] | None:
        """The numbers of the newest line that began with `word`; None before there was one."""
        return self._reports.get(word)

    def wait_until(self, is_done: Callable[[], object], what: str, deadline_s: float) -> None:
        """Poll a condition. `what` completes the sentence "it did not ...".

        Raises:
            ProgramFailedError: the program ended first, or the deadline passed.
        """
        deadline = time.monotonic() + deadline_s
        while not is_done():
            if (code := self._process.poll()) is not None:
                raise self.failure(f"it did not {what}, but ended with code {code}")
            if time.monotonic() > deadline:
                raise self.failure(f"it did not {what} within {deadline_s} s")
            time.sleep(_ASK_EVERY_S)

    def check_running(self) -> None:
        """Raises ProgramFailedError if the program has ended."""
        if (code := self._process.poll()) is not None:
            raise self.failure(f"it ended with code {code}")

    def failure(self, text: str) -> ProgramFailedError:
        """An error that shows what the program wrote last."""
        self._errors.seek(0)
        return ProgramFailedError(f"{text}\n{self._errors.read()[-3000:]}")

    def _listen(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            word, *numbers = line.split() or [""]
            if word in ("first", "restored", "migrated", "ended", "ready"):
                self._reports[word] = [float(number) for number in numbers]
