"""Follows a page of the manual as a reader would: saves its files, types its commands, compares.

The page needs no markup beyond what the reader sees:

- A block after the words "Save this as `NAME`:" or "Add this to `NAME`:" goes into that file.
- In a `console` block, a line that begins with `$ ` is a command, and must succeed. Each command
  has its own shell. If lines follow the command, they must be all that it prints.
- `...` stands for any text within a line, or, on a line by itself, for any number of lines.
- A server, such as `flowlog dev`, is left running. The lines after it must appear in its output.
- Lines before a block's first command are further output of the last server that still runs.
  If the first of them is `^C`, that server is stopped first.

Only the addresses differ from the page; see `Terminal.with_free_ports`.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from tests.docs.blocks import Block, blocks
from tests.docs.terminal import Terminal
from tests.e2e.waiting import DEADLINE_S
from tests.waiting import wait_until

FILE = re.compile(r"(Save this as|Add this to)\s+`([^`]+)`:$")
SERVER = re.compile(r"flowlog (dev|broker|worker|console)\b")
COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*)\n", re.MULTILINE)


def output_pattern(shown: str) -> re.Pattern[str]:
    lines = (
        r"(?:.*\n)*?" if line == "..." else ".*".join(map(re.escape, line.split("..."))) + r" *\n"
        for line in shown.splitlines()
    )
    return re.compile("^" + "".join(lines), re.MULTILINE)


@dataclass
class RunningServer:
    process: subprocess.Popen[bytes]
    log: Path
    matched_until: int = 0


class Walkthrough:
    """One reader. A test may act between two calls of `follow`, for example to kill a server."""

    def __init__(
        self,
        terminal: Terminal,
        *,
        queries: tuple[str, ...] = (),
        deadline_s: float = 2 * DEADLINE_S,
    ) -> None:
        """Commands that begin with one of `queries` are repeated until their output is right."""
        self.servers: list[RunningServer] = []
        self._terminal = terminal
        self._queries = queries
        self._deadline_s = deadline_s

    def follow(self, page: Path, *headings: str) -> None:
        """Follow the whole page, or only the sections with these headings."""
        chosen = [block for block in blocks(page) if not headings or block.heading in headings]
        missing = set(headings) - {block.heading for block in chosen}
        assert not missing, f"{page.name} has no blocks under {missing}"
        for block in chosen:
            try:
                self._follow_block(block)
            except Exception as error:
                error.add_note(f"in the block at {page}:{block.line}")
                for server in self.servers:
                    error.add_note(f"{server.process.args}:\n{server.log.read_text()[-4000:]}")
                raise

    def _follow_block(self, block: Block) -> None:
        text = self._terminal.with_free_ports(block.text)
        if found := FILE.search(block.introduction):
            path = self._terminal.folder / found[2]
            path.write_text(text if found[1] == "Save this as" else f"{path.read_text()}\n\n{text}")
        elif block.language == "console":
            server_output, *parts = COMMAND.split(text)
            if server_output:
                self._watch_last_server(server_output)
            for command, shown in zip(parts[::2], parts[1::2], strict=True):
                if SERVER.match(command):
                    self.servers.append(RunningServer(*self._terminal.spawn(command)))
                    self._wait_for_output(self.servers[-1], shown)
                else:
                    self._run(command, shown)

    def _watch_last_server(self, shown: str) -> None:
        running = [server for server in self.servers if server.process.poll() is None]
        assert running, "no server is running"
        server = running[-1]
        if shown.startswith("^C\n"):
            server.matched_until = len(server.log.read_text())
            self._terminal.press_ctrl_c(server.process)
        self._wait_for_output(server, shown.removeprefix("^C\n"))

    def _wait_for_output(self, server: RunningServer, shown: str) -> None:
        def find() -> re.Match[str] | None:
            return output_pattern(shown).search(server.log.read_text(), server.matched_until)

        self._wait(lambda: server.process.poll() is not None or find() is not None)
        found = find()
        assert found, f"the server did not print:\n{shown}"
        server.matched_until = found.end()

    def _run(self, command: str, shown: str) -> None:
        problem = ""

        def attempt() -> bool:
            nonlocal problem
            process, log = self._terminal.spawn(command)
            code = process.wait(2 * DEADLINE_S)
            printed = log.read_text().rstrip("\n") + "\n"
            is_right = code == 0 and (not shown or output_pattern(shown).fullmatch(printed))
            problem = "" if is_right else f"{command} exited with {code} and printed:\n{printed}"
            return not problem or not command.startswith(self._queries)

        self._wait(attempt)
        assert not problem, f"{problem}The page shows:\n{shown}"

    def _wait(self, reached: Callable[[], bool]) -> None:
        with suppress(TimeoutError):  # The caller's assertion says more.
            wait_until(reached, what="as shown", deadline_s=self._deadline_s)
