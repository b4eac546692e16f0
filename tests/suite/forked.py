"""A forked process that runs one function, with a pipe to its parent."""

import os
import signal
import time
import traceback
from contextlib import suppress
from multiprocessing.connection import Pipe

STOP_S = 60

_parent_ends = set()
"""A fork closes the pipes of its siblings, or they would not notice when the parent closes one."""


class Fork:
    """Runs `function(pipe, *arguments)` in a new session. The function ends if the pipe closes."""

    def __init__(self, function, *arguments):
        self.pipe, their_end = Pipe()
        self.exit_code = None
        _parent_ends.add(self.pipe)
        self.pid = os.fork()
        if self.pid == 0:
            _run_and_exit(function, their_end, arguments)
        their_end.close()

    def is_running(self):
        if self.exit_code is None:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            if pid:
                self.exit_code = os.waitstatus_to_exitcode(status)
        return self.exit_code is None

    def close(self):
        """Wait for the process to end, and kill what it has left running."""
        self.pipe.close()
        _parent_ends.discard(self.pipe)
        end_s = time.monotonic() + STOP_S
        while self.is_running() and time.monotonic() < end_s:
            time.sleep(0.002)  # `waitpid` has no timeout.
        # The group's id is not used again while it has a member. macOS refuses a group of zombies.
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self.pid, signal.SIGKILL)
        if self.exit_code is None:
            self.exit_code = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])


def _run_and_exit(function, pipe, arguments):
    exit_code = 1
    try:
        os.setsid()
        for parent_end in _parent_ends:
            if not any(parent_end is argument for argument in arguments):
                parent_end.close()
        function(pipe, *arguments)
        exit_code = 0
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(
            exit_code
        )  # The parent's clean-up, such as that of its folders, must not run here.
