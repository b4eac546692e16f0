"""Connector test kit: a worker in a process of its own, which loads its app and then waits to be started.

The two sides exchange lines over the child's standard input and output. The child commits and
exits when its input ends.
"""

from __future__ import annotations

import faulthandler
import logging
import os
import signal
import sys
import threading
from collections import Counter, deque
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from flowlog.base.logs import configure_logging
from flowlog.base.processes import ChildProcess, python_command
from flowlog.config.sections import HttpSettings
from flowlog.running.shipping import unpack_with_properties
from flowlog.streams.runtime.worker import Worker

from .traps import FROZEN, TRAP, WRITES, Moment

_CHILD: Final = "from flowlog.testing.connectors.worker import work; work()"
_ARMED: Final = "armed"
_START: Final = "start"
_LINES_KEPT: Final = 200
_STACKS_S: Final = 5.0


class WorkerProcess:
    """The parent's handle on a worker's process.

    `heard` counts the words that the child has sent.
    """

    def __init__(self, app_file: Path, bootstrap: str, state_dir: Path, *, http: bool) -> None:
        self.heard = Counter[str]()
        self.address = ""
        self.last_partition = ""
        """The partition of the last write that its sink has begun."""
        self.lines: deque[str] = deque(maxlen=_LINES_KEPT)
        command = python_command("-c", _CHILD, app_file, bootstrap, state_dir, "1" * http)
        self._process = ChildProcess(command, output=self._hear, errors=self.lines.append)

    @property
    def exit_code(self) -> int | None:
        return self._process.poll()

    @property
    def is_armed(self) -> bool:
        return self.heard[_ARMED] > self.heard[FROZEN]

    def start(self) -> None:
        self._say(_START)

    def arm(self, moment: Moment, records: int, share: float) -> None:
        """Set the child's trap; see `Trap.arm`."""
        self._say(f"{moment} {records} {share}")

    def wait_until_stopped(self) -> None:
        """Wait until a child that has announced its freeze has stopped. Only then may it be resumed."""
        os.waitpid(self._process.pid, os.WUNTRACED)

    def resume(self) -> None:
        self._process.send_signal(signal.SIGCONT)

    def request_stop(self) -> None:
        self._process.close_input()

    def end_with_stacks(self) -> None:
        """End a worker that seems to hang. Afterwards `lines` shows where each thread was."""
        self._process.send_signal(signal.SIGUSR1)
        self._process.finish(kill_after_s=_STACKS_S)

    def kill(self) -> None:
        """Kill the process, if it still runs. Afterwards `lines` is complete."""
        self._process.finish(kill_after_s=0)

    def _say(self, line: str) -> None:
        self._process.send(f"{line}\n".encode())

    def _hear(self, word: str) -> None:
        if ":" in word:
            self.address = word
        elif word.startswith(WRITES):
            self.last_partition = word.split()[1]
        self.heard[word] += 1


def work() -> None:
    """Run the child process: load the app, wait for the order to start, and work."""
    app_file, bootstrap, state_dir, http = sys.argv[1:]
    faulthandler.register(signal.SIGUSR1, chain=True)  # Then the signal ends the process.
    output = os.dup(1)
    os.dup2(2, 1)  # What the connector prints is part of the log.
    TRAP.tell = lambda word: os.write(output, f"{word}\n".encode())
    configure_logging(logging.INFO, form="%(levelname)s %(message)s")
    app, properties = unpack_with_properties(Path(app_file).read_bytes())
    worker = Worker(
        app,
        bootstrap=bootstrap,
        state_dir=Path(state_dir),
        http="127.0.0.1:0" if http else None,
        client_config=properties,
        access=HttpSettings(),
    )
    stop = threading.Event()
    orders = open(0, closefd=False)  # noqa: SIM115 - `sys.stdin` would be locked at exit
    if orders.readline():
        threading.Thread(target=_obey, args=(orders, stop), daemon=True).start()
        if http:
            threading.Thread(target=_tell_address, args=(worker, stop), daemon=True).start()
        worker.run(stop)


def _obey(orders: Iterable[str], stop: threading.Event) -> None:
    for order in orders:
        moment: Any
        moment, records, share = order.split()
        TRAP.arm(moment, int(records), float(share))
        TRAP.tell(_ARMED)
    stop.set()


def _tell_address(worker: Worker, stop: threading.Event) -> None:
    while not stop.wait(0.02):
        if worker.own_address:
            TRAP.tell(worker.own_address)
            return
