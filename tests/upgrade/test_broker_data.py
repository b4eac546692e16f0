"""A broker opens what each release has stored: after a clean stop, in remote storage, and when secured."""

import json

import pytest

from tests.upgrade.golden.apps import stories
from tests.upgrade.golden.archive import archives
from tests.upgrade.golden.secured import ADMIN, ALICE, APPS, SecuredSite
from tests.upgrade.golden.site import Site, for_each
from tests.upgrade.golden.stopped import Tiered, broker_of
from tests.upgrade.golden.stories.topics import Topics
from tests.upgrade.releases import FIFTH, FOURTH, THIRD

pytestmark = pytest.mark.thorough


@archives()
def test_topics_offsets_transactions_and_remote_records_go_on_after_a_stop(archive):
    with archive.unpacked("stopped") as home, broker_of(site := Site(archive, home)):
        Topics(site).go_on()
        if archive.is_since(FOURTH):
            Tiered(site).go_on()


@archives(FIFTH)
def test_a_recovery_point_is_used_after_a_kill(archive):
    with archive.unpacked("apps") as home, (site := Site(archive, home)).broker():
        assert Topics(site).recovery_points()  # A broker removes one that it cannot use.


@pytest.mark.matrix
@archives(THIRD, with_not_begun=True)
def test_apps_go_on_with_the_rights_that_the_release_has_granted(archive):
    with archive.unpacked("secured") as home, (site := SecuredSite(archive, home)).broker():
        for_each(stories(site, APPS), "go_on")


@archives(THIRD)
def test_a_secured_broker_and_its_backups_go_on(archive):
    def check(values):
        assert site.run(f"consume orders -e -f %v {ALICE}").split() == values
        with pytest.raises(AssertionError, match="NOT_ALLOWED"):
            site.run(f"produce orders {ALICE}", "denied")
        assert json.loads(site.run(f"quotas list -o json {ADMIN}")) == quotas != []

    with archive.unpacked("secured") as home:
        site, quotas = SecuredSite(archive, home), json.loads((home / "quotas.json").read_text())
        [old_piece] = home.glob("backups/data/*.log")
        with site.broker():
            check(["old"])
            site.run(f"produce orders {ADMIN}", "new")
            site.run(f"backup backups --verify {ADMIN}")
        site.run("restore backups --backup 1 --data-dir first")
        site.run("backups prune backups --keep 1 --apply")
        assert old_piece.exists(), "the second backup is an increment"
        site.run("restore backups --data-dir second")
        for folder, values in ("first", ["old"]), ("second", ["old", "new"]):
            with site.broker(folder):
                check(values)
