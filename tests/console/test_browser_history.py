"""An aggregate's history in Chromium."""

from uuid import uuid4

import pytest
from playwright.sync_api import expect

from tests.streams.test_erasable_aggregates import Say, diary
from tools.chromium import chromium

pytestmark = [pytest.mark.e2e, pytest.mark.browser]


def test_the_events_and_earlier_states_of_a_key_are_shown(flowlog_broker, tmp_path):
    expect.set_options(timeout=60_000)
    one = diary(f"diary-{uuid4().hex[:8]}")
    running = one.app.running(flowlog_broker.bootstrap, state_dir=str(tmp_path), http="127.0.0.1:0")
    with running as client, chromium() as browser:
        for number in range(1, 52):
            client.send(one.notes.commands, Say(f"<b>{number}."), key="a/b")
        client.execute(one.notes, "a/b", Say("last"), metadata={"value": "<i>ada"}, timeout="2m")
        [last] = client.history(one.notes, "a/b", after=51)
        page, address = browser.new_page(), one.app._queries()._worker.own_address
        page.set_default_timeout(60_000)
        page.goto(f"http://{address}/#/tables/{one.app.name}/notes?tab=history")
        main = page.locator("main")
        main.get_by_label("Key", exact=True).fill("a/b")
        main.get_by_text("<b>2.").click()
        expect(main).to_contain_text('"<b>1.<b>2."')
        main.get_by_role("button", name="Next page").click()
        expect(main).to_contain_text("2 events on this page")
        main.get_by_text('{"value": "<i>ada"}').click()
        expect(main).to_contain_text(f"Correlation id {last.correlation_id}")
        expect(main.locator("i")).to_have_count(0)
        main.get_by_label("State at").fill("-1d")
        expect(main).to_contain_text('"version": 0')
