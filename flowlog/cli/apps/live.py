"""The full-screen terminal view of `flowlog app top`: redrawn in place, and ended by q or Ctrl-C."""

from __future__ import annotations

import os
import select
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rich.live import Live


class Screen:
    """The terminal's screen and keyboard, while `live_screen` has taken them over."""

    def __init__(self, live: Live, keyboard: int | None) -> None:
        self._live = live
        self._keyboards = [] if keyboard is None else [keyboard]

    def show(self, text: str) -> None:
        """Replace what is shown. What does not fit is cut off."""
        from rich.text import Text

        self._live.update(Text.from_ansi(text, no_wrap=True, overflow="crop"), refresh=True)

    def wait(self, duration_s: float) -> bool:
        """Wait. Return False if the user wants to leave, or the terminal has closed."""
        end_s = time.monotonic() + duration_s
        while (left_s := end_s - time.monotonic()) > 0:
            for keyboard in select.select(self._keyboards, [], [], left_s)[0]:
                if os.read(keyboard, 1) in (b"q", b""):
                    return False
        return True


@contextmanager
def live_screen() -> Iterator[Screen]:
    """Take over the terminal, and put it back afterwards."""
    import termios
    import tty

    from rich.live import Live

    with suppress(KeyboardInterrupt), ExitStack() as stack:
        keyboard = sys.stdin.fileno() if sys.stdin.isatty() else None
        if keyboard is not None:
            before = termios.tcgetattr(keyboard)
            stack.callback(termios.tcsetattr, keyboard, termios.TCSADRAIN, before)
            tty.setcbreak(keyboard)
        live = Live(screen=True, auto_refresh=False, redirect_stdout=False)
        yield Screen(stack.enter_context(live), keyboard)
