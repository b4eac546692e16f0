"""The tree resets, rebuilds and rolls back the apps of each release, and refuses code that does not fit.

Where it can, a command meets the data before any worker of the tree has run.
"""

from contextlib import contextmanager
from itertools import product

import pytest

from tests.upgrade.golden.apps import stories, unpacked_apps
from tests.upgrade.golden.archive import archives
from tests.upgrade.golden.site import for_each
from tests.upgrade.golden.stories.books import GATHER_TOPIC
from tests.upgrade.releases import FOURTH, SECOND, WAIT_S


def reset(app):
    app.flowlog("app", "reset", app.path, "--yes", "--state-dir", "state")


def refuse_changed_code(clicks):
    def refusal(**env):
        with clicks.start_worker(**env) as running:
            assert running.process.wait(WAIT_S) != 0
            return running.log

    def check():
        assert "windows changed from tumbling(1d)" in refusal(CLICKS_WINDOW="1h")
        assert "version 2 of clicks has taken over" in refusal(CLICKS_VERSION="1")

    check()
    clicks.go_on()
    check()


def roll_back(cup):
    if cup.archive.is_since(FOURTH):
        with cup.worker() as live:
            cup.env["LEAGUE_VERSION"] = "1"
            with cup.switched(live, "rollback") as running:
                cup.resume(running)
                running.stop()


def keep_placement_and_erasure_in_a_reset(league):
    reset(league)
    league.go_on()


def keep_placement_and_erasure_in_a_rebuild(league):
    with league.worker() as live:
        league.env["LEAGUE_VERSION"] = "2"
        with league.switched(live, "rebuild") as running:
            league.resume(running)
            running.stop()


def decide_no_command_twice_after_a_reset(bank):
    reset(bank)
    with bank.worker() as running:
        bank.check_commands(running)
        running.stop()


def keep_the_ids_of_events(payments, recompute):
    """The events were decided by the release, and by the tree. `ship` is behind a repartition topic."""
    payments.go_on()
    live = payments.ids()
    with recompute() as running:
        for name, rows in payments.expected_tables().items():
            running.wait_until(lambda name=name: payments.rows(running, name), rows)
        running.stop()
    for call in product(("charge", "mail"), payments.expected_outputs()):
        ids = payments.ids()[call]
        assert (set(ids), len(ids) > len(live[call])) == (set(live[call]), True), call


def keep_the_ids_of_events_in_a_reset(payments):
    def recompute():
        reset(payments)
        return payments.worker()

    keep_the_ids_of_events(payments, recompute)


def keep_the_ids_of_events_in_a_rebuild(payments):
    @contextmanager
    def recompute():
        with payments.worker() as live:
            payments.env["PAYMENTS_VERSION"] = "2"
            with payments.switched(live, "rebuild", "--accept-pending") as running:
                yield running

    keep_the_ids_of_events(payments, recompute)


def gather_views_in_a_reset(books):
    if not books.is_gathered:
        reset(books)
        with books.worker() as running:
            books.pay()
            books.check(running)
            assert (books.flawed_views(running), books.exchanges()) == (set(), [GATHER_TOPIC])
            running.stop()


def gather_views_in_a_rebuild_until_its_rollback(books):
    if books.is_gathered:
        return
    with books.worker() as live:
        books.env["BOOKS_VERSION"] = "2"
        with books.switched(live, "rebuild") as rebuilt:
            books.pay()
            books.check(rebuilt)
            assert books.flawed_views(rebuilt) == set()
            books.env["BOOKS_VERSION"] = "1"
            with books.switched(rebuilt, "rollback") as running:
                books.resume(running)
                running.stop()


CHANGES = {
    "reset": {
        "clicks": refuse_changed_code,
        "cup": roll_back,
        "league": keep_placement_and_erasure_in_a_reset,
        "bank": decide_no_command_twice_after_a_reset,
        "payments": keep_the_ids_of_events_in_a_reset,
        "books": gather_views_in_a_reset,
    },
    "rebuild": {
        "league": keep_placement_and_erasure_in_a_rebuild,
        "payments": keep_the_ids_of_events_in_a_rebuild,
        "books": gather_views_in_a_rebuild_until_its_rollback,
    },
}


def change(archive, way):
    with unpacked_apps(archive) as site, site.broker():
        apps = [app for app in stories(site) if app.name in CHANGES[way]]
        for_each(apps, lambda app: CHANGES[way][app.name](app))


@pytest.mark.thorough
@pytest.mark.matrix
@archives(SECOND, with_not_begun=True)
def test_refusals_resets_and_rollbacks(archive):
    change(archive, "reset")


@pytest.mark.slow
@archives(FOURTH, with_not_begun=True)
def test_rebuilds(archive):
    change(archive, "rebuild")
