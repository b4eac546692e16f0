"""Accidents with files between `kill -9` and the next start: no clean stop wrote down what there was."""

from __future__ import annotations

import shutil

from flowlog.broker.storage.written_logs import WRITTEN_LOGS
from tests.accidents.accident import Remedy, accident
from tests.accidents.disks import put_back, restore, take_away
from tests.accidents.site import Site
from tests.waiting import wait_until


def kill_later(site: Site) -> None:
    """Start, write, and lose the process once the broker has noted what was written."""
    site.start()
    site.write_to_everything(25)
    notes = [disk / WRITTEN_LOGS for disk in site.disks]
    before = [note.stat().st_mtime_ns for note in notes]
    site.write_to_everything()
    wait_until(
        lambda: all(n.stat().st_mtime_ns > b for n, b in zip(notes, before, strict=True)),
        what="a note of what was written",
    )
    site.kill()


@accident()
def killed_and_second_disk_restored(site: Site) -> Remedy:
    """The second disk's backup is older than what was there."""
    kill_later(site)
    disk = site.disks[1]
    aside = restore(site, disk)
    return Remedy(lambda: put_back(aside, disk), told_by="disk2")


@accident()
def killed_and_first_disk_restored(site: Site) -> Remedy:
    """The first disk's backup has older metadata, too."""
    kill_later(site)
    disk = site.disks[0]
    aside = restore(site, disk)
    return Remedy(lambda: put_back(aside, disk), told_by="disk1|disk2")


@accident()
def killed_and_partition_restored(site: Site) -> Remedy:
    """One partition's folder is an older copy."""
    assert site.backup is not None
    kill_later(site)
    folder = site.folder_of("orders")
    [older] = site.backup.folder.glob(f"*/{folder.name}")
    aside = take_away(folder)
    shutil.copytree(older, folder)
    return Remedy(lambda: put_back(aside, folder), told_by=folder.name)


@accident(quick=True)
def killed_and_newest_segment_removed(site: Site) -> Remedy:
    """Somebody cleaned up before the broker was started again."""
    kill_later(site)
    path, aside = site.log_files("orders")[-1], site.root / "segment"
    path.rename(aside)
    return Remedy(lambda: aside.rename(path), told_by=path.parent.name)


@accident()
def killed_and_oldest_segment_removed(site: Site) -> Remedy:
    """Somebody made room before the broker was started again."""
    kill_later(site)
    path, aside = site.log_files("orders")[0], site.root / "segment"
    path.rename(aside)
    return Remedy(lambda: aside.rename(path), told_by=path.name)
