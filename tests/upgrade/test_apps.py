"""The apps of each release go on with the tree, and give the answers of a batch job."""

import pytest

from tests.upgrade.golden.apps import stories, unpacked_apps
from tests.upgrade.golden.archive import ARCHIVES
from tests.upgrade.golden.site import for_each
from tests.upgrade.releases import THIRD

pytestmark = pytest.mark.thorough


CASES = [
    pytest.param(archive, way, id=f"{archive}-{way}")
    for archive in ARCHIVES
    for way in ("state", "changelogs", "backup")
    if way != "backup" or archive.is_since(THIRD)
]


@pytest.mark.matrix
@pytest.mark.parametrize(("archive", "way"), CASES)
def test_they_go_on(archive, way):
    """From their state folders, with empty ones, or from the restored backup."""
    with unpacked_apps(archive) as site:
        if way != "state":
            site.delete_state_folders()
        if way == "backup":
            site.restore_backup()
        with site.broker():
            apps = stories(site)
            for app in apps:
                if way == "state" and app.name == "shop":
                    app.delete_users()
            for_each(apps, "go_on")
    if way == "state":
        assert {app.name: app.restored for app in apps if app.keeps_state and app.restored} == {}
    else:
        assert [app.name for app in apps if app.restored == 0] == []
