"""A held version, and then a kept one, in Chromium and on the command line."""

import json
import logging
import subprocess
import sys
from contextlib import ExitStack

import httpx
import pytest
from playwright.sync_api import expect

from flowlog.client.cluster import Cluster
from flowlog.client.groups import committed_offsets
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.console.mount import serving
from flowlog.testing.broker_process import BrokerProcess
from tests.cli.conftest import run as run
from tests.console.api import Api
from tests.console.test_browser import WAIT_MS, WIDE, new_tab
from tests.console.world import MARKUP, PROPERTIES, write
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import stretched, wait_until
from tools.chromium import chromium

pytestmark = [pytest.mark.e2e, pytest.mark.browser]

APP = """
import flowlog as fl

app = fl.App("shop", version={0})


@app.table(app.topic("notes", value=str))
def last(old: str, note: str) -> str:
    return note + " of version {0}"
"""
NOTE = OutgoingRecord(MARKUP.encode(), MARKUP.encode())


def test_a_held_version_is_compared_and_no_inactive_version_raises_an_alarm(
    tmp_path, run, monkeypatch
):
    def ask(*words):
        code, out, err = run(*words, "-b", broker.bootstrap)
        assert code == 0, out + err
        return out

    def flowlog(*words):
        command = [sys.executable, "-m", "flowlog", *words, "-b", broker.bootstrap]
        done = subprocess.run(
            command, cwd=tmp_path, text=True, capture_output=True, timeout=stretched(120)
        )
        assert done.returncode == 0, done.stdout + done.stderr

    def start_worker(name):
        worker = WorkerProcess(str(tmp_path / f"{name}.py"), broker.bootstrap, tmp_path, name, {})
        worker.start()
        stack.callback(worker.running().wait)
        stack.callback(worker.running().kill)
        return worker

    def check_home(group, state):
        write(cluster, "notes", NOTE)
        api.get_when(lambda app: app["lag"] and app["state"] == state, "app", name=group)
        home = api.get("home")
        assert group not in [one["name"] for one in (*home["problems"], *home["lags"])]

    monkeypatch.setattr(logging.root, "handlers", logging.root.handlers[:])  # Commands add theirs.
    for version in 1, 2:
        (tmp_path / f"v{version}.py").write_text(APP.format(version))
    with ExitStack() as stack:
        broker = stack.enter_context(BrokerProcess(tmp_path / "broker", PROPERTIES))
        cluster = Cluster(ClientSettings(broker.bootstrap))
        create_topic(cluster, NewTopic("notes", 1))
        write(cluster, "notes", NOTE, NOTE, NOTE)
        old = start_worker("v1")
        url = stack.enter_context(serving(cluster.settings, "127.0.0.1:0", mode="read-only"))
        api = Api(
            stack.enter_context(httpx.Client(base_url=url, trust_env=False, timeout=stretched(60)))
        )
        expect.set_options(timeout=WAIT_MS)
        tab = stack.enter_context(new_tab(stack.enter_context(chromium()), url, *WIDE))
        wait_until(lambda: committed_offsets(cluster, "shop"), what="committed", deadline_s=90)

        flowlog("app", "rebuild", "v2.py", "--hold", "--yes")
        check_home("shop.v2", "held")
        tab.open("apps/shop")
        tab.shows("Version 2 of shop is held", "rebuild", "1 record", "75%")
        expect(tab.page.locator("main")).not_to_contain_text(MARKUP)
        tab.press("Compare")
        tab.shows("changed", f"{MARKUP} of version 1", f"{MARKUP} of version 2")
        assert 'group="shop.v2",state="held"} 1' in api.http.get(f"http://{old.http}/metrics").text
        assert "version 2 of shop is held" in ask("app", "top", "--once", "--interval", "0.1")

        start_worker("v2")
        flowlog("app", "promote", "v2.py", "--yes")
        check_home("shop", "kept")
        tab.shows("Version 1 of shop is kept for a rollback until", "The live version is shop.v2")
        assert api.post("app/diff", 400, app="shop")["code"] == "VERSION_NOT_HELD"
        [kept] = json.loads(ask("app", "describe", "shop", "-o", "json"))["inactive_versions"]
        assert (kept["group"], kept["state"]) == ("shop", "kept")
        assert "is kept for a rollback" in ask("doctor", str(tmp_path / "v1.py"))
        ask("cluster", "health")
