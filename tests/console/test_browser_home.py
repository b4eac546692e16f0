"""The first page in Chromium, while an app runs and after its worker has stopped."""

import pytest
from playwright.sync_api import expect

from flowlog.client.cluster import Cluster
from flowlog.client.groups import committed_offsets
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.console.mount import serving
from tests.console.tabs import WAIT_MS, WIDE, new_tab
from tests.console.world import write
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import wait_until
from tools.chromium import chromium

pytestmark = [pytest.mark.e2e, pytest.mark.browser]

APP = """
import flowlog as fl

app = fl.App("till")
app.topic("sales", value=int).count(name="sold")
"""


def test_an_app_that_has_read_everything_and_is_stopped_is_named(flowlog_broker, tmp_path):
    cluster = Cluster(ClientSettings(flowlog_broker.bootstrap))
    create_topic(cluster, NewTopic("sales", 1))
    write(cluster, "sales", OutgoingRecord(b"a", b"1"))
    (tmp_path / "till.py").write_text(APP)
    worker = WorkerProcess(
        str(tmp_path / "till.py"), flowlog_broker.bootstrap, tmp_path, "worker", {}
    )
    expect.set_options(timeout=WAIT_MS)
    with (
        serving(cluster.settings, "127.0.0.1:0", mode="auto") as url,
        chromium() as browser,
        new_tab(browser, url.rstrip("/"), *WIDE) as tab,
    ):
        worker.start()
        try:
            wait_until(lambda: committed_offsets(cluster, "till"), what="committed", deadline_s=90)
            tab.open("")
            tab.shows("till", "running", "No group is behind", "All is well")
        finally:
            worker.stop()
        tab.shows("The app till is stopped", "0 unread records", within=".health")
        expect(tab.page.locator(".health")).not_to_contain_text("All is well")
        tab.page.get_by_role("link", name="The app till is stopped").click()
        expect(tab.page).to_have_url(f"{tab.url}/#/apps/till")
