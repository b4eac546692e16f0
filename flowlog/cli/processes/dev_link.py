"""The messages between `flowlog dev` and a process that has imported the user's app.

With them, the two coordinate a reload: asking the user, stopping the old worker and starting the
new one. See `reloading.py`.
"""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

import msgspec

from flowlog.base.processes import message_pipe

VARIABLE: Final = "FLOWLOG_DEV_LINK"
UNDER_DEV: Final = "FLOWLOG_DEV_WORKER"
"""Set for each worker of `flowlog dev`, also for one without a link."""
REPLACED: Final = 75
"""The exit code of such a worker after a rebuild or a rollback has switched to another version."""

Role = Literal["start", "save", "switch", "follow"]
"""Why a child was started.

With "start" and "save", it compares the code with the state. After a "switch", the state is already
the result of the code. With "follow", it only runs the worker after a recompute.
"""
Request = Literal["ask", "say", "trial", "stop", "start", "done", "run", "busy", "reload", "watch"]
"""What a child sends. It gets an answer to each.

ask: put this question to the user. Each line between its first and its last is a risk.
say: print this line.
trial: it tries the code, so import it in another process meanwhile.
stop: stop the earlier worker. From now on, the child must not be interrupted by a save.
start: let that other process run the worker. If it cannot, print this line in place of a summary.
done: the recompute has ended; print this summary.
run: it is going to run the worker itself. A follower sends this first, and waits for its turn.
busy: the import has failed, perhaps because the earlier worker holds a port or a lock.
reload: from the worker. Its files have changed, so that its state may need a recompute.
watch: a save of one of these files, a JSON list, is an edit too.
"""
Answer = Literal["yes", "no", "nobody"]
"""The parent's reply to a request. "nobody" means that there is no terminal to ask at."""


@dataclass(frozen=True, slots=True)
class _Terms:
    """The parameters for connecting to the parent, which a child gets in an environment variable."""

    descriptor: int
    role: Role
    record_dir: str


class DevLink:
    """The child process's end of its connection to `flowlog dev`, on which it sends requests."""

    def __init__(self, terms: _Terms) -> None:
        os.set_inheritable(terms.descriptor, False)
        self._pipe = message_pipe(terms.descriptor)
        self._lock = threading.Lock()
        self.role = terms.role
        self.record_dir = Path(terms.record_dir)

    @classmethod
    def from_environment(cls) -> DevLink | None:
        """The link, or None unless a `flowlog dev` that recomputes has started this process."""
        text = os.environ.pop(VARIABLE, "")
        return cls(msgspec.json.decode(text, type=_Terms)) if text else None

    def request(self, kind: Request, text: str = "") -> str:
        """Send a request, and return its `Answer`. Exit if `flowlog dev` is gone."""
        try:
            with self._lock:
                self._pipe.send_bytes(msgspec.json.encode((kind, text)))
                return self._pipe.recv_bytes().decode()
        except EOFError, OSError:
            raise SystemExit(0) from None


class ChildLink:
    """The parent's end of its connection to a child process, on which it receives requests.

    Start the child with `descriptor` and `variables`, and then call `listen`.
    """

    def __init__(self, role: Role, record_dir: Path) -> None:
        own, self._theirs = socket.socketpair()
        self._pipe = message_pipe(own.detach())
        self._lock = threading.Lock()
        self.descriptor = self._theirs.fileno()
        terms = _Terms(self.descriptor, role, str(record_dir))
        self.variables = {VARIABLE: msgspec.json.encode(terms).decode()}

    def listen(self, on_request: Callable[[Request, str], object]) -> None:
        """Call the function in a thread, until the child has ended."""
        self._theirs.close()
        threading.Thread(target=self._read, args=(on_request,), daemon=True).start()

    def answer(self, answer: Answer) -> None:
        with self._lock, suppress(OSError):  # The child's exit is an event of its own.
            self._pipe.send_bytes(answer.encode())

    def _read(self, on_request: Callable[[Request, str], object]) -> None:
        with suppress(EOFError, OSError):
            while True:
                on_request(*msgspec.json.decode(self._pipe.recv_bytes()))
        with self._lock:
            self._pipe.close()
