"""A sink that hangs in a call says so in the log, in its metric and in `flowlog doctor`."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import httpx
import pytest

import flowlog as fl
from flowlog.base.ports import free_ports
from flowlog.cli.diagnose.doctor import app as doctor
from flowlog.cli.main import main
from flowlog.streams.runtime.connectors import target_waits
from tests.waiting import stretched, wait_until

pytestmark = pytest.mark.thorough


class Hanging:
    info = fl.io.SinkInfo(kind="list", description="db.example", guarantee="at_least_once")

    def __init__(self, call):
        self.call, self.released, self.values = call, threading.Event(), []

    def maybe_hang(self, call):
        if call == self.call:
            self.released.wait(stretched(120))

    @contextmanager
    def open(self, run):
        self.maybe_hang("open")
        yield self

    def stored_offsets(self):
        return None

    def write(self, batch):
        self.maybe_hang("write")
        self.values += [row.value for row in batch.rows]


@pytest.mark.parametrize("call", ["open", "write"])
def test_a_sink_that_hangs_is_reported_until_it_goes_on(
    call, tmp_path, monkeypatch, caplog, capsys
):
    for module in target_waits, doctor:
        monkeypatch.setattr(module, "STALLED_S", 1)
    monkeypatch.setattr(doctor, "MEASURE_S", 0)
    app, sink, [port] = fl.App("shop", partitions=1), Hanging(call), free_ports(1)

    @app.source("numbers")
    def numbers(position: int | None) -> Iterator[tuple[int, int]]:
        yield 1, 1

    numbers.to(sink, name="copy")

    def metric():
        page = httpx.get(f"http://127.0.0.1:{port}/metrics", timeout=stretched(60)).text
        name = 'flowlog_stream_connector_stalled_seconds{app="shop",connector="copy"} '
        return float(page.partition(name)[2].split()[0])

    def findings():
        main(["-b", broker.bootstrap, "-o", "json", "doctor", "shop"])
        return json.dumps(json.loads(capsys.readouterr().out))

    with (
        fl.Broker() as broker,
        app.running(broker.bootstrap, state_dir=str(tmp_path), http=f"127.0.0.1:{port}"),
    ):
        try:
            wait_until(lambda: "sink shop/copy makes no progress" in caplog.text, what="logged")
            assert "db.example" in caplog.text
            wait_until(lambda: metric() >= 1, what="the metric")
            wait_until(lambda: "sink copy makes no progress: it has waited" in findings())
        finally:
            sink.released.set()
        wait_until(lambda: sink.values == [1] and metric() == 0, what="written")
        wait_until(lambda: "sink copy: running" in findings())
