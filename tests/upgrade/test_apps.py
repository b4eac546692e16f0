"""The apps of each release go on with the tree, and give the answers of a batch job."""

import pytest

from tests.upgrade.golden.apps import stories, unpacked_apps
from tests.upgrade.golden.archive import archives
from tests.upgrade.golden.site import for_each
from tests.upgrade.releases import THIRD

pytestmark = pytest.mark.thorough


def restore_and_go_on(site):
    site.delete_state_folders()
    with site.broker():
        for_each(apps := stories(site), "go_on")
    assert [app.name for app in apps if app.restored == 0] == []


@archives(with_not_begun=True)
def test_they_go_on_from_their_state_folders(archive):
    with unpacked_apps(archive) as site, site.broker():
        apps = stories(site)
        for app in apps:
            if app.name == "shop":
                app.delete_users()
        for_each(apps, "go_on")
    assert {app.name: app.restored for app in apps if app.keeps_state and app.restored} == {}


@pytest.mark.matrix
@archives(with_not_begun=True)
def test_they_go_on_from_their_changelogs(archive):
    with unpacked_apps(archive) as site:
        restore_and_go_on(site)


@pytest.mark.matrix
@archives(THIRD, with_not_begun=True)
def test_they_go_on_from_a_restored_backup(archive):
    with unpacked_apps(archive) as site:
        site.restore_backup()
        restore_and_go_on(site)
