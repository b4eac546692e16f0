"""The part of an archive with rotated logs, and the positions of `fl.io.tail` in them."""

import json
import os
import random
import shutil
from contextlib import ExitStack
from functools import partial
from itertools import count

from flowlog.io.tail_source.birth import birth_ns
from tests.io import driving
from tests.io.rotating import CopyTruncate, Dated, Kubelet, Log4j, Program, PythonHandler
from tests.upgrade.releases import python

READ = """
import json, runpy, sys
import flowlog as fl

try:
    from flowlog.io.tail_source import tracking
except ImportError:  # before 0.4.0
    tracking = fl.io.tail_reading
tracking.REPLACED_KEEP_S = -1
driver = runpy.run_path(sys.argv[1])["Driver"](fl.io.tail(sys.argv[2]))
driver.positions = json.load(sys.stdin)
print(json.dumps([driver.poll(), driver.positions]))
"""
PROGRAMS = [
    CopyTruncate,
    Dated,
    Kubelet,
    PythonHandler,
    partial(PythonHandler, suffix=".gz"),
    partial(Log4j, names="{stem}.{i}.log"),
    partial(Log4j, names="{stem}-{i}.log"),
    partial(Log4j, names="{stem}-{i}.log", suffix=".gz"),
    partial(Log4j, names="{stem}.log.{i}", suffix=".xz"),
    partial(Log4j, names="old/{stem}.log.{i}"),
]
DELETED = 2**62, 1
"""The identity of a file that is gone."""
START_S = 10**9
"""Files get whole seconds from here on as their times, which an archive keeps exactly."""


def identities(home):
    """By its path, each file's inode and time of birth."""
    found = {}
    for path in files_of(home):
        with path.open() as file:
            found[str(path)] = path.stat().st_ino, birth_ns(file.fileno())
    return found


def files_of(home):
    paths = (path for folder in ("app-logs", "pods") for path in (home / folder).rglob("*"))
    return [path for path in paths if path.is_file() and not path.is_symlink()]


def positions_on_this_disk(home):
    """The release's positions, with the inodes and times of birth that unpacking has given their files."""
    now = identities(home)
    before = json.loads((home / "identities.json").read_text())
    new_identities = {inode: now[path] for path, (inode, _) in before.items()}
    positions = json.loads((home / "positions.json").read_text())
    for position in positions.values():
        if isinstance(position, dict) and position["inode"]:
            position["inode"], born_ns = new_identities.get(position["inode"], DELETED)
            if "born_ns" in position:
                position["born_ns"] = born_ns
    return positions


def make(archive, home):
    with ExitStack() as open_files:
        read_and_rotate(archive, home, open_files)
    (home / "identities.json").write_text(json.dumps(identities(home)))


def read_and_rotate(archive, home, open_files):
    """The release reads through two rotations, and two more are left unread.

    Each file is kept open, so that no inode is used twice.
    """
    rng, seconds, written, read, positions = random.Random(0), count(START_S), [], [], {}
    (logs := home / "app-logs").mkdir()
    programs = [make(logs / f"app{at}.log", lambda: None) for at, make in enumerate(PROGRAMS * 2)]
    neighbours = [Program(logs / name, lambda: None) for name in ("web.log", "web.2.log")]

    def set_times():
        for path in sorted(files_of(home), key=lambda path: path.stat().st_mtime_ns):
            if path.stat().st_mtime > 1.1 * START_S:
                open_files.enter_context(path.open())
                os.utime(path, (0, next(seconds)))

    def write(*, rotates):
        for program in programs + neighbours:
            if rotates and program in programs and rng.random() < 0.7:
                program.rotate()
                program.count += 1
                set_times()
            written.append(f"{program.key.name} {len(written)}")
            program.write(written[-1])
            set_times()

    driver = shutil.copy(driving.__file__, home / "code")
    for rotates in False, True, True:
        write(rotates=rotates)
        line = "-c", READ, driver, logs / "*.log"
        said = python(archive.first, *line, input=json.dumps(positions), cwd=home)
        lines, positions = json.loads(said)
        read += lines
    assert sorted(read) == sorted(written)
    for rotates in False, True, True:
        write(rotates=rotates)
    (home / "positions.json").write_text(json.dumps(positions))
    (home / "unread.json").write_text(json.dumps(written[len(read) :]))
