"""The operator's terminal. All machines of the guides share its folder and the loopback address."""

import os
import random
import re
import shlex
import signal
import socket
import time
from contextlib import suppress
from pathlib import Path

from tests.docs.terminal import Terminal
from tests.docs.walkthrough import RunningServer
from tests.upgrade import releases
from tests.waiting import wait_until

PATIENCE_S = 240
REQUEST_S = 60
"""The `--timeout` of commands, for a busy machine. Servers keep their defaults."""
PORTS = 1000
ADDRESS = re.compile(r"(?:kafka(\d+)\.example|127\.0\.0\.1)(?::(\d+))?")


def report(text):
    print(time.strftime("%H:%M:%S"), text, flush=True)


def reserve_ports():
    """A socket on the first of `PORTS` free ports, which keeps other drills away from them.

    They lie below the ports of outgoing connections, so a stopped node's ports stay free.
    """
    for first in random.sample(range(12_000, 32_000, PORTS), 20):
        with suppress(OSError):
            for port in range(first, first + PORTS):
                socket.create_server(("127.0.0.1", port)).close()
            return socket.create_server(("127.0.0.1", first))
    raise AssertionError(f"there are no {PORTS} free ports in a row")


class OperatorShell(Terminal):
    """Takes commands with the guides' addresses. `flowlog` is the one of `release`."""

    def __init__(self, folder, release):
        super().__init__(folder)
        self.release = release
        self.programs = []
        """More folders for the PATH."""
        self.servers = {}
        """By name, those that are meant to be running."""
        self._reservation = reserve_ports()
        self._environment = {
            name: value
            for name, value in self._environment.items()
            if not name.startswith("FLOWLOG_")
        }

    def with_free_ports(self, text):
        """Keeps the distance between a host's ports, on which `flowlog init --secure` relies."""

        def local(found):
            host, port = int(found[1] or 1), int(found[2] or 9092)
            return f"127.0.0.1:{self._reservation.getsockname()[1] + port % PORTS + host - 1}"

        return ADDRESS.sub(local, text)

    def spawn(self, command, **variables):
        folders = [Path(releases.command(self.release)).parent, *self.programs, os.environ["PATH"]]
        path = os.pathsep.join(map(str, folders))
        local = self.with_free_ports(command).replace("/mnt/", "mnt/")
        process, log = super().spawn(local, PATH=path, **variables)
        report(f"  $ {command}  # {log.name}")
        return process, log

    def run(self, command, *, answer=None, **variables):
        """Run a command once; it must succeed. `answer` is for its prompt."""
        if answer is not None:
            command += f" <<< {shlex.quote(answer)}"
        process, log = self.spawn(command, FLOWLOG_TIMEOUT=str(REQUEST_S), **variables)
        self.wait(lambda: process.poll() is not None, f"done with `{command}`")
        output = log.read_text()
        assert process.returncode == 0, f"`{command}` exited with {process.returncode}:\n{output}"
        return output

    def write(self, name, text):
        path = self.folder / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(self.with_free_ports(text))

    def edit(self, name, pattern, replacement):
        """Replace the one match of a pattern in a file."""
        path, replacement = self.folder / name, self.with_free_ports(replacement)
        text, count = re.subn(pattern, replacement, path.read_text(), flags=re.M)
        assert count == 1, f"{name} has {pattern!r} {count} times"
        path.write_text(text)

    def read(self, name):
        return (self.folder / name).read_text().strip()

    def serve(self, name, command, **variables):
        assert name not in self.servers, f"{name} is running already"
        self.servers[name] = RunningServer(*self.spawn(command, **variables))

    def wait_for_line(self, name, pattern):
        log = self.servers[name].log
        self.wait(lambda: re.search(pattern, log.read_text(), re.M), f"{pattern!r} from {name}")

    def stop(self, *names):
        """Send SIGTERM to these servers, and wait; return their exit codes."""
        report(f"  SIGTERM: {', '.join(names)}")
        processes = [self.servers.pop(name).process for name in names]
        for process in processes:
            process.terminate()
        return [process.wait(PATIENCE_S) for process in processes]

    def kill(self, *names):
        report(f"  SIGKILL: {', '.join(names)}")
        self._kill([self.servers.pop(name).process for name in names])

    def wait(self, reached, what):
        """Fails at once if a server ends meanwhile."""
        wait_until(lambda: self.check_servers() or reached(), what=what, deadline_s=PATIENCE_S)

    def check_servers(self):
        for name, server in self.servers.items():
            code = server.process.poll()
            assert code is None, f"{name} exited with {code}:\n{server.log.read_text()[-4000:]}"

    def lines_with(self, words):
        """From the output of all commands and servers so far."""
        lines = (line for log in self._logs.glob("*.log") for line in log.read_text().splitlines())
        return [line for line in lines if words in line]

    def last_output(self):
        """The end of the output of all that still runs."""
        return "\n".join(
            f"--- {process.args[-1]}\n{(self._logs / f'{number}.log').read_text()[-1500:]}"
            for number, process in enumerate(self._processes)
            if process.poll() is None
        )

    def close(self):
        self._kill([process for process in self._processes if process.poll() is None])
        self._reservation.close()

    def _kill(self, processes):
        for process in processes:
            os.killpg(process.pid, signal.SIGKILL)
        for process in processes:
            process.wait()
