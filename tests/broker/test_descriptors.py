"""A broker that may open few files goes on serving, whoever else wants its descriptors."""

from __future__ import annotations

import errno
import os
import resource
import socket
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path

import anyio
import pytest
from anyio.abc import SocketAttribute
from kio.schema.errors import ErrorCode

from flowlog.broker import descriptors
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.server import BrokerServer
from flowlog.testing.broker_process import BrokerProcess
from tests.broker.local_broker import LocalBroker
from tests.fakes.faulty_files import FaultyFiles
from tests.waiting import until

from .disk_client import create, fetch, produce, read
from .few_descriptors import OPEN_FILES
from .raw_client import RawClient

pytestmark = pytest.mark.anyio

LIMIT = 200
IDLE = 400
PARTITIONS = 60
DEADLINE_SECONDS = 60


def connect(bootstrap: str) -> socket.socket:
    host, _, port = bootstrap.rpartition(":")
    return socket.create_connection((host, int(port)), DEADLINE_SECONDS)


async def test_idle_connections_beyond_the_limit_cost_the_others_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each new partition needs new files, while more clients want in than there are descriptors."""
    monkeypatch.setenv(OPEN_FILES, str(LIMIT))
    process = BrokerProcess(tmp_path, module="tests.broker.few_descriptors")
    with process as broker:
        async with await RawClient.connect(broker.bootstrap) as client:
            with ExitStack() as idle, anyio.fail_after(DEADLINE_SECONDS):
                for _ in range(IDLE):
                    idle.enter_context(connect(broker.bootstrap))
                assert await create(client, "orders", PARTITIONS) is ErrorCode.none
                for partition in range(PARTITIONS):
                    value = b"%d" % partition
                    error = await produce(client, "orders", value, partition=partition)
                    assert error is ErrorCode.none, partition
                for partition in range(PARTITIONS):
                    assert await read(client, "orders", partition=partition) == [b"%d" % partition]
            await wait_until_it_takes_a_client(broker.bootstrap)
    lines = list(process.lines)
    assert [line for line in lines if "offline" in line or "Traceback" in line] == []
    assert len([line for line in lines if "no room for" in line]) == 1


def open_until_refused(files: ExitStack) -> None:
    while True:
        try:
            files.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        except OSError:
            return


def said(caplog: pytest.LogCaptureFixture, words: str) -> list[str]:
    return [r.getMessage() for r in caplog.records if words in r.getMessage()]


async def wait_until_it_takes_a_client(bootstrap: str) -> None:
    """It notices only by and by that the idle ones hung up."""
    with anyio.fail_after(DEADLINE_SECONDS):
        while True:
            try:
                async with await RawClient.connect(bootstrap) as client:
                    assert await read(client, "orders") == [b"0"]
                    return
            except anyio.EndOfStream, anyio.BrokenResourceError:
                await anyio.sleep(0.05)


async def test_a_program_that_uses_up_all_descriptors_does_not_take_its_broker_offline(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The embedded broker shares the limit with its program, which is not told to keep to one."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    late = socket.socket()
    async with LocalBroker() as broker, await RawClient.connect(broker.bootstrap) as client:
        assert await create(client, "orders", 8) is ErrorCode.none
        with late, ExitStack() as files:
            files.callback(resource.setrlimit, resource.RLIMIT_NOFILE, before)
            highest = os.open(os.devnull, os.O_RDONLY)
            files.callback(os.close, highest)
            resource.setrlimit(resource.RLIMIT_NOFILE, (highest + 8, before[1]))
            open_until_refused(files)
            late.connect(client.stream.extra(SocketAttribute.remote_address))
            for partition in range(8):
                assert await produce(client, "orders", b"during", partition=partition) is (
                    ErrorCode.none
                )
            await until(lambda: bool(said(caplog, "no room for")))
        async with await RawClient.connect(broker.bootstrap) as other:
            assert await read(other, "orders", partition=7) == [b"during"]
        assert await read(client, "orders", partition=7) == [b"during"]
    assert said(caplog, "offline") == []
    assert len(said(caplog, "no room for")) == 1


@pytest.mark.parametrize("durability", ["replicated", "fsync"])
async def test_a_request_that_finds_no_descriptor_fails_and_the_next_one_does_not(
    tmp_path: Path, durability: str, caplog: pytest.LogCaptureFixture
) -> None:
    def decide(operation: str, path: str) -> OSError | None:
        is_of_log = operation == "open" and path.endswith(".log")
        return OSError(errno.EMFILE, os.strerror(errno.EMFILE), path) if is_of_log else None

    files = FaultyFiles()
    properties = {
        "listeners": "PLAINTEXT://127.0.0.1:0",
        "log.dirs": str(tmp_path),
        "durability": durability,
    }
    server = BrokerServer(BrokerConfig.from_properties(properties), files=files)
    async with server, await RawClient.connect(server.bootstrap) as client:
        assert await create(client, "orders") is ErrorCode.none
        files.fail_when(decide)
        assert await produce(client, "orders", b"refused") is ErrorCode.kafka_storage_error
        files.heal()
        assert await produce(client, "orders", b"taken") is ErrorCode.none
        assert (await fetch(client, "orders")).error_code is ErrorCode.none
        assert await read(client, "orders") == [b"taken"]
    assert said(caplog, "offline") == []


async def test_only_connections_above_the_limit_are_refused(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with (
        LocalBroker(properties={"max.connections": "3"}) as broker,
        AsyncExitStack() as clients,
    ):
        first, *_ = [
            await clients.enter_async_context(await RawClient.connect(broker.bootstrap))
            for _ in range(3)
        ]
        assert await create(first, "orders") is ErrorCode.none
        for _ in range(5):
            async with await RawClient.connect(broker.bootstrap) as refused:
                with pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
                    await refused.receive_frame()
        assert len(said(caplog, "max.connections")) == 1
        await clients.aclose()
        await until(lambda: broker._server.connection_count == 0)
        async with await RawClient.connect(broker.bootstrap) as client:
            assert await read(client, "orders") == []


@pytest.mark.parametrize("limit", [64, 256, 1024, 20_000, 2**31 - 1])
@pytest.mark.parametrize("directory_count", [1, 4])
def test_logs_and_connections_fit_into_the_limit_together(limit: int, directory_count: int) -> None:
    open_files_max, connections_max = descriptors.plan(limit, directory_count)
    assert open_files_max > 0
    assert connections_max > 0
    if limit >= 256:
        assert directory_count * open_files_max + connections_max < limit
