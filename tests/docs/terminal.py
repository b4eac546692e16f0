"""A shell in an empty folder, for the commands of the manual."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

from flowlog.base.ports import free_port
from tests.docs.blocks import DOCS, blocks
from tests.e2e.waiting import DEADLINE_S
from tests.process import Process
from tests.waiting import wait_until

INSTALLATION = Path(os.environ.get("FLOWLOG_TEST_INSTALLATION", sys.prefix))
"""The virtual environment whose `flowlog` and `python` the commands use."""


class Terminal:
    """Runs commands in a folder, with free ports in place of the guide's."""

    def __init__(self, folder: Path) -> None:
        self._logs = folder
        self.folder = folder / "work"
        self.folder.mkdir()
        self._ports: dict[int, int] = defaultdict(free_port)
        self.port = self._ports[9092]
        self.http = f"127.0.0.1:{self._ports[6066]}"
        self.bootstrap = f"127.0.0.1:{self.port}"
        self._environment = os.environ | {
            "PATH": f"{INSTALLATION / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "TZ": "UTC",
            "FLOWLOG_BOOTSTRAP": self.bootstrap,
            "FLOWLOG_HTTP": self.http,
            "FLOWLOG_WORKER_HTTP": f"{self.http}+",
            "no_proxy": ",".join(filter(None, ["127.0.0.1", os.environ.get("no_proxy")])),
        }
        self._processes: list[Process] = []

    def with_free_ports(self, text: str) -> str:
        """Replace each loopback address by a free one, always the same for the same port.

        Clients and workers get their default addresses from the environment. `flowlog dev`, and a
        broker without `--listen` or a configuration file, get them as options.
        """
        text = re.sub(
            r"(?:127\.0\.0\.1|localhost):(\d+)",
            lambda found: f"127.0.0.1:{self._ports[int(found[1])]}",
            text,
        )
        for command, option in (
            ("dev(?!.*--port)", f"--port {self.port}"),
            ("dev(?!.*--http )", f"--http {self.http}"),
            ("broker(?!.*--(listen|config|profile))", f"--listen {self.bootstrap}"),
        ):
            text = re.sub(rf"(?m)^(\$ )?flowlog {command}", rf"\g<0> {option}", text)
        return text

    def save(self, name: str, page: str, block: int = 0) -> None:
        text = list(blocks(DOCS / f"{page}.md", "python"))[block].text
        (self.folder / name).write_text(text)

    def start(self, command: str, *, until: str) -> Process:
        """Leave a command running once it has printed `until`."""
        process, _ = self.spawn(command)
        self.wait_for(process, until)
        return process

    def wait_for(self, process: Process, text: str) -> None:
        output, what = self._output_of(self._processes.index(process)), str(process.args)
        wait_until(lambda: text in output.read_text() or process.poll() is not None, what=what)
        assert text in output.read_text()

    def unset(self, variable: str) -> None:
        del self._environment[variable]

    def run(self, command: str) -> str:
        process, output = self.spawn(command)
        assert process.wait(2 * DEADLINE_S) == 0, output.read_text()
        return output.read_text()

    def press_ctrl_c(self, process: Process) -> None:
        process.signal_group(signal.SIGINT)
        process.wait(DEADLINE_S)

    def close(self) -> None:
        for process in reversed(self._processes):
            self.press_ctrl_c(process)

    def spawn(self, command: str, **variables: str) -> tuple[Process, Path]:
        """Start a command; return its process and the file that gets its output."""
        output = self._output_of(len(self._processes))
        with output.open("wb") as log:
            process = Process(
                ["bash", "-o", "pipefail", "-c", command],
                cwd=self.folder,
                env=self._environment | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._processes.append(process)
        return process, output

    def _output_of(self, number: int) -> Path:
        return self._logs / f"{number}.log"


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    terminal = Terminal(tmp_path)
    yield terminal
    terminal.close()
