"""`--log-format json`: every line is an object, from whichever process or library."""

import json
import logging
import os
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.base.logs import FORMAT_VARIABLE, JsonFormatter, relay, text_lines
from tests.process import Process
from tests.waiting import stretched

APP = """
import logging, threading, warnings
import flowlog as fl

app = fl.App("json-logs")
app.topic("json-logs", value=str).count(name="counts")
logging.getLogger("shop").warning("two\\nlines", extra={"order": 7})
warnings.warn("careful")
threading.Thread(target=lambda: 1 / 0).start()
"""


def formatted(message, *arguments, name="shop", **extra):
    record = logging.makeLogRecord(
        {"name": name, "msg": message, "args": arguments, "levelname": "INFO", **extra}
    )
    return JsonFormatter().format(record)


@given(st.text(st.characters(exclude_categories=()), max_size=100))
def test_any_text_stays_one_printable_line(text):
    line = formatted("%s", text, name="flowlog.broker")
    assert line.isascii()
    assert line.isprintable()
    assert json.loads(line)["message"] == json.loads(json.dumps(text))


def test_extras_become_fields_but_never_break_the_line_or_replace_its_own():
    cycle = []
    cycle.append(cycle)
    entry = json.loads(formatted("hi", created=0, msecs=5, n=7, level="x", nan=1e999, cycle=cycle))
    assert entry == {
        "time": "1970-01-01T00:00:00.005Z",
        "level": "info",
        "logger": "shop",
        "message": "hi",
        "pid": os.getpid(),
        "n": 7,
        "nan": "inf",
        "cycle": "[[...]]",
    }


@pytest.mark.parametrize("line", ["Segmentation fault", "[1]", '{"message": 1}'])
def test_a_childs_other_output_is_wrapped(monkeypatch, capsys, line):
    monkeypatch.setenv(FORMAT_VARIABLE, "json")
    relay("broker", line)
    entry = json.loads(capsys.readouterr().err)
    assert (entry["process"], entry["message"]) == ("broker", line)
    assert text_lines(line) == [line]


@contextmanager
def started(folder, *arguments):
    """Yields a function that reads entries up to the first with each text. All must be JSON."""
    (folder / "shop.py").write_text(APP)
    command = [sys.executable, "-m", "flowlog", *arguments, "--log-format", "json"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    entries = []

    def until(*texts):
        while not all(any(text in one["message"] for one in entries) for text in texts):
            entries.append(json.loads(process.stdout.readline()))
        return entries

    # Without a buffer, since `communicate` would skip what `readline` has read ahead.
    with Process(command, cwd=folder, bufsize=0, **pipes) as process:
        try:
            yield until
        finally:
            process.send_signal(signal.SIGTERM)
            rest = process.communicate(timeout=stretched(60))[0]
    assert all("message" in json.loads(line) for line in rest.splitlines())


@pytest.mark.e2e
@pytest.mark.thorough
def test_workers_in_processes_with_their_app_and_librdkafka(flowlog_broker, tmp_path):
    more = "-b", flowlog_broker.bootstrap, "--http", "127.0.0.1:0", "-vv", "-X", "debug=cgrp"
    with started(tmp_path, "worker", "shop.py", "--processes", "2", *more) as until:
        entries = until("two\nlines", "careful", "uncaught", "worker started", "CGRP")
    assert {"shop", "py.warnings", "flowlog.client.librdkafka"} <= {e["logger"] for e in entries}
    assert any(entry.get("order") == 7 for entry in entries)
    assert any("ZeroDivisionError" in entry.get("exception", "") for entry in entries)


@pytest.mark.e2e
@pytest.mark.thorough
def test_dev_finds_its_broker_ready(tmp_path):
    with started(tmp_path, "dev", "shop.py", "--port", "0", "--http", "127.0.0.1:0") as until:
        assert len({entry["pid"] for entry in until("kafka", "worker started")}) >= 2


@pytest.mark.e2e
@pytest.mark.thorough
def test_several_brokers(tmp_path):
    with started(tmp_path, "broker", "--processes", "2", "--listen", "127.0.0.1:0") as until:
        assert until("ready: 2 brokers")[-1]["level"] == "info"


@pytest.mark.e2e
@pytest.mark.thorough
def test_the_error_of_a_child_keeps_its_code_and_remedy(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with started(tmp_path, "dev", "--port", str(port)) as until:
            error = until("error[")[-1]
    assert (error["level"], error["code"]) == ("error", "ADDRESS_IN_USE")
    assert error["try"] == f"flowlog dev --port {port + 1}"
