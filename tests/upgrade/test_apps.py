"""The apps of each release go on with the tree, and give the answers of a batch job."""

import signal
import sys
from pathlib import Path

import pytest

from tests.process import Process
from tests.upgrade.golden.apps import stories, unpacked_apps
from tests.upgrade.golden.archive import ARCHIVES, archives
from tests.upgrade.golden.site import for_each
from tests.upgrade.golden.stories.payments import Payments
from tests.upgrade.golden.stories.shop import KilledShop, Shop
from tests.upgrade.releases import FIRST, SECOND, THIRD, WAIT_S

pytestmark = pytest.mark.thorough

DYING = Path(__file__).with_name("dying.py")


def kills_of(folder, *arguments, **options):
    """Start a command until it has come through its migration. Returns the changes after which it died."""
    (kills := folder / "kills").touch()
    words = [sys.executable, "-P", DYING, kills, *arguments]
    while True:
        with Process(words, folder / "dying.log", cwd=folder, **options) as process:
            if not (status := process.wait(WAIT_S)):
                return kills.read_text()
            assert status == -signal.SIGKILL, process.log


def migrate_with_kills(app):
    site, release = app.site, app.archive.first
    worker = "worker", app.path, "-b", site.bootstrap, "--state-dir", "state"
    kills = kills_of(app.folder, *worker, "--http", "127.0.0.1:0", env=site.env | app.env)
    assert "set_offsets of today" in kills
    assert ("commit" in kills.split()) == (release == FIRST)
    assert ("set_offsets of a step" in kills) == (release == SECOND)
    assert ("unnoted" in kills) == (release in (SECOND, THIRD))


@archives(with_not_begun=True)
def test_they_go_on_from_their_state_folders_after_kills_inside_the_migrations(archive):
    def go_on(app):
        if app.name == "shop":
            app.delete_users()
        if isinstance(app, Shop | KilledShop | Payments):
            migrate_with_kills(app)
        app.go_on()

    with unpacked_apps(archive) as site:
        if archive.first == FIRST:
            broker = "broker", "--data-dir", "data", "--listen", "127.0.0.1:0"
            assert "_write_first_snapshot" in kills_of(site.home, *broker)
        with site.broker():
            for_each(apps := stories(site), go_on)
    assert {app.name: app.restored for app in apps if app.keeps_state and app.restored} == {}


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("archive", "source"),
    [
        pytest.param(archive, source, id=f"{archive}-{source}")
        for archive in ARCHIVES
        for source in ("changelogs", "backup")
        if source != "backup" or archive.is_since(THIRD)
    ],
)
def test_they_go_on_without_their_state_folders(archive, source):
    with unpacked_apps(archive) as site:
        site.delete_state_folders()
        if source == "backup":
            site.restore_backup()
        with site.broker():
            for_each(apps := stories(site), "go_on")
    assert [app.name for app in apps if app.restored == 0] == []
