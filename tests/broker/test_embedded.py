"""A broker inside a program of its user, under the loops that users start."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
import textwrap
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer

import flowlog as fl
from flowlog.broker.maintenance.housekeeping import Housekeeping
from flowlog.broker.storage.directory_files import CLEAN_MARKER
from flowlog.errors import ConfigError, FlowlogError
from tests.process import Process

END_SECONDS = 60


@pytest.fixture(autouse=True)
def leaves_nothing_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """No thread and no temporary data, however a test's broker ends."""
    folder = tmp_path / "temporary"
    folder.mkdir()
    monkeypatch.setenv("TMPDIR", str(folder))  # for programs that a test starts
    monkeypatch.setattr("tempfile.tempdir", str(folder))
    threads = set(threading.enumerate())
    yield
    for thread in set(threading.enumerate()) - threads:
        thread.join(END_SECONDS)  # a worker thread that was told to end
        assert not thread.is_alive()
    assert list(folder.iterdir()) == []


def is_served(bootstrap: str) -> bool:
    host, _, port = bootstrap.rpartition(":")
    with socket.socket() as client:
        return client.connect_ex((host, int(port))) == 0


async def produce_and_read_by_group() -> bytes:
    """What waits in the broker (joins, long polls) and what does not, in one story."""
    async with fl.Broker() as broker:
        consumer = AIOKafkaConsumer(
            "greetings",
            bootstrap_servers=broker.bootstrap,
            group_id="readers",
            auto_offset_reset="earliest",
        )
        async with AIOKafkaProducer(bootstrap_servers=broker.bootstrap) as producer:
            await producer.send_and_wait("greetings", b"hello")
        async with consumer:
            record = await asyncio.wait_for(consumer.getone(), 30)
        assert record.value is not None
        return bytes(record.value)


@pytest.mark.parametrize("run", [asyncio.run, anyio.run], ids=["asyncio.run", "anyio.run"])
def test_it_serves_under_any_way_to_start_the_loop(run: Any) -> None:
    story = produce_and_read_by_group
    value = asyncio.run(story()) if run is asyncio.run else anyio.run(story)

    assert value == b"hello"


def test_it_needs_no_event_loop() -> None:
    with fl.Broker() as broker:
        assert is_served(broker.bootstrap)
    assert not is_served(broker.bootstrap)


def test_it_works_inside_a_running_event_loop_without_await() -> None:
    async def story() -> None:
        with fl.Broker() as broker:
            assert is_served(broker.bootstrap)

    asyncio.run(story())


def test_it_is_started_in_one_task_and_closed_in_another() -> None:
    async def story() -> None:
        broker = fl.Broker()
        await asyncio.create_task(broker.__aenter__())
        assert is_served(broker.bootstrap)
        await asyncio.create_task(broker.__aexit__(None, None, None))
        assert not is_served(broker.bootstrap)

    asyncio.run(story())


def test_it_can_be_started_again_on_its_data(tmp_path: Path) -> None:
    broker = fl.Broker(data_dir=tmp_path / "data")
    for _ in range(2):
        with broker:
            assert is_served(broker.bootstrap)
        broker.close()  # once more does no harm


@pytest.mark.parametrize("is_async", [False, True], ids=["with", "async with"])
def test_what_keeps_it_from_starting_is_raised_in_the_caller(is_async: bool) -> None:
    def start(**settings: Any) -> None:
        async def story() -> None:
            async with fl.Broker(**settings):
                raise AssertionError("it started")

        if is_async:
            asyncio.run(story())
        else:
            fl.Broker(**settings).start()

    with pytest.raises(ConfigError, match=r"no\.such\.key"):
        start(properties={"no.such.key": "1"})
    with (
        socket.create_server(("127.0.0.1", 0)) as taken,
        pytest.raises(FlowlogError, match="is in use") as caught,
    ):
        start(port=taken.getsockname()[1])
    assert caught.value.code == "ADDRESS_IN_USE"


def test_a_task_that_is_cancelled_while_it_starts_leaves_no_broker() -> None:
    async def story() -> None:
        async def serve() -> None:
            async with fl.Broker():
                await asyncio.Event().wait()

        task = asyncio.create_task(serve())
        await asyncio.sleep(0)  # it waits for the broker now
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(story())


def test_what_ends_it_while_it_serves_is_raised_when_it_is_closed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def fail(_housekeeping: Housekeeping) -> None:
        raise OSError("the disk is gone")

    monkeypatch.setattr(Housekeeping, "run", fail)
    broker = fl.Broker().start()
    with pytest.raises(OSError, match="the disk is gone"):
        broker.close()


def run_program(*arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """A program that must end by itself."""
    command = [sys.executable, *arguments]
    return subprocess.run(
        command, input=stdin, capture_output=True, text=True, timeout=END_SECONDS, check=False
    )


@pytest.mark.parametrize("is_kept", [False, True], ids=["temporary data", "data that is kept"])
def test_a_program_that_forgets_to_close_it_ends_and_closes_it(
    is_kept: bool, tmp_path: Path
) -> None:
    folder = str(tmp_path / "data") if is_kept else None
    program = f"import flowlog as fl; print(fl.Broker(data_dir={folder!r}).start().bootstrap)"
    ended = run_program("-c", program)
    assert (ended.returncode, ended.stderr) == (0, "")
    assert not is_served(ended.stdout.strip())
    assert (tmp_path / "data" / CLEAN_MARKER).exists() == is_kept


def test_every_line_of_pythons_asyncio_prompt_is_a_task_of_its_own() -> None:
    lines = [
        "import flowlog as fl",
        "broker = fl.Broker()",
        "_ = await broker.__aenter__()",
        "print('serves', broker.bootstrap)",
        "await broker.__aexit__(None, None, None)",
        "print('closed')",
    ]
    ended = run_program("-m", "asyncio", stdin="\n".join(lines) + "\n")
    assert "serves 127.0.0.1:" in ended.stdout
    assert "closed" in ended.stdout
    assert "Error" not in ended.stderr


@pytest.mark.parametrize(
    "program",
    [
        pytest.param(
            """
            with fl.Broker() as broker:
                print(broker.bootstrap, flush=True)
                while True:  # A Ctrl-C just before a sleep is raised only after that sleep.
                    time.sleep(0.05)
            """,
            id="while it serves",
        ),
        pytest.param(
            """
            with fl.Broker():  # Python can drop a Ctrl-C that comes during an import.
                pass
            print("starts", flush=True)
            while True:
                with fl.Broker():
                    pass
            """,
            id="at any moment",
        ),
    ],
)
def test_ctrl_c_ends_the_program_and_deletes_temporary_data(program: str) -> None:
    text = "import flowlog as fl, time\n" + textwrap.dedent(program)
    process = Process(
        [sys.executable, "-c", text], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )
    with process:
        assert process.stdout is not None
        process.stdout.readline()
        os.kill(process.pid, signal.SIGINT)
        try:
            _, errors = process.communicate(timeout=END_SECONDS)
        finally:
            process.kill()  # Else a failure would wait for it for ever.
    assert process.returncode == -signal.SIGINT
    assert errors.rstrip().endswith("KeyboardInterrupt")
