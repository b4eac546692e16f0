"""A tiered topic in Chromium."""

import re

import pytest
from playwright.sync_api import expect

from flowlog.client.settings import ClientSettings
from flowlog.console.mount import serving
from tests.broker.tiering.operating import tiered_broker
from tests.cli.test_tiered_topics import fill
from tools.chromium import chromium

pytestmark = [pytest.mark.e2e, pytest.mark.browser]


def test_both_tiers_and_a_failing_store_are_shown(tmp_path):
    expect.set_options(timeout=60_000)
    with (
        tiered_broker(tmp_path / "data", tmp_path / "remote") as broker,
        serving(ClientSettings(broker.bootstrap), "127.0.0.1:0", mode="auto") as url,
        chromium() as browser,
    ):
        site, page = fill(broker.bootstrap, tmp_path), browser.new_page()
        page.goto(f"{url}#/topics/events?tab=partitions")
        main = page.locator("main")
        expect(main).to_contain_text(re.compile(r"Remote size\s*7\.\d"))
        expect(main).to_contain_text("Local start")
        [head] = tmp_path.glob("remote/topics/*/head")
        head.write_bytes(b"damaged")
        site.send("events", [("key", "value" * 100)] * 3)
        expect(main).to_contain_text(f"Remote storage fails: {head}")
