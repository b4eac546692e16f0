"""A release's frozen data: how it is packed, and where its parts are unpacked."""

import fcntl
import shutil
import tarfile
from compression.zstd import CompressionParameter
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.upgrade.releases import EIGHTH, FIRST, LAST, RELEASES, SEVENTH

FOLDER = Path(__file__).with_name("archives")
PROGRAMS = Path(__file__).parents[1] / "stored"
LEFT_OUT = "flowlog-golden-*/code", "logs", "__pycache__", "LOG", "LOG.old.*"
"""The copy of the programs, and the logs of workers and of RocksDB."""
COMPRESSION = {
    CompressionParameter.compression_level: 19,
    CompressionParameter.enable_long_distance_matching: True,
}


@dataclass(frozen=True)
class Archive:
    """The data that the release `first` has begun, and `last` has left. Most often these are the same."""

    first: str
    last: str

    @classmethod
    def named(cls, name):
        first, _, last = name.partition("-")
        return cls(first, last or first)

    def __str__(self):
        return self.first if self.first == self.last else f"{self.first}-{self.last}"

    @property
    def path(self):
        return FOLDER / f"{self}.tar.zst"

    def is_since(self, release):
        """Whether the data was begun by this release or a later one."""
        return RELEASES.index(self.first) >= RELEASES.index(release)

    def is_between(self, oldest, newest):
        return self.is_since(oldest) and RELEASES.index(self.first) <= RELEASES.index(newest)

    @contextmanager
    def empty_home(self, part):
        """The folder of one part, with a copy of the programs in `code`. After a failure it is kept.

        It is the same on every machine, because positions in files, Iceberg's metadata and the records of
        data folders have absolute paths. So another process that needs it waits for the end of the block.
        """
        home = Path(f"/tmp/flowlog-golden-{self}-{part}")
        with Path(f"{home}.lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            shutil.rmtree(home, ignore_errors=True)
            home.mkdir(0o700)
            shutil.copytree(PROGRAMS, home / "code", ignore=shutil.ignore_patterns("__pycache__"))
            yield home
            shutil.rmtree(home)

    @contextmanager
    def unpacked(self, part):
        """That folder with the part's files."""

        def of_part(member, _):
            folder, _, member.name = member.name.partition("/")
            return member if folder == part else None

        with self.empty_home(part) as home:
            with tarfile.open(self.path, "r|zst") as tar:
                tar.extractall(home, filter=of_part)
            yield home

    def pack(self, homes):
        """Write the archive from the folder of each part."""

        def without_owner(member):
            return member.replace(
                uid=0, gid=0, uname="", gname="", mtime=int(member.mtime), deep=False
            )

        with tarfile.open(
            self.path, "w:zst", format=tarfile.GNU_FORMAT, options=COMPRESSION
        ) as tar:
            for part, home in homes.items():
                for path in kept_files(home):
                    name = part / path.relative_to(home)
                    tar.add(path, name, recursive=False, filter=without_owner)


def kept_files(folder):
    """The files and folders that go into an archive."""
    for path in sorted(folder.iterdir()):
        if not any(map(path.match, LEFT_OUT)):
            yield path
            if path.is_dir() and not path.is_symlink():
                yield from kept_files(path)


NOT_BEGUN = Archive(SEVENTH, EIGHTH)
"""Apps of 0.5.0 that 0.6.0 has run for a moment, so that its formats 9, 10 and 11 have not begun."""
ARCHIVES = *map(Archive.named, RELEASES), NOT_BEGUN


def archives(oldest=FIRST, newest=LAST, *, with_not_begun=False):
    """The archives of these releases and those between them, as the parameter `archive` of a test."""
    found = [one for one in ARCHIVES if one.is_between(oldest, newest)]
    found = [one for one in found if with_not_begun or one != NOT_BEGUN]
    return pytest.mark.parametrize("archive", found, ids=str)
