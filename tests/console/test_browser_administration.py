"""Schemas, users, ACLs, settings, share groups, connectors and failing parts, in Chromium."""

import re
from contextlib import closing
from pathlib import Path

import httpx
import pytest
from playwright.sync_api import expect

from flowlog.client.cluster import Cluster
from flowlog.client.configs import ResourceKind, alter_settings, settings_of
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.testing.broker_process import BrokerProcess
from tests.broker.gate.users import GUARDED
from tests.console.api import Api
from tests.console.tabs import PHONE, WAIT_MS, WIDE, answer_with, new_tab
from tests.console.world import MARKUP, ODD_NAME, PROPERTIES, register_schemas, write
from tests.e2e.clients.sharing import ConfluentShareMember, Verdict
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import stretched, wait_until
from tools.chromium import chromium

pytestmark = [pytest.mark.e2e, pytest.mark.browser]

DEPOT = f"{Path(__file__).with_name('depot.py')}:app"
JOBS = "print-jobs-of-the-north-east-depot"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with BrokerProcess(tmp_path_factory.mktemp("broker"), PROPERTIES | GUARDED) as broker:
        cluster = Cluster(ClientSettings(broker.bootstrap, timeout_s=60))
        create_topic(cluster, NewTopic(JOBS, 1))
        register_schemas(cluster)
        yield cluster


@pytest.fixture(scope="module")
def url(cluster, tmp_path_factory):
    folder = tmp_path_factory.mktemp("depot")
    worker = WorkerProcess(DEPOT, cluster.settings.bootstrap, folder, "worker", {})

    def is_ready():
        worker.running()
        try:
            return httpx.get(f"http://{worker.http}/readyz", trust_env=False).is_success
        except httpx.TransportError:
            return False

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DEPOT_FOLDER", str(folder))
        worker.start()
    try:
        wait_until(is_ready, what="the worker", deadline_s=90)
        yield f"http://{worker.http}"
    finally:
        worker.stop()


@pytest.fixture(scope="module")
def browser():
    expect.set_options(timeout=WAIT_MS)
    with chromium() as started:
        yield started


@pytest.fixture
def tab(request, browser, url):
    with new_tab(browser, url, *getattr(request, "param", WIDE)) as opened:
        yield opened


on_a_phone = pytest.mark.parametrize("tab", [PHONE], indirect=True, ids=["phone"])


@on_a_phone
def test_a_schema_leads_to_the_version_that_it_refers_to(tab):
    tab.open("schemas")
    tab.shows(ODD_NAME, "Avro", "2 subjects")
    tab.page.get_by_role("link", name="parcels-value").click()
    tab.shows("References", "Backward")
    tab.page.get_by_role("link", name=ODD_NAME).click()
    expect(tab.page.locator(".value")).to_contain_text(re.compile('Version 1.*"city"', re.DOTALL))
    tab.page.get_by_label("Version").select_option("2")
    tab.shows('"street"', MARKUP, within=".value")


def test_a_user_is_added_given_rights_and_removed(tab):
    addresses = []
    tab.page.on("request", lambda request: addresses.append(request.url))
    tab.open("users")
    tab.press("Add user")
    tab.fill("Name", MARKUP)
    tab.fill("Password", "hush-1")
    tab.fill("Password again", "hush-2")
    tab.press("Review")
    tab.shows("The two passwords differ", within="dialog")
    tab.fill("Password again", "hush-1")
    tab.press("Review")
    tab.confirm("Add", f"flowlog users add '{MARKUP}' -b", "Added the user")
    tab.shows("SCRAM-SHA-512")

    tab.page.get_by_role("link", name=MARKUP).click()
    tab.press("Add ACLs")
    tab.fill("Name", "print-")
    tab.page.get_by_label("Match").select_option("Prefix")
    tab.page.get_by_label("Read", exact=True).check()
    tab.shows("Operations", within="dialog")
    tab.press("Review")
    tab.confirm("Add", "--operation Read --topic print- --prefix", "Added 1 ACL")
    tab.shows("Allow Read", "Topic prefix")

    tab.open("users?tab=check")
    tab.page.get_by_label("User").fill(MARKUP)
    tab.page.get_by_label("Name").fill(JOBS)
    tab.press("Check")
    tab.shows("No ACL allows it")
    expect(tab.page.locator("tr:has(.good) td:first-child")).to_have_text(["Read", "Describe"])

    tab.open("users?tab=acls")
    tab.press("Remove the ACL")
    tab.confirm("Remove", "flowlog acl remove", "Removed 1 ACL")
    tab.shows("No ACLs yet")
    tab.open("users")
    tab.press(f"Change the password of {MARKUP}")
    tab.fill("Password", "hush-3")
    tab.fill("Password again", "hush-3")
    tab.press("Review")
    tab.confirm("Change", "flowlog users password", "Changed the password")
    tab.press(f"Remove {MARKUP}")
    tab.fill("to confirm", MARKUP)
    tab.confirm("Remove", "flowlog users remove", "Removed the user")
    tab.shows("No SCRAM users")
    assert "hush" not in str(addresses)


@on_a_phone
def test_a_setting_is_changed_and_reset(tab, cluster):
    before = settings_of(cluster, JOBS)
    tab.open(f"topics/{JOBS}?tab=settings")
    tab.press("Change retention.ms")
    tab.fill("retention.ms", "7200000")
    tab.press("Review")
    tab.confirm("Change", f"flowlog topics alter {JOBS} --set retention.ms=7200000", "Changed")
    tab.shows("7200000")
    tab.press("Reset retention.ms")
    tab.confirm("Reset", "--delete retention.ms", "Changed")
    wait_until(lambda: settings_of(cluster, JOBS) == before, what="the default")


def test_a_share_group_shows_its_members_and_lag_and_is_deleted(tab, cluster):
    bootstrap, job = cluster.settings.bootstrap, OutgoingRecord(None, b"job")
    alter_settings(
        cluster, ResourceKind.GROUP, "printers", to_set={"share.auto.offset.reset": "earliest"}
    )
    write(cluster, JOBS, job)
    with closing(ConfluentShareMember(bootstrap, "printers", [JOBS], "explicit")) as member:
        taken = []
        wait_until(lambda: taken.extend(member.poll(0.2)) or taken, what="the job", deadline_s=90)
        member.acknowledge(taken[0], Verdict.ACCEPT)
        member.commit()
        tab.open("groups/share/printers")
        tab.shows("stable", JOBS, "127.0.0.1")
    write(cluster, JOBS, job, job, job)
    tab.open("groups?tab=share")
    expect(tab.page.locator("td")).to_have_text(["printers", "empty", "0", "3", re.compile(r"\d")])
    tab.shows("1 share group")
    tab.page.get_by_role("link", name="printers").click()
    tab.press("Delete")
    tab.fill("to confirm", "printers")
    tab.expect_status(404)  # The page may refresh before it hears of the deletion.
    tab.confirm("Delete", "flowlog groups delete printers", "Deleted")
    tab.shows("No share groups yet")


def test_connectors_are_joined_to_the_graph_and_names_stay_on_one_line(tab, url):
    with httpx.Client(base_url=url, trust_env=False, timeout=stretched(60)) as http:
        app = Api(http).get_when(
            lambda app: len(app["activity"]["connectors"]) == 5, "app", name="depot"
        )
    edges = app["activity"]["graph"]["edges"]
    sources, targets = ({edge[end] for edge in edges} for end in ("source", "target"))
    assert sources - targets == {"source:parcels"}
    assert [name.partition(":")[0] for name in targets - sources] == ["sink"] * 4
    tab.open("apps/depot")
    expect(tab.page.locator(".node.connector")).to_have_count(5)
    tab.shows("parcels", within=".node.source")
    tab.open("apps/depot?tab=tasks")
    name = tab.page.locator("td .name", has_text="-repartition").first
    assert name.evaluate("name => name.getClientRects().length") == 1


def test_a_view_is_one_box_that_opens(tab):
    tab.open("apps/depot")
    boxes = tab.page.locator(".node.step", has_text="sizes")
    expect(boxes).to_have_count(1)
    expect(tab.page.locator(".node.repartition")).to_have_count(1)  # that of per_city
    boxes.click()
    expect(tab.page.locator("a.node.step", has_text="sizes").last).to_be_visible()
    expect(boxes).not_to_have_count(1)
    expect(tab.page.locator(".node.repartition")).to_have_count(1)  # The view is gathered.
    tab.page.locator("button.node.step", has_text="spread").click()
    expect(tab.page.locator(".node.repartition")).to_have_count(3)
    tab.press("Close the views")
    expect(boxes).to_have_count(1)


def test_gathered_views_show_their_plan_and_count_commit_batches_apart(tab):
    answer_with(tab, "app", lambda _: {"lag": 1_207, "waiting_parcels": 7})
    tab.open("apps/depot")
    tab.shows(
        "View sizes Gathered in one task.",
        "View spread Not gathered: it has partitioned=True. It may show rows that were never true.",
        "input of the gathered views",
    )
    tab.shows("Lag\n1,200\nBatches for views\n7", within=".stats")
    expect(tab.page.locator("main")).not_to_contain_text(re.compile("flowlog-(views|held)"))


def test_a_view_that_lacks_the_promise_is_named_with_its_cure(tab):
    def with_flaw(url):
        activity = tab.page.request.get(url).json()["activity"]
        flaw = {"flaw": "it is <old>", "hint": "rebuild the view", "command": "flowlog app rebuild"}
        next(view for view in activity["graph"]["views"] if view["name"] == "sizes").update(flaw)
        return {"activity": activity}

    answer_with(tab, "app", with_flaw)
    tab.open("apps/depot")
    notices = tab.page.locator(".notice", has_text="never true")
    expect(notices).to_have_count(1)  # The other view has partitioned=True.
    expect(notices).to_contain_text("because it is <old>. Rebuild the view: flowlog app rebuild")


@on_a_phone
def test_the_user_is_named_and_a_rate_from_offsets_is_marked(tab):
    answer_with(tab, "status", lambda _: {"user": ODD_NAME})
    answer_with(tab, "topic", lambda _: {"rate": 12, "is_rate_bound": True})
    tab.open(f"topics/{JOBS}")
    expect(tab.page.locator(".user:has(+ [aria-label='Log out'])")).to_have_text(ODD_NAME)
    tab.shows("≤ 12/s", "Only offsets are known")


def test_an_exception_leaves_the_other_parts_of_the_page(tab):
    broken = {"apps": [None]}
    answer_with(tab, "home", lambda _: broken)
    tab.expected = "TypeError"
    tab.open("")
    tab.shows("This part cannot be shown", "Throughput", "Busiest topics")
    broken = {"broker_count": 4242}
    tab.shows("4,242")
    tab.press("Try again")
    expect(tab.page.get_by_role("alert")).to_have_count(0)


@pytest.mark.parametrize(("status", "code"), [(403, "NOT_ALLOWED"), (503, "TIMED_OUT")])
def test_a_failed_request_leaves_the_other_parts_of_the_page(tab, status, code):
    tab.page.route(
        re.compile(r"/api/v1/(topic|topics/sizes)\?"),
        lambda route: route.fulfill(status=status, json={"error": "Not now", "code": code}),
    )
    tab.expect_status(status)
    tab.open("topics")
    tab.shows(JOBS, "The sizes cannot be read: Not now")
    tab.open(f"topics/{JOBS}")
    tab.shows("retention.ms", "Not now")
