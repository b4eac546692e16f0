"""The prompt of a breakpoint. `tests/cli/test_debugging.py` has it under a real `flowlog dev`."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from flowlog.base import debugger as module
from tests.waiting import wait_until


@pytest.fixture
def debugger(monkeypatch):
    monkeypatch.setattr(sys, "breakpointhook", sys.__breakpointhook__)
    monkeypatch.delenv("PYTHONBREAKPOINT", raising=False)
    return module.Debugger()


def test_the_clock_for_timeouts_stands_still_at_the_prompt(debugger, monkeypatch):
    now_s = 10
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: now_s))
    keyboard, terminal = os.openpty()
    debugger.install(terminal)
    with ThreadPoolExecutor() as step_thread:
        line = step_thread.submit(debugger.readline)
        wait_until(lambda: debugger.is_at_prompt, "it reads")
        now_s += 3600
        at_prompt_s = debugger.running_s()
        os.write(keyboard, b"c\n")
    now_s += 1
    assert (line.result(), at_prompt_s, debugger.running_s()) == ("c\n", 10, 11)
    os.close(keyboard)
    os.close(terminal)


def test_without_a_terminal_a_breakpoint_is_ignored_with_one_warning(debugger, caplog):
    debugger.install(None)
    sys.breakpointhook()
    sys.breakpointhook()
    assert caplog.text.count("breakpoint() is ignored") == 1
