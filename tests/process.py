"""A program that runs beside a test."""

import os
import signal
import subprocess
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.waiting import DEADLINE_S, stretched, wait_until


def _exists(pid: int) -> bool:
    try:
        os.getpgid(pid)
    except ProcessLookupError:
        return False
    return True


class Process(subprocess.Popen):
    """A child process. With a `log_path`, its output is appended to that file.

    The end of a `with` block waits for a child that was asked to end, and kills any other.
    """

    def __init__(
        self, command: Sequence[object], log_path: Path | None = None, **options: Any
    ) -> None:
        self.log_path = log_path
        self._is_asked_to_end = False
        words = [str(word) for word in command]
        if log_path is None:
            super().__init__(words, **options)
            return
        with log_path.open("ab") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            super().__init__(words, **streams | options)

    def __exit__(self, *error: Any) -> None:
        if not self._is_asked_to_end:
            self.kill()
        try:
            super().__exit__(*error)
        finally:
            self.kill()

    @property
    def log(self) -> str:
        return self.log_path.read_text(errors="replace") if self.log_path else ""

    def send_signal(self, number: int) -> None:
        if number in (signal.SIGINT, signal.SIGTERM):
            self._is_asked_to_end = True
        super().send_signal(number)

    def signal_group(self, number: int) -> None:
        """Signal what is left of the session that this process has begun.

        If its id now belongs to another process, perhaps of another test, nothing is left.
        """
        if self.returncode is None or not _exists(self.pid):
            with suppress(ProcessLookupError):
                os.killpg(self.pid, number)

    def wait(self, timeout: float | None = DEADLINE_S) -> int:
        return super().wait(None if timeout is None else stretched(timeout))

    def kill(self) -> None:
        """Send SIGKILL, and wait until the process is gone."""
        super().kill()
        self.wait()

    def stop(self, deadline_s: float = DEADLINE_S) -> None:
        """Send SIGTERM, and expect a clean end."""
        self.terminate()
        assert self.wait(deadline_s) == 0, f"exit code {self.returncode}:\n{self.log[-8000:]}"

    def freeze(self) -> None:
        """Halt the process where it is. To others it looks dead."""
        self.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self.send_signal(signal.SIGCONT)

    def check_running(self) -> None:
        assert self.poll() is None, f"{self.args} ended by itself:\n{self.log[-8000:]}"

    def wait_until[T](
        self, reached: Callable[[], T], what: str, deadline_s: float = DEADLINE_S
    ) -> T:
        """Wait for a condition, but fail at once if the process ends first."""

        def check() -> T:
            result = reached()
            if not result:
                self.check_running()
            return result

        return wait_until(check, what, deadline_s=deadline_s, explain=lambda: self.log[-8000:])
