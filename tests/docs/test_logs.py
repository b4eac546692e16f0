"""The recipes for log shippers count what the shippers send."""

import json
import socket
import sys
from collections import Counter
from datetime import UTC, datetime, timedelta, timezone
from types import ModuleType

import pytest

from flowlog.base.ports import free_ports
from tests.docs.blocks import DOCS, blocks
from tests.e2e.running_worker import RunningWorker, read_committed
from tests.servers.rsyslog import running_rsyslog

PAGE = DOCS / "guide" / "logs.md"
NOON_MS = 1_767_614_400_000
"""2026-01-05T12:00:00Z"""


def block(heading, language):
    [text] = (one.text for one in blocks(PAGE, language) if one.heading == heading)
    return text


@pytest.fixture
def page(monkeypatch):
    module = ModuleType("guide_logs")
    monkeypatch.setitem(sys.modules, module.__name__, module)  # dataclasses look their module up
    exec("".join(one.text for one in blocks(PAGE, "python")), vars(module))
    return module


@pytest.mark.parametrize(
    ("heading", "topic", "table", "key"),
    [
        ("Syslog", "syslog", "syslog_errors", "web-1"),
        ("Vector", "vector", "vector_lines", "web-1"),
        ("Fluent Bit", "fluent-bit", "fluent_lines", "/var/log/shop/web.log"),
        ("Filebeat", "filebeat", "filebeat_lines", "web-1"),
        ("OTLP", "otlp", "otlp_lines", "shop"),
    ],
)
def test_a_recipe_counts_its_record_in_the_minute_of_its_time(page, heading, topic, table, key):
    with page.app.test() as t:
        t.send_raw(topic, block(heading, "json").encode(), timestamp=NOON_MS + 3_600_000)
        [window] = t.windows(getattr(page, table), key)
        assert (window.start, window.value) == (NOON_MS, 1)


def test_each_line_of_an_otlp_record_counts_at_its_own_time(page):
    batch = json.loads(block("OTLP", "json"))
    lines = [{"timeUnixNano": f"{NOON_MS + second * 1000}000000"} for second in range(600)]
    lines += [{"observedTimeUnixNano": f"{NOON_MS + 600_000}000000"}, {}]
    batch["resourceLogs"][0]["scopeLogs"][0]["logRecords"] = lines
    with page.app.test() as t:
        t.send("otlp", batch, timestamp=NOON_MS + 660_000)
        counts = [window.value for window in t.windows(page.otlp_lines, "shop")]
    assert counts[-5:] == [60, 60, 60, 1, 1]


@pytest.mark.servers
def test_real_rsyslog_sends_each_line_into_the_app(page, flowlog_broker, tmp_path):
    bootstrap, [port] = flowlog_broker.bootstrap, free_ports(1)
    config = block("Syslog", "text").replace("localhost:9092", bootstrap)
    config = config.replace('port="5514"', f'port="{port}"')
    assert bootstrap in config
    assert str(port) in config

    start = datetime.now(UTC).replace(second=0, microsecond=0) - timedelta(minutes=10)
    sent, texts, wanted = [], Counter(), Counter()
    for number in range(3000):
        time, host = start + number * timedelta(milliseconds=70), f"web-{number % 7}"
        is_error = number % 3 != 1
        zoned = time.astimezone(timezone(timedelta(minutes=330 * (number % 2)))).isoformat()
        text = f'"{number}" \\ \N{EURO SIGN} caf'
        line = f"<{11 if is_error else 14}>1 {zoned} {host} shop - - - {text}"
        sent.append(line.encode() + b"\xe9!\n")  # A byte of Latin-1.
        texts[f"{text} !"] += 1
        wanted[host, int(time.timestamp()) // 60 * 60_000] += is_error

    def counts():
        found = worker.ask("/v1/tables/syslog-errors?limit=10000")
        entries = [] if found == 503 else found["entries"]
        return {(row["key"], row["start"]): row["value"] for row in entries}

    with (
        RunningWorker(page.app, bootstrap, tmp_path / "state") as worker,
        running_rsyslog(tmp_path, config, port) as rsyslog,
    ):
        with socket.create_connection(("127.0.0.1", port)) as connection:
            connection.sendall(b"".join(sent))
        rsyslog.wait_until(lambda: counts() == wanted, "counted")
        rsyslog.stop()
    lines = [json.loads(record.value()) for record in read_committed(bootstrap, "syslog")]
    assert Counter(line["message"] for line in lines) == texts
