"""Connectors in worker processes: with ACLs, through a rebuild, and as the tools show them."""

import json
import runpy
import subprocess
import sys
from contextlib import ExitStack

import httpx
import pytest

import flowlog as fl
from flowlog.base.ports import free_ports
from flowlog.testing.broker_process import BrokerProcess
from tests.broker.gate.users import GUARDED
from tests.process import Process
from tests.waiting import stretched, wait_until

pytestmark = pytest.mark.thorough

LOGIN = {
    "security.protocol": "sasl_plaintext",
    "sasl.mechanism": "PLAIN",
    "sasl.username": "shop",
    "sasl.password": "secret",
}
CODE = """
import time
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

import flowlog as fl

app = fl.App("shop", version={version}, partitions=2, on_error=fl.dlq())
folder = Path({folder!r})


@app.source("numbers")
def numbers(position: int | None) -> Iterator[tuple[int, int]]:
    at = position or 0
    while True:
        while at < (folder / "count").stat().st_size:
            at += 1
            yield at, at
        time.sleep(0.02)


class Lines:
    info = fl.io.SinkInfo(kind="lines", description="a file", guarantee="at_least_once")

    def open(self, run):
        return nullcontext(self)

    def stored_offsets(self):
        return None

    def write(self, batch):
        if (folder / "away").exists():
            raise ConnectionError("the target is away")
        with (folder / "out").open("a") as file:
            file.write("".join(f"{{row.value}}\\n" for row in batch.rows))
"""
STEP = """

@app.stream(numbers)
def scaled(number: int) -> int:
    return number * app.version


scaled.to(Lines())
"""


class Shop:
    def __init__(self, folder, ending):
        self._folder, self._ending = folder, ending
        self.count_to(3)
        (folder / "out").touch()

    def code(self, version=1):
        file = self._folder / f"shop{version}.py"
        file.write_text(CODE.format(version=version, folder=str(self._folder)) + self._ending)
        return str(file)

    def count_to(self, count):
        (self._folder / "count").write_bytes(bytes(count))

    def wait_for(self, *numbers):
        def written():
            return sorted(set(map(int, (self._folder / "out").read_text().split())))

        wait_until(lambda: len(written()) >= len(numbers), what="written", deadline_s=120)
        assert written() == list(numbers)


def flowlog(bootstrap, *arguments):
    return [sys.executable, "-m", "flowlog", "-b", bootstrap, *arguments]


def answer(bootstrap, *arguments):
    command = flowlog(bootstrap, "-o", "json", *arguments)
    done = subprocess.run(command, capture_output=True, text=True, timeout=stretched(120))
    assert done.stdout, done.stderr
    return json.loads(done.stdout)


def test_the_tools_show_an_app_of_connectors_alone_that_runs_in_two_processes(tmp_path):
    shop, [port] = Shop(tmp_path, "numbers.to(Lines())"), free_ports(1)
    app = runpy.run_path(shop.code(), run_name="__main__")["app"]
    with (
        fl.Broker() as broker,
        app.start(
            broker.bootstrap, processes=2, state_dir=str(tmp_path), http=f"127.0.0.1:{port}+"
        ),
    ):
        shop.wait_for(1, 2, 3)
        (tmp_path / "away").touch()
        shop.count_to(40)

        def page(path):
            return httpx.get(f"http://127.0.0.1:{port}{path}", timeout=stretched(60))

        def is_shown():
            shown = page("/api/v1/app?name=shop").json()
            states = [one["state"] for one in shown.get("activity", {}).get("connectors", ())]
            lags = shown.get("sink_lags", {}).values()
            return states == ["running", "retrying"] and sum(lag or 0 for lag in lags) >= 37

        wait_until(is_shown, what="retrying in the console", deadline_s=120)
        assert 'flowlog_stream_connector_retries_total{app="shop",connector="numbers-lines"}' in (
            page("/metrics").text
        )
        top = answer(broker.bootstrap, "app", "top", "--interval", "0.1")
        source, sink = top["connectors"]
        assert (len(top["workers"]), source["records"], sink["lag"] >= 37) == (2, 40, True)
        findings = json.dumps(answer(broker.bootstrap, "doctor", "shop"))
        assert "sink numbers-lines is retrying: ConnectionError: the target is away" in findings
        (tmp_path / "away").unlink()
        shop.wait_for(*range(1, 41))


def with_login(port, login_port):
    """A broker's properties. Only the clients of the second port need ACLs."""
    return {
        **GUARDED,
        "listeners": f"PLAINTEXT://127.0.0.1:{port},LOGIN://127.0.0.1:{login_port}",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,LOGIN:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.login.plain.sasl.jaas.config": "org.apache.kafka.common.security.plain"
        '.PlainLoginModule required user_shop="secret";',
    }


@pytest.mark.slow
def test_grant_app_is_enough_for_connectors_and_they_go_on_after_a_rebuild(tmp_path):
    shop, (port, login_port) = Shop(tmp_path, STEP), free_ports(2)
    properties = with_login(port, login_port)
    login = [f"-X{name}={value}" for name, value in LOGIN.items()]

    def start(stack, *arguments):
        own = "--state-dir", str(tmp_path / "state"), "--http", "127.0.0.1:0"
        command = flowlog(f"127.0.0.1:{login_port}", *login, *arguments, *own)
        process = stack.enter_context(Process(command))
        stack.callback(process.terminate)
        return process

    with BrokerProcess(tmp_path / "broker", properties), ExitStack() as stack:
        answer(f"127.0.0.1:{port}", "acl", "grant-app", shop.code(), "-u", "shop")
        old = start(stack, "worker", shop.code(), "--processes", "2")
        shop.wait_for(1, 2, 3)
        start(stack, "app", "rebuild", shop.code(version=10), "--yes")
        old.wait(120)
        shop.count_to(4)
        shop.wait_for(1, 2, 3, 40)
