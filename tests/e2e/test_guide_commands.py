"""The guide's commands about stream apps work when a person types them, one after the other."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from flowlog.base.ports import free_port
from tests.e2e.waiting import DEADLINE_S, wait_until
from tests.test_guide import DOCS, blocks


class Terminal:
    """Runs commands in a folder, with free ports in place of the guide's."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.port = free_port()
        self.bootstrap = f"127.0.0.1:{self.port}"
        self._environment = os.environ | {
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "FLOWLOG_BOOTSTRAP": self.bootstrap,
        }
        self._processes: list[subprocess.Popen[bytes]] = []

    def save(self, name: str, page: str, block: int = 0) -> None:
        text = list(blocks(DOCS / f"{page}.md", "python"))[block].text
        (self.folder / name).write_text(text)

    def start(self, command: str, *, until: str) -> subprocess.Popen[bytes]:
        """Leave a command running once it has printed `until`."""
        process, output = self._spawn(command)
        wait_until(lambda: until in output.read_text() or process.poll() is not None, what=command)
        assert until in output.read_text()
        return process

    def run(self, command: str) -> str:
        process, output = self._spawn(command)
        assert process.wait(2 * DEADLINE_S) == 0, output.read_text()
        return output.read_text()

    def press_ctrl_c(self, process: subprocess.Popen[bytes]) -> None:
        os.killpg(process.pid, signal.SIGINT)
        process.wait(DEADLINE_S)

    def close(self) -> None:
        for process in reversed(self._processes):
            with suppress(ProcessLookupError):
                self.press_ctrl_c(process)

    def _spawn(self, command: str) -> tuple[subprocess.Popen[bytes], Path]:
        output = self.folder / f"{len(self._processes)}.log"
        with output.open("wb") as log:
            process = subprocess.Popen(
                ["bash", "-o", "pipefail", "-c", command],
                cwd=self.folder,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._processes.append(process)
        return process, output


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    terminal = Terminal(tmp_path)
    yield terminal
    terminal.close()


def commands(page: str) -> list[str]:
    lines = [
        line for one in blocks(DOCS / f"{page}.md", "console") for line in one.text.split("\n")
    ]
    return [line.removeprefix("$ ") for line in lines if line.startswith("$ ")]


@pytest.mark.thorough
def test_a_first_app_runs_and_moves_to_another_cluster(terminal: Terminal) -> None:
    terminal.save("hello.py", "guide/first-app")
    dev, produce, consume = commands("guide/first-app")
    terminal.start(f"{dev} --port {terminal.port}", until="worker started")
    terminal.run(produce)
    terminal.start(consume, until="hello Ada")

    port = free_port()
    terminal.start(f"flowlog dev --port {port}", until=f":{port}")
    # The others need a cluster with SASL, or an address that is not the loopback.
    worker, create, copy = (
        command.replace("kafka1:9092", f"127.0.0.1:{port}")
        .replace(",kafka2:9092", "")
        .replace("/var/lib/", "")
        .replace("orders", "names")
        for command in (commands("operating/workers")[0], *commands("operating/migrate")[:2])
    )
    terminal.run(create)
    terminal.run(copy)
    terminal.start(worker, until="worker started")
    terminal.start(f"{consume} -b 127.0.0.1:{port}", until="hello Ada")


@pytest.mark.thorough
def test_the_tutorials_table_counts_from_when_it_is_added(terminal: Terminal) -> None:
    terminal.save("hello.py", "guide/first-app")
    _, produce, consume = commands("guide/first-app")
    terminal.start(f"flowlog dev --port {terminal.port}", until=f":{terminal.port}")
    http = f"--http 127.0.0.1:{free_port()}"
    worker = terminal.start(f"flowlog worker hello.py {http}", until="worker started")
    terminal.run(produce)
    terminal.start(consume, until="hello Ada")
    terminal.press_ctrl_c(worker)

    first, table, _ = blocks(DOCS / "guide" / "first-app.md", "python")
    (terminal.folder / "hello.py").write_text(first.text + table.text)
    terminal.start(f"flowlog worker hello.py {http}", until="worker started")
    terminal.run(produce)
    get = f"flowlog state get visits Ada {http} -q -o json"
    wait_until(lambda: "found" in terminal.run(f"{get} && echo found; true").split()[-1:], what=get)
    assert json.loads(terminal.run(get))["value"] == 1


@pytest.mark.thorough
def test_a_table_is_queried_rebuilt_and_reset(terminal: Terminal) -> None:
    terminal.save("shop.py", "guide/queries")
    terminal.start(f"flowlog dev --port {terminal.port}", until=f":{terminal.port}")
    get, scan, curl = commands("guide/queries")
    [worker] = [one for one in commands("operating/workers") if "--standbys" in one]
    http, new_http = (f"127.0.0.1:{free_port()}" for _ in range(2))
    old = terminal.start(f"{worker} --http {http}", until="tasks")
    terminal.run("""echo '{"customer": "ada", "total": 25}' | flowlog produce orders""")
    curl = curl.replace("localhost:6066", f"--noproxy '*' {http}")
    wait_until(lambda: '"value":25' in terminal.run(curl).replace(" ", ""), what="counted")
    assert "25" in terminal.run(f"{get} --http {http}")
    assert "ada" in terminal.run(f"{scan} --http {http}")

    topology, describe, rebuild, reset = commands("guide/changing-an-app")
    assert "spent" in terminal.run(topology)
    assert "spent" in terminal.run(describe)
    program = terminal.folder / "shop.py"
    program.write_text(program.read_text().replace('App("shop")', 'App("shop", version=2)'))
    new = terminal.start(f"{rebuild} --yes --http {new_http}", until="version 2 of shop is live")
    assert old.wait(DEADLINE_S), "the old version exits with APP_REPLACED"
    assert "25" in terminal.run(f"{get} --http {new_http}")
    terminal.press_ctrl_c(new)
    assert "shop.v2" in terminal.run(f"{reset} --yes")
