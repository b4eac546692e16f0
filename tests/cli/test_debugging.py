"""What a user learns of an app that waits, has gone silent, is at a breakpoint, or aborts."""

import asyncio
import json
import os
import re
import signal
import sys
import threading
from collections.abc import Iterator

import httpx
import pytest

import flowlog as fl
from flowlog.base.ports import free_ports
from flowlog.cli.diagnose.doctor import app as doctor
from flowlog.cli.main import main
from flowlog.errors import FlowlogError
from tests.cli.dev_edits import edit
from tests.cli.test_dev_process import dev as dev
from tests.console.api import Api
from tests.process import Process
from tests.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

REASON = "429 <img src=x>\x1b[2J"


@pytest.fixture(scope="module")
def bootstrap():
    with fl.Broker() as broker:
        yield broker.bootstrap


@pytest.fixture
def printed(bootstrap, capsys, monkeypatch):
    monkeypatch.setattr(doctor, "MEASURE_S", 0.1)

    def run(*words):
        main(["-b", bootstrap, *words])
        return " ".join("".join(capsys.readouterr()).split())

    return run


def paused_chat():
    app = fl.App("chats", partitions=1)
    messages = app.topic("messages", key=str, value=str)

    @app.stream(messages, to="replies")
    async def chat(text: str, history: fl.State[str]) -> str:
        await asyncio.sleep(0)
        raise fl.RetryLaterError(REASON, after_s=3000)

    return app, messages


def test_a_pause_and_its_waiting_records_show_everywhere(bootstrap, printed, tmp_path, monkeypatch):
    monkeypatch.setattr("flowlog.streams.runtime.step_runner.FINISH_S", 0.5)
    app, messages = paused_chat()
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with (
        app.running(bootstrap, state_dir=str(tmp_path), http=address) as client,
        httpx.Client(base_url=f"http://{address}", trust_env=False, timeout=DEADLINE_S) as http,
    ):
        for number in range(30):
            client.send(messages, "hi", key=str(number))
        unread = "0 records unread, and 30 waiting for calls"
        wait_until(lambda: unread in printed("doctor", "chats"), "the records are stored")
        for words in ["doctor", "chats"], ["app", "top", "chats", "--once", "--interval", "0.1"]:
            text = printed(*words)
            assert "30 waiting for calls" in text
            assert "429 <img src=x>" in text
            assert "\x1b[2J" not in text
        [calls] = http.get("/v1/activity").json()["calls"]
        assert (calls["waiting"], calls["oldest_call_s"]) == (30, None)
        assert http.get("/readyz").is_success
        paused = "The step chat of chats is paused"
        wait_until(lambda: paused in http.get("/api/v1/home").text, "the console says so")
        lag = 'flowlog_stream_lag_records{app="chats",topic="messages"} 30.0'
        wait_until(lambda: lag in http.get("/metrics").text, "the lag counts them")
    assert "30 records waiting for the calls of chat" in printed("app", "describe", "chats")


def test_the_oldest_open_call_shows_everywhere(bootstrap, printed, tmp_path, monkeypatch):
    monkeypatch.setattr("flowlog.streams.runtime.step_runner.FINISH_S", 0.5)
    app = fl.App("payments", partitions=1)
    amounts = app.topic("amounts", value=int)

    @app.stream(amounts)
    async def pay(amount: int) -> None:
        await asyncio.Event().wait()

    address = f"127.0.0.1:{free_ports(1)[0]}"
    with (
        app.running(bootstrap, state_dir=str(tmp_path), http=address) as client,
        httpx.Client(base_url=f"http://{address}", trust_env=False, timeout=DEADLINE_S) as http,
    ):
        client.send(amounts, 1)
        said = re.compile(r"pay: .*the oldest open call has run for \d")
        wait_until(lambda: said.search(printed("doctor", "payments")), "doctor says so")
        top = printed("app", "top", "payments", "--once", "--interval", "0.1", "-o", "json")
        in_console = Api(http).get_when(
            lambda shown: shown["activity"] and shown["activity"]["calls"], "app", name="payments"
        )
    for [calls] in json.loads(top)["calls"], in_console["activity"]["calls"]:
        assert calls["step"] == "pay"
        assert calls["oldest_call_s"] > 0


def test_a_source_that_returns_is_reported_and_one_that_follows_the_hint_is_reopened(
    bootstrap, printed, tmp_path, caplog
):
    app, positions = fl.App("feed", partitions=1), []

    @app.source("ticks")
    def ticks(position: int | None) -> Iterator[tuple[int, int]]:
        positions.append(position)
        yield 1, len(positions)
        if position is None:
            raise fl.RetryLaterError("closed", after_s=0)

    with app.running(bootstrap, state_dir=str(tmp_path), http="127.0.0.1:0"):
        said = "ticks reads no more, because its function has returned"
        wait_until(lambda: said in caplog.text, "the log says so")
        wait_until(lambda: said in printed("doctor", "feed"), "doctor says so")
    assert positions[:2] == [None, 1]


def test_a_source_that_fails_in_a_library_names_both_lines(bootstrap, tmp_path):
    app = fl.App("broken", partitions=1)

    @app.source("prices")
    def prices(position: int | None) -> Iterator[tuple[int, int]]:
        yield json.loads("free"), 1

    with pytest.raises(FlowlogError, match=r"decoder.py:\d+, called from test_debugging.py:\d+"):
        app.run(bootstrap, state_dir=str(tmp_path), stop=threading.Event())


DEBUGGED = """
import asyncio
from collections.abc import Iterator
import flowlog as fl

app = fl.App("debugged", partitions=1)

@app.source("numbers")
def numbers(position: int | None) -> Iterator[tuple[int, int]]:
    if position is None:
        yield from [(20, 1), (21, 2)]

@app.stream(numbers, to="doubled"{options})
{kind} double(number: int) -> int:
    breakpoint()
    {body}
    print("result", 2 * number, flush=True)
    return 2 * number
"""
KINDS = {
    "plain": {"kind": "def", "options": "", "body": "pass"},
    "async": {"kind": "async def", "options": "", "body": "await asyncio.sleep(0)"},
    "in threads": {"kind": "def", "options": ", concurrency=1", "body": "pass"},
}


@pytest.fixture
def terminal():
    keyboard, device = os.openpty()
    yield keyboard, device
    os.close(keyboard)
    os.close(device)


def at_prompt(running, keyboard, number):
    running.wait_line(r"> .*app.py\(\d+\)double")
    os.write(keyboard, b"p 'seen', number\n")
    running.wait_line(f"'seen', {number}")


@pytest.mark.parametrize("kind", KINDS)
def test_a_breakpoint_gives_pdb_and_ctrl_c_leaves_it(dev, tmp_path, terminal, kind):
    keyboard, device = terminal
    (tmp_path / "app.py").write_text(DEBUGGED.format(**KINDS[kind]))
    running = dev("app.py", "--http", "127.0.0.1:0", stdin=device)
    at_prompt(running, keyboard, 20)
    os.write(keyboard, b"c\n")
    at_prompt(running, keyboard, 21)
    assert running.end(signal.SIGINT) == 0
    running.wait_line("result 42")
    running.wait_line("worker stopped")


def test_a_save_leaves_the_prompt_and_the_new_code_stops_even_if_it_fails(dev, tmp_path, terminal):
    keyboard, device = terminal
    (tmp_path / "app.py").write_text(DEBUGGED.format(**KINDS["plain"]))
    running = dev("app.py", "--http", "127.0.0.1:0", stdin=device)
    at_prompt(running, keyboard, 20)
    edit(tmp_path / "app.py", {"pass": "number //= 0"})
    at_prompt(running, keyboard, 20)
    os.write(keyboard, b"c\n")
    running.wait_line("the earlier code keeps running")
    edit(tmp_path / "app.py", {"//= 0": "*= 10"})
    at_prompt(running, keyboard, 20)
    os.write(keyboard, b"q\n")
    running.wait_line("result 420")
    assert running.end(signal.SIGINT) == 0


ABORTING = """
import asyncio, os, resource
import flowlog as fl

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
app = fl.App("{name}", partitions=1)

@app.stream(app.topic("{name}", value=int){options})
{kind} parse(number: int) -> None:
    {body}
    if number == 50:
        os.abort()
"""


@pytest.mark.parametrize("kind", KINDS)
def test_an_abort_names_the_step_and_after_a_restart_its_record(bootstrap, printed, tmp_path, kind):
    name = kind.replace(" ", "-")
    (tmp_path / "app.py").write_text(ABORTING.format(name=name, **KINDS[kind]))
    app = fl.App("producer", partitions=1)
    numbers = app.topic(name, value=int)
    printed("topics", "create", name, "--partitions", "1")
    with app.connect(bootstrap) as client:
        for number in range(100):
            client.send(numbers, number)
    command = [sys.executable, "-m", "flowlog", "worker", "app.py", "--http", "127.0.0.1:0"]
    for start in range(2 if kind == "plain" else 1):
        with Process(
            [*command, "-b", bootstrap], tmp_path / f"{start}.log", cwd=tmp_path
        ) as worker:
            assert worker.wait() == -signal.SIGABRT, worker.log
        assert re.search(r'app.py", line \d+ in parse\n', worker.log)
        assert f"the input {name}-0@" in worker.log
    assert f"the input {name}-0@50\n" in worker.log
