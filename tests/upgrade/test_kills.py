"""The data of each release opens whole, although a process is killed after each change of its migration."""

import signal
import sys
from pathlib import Path

import pytest

from tests.process import Process
from tests.upgrade.golden.apps import stories, unpacked_apps
from tests.upgrade.golden.archive import archives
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


@archives(with_not_begun=True)
def test_apps_go_on_after_kills_inside_their_migration(archive):
    with unpacked_apps(archive) as site:
        if archive.first == FIRST:
            broker = "broker", "--data-dir", "data", "--listen", "127.0.0.1:0"
            assert "_write_first_snapshot" in kills_of(site.home, *broker)
        with site.broker():
            apps = stories(site, (Shop, KilledShop, Payments))
            for app in apps:
                worker = "worker", app.path, "-b", site.bootstrap, "--state-dir", "state"
                kills = kills_of(
                    app.folder, *worker, "--http", "127.0.0.1:0", env=site.env | app.env
                )
                assert "set_offsets of today" in kills
                assert ("commit" in kills.split()) == (archive.first == FIRST)
                assert ("set_offsets of a step" in kills) == (archive.first == SECOND)
                assert ("unnoted" in kills) == (archive.first in (SECOND, THIRD))
            for_each(apps, "go_on")
