"""The project of the guide is deployed, watched and changed as the pages say."""

import json
import re
import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from tests.docs.blocks import DOCS, blocks, commands
from tests.docs.terminal import terminal as terminal
from tests.docs.walkthrough import Walkthrough
from tests.e2e.waiting import DEADLINE_S
from tests.waiting import wait_until

PROJECT = DOCS / "guide/project.md"
DEPLOY = DOCS / "operating/workers.md"
WATCH = DOCS / "operating/watch.md"
CHANGE = DOCS / "guide/changing-an-app.md"
QUERIES = (
    "flowlog state",
    "flowlog app describe",
    "flowlog app top",
    "flowlog doctor",
    "flowlog dlq list",
    "curl",
)
WORKERS = commands("operating/workers", "Start two workers")[:2]


def edit(terminal, heading):
    """Apply the diff under this heading to the app."""
    [diff] = (block.text for block in blocks(CHANGE, "diff") if block.heading == heading)
    old, new = (
        "".join(line[1:] for line in diff.splitlines(keepends=True) if line[0] != other)
        for other in "+-"
    )
    path = terminal.folder / "shop/main.py"
    assert path.read_text().count(old) == 1
    path.write_text(path.read_text().replace(old, new))


def start(terminal, workers):
    return [
        terminal.start(terminal.with_free_ports(one), until="worker started") for one in workers
    ]


def stop(terminal, workers):
    for worker in workers:
        terminal.press_ctrl_c(worker)


def wait_for(terminal, command, text):
    wait_until(lambda: text in terminal.run(f"{command}; true"), what=f"{text} from {command}")


def revenue_rows(terminal):
    with closing(sqlite3.connect(terminal.folder / "shop.db")) as database:
        if not database.execute("select 1 from sqlite_master where name = 'revenue'").fetchall():
            return []
        return database.execute("select country, orders, cents from revenue").fetchall()


def test_the_alerts_on_the_page_exist():
    named = set(re.findall(r"`(Flowlog\w+)`", WATCH.read_text()))
    known = set(re.findall(r"`(Flowlog\w+)`", (DOCS / "reference/metrics.md").read_text()))
    assert named
    assert named <= known


@pytest.mark.thorough
def test_the_project_is_deployed_watched_and_changed(terminal):
    reader = Walkthrough(terminal, queries=QUERIES)
    reader.follow(PROJECT, "The package", "The app", "Run it")
    (terminal.folder / "shop.db").unlink(missing_ok=True)
    reader.follow(DEPLOY, "Write the settings", "Start a broker", "Create the topics")
    reader.follow(DEPLOY, "Start two workers", "Stops and crashes", "Before you rely on it")
    workers = [reader.servers[-2].process, *start(terminal, WORKERS[1:])]

    reader.follow(WATCH)
    targets = re.findall(r"127\.0\.0\.1:\d+", (terminal.folder / "prometheus.yml").read_text())
    assert len(targets) == 3
    for target in targets:
        token = '-H "Authorization: Bearer $(cat metrics-token)"'
        assert "flowlog_" in terminal.run(f"curl -sf {token} http://{target}/metrics")

    edit(terminal, "Plan a change")
    reader.follow(CHANGE, "Plan a change")
    stop(terminal, workers)
    workers = start(terminal, WORKERS)
    reader.follow(CHANGE, "Deploy new code")
    wait_for(terminal, "flowlog dlq list shop", "an order of -1 cents")

    edit(terminal, "Stale tables")
    reader.follow(CHANGE, "Stale tables")
    edit(terminal, "Rebuild a table")
    drop, rebuild, get = commands("guide/changing-an-app", "Rebuild a table")
    terminal.run(drop)
    rebuilding = terminal.start(rebuild, until="version 2 of shop is live")
    for worker in workers:
        terminal.wait_for(worker, "APP_REPLACED")
        worker.wait(DEADLINE_S)
    workers = start(terminal, WORKERS)
    assert rebuilding.wait(DEADLINE_S) == 0
    wait_for(terminal, get, '"value": 350,')

    # It closes the hour of the first order.
    at = datetime.now(UTC) + timedelta(minutes=75)
    later = json.dumps({"customer": "ada", "cents": 100, "at": at.isoformat()})
    terminal.run(f"echo '{later}' | flowlog produce orders")
    wait_for(terminal, get, '"value": 500,')
    wait_until(lambda: revenue_rows(terminal) == [("UK", 1, 300)], what="the hour's row")

    stop(terminal, workers)
    reader.follow(CHANGE, "Reset in place")
    start(terminal, WORKERS)
    wait_for(terminal, get, '"value": 500,')
    wait_for(terminal, "flowlog state get visits ada", '"value": 2,')
    wait_until(lambda: revenue_rows(terminal) == [("UK", 1, 300)], what="the hour's row again")
