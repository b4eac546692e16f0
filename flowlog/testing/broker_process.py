"""A broker in a process of its own, for tests that kill it or must not share its event loop."""

from __future__ import annotations

import re
import threading
from collections import deque
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from flowlog.base.processes import ChildProcess, python_command
from flowlog.errors import FlowlogError

START_SECONDS: Final = 30.0
STOP_SECONDS: Final = 20.0
KEPT_LINES: Final = 200
LOOPBACK: Final = "127.0.0.1"

_RUN_MODULE: Final = (
    "import runpy, sys; sys.path.append(''); runpy.run_module({!r}, None, '__main__', True)"
)
"""The caller's module may be in the current folder, which is searched last."""
_READY = re.compile(r"^ready\b.*?\bon (\S+?:\d+)")


class BrokerProcess:
    """A `flowlog broker` process on loopback, to start, stop, kill and restart on the same data.

    The port is chosen free at the first start and kept, so that clients find the broker again.
    """

    def __init__(
        self,
        data_dir: Path,
        properties: Mapping[str, str] | None = None,
        *,
        module: str = "flowlog",
        prefix: Sequence[str] = (),
        host: str = LOOPBACK,
        arguments: Sequence[str] = (),
        config: Path | None = None,
    ) -> None:
        """Prepare a broker without starting it.

        `module`: what to run in place of `python -m flowlog`, with the same arguments.

        `arguments`: extra arguments, such as `--processes 2`.
        `config`: a settings file, which names the listeners.
        `prefix`: a command that execs the broker, such as `setpriv --reuid 65534`.
        """
        self.data_dir = data_dir
        self.properties = dict(properties or {})
        self._module = module
        self._prefix = list(prefix)
        self._host = host
        self._more = list(arguments)
        self._config = config
        self.port = 0
        self.exit_code: int | None = None
        """The last run's exit code; if negative, the signal that killed it."""
        self.lines: deque[str] = deque(maxlen=KEPT_LINES)
        self._process: ChildProcess | None = None
        self._ready = threading.Event()
        self._dying = threading.Lock()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.stop()

    @property
    def bootstrap(self) -> str:
        """The address to give to any Kafka client, as `host:port`."""
        assert self.port, "start it first"
        return f"{self._host}:{self.port}"

    @property
    def pid(self) -> int:
        """The id of the broker's process."""
        assert self._process is not None, "start it first"
        return self._process.pid

    @property
    def is_running(self) -> bool:
        """Whether the process was started and has not ended."""
        return self._process is not None

    def start(self) -> None:
        """Start the broker and return when it serves.

        Raises:
            FlowlogError: it exited, or did not print `ready` in time; includes its last lines.
        """
        assert self._process is None, "it is already running"
        is_own = self._module == "flowlog"
        program = ("-m", "flowlog") if is_own else ("-c", _RUN_MODULE.format(self._module))
        command = [*self._prefix, *python_command(*program, "broker")]
        command += ["--data-dir", str(self.data_dir)]
        if self._config is not None:
            command += ["--config", str(self._config)]
        elif "," not in self.properties.get("listeners", ""):  # Several have their own ports.
            command += ["--listen", f"{self._host}:{self.port}"]
        if self._host != LOOPBACK:
            command.append("--insecure")
        command += self._more
        for name, text in self.properties.items():
            command += ["-X", f"{name}={text}"]
        self._ready.clear()
        process = self._process = ChildProcess(command, errors=self._read)
        if not process.wait_for(self._ready, START_SECONDS):
            self.kill()
            raise FlowlogError("the broker did not start:\n" + "\n".join(self.lines))

    def stop(self) -> int:
        """End the broker with SIGTERM; return its exit code."""
        process = self._process
        if process is None:
            return 0
        process.terminate()
        has_stopped = process.ends_within(STOP_SECONDS)
        self.kill()
        if not has_stopped:
            raise FlowlogError("the broker did not stop:\n" + "\n".join(self.lines))
        return process.returncode

    def wait(self) -> int:
        """Wait for the broker to end by itself; return its exit code."""
        assert self._process is not None, "start it first"
        code = self._process.wait(STOP_SECONDS)
        self.kill()
        return code

    def kill(self) -> None:
        """End the broker with SIGKILL, as a crash would; from any thread, also while it starts."""
        with self._dying:
            if self._process is not None:
                self.exit_code = self._process.finish(kill_after_s=0)
                self._process = None

    def _read(self, line: str) -> None:
        """Keep the newest lines; learn the port from the line that says `ready`."""
        self.lines.append(line)
        if match := _READY.match(line):
            self.port = int(match[1].rpartition(":")[2])
            self._ready.set()
