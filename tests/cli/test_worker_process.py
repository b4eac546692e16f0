"""`flowlog worker` and `flowlog demo` as processes against a real broker."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Protocol
from uuid import uuid4

import pytest

from flowlog.base.ports import free_range
from tests.process import Process
from tests.waiting import Deadline

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.skipif(sys.platform == "win32", reason="stops by signals"),
]

WAIT_S = 60.0
Run = Callable[..., tuple[int, str, str]]
Ask = Callable[..., str]


class Broker(Protocol):
    @property
    def bootstrap(self) -> str: ...


@pytest.fixture
def name() -> str:
    """The app's name, which its topic bears too."""
    return f"counter-{uuid4().hex[:8]}"


@pytest.fixture
def app(tmp_path: Path, name: str) -> Path:
    """An app that counts the words of a topic."""
    file = tmp_path / "counter.py"
    file.write_text(
        f"""
import flowlog as fl

app = fl.App({name!r})
words = app.topic({name!r}, value=str)


@app.stream(words)
def lower(word: str) -> str:
    return word.lower()


counts = lower.group_by(lambda word: word, name="by-word").count(name="counts")
"""
    )
    return file


@pytest.fixture
def worker(flowlog_broker: Broker, app: Path) -> Iterator[Callable[..., Process]]:
    """Start `flowlog worker` on the app; whatever is left is killed at the end."""
    started: list[Process] = []

    def start(*arguments: str) -> Process:
        process = Process(
            [sys.executable, "-m", "flowlog", "worker", str(app), "-b", flowlog_broker.bootstrap, *arguments],
            cwd=app.parent,
            stderr=subprocess.PIPE,
            text=True,
        )  # fmt: skip
        started.append(process)
        return process

    yield start
    for process in started:
        process.kill()
        process.communicate()


def wait_count(run: Run, http: str, word: str, count: int) -> None:
    """Until the app says that it counted the word so often."""
    deadline = Deadline(WAIT_S)
    while True:
        code, out, err = run("state", "get", "counts", word, "--http", http)
        if code == 0 and json.loads(out)["value"] == count:
            return
        deadline.check(f"still: {out}{err}")
        time.sleep(0.1)


@pytest.mark.thorough
def test_a_worker_answers_stops_and_goes_on_where_it_stood(
    run: Run,
    ask: Ask,
    worker: Callable[..., Process],
    name: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    ask("topics", "create", name, "-p", "2")
    http = f"127.0.0.1:{free_range(2)}"
    for count in (1, 2):
        process = worker("--http", http, "--state-dir", "~/state")
        ask("produce", name, stdin="Apple\n")
        wait_count(run, http, "apple", count)
        process.send_signal(signal.SIGTERM)
        assert process.wait(WAIT_S) == 0
    assert (tmp_path / "home/state" / name).is_dir()


@pytest.mark.thorough
def test_several_processes_share_the_work_and_stop_together(
    run: Run, ask: Ask, worker: Callable[..., Process], name: str
) -> None:
    ask("topics", "create", name, "-p", "4")
    port = free_range(2)
    process = worker("--processes", "2", "--http", f"127.0.0.1:{port}", "--state-dir", "state")
    ask("produce", name, stdin="apple\npear\n" * 5)
    for http in (f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"):
        for word in ("apple", "pear"):  # whoever owns it, both answer
            wait_count(run, http, word, 5)
    process.send_signal(signal.SIGINT)
    assert process.wait(WAIT_S) == 0
    for number in (0, 1):
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port + number), 1)


@pytest.mark.thorough
def test_an_app_that_cannot_be_loaded_is_not_tried_again(
    worker: Callable[..., Process], app: Path
) -> None:
    app.write_text("x = 1\n")
    process = worker("--processes", "2")
    _out, err = process.communicate(timeout=WAIT_S)
    assert process.returncode == 2
    assert "error[APP_NOT_FOUND]: counter defines no app\n" in err
    assert "exited with 2; giving up\n" in err


def test_no_broker_is_said_at_once(run: Run, app: Path) -> None:
    code, _out, err = run("worker", str(app), "-b", "127.0.0.1:1", "--http", "127.0.0.1:0")
    assert code == 3
    assert err.startswith(
        "error[CANNOT_CONNECT]: cannot connect to 127.0.0.1:1 (connection refused)"
    )


@pytest.mark.thorough
def test_the_demo_shows_its_numbers_and_ends_in_time() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "flowlog", "demo", "--for", "2"],
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "matches the batch answer" in done.stdout
    assert "console at http://127.0.0.1:" in done.stderr


@pytest.mark.thorough
def test_the_demos_address_answers_at_once_and_stays_while_the_console_is_open(run, monkeypatch):
    from flowlog.demo import view

    answers = []
    is_console_open = view.Queries.is_console_open

    def open_console(bootstrap, queries, **options):
        monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
        assert not is_console_open(queries)
        assert queries._get("/api/v1/status"), "the printed address does not answer"
        return 0

    def close_console_soon(queries):
        if len(answers) == 2:
            monkeypatch.setattr(view, "CONSOLE_CLOSED_S", 0)
        answers.append(is_console_open(queries))
        return answers[-1]

    monkeypatch.setattr("signal.signal", lambda *arguments: None)
    monkeypatch.setattr(view, "TIMEOUT_S", WAIT_S)
    monkeypatch.setattr(view, "run", open_console)
    monkeypatch.setattr(view.Queries, "is_console_open", close_console_soon)
    code, _, err = run("demo")
    assert (code, answers) == (0, [True, True, False]), err
    assert "still serving" in err
