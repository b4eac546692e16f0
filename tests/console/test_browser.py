"""Every page in Chromium, at two widths, through a real broker and a worker's own port."""

import json
import re
from contextlib import suppress
from urllib.parse import quote
from uuid import uuid4

import pytest
from playwright.sync_api import Error, expect

from flowlog import __version__
from flowlog.base.ports import free_port
from flowlog.client.groups import committed_offsets
from flowlog.client.offsets import Partition, last_stable_offsets
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic, delete_records
from flowlog.console.mount import serving
from tests.console.tabs import PHONE, WAIT_MS, WIDE, answer_with, both_widths, new_tab
from tests.console.world import (
    ENDLESS,
    LARGE_NUMBER,
    MARKUP,
    ODD_NAME,
    commit,
    leave_hanging,
    order,
    running_shop,
    write,
)
from tools.chromium import chromium

pytestmark = [pytest.mark.e2e, pytest.mark.browser]

ODD = quote(ODD_NAME, safe="")

PAGES = {
    "": ["Every partition is available", f"negative price: {MARKUP}", ODD_NAME, "Throughput"],
    "apps": ["shop", "running"],
    "apps/shop": ["check-fraud", "invoices", "Steps", "since the living workers started"],
    "apps/shop?tab=tasks": ["Waits for"],
    "apps/shop?tab=workers": ["127.0.0.1:"],
    "apps/shop?tab=lag": ["Oldest unread record"],
    "apps/shop?tab=errors": [f"ValueError: negative price: {MARKUP}"],
    "apps/shop?tab=letters": [f"ValueError: negative price: {MARKUP}"],
    "tables": ["spent", "recent"],
    "tables/shop/spent": [ODD_NAME, str(LARGE_NUMBER)],
    f"tables/shop/spent?tab=key&key={ODD}": [str(LARGE_NUMBER), "partition"],
    "tables/shop/recent?tab=key&key=customer-1": ["By window", "Window start"],
    "tables/shop/spent?tab=rankings": ["Place", ODD_NAME, str(LARGE_NUMBER)],
    "tables/shop/recent?tab=rankings&value0=true": ["Place", "customer-"],
    "tables/shop/spent?tab=changes": ["Following", "customer-"],
    "topics": ["orders", "kB"],
    "topics?search=nothing": ["No topic matches"],
    "topics/orders?from=oldest": [ODD_NAME, str(LARGE_NUMBER)],
    "topics/orders?from=live": ["Following", "customer-"],
    "topics/orders?tab=partitions": ["Throughput", "kB"],
    "topics/orders?tab=groups": [ODD_NAME, "shop"],
    "topics/orders?tab=settings": ["retention.ms"],
    "topics/shop-dlq?tab=letters": [MARKUP],
    "query": ["show tables"],
    "groups": [ODD_NAME, "shop"],
    f"groups/{ODD}": [ODD_NAME, "Oldest unread record", "No members"],
    "brokers": ["Broker 1", "Metadata quorum", "leader"],
    "brokers?tab=replicas": ["orders"],
    "brokers/1?tab=settings": ["Data directories", "num.partitions"],
    "transactions": ["shop-"],
    "transactions?tab=hanging": ["No transaction hangs"],
    "groups?tab=share": ["No share groups yet"],
    "schemas": ["No schemas yet"],
    "users": ["No SCRAM users"],
    "users?tab=acls": ["Every client may do everything"],
    "no/such/page": ["There is no such page"],
}
"""What each page must show, as text."""


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with running_shop(tmp_path_factory.mktemp("shop")) as running:
        yield running


@pytest.fixture(scope="module")
def cluster(shop):
    return shop[0]


@pytest.fixture(scope="module")
def browser():
    expect.set_options(timeout=WAIT_MS)
    with chromium() as started:
        yield started


@pytest.fixture
def tab(request, browser, shop):
    with new_tab(browser, f"http://{shop[1].http}", *getattr(request, "param", WIDE)) as opened:
        yield opened


@pytest.fixture
def topic(cluster):
    name = f"t.{uuid4().hex}"
    create_topic(cluster, NewTopic(name, 1))
    return name


@both_widths
def test_every_page_shows_its_data_as_text_and_fits_the_screen(tab):
    for place, texts in PAGES.items():
        tab.open(place)
        tab.shows(*texts)
        if tab.page.locator("tr.opens").count():
            tab.press("Details")
            expect(tab.page.locator("tr.detail")).to_be_visible()
            tab.shows()


def test_a_wide_screen_shows_the_versions_of_brokers_and_workers(tab):
    for place in "brokers", "apps/shop?tab=workers":
        tab.open(place)
        expect(tab.page.get_by_role("cell", name=__version__)).to_be_visible()


@both_widths
def test_the_slow_step_among_five_is_named(tab):
    tab.open("apps/shop")
    expect(tab.page.locator(".busiest-step")).to_have_text("check-fraud")
    expect(tab.page.locator(".node.busiest")).to_contain_text("check-fraud")
    expect(tab.page.locator(".node.step")).to_have_count(7)


def test_the_partition_that_holds_time_back_longest_is_named(tab):
    def hold(route):
        with suppress(Error):  # The page has stopped waiting, or is closed.
            app = route.fetch().json()
            tasks = [task for one in app["activity"]["workers"] for task in one["report"]["tasks"]]
            tasks[0] |= {"held_by": ["orders-0"], "held_s": 5, "behind_s": 5}
            tasks[1] |= {"held_by": ["payments-1", MARKUP], "held_s": 120, "behind_s": 7200}
            route.fulfill(json=app)

    tab.page.route(re.compile(r"/api/v1/app\?"), hold)
    tab.open("apps/shop")
    tab.shows(
        f"Time has waited for payments-1, {MARKUP} for 2 min, and is 2 h behind the other input"
    )


def test_an_error_leads_to_its_record_whose_key_value_and_header_stay_text(tab):
    tab.open("apps/shop?tab=errors")
    tab.press("Details")
    tab.page.get_by_role("link", name=re.compile(r"^orders-\d@\d+$")).click()
    tab.shows("Partition", "offset", f'"note": "{MARKUP}"')
    expect(tab.page.locator(".value pre").first).to_have_text(MARKUP)
    expect(tab.page.locator("td")).to_have_text([MARKUP, MARKUP])


def test_a_query_is_cancelled_refused_or_answered_and_its_result_stays_text(tab, cluster, topic):
    value = json.dumps({"note": MARKUP, "n": LARGE_NUMBER, "gap": None}).encode()
    write(cluster, topic, OutgoingRecord(key=b"k", value=value))
    box, asked = tab.page.get_by_label("SQL"), []
    tab.page.on("request", lambda one: one.method == "POST" and asked.append(one))
    tab.expect_status(400)

    tab.open(f"query?sql={quote(ENDLESS)}")
    expect(box).to_have_value(ENDLESS)
    assert not asked
    tab.press("Run")
    tab.press("Cancel")
    tab.shows("The query was cancelled")

    box.fill(f'select "{MARKUP}"')
    box.press("Control+Enter")
    tab.shows(MARKUP, within="[role=alert]")

    sql = f'select note as "{MARKUP}", n, gap from "{topic}"'
    box.fill(sql)
    tab.press("Run")
    expect(tab.page.locator("td")).to_have_text([MARKUP, str(LARGE_NUMBER), "null"])
    expect(tab.page.locator("th").first).to_have_text(MARKUP)
    tab.shows("1 row")
    tab.page.reload()
    expect(box).to_have_value(sql)


def test_odd_names_and_keys_work_in_links(tab):
    tab.open("groups")
    tab.page.get_by_role("link", name=ODD_NAME).click()
    tab.page.reload()
    expect(tab.page.locator("h1")).to_have_text(ODD_NAME)
    tab.shows("orders")
    tab.open("tables/shop/spent")
    tab.page.get_by_role("link", name=ODD_NAME).click()
    expect(tab.page.locator(".value pre")).to_have_text(str(LARGE_NUMBER))


def test_an_index_finds_a_row_by_its_value(tab):
    tab.open("tables/shop/spent?tab=indexes")
    tab.page.get_by_label("value below").fill("-5")
    tab.shows("No row matches")
    tab.page.get_by_label("value", exact=True).fill(str(LARGE_NUMBER))
    tab.shows(ODD_NAME)


def test_the_empty_key_is_looked_up(tab, cluster):
    write(cluster, "orders", order("", 424_242))
    tab.open("tables/shop/spent")
    tab.page.get_by_role("link", name="empty", exact=True).click()
    expect(tab.page.locator(".value pre")).to_have_text("424242")
    tab.open("tables/shop/spent?tab=key")
    tab.page.get_by_role("link", name="Look up the empty key").click()
    expect(tab.page.locator(".value pre")).to_have_text("424242")


def test_a_feed_that_cannot_resume_says_so_and_shows_no_old_row_as_a_change(tab):
    """The worker answers an id of another changelog with a snapshot."""
    tab.open("tables/shop/spent")
    tab.shows(ODD_NAME)  # This row never changes again.
    tab.page.route(
        re.compile("/api/v1/table/changes"),
        lambda route: route.continue_(url=f"{route.request.url}&last_id=00000000.0.0"),
    )
    tab.open("tables/shop/spent?tab=changes")
    tab.shows("Following")
    tab.shows("customer-")
    assert ODD_NAME not in tab.page.locator("main").inner_text()
    tab.shows("Some changes may be missing")


def test_json_keeps_its_numbers_and_the_order_of_its_names(tab):
    tab.open("no/such/page")
    text = f'{{"2":{LARGE_NUMBER},"1":[1.10,1e400,NaN,{{}}],"value":"\\",[","2":[]}}'
    shown, rows = tab.page.evaluate(
        """async (text) => {
            const { layOut, parseRows } = await import("/console/lib/json.js");
            const shown = layOut(text, { indented: true }).map(([, piece]) => piece).join("");
            return [shown, parseRows(`[{"key":"value","value":${text}},{"value":null,"end":1}]`)];
        }""",
        text,
    )
    assert shown == (
        f'{{\n  "2": {LARGE_NUMBER},\n  "1": [\n    1.10,\n    1e400,\n    NaN,\n    {{}}\n  ],\n'
        '  "value": "\\",[",\n  "2": []\n}'
    )
    assert rows == [{"key": "value", "value": text}, {"value": "null", "end": 1}]


@both_widths
def test_a_topic_is_created_written_to_and_deleted(tab, cluster):
    name = f"new.{uuid4().hex}"
    tab.open("topics")
    tab.press("Create topic")
    tab.fill("Name", name)
    tab.press("Review")
    tab.confirm("Create", f"flowlog topics create {name}", "Created")
    tab.page.get_by_role("link", name=name).click()
    tab.shows("No records here")

    tab.press("Produce")
    tab.fill("Key", MARKUP)
    tab.fill("Value", f'{{"id": {LARGE_NUMBER}}}')
    tab.press("Review")
    tab.confirm("Produce", f"| flowlog produce {name}", "at offset 0")
    tab.shows(MARKUP, str(LARGE_NUMBER))

    tab.press("Delete")
    tab.shows("up to 1 record", within="dialog")
    expect(tab.page.locator("dialog .danger")).to_be_disabled()
    tab.fill(f"Type {name}", name)
    tab.expect_status(404)  # The page may refresh before it hears of the deletion.
    tab.confirm("Delete", f"flowlog topics delete {name}", "Deleted")
    expect(tab.page.locator("h1")).to_have_text("Topics")
    assert name not in cluster.topic_names()


def test_a_copy_and_a_download_keep_every_byte(tab, cluster, topic):
    value = "a\r\n" + "é" * 3000
    write(cluster, topic, OutgoingRecord(b"\xff", value.encode(), (("a=b", None),)))
    tab.open(f"topics/{topic}")
    tab.press("Details")
    tab.press("Produce a copy")
    tab.press("Review")
    tab.confirm("Produce", "key_base64", "at offset 1")
    tab.press("Refresh")
    tab.shows("2 records")
    with tab.page.expect_download() as download:
        tab.press("Download as JSON lines")
    lines = [json.loads(line) for line in download.value.path().read_bytes().splitlines()]
    expected = "/w==", value, [{"name": "a=b", "value": None}]
    assert [(one["key_base64"], one["value"], one["headers"]) for one in lines] == [expected] * 2


def test_a_timestamp_in_nanoseconds_is_shown_and_downloaded_exactly(tab, cluster):
    name, time_ns = f"t.{uuid4().hex}", 1_700_000_000_123_456_789
    create_topic(cluster, NewTopic(name, 1, -1, {"message.timestamp.after.max.ms": str(2**63 - 1)}))
    tab.open(f"topics/{name}?from=live")
    tab.shows("Following")
    write(cluster, name, OutgoingRecord(None, b"x", timestamp_ms=time_ns))
    tab.shows(str(time_ns))
    tab.open(f"topics/{name}")
    tab.shows("1 record", str(time_ns))
    with tab.page.expect_download() as download:
        tab.press("Download as JSON lines")
    assert json.loads(download.value.path().read_bytes())["timestamp_ms"] == time_ns


def test_a_partition_that_a_search_left_out_stays_named_when_it_is_back(tab, cluster, topic):
    write(cluster, topic, *[OutgoingRecord(None, b"x")] * 60)
    answer_with(tab, "records", lambda url: {} if "cursor" in url else {"offline": [7]})
    tab.open(f"topics/{topic}")
    tab.press("Load more")
    tab.shows("60 records")
    assert "left out: 7" in tab.page.locator("main").inner_text()


def test_what_is_not_known_is_not_shown_as_nothing(tab):
    unknown = {"knows_lags": False, "knows_rates": False, "group_count": None}
    answer_with(tab, "home", lambda _: {"apps": [], "lags": [], "topics": [], **unknown})
    answer_with(tab, "topic", lambda _: {"groups": None, "groups_problem": "no answer"})
    answer_with(tab, "letters", lambda _: {"knows_topics": False})
    tab.open("")
    tab.shows("The apps are not known", "some groups is not known", "The rates are not known")
    tab.open("topics/orders?tab=groups")
    tab.shows("No answer")
    tab.open("apps/shop?tab=letters")
    tab.shows("other dead-letter topics")


def test_a_tail_that_was_paused_goes_on_without_a_gap(tab, cluster, topic):
    tab.open(f"topics/{topic}?from=live")
    tab.shows("Following")
    tab.press("Pause")
    tab.shows("Paused")
    write(cluster, topic, OutgoingRecord(None, b"meanwhile"))
    tab.press("Resume")
    tab.shows("meanwhile")


@both_widths
def test_offsets_are_reset_after_their_plan(tab, cluster, topic):
    group = f"{MARKUP}/{topic}"
    write(cluster, topic, *[OutgoingRecord(None, b"x")] * 5)
    commit(cluster, group, topic, 4)
    tab.open(f"groups/{quote(group, safe='')}")
    tab.press("Reset offsets")
    tab.page.get_by_label("Move to").select_option("shift")
    tab.fill("Offsets; negative", "-3")
    tab.press("Review")
    expect(tab.page.locator("dialog td")).to_have_text([topic, "0", "4", "1"])
    assert committed_offsets(cluster, group) == {Partition(topic, 0): 4}
    tab.confirm("Reset", f"flowlog groups reset '{group}' --to -3 --execute", "Reset")
    assert committed_offsets(cluster, group) == {Partition(topic, 0): 1}


@both_widths
@pytest.mark.parametrize(("verb", "state"), [("Replay", "replayed"), ("Drop", "dropped")])
def test_a_dead_letter_is_replayed_or_dropped(tab, verb, state):
    tab.open("apps/shop?tab=letters&settled=true")
    box = tab.page.get_by_label(re.compile(r"^Choose \d")).last
    letter = box.get_attribute("aria-label").removeprefix("Choose ")
    box.check()
    tab.press(verb)
    tab.confirm(verb, f"flowlog dlq {verb.lower()} shop {letter} -b", "1 dead letter")
    row = tab.page.get_by_role("row").filter(has=tab.page.get_by_text(letter, exact=True))
    expect(row).to_contain_text(re.compile(f"{state}|waiting"))


@both_widths
def test_a_hanging_transaction_is_aborted(tab, cluster, topic):
    leave_hanging(cluster, topic)
    tab.open("transactions?tab=hanging&idle=0")
    tab.press("Abort")
    tab.fill(f"Type {topic}", topic)
    tab.confirm("Abort", f"flowlog txn abort {topic} 0 0", "Aborted")
    tab.shows("No transaction hangs")
    assert last_stable_offsets(cluster, [Partition(topic, 0)]) == {Partition(topic, 0): 2}


def test_the_keyboard_is_enough(tab):
    page, keys = tab.page, tab.page.keyboard
    tab.open("")
    tab.shows("Throughput")
    keys.type("gt")
    expect(page.locator("h1")).to_be_focused()
    keys.type("/invoic")
    expect(page.locator("tbody tr")).to_have_count(1)
    for _ in range(5):  # The checkbox, three headings that sort, and the link.
        keys.press("Tab")
    keys.press("Enter")
    expect(page.locator("h1")).to_have_text("invoices")
    expect(page.locator("h1")).to_be_focused()
    tab.shows("Partitions")
    keys.press("Tab")
    keys.press("Enter")
    expect(page.locator("dialog input")).to_be_focused()
    keys.press("Escape")
    expect(page.get_by_role("button", name="Delete")).to_be_focused()
    keys.type("?")
    tab.shows("Keyboard shortcuts", within="dialog")


def test_the_chosen_theme_is_kept(tab):
    tab.open("")
    expect(tab.page.locator("body")).to_have_css("background-color", "rgb(246, 247, 249)")
    tab.press("Switch the theme")
    tab.page.reload()
    expect(tab.page.locator("body")).to_have_css("background-color", "rgb(13, 17, 23)")


def test_a_read_only_console_finds_the_app_and_shows_the_command(browser, cluster, topic):
    with (
        serving(cluster.settings, "127.0.0.1:0", mode="read-only") as url,
        new_tab(browser, url, *WIDE) as tab,
    ):
        tab.open("tables/shop/spent")
        tab.shows(str(LARGE_NUMBER))
        tab.open(f"topics/{topic}")
        tab.press("Delete")
        tab.shows(f"flowlog topics delete {topic}", "read-only", within="dialog")
        expect(tab.page.locator("dialog .danger")).to_be_disabled()


def test_every_page_says_that_the_cluster_is_away(browser):
    with (
        serving(ClientSettings(f"127.0.0.1:{free_port()}"), "127.0.0.1:0", mode="auto") as url,
        new_tab(browser, url, *PHONE) as tab,
    ):
        for place in dict.fromkeys(place.partition("?")[0] for place in list(PAGES)[:-1]):
            tab.open("no/such/page")
            tab.shows("There is no such page")
            tab.open(place)
            if place == "query":  # It asks for nothing until a query is run.
                tab.page.get_by_label("SQL").fill("show tables")
                tab.page.get_by_role("button", name="Run").click()
                tab.shows("Cannot connect to 127.0.0.1")
            else:
                tab.shows("Cannot connect to 127.0.0.1", "Try again")
        tab.shows("Not connected", within="aside")
        tab.expect_status(503)


@pytest.mark.parametrize("tab", [WIDE], indirect=True)
def test_escaped_text_padded_keys_and_missed_records_are_seen(tab, cluster):
    name = f"seen-{uuid4().hex[:8]}"
    create_topic(cluster, NewTopic(name, 1))
    value = json.dumps({"name": "Müller 😀", "id": LARGE_NUMBER, "path": "\\u00fc"}).encode()
    write(cluster, name, *[OutgoingRecord(b" a  b ", value)] * 10)
    commit(cluster, name, name, 1)
    delete_records(cluster, {Partition(name, 0): 9})
    tab.open(f"topics/{name}?from=oldest&text=müller")
    tab.shows('"Müller 😀"', str(LARGE_NUMBER), r'"\\u00fc"')
    assert tab.page.locator(".key .preview").inner_text() == '" a  b "'
    tab.open(f"groups/{name}")
    tab.shows("8 records were deleted before they were read", "8 missed")
    tab.open("apps/shop")
    tab.shows("open dead letters")
    tab.open("")
    tab.shows("Every partition is available")
    tab.expect_status(503)
    tab.page.route("**/api/v1/home", lambda route: route.fulfill(status=503))
    tab.shows("health is not known")
