"""Makes `breakpoint()` work in an app under `flowlog dev`.

The app runs in a child process whose standard input is not the user's terminal, so pdb reads the
terminal through another file descriptor.
"""

from __future__ import annotations

import logging
import os
import select
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

log: Final = logging.getLogger("flowlog.debugger")

CHECK_S: Final = 0.1


class Debugger:
    """The handler of this process's `breakpoint()` calls. One thread at a time has the prompt."""

    def __init__(self) -> None:
        self.has_skipped = False
        """Whether a breakpoint was reached within `skipping`."""
        self._terminal: int | None = None
        self._is_skipping = self._is_released = False
        self._prompt_lock = threading.RLock()
        self._stopped_at_s: float | None = None
        self._stopped_for_s = 0.0

    def install(self, terminal: int | None) -> None:
        """Have `breakpoint()` read this descriptor, unless it is switched off or an IDE has taken it."""
        is_off = os.environ.get("PYTHONBREAKPOINT") == "0"
        if sys.breakpointhook is sys.__breakpointhook__ and not is_off:
            self._terminal = terminal
            sys.breakpointhook = self._on_breakpoint

    def release(self) -> None:
        """Leave the prompt, and stop at no further breakpoint. Any thread may call it."""
        self._is_released = True

    @contextmanager
    def skipping(self) -> Iterator[None]:
        """Stop at no breakpoint during the block."""
        self._is_skipping = True
        try:
            yield
        finally:
            self._is_skipping = False

    @property
    def has_terminal(self) -> bool:
        return self._terminal is not None

    @property
    def is_at_prompt(self) -> bool:
        return self._stopped_at_s is not None

    def running_s(self) -> float:
        """A monotonic clock that stands still at the prompt."""
        stopped_at_s = self._stopped_at_s
        return time.monotonic() - self._stopped_for_s if stopped_at_s is None else stopped_at_s

    def readline(self) -> str:
        """The next line that the user types, for pdb; "" once the process is released."""
        assert self._terminal is not None
        stopped_at_s = self._stopped_at_s = self.running_s()
        try:
            with suppress(OSError):  # The terminal has been closed.
                while not self._is_released:
                    if select.select([self._terminal], [], [], CHECK_S)[0]:
                        return os.read(self._terminal, 4096).decode(errors="replace")
            return ""
        finally:
            self._stopped_for_s = time.monotonic() - stopped_at_s
            self._stopped_at_s = None

    def _on_breakpoint(self, *_arguments: object, **_options: object) -> None:
        if self._is_released:
            return
        if self._terminal is None:
            log.warning("breakpoint() is ignored, because flowlog dev has no terminal")
            self.release()
        elif self._is_skipping:
            self.has_skipped = True
        else:
            self._new_pdb().set_trace(sys._getframe(1))

    def _new_pdb(self) -> Any:
        import pdb

        debugger: Any = self

        class StepPdb(pdb.Pdb):
            """A pdb that prompts one thread at a time, and whose `quit` lets the app continue."""

            def interaction(self, *arguments: Any) -> None:
                with debugger._prompt_lock:
                    super().interaction(*arguments)

            def do_quit(self, arg: str) -> bool | None:
                """Go on, and stop at no breakpoint until the next save."""
                debugger.release()  # pdb would raise an exception, and so fail the record.
                self.clear_all_breaks()
                self.message("")
                return self.do_continue("")

            do_q = do_exit = do_EOF = do_quit

        return StepPdb(stdin=debugger, stdout=sys.__stdout__, nosigint=True)


DEBUGGER: Final = Debugger()
