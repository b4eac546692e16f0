"""A file that `fl.io.csv` replaces is open to the same people as before."""

import errno
import os
import stat
import struct
from pathlib import Path

import pytest

import flowlog as fl
from flowlog.io.csv_sink.stored import StoredFile
from tests.io.test_csv_sink import OWN, TABLE, both, lines, staged_file, write


@pytest.fixture
def path(tmp_path):
    return tmp_path / "out.csv"


def replace_rows(path, *pairs, run=TABLE):
    with staged_file(path, run, OWN, *pairs) as staged_output:
        staged_output.publish()


def access_of(path):
    status = path.stat()
    return status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode)


def give_away(path):
    """Give the file mode 640, and another owner and group as far as this user can."""
    if os.geteuid() == 0:
        os.chown(path, 1234, 5678)
    else:
        os.chown(path, -1, max([*os.getgroups(), os.getegid()], key=os.getegid().__ne__))
    path.chmod(0o640)


@both
@pytest.mark.parametrize("may_chown", [True, False])
def test_the_file_keeps_its_access_and_its_folder_gives_no_more(path, run, may_chown, monkeypatch):
    def refuse(*_):
        raise PermissionError

    replace_rows(path, ("a", 100), run=run)
    give_away(path)
    before = access_of(path)
    if not may_chown:
        monkeypatch.setattr(os, "chown", refuse)
    replace_rows(path, ("b", 2), run=run)
    write(fl.io.csv(path).open(run), ("c", 3))
    assert (access_of(path), lines(path)[1:]) == (before, ["b,2", "c,3"])
    _, group, mode = access_of(path.with_name(".out.csv.flowlog"))
    assert mode & 0o055 == (0o050 if group == before[1] else 0)


def test_the_file_keeps_its_acl(path):
    replace_rows(path, ("a", 1))
    # Tags, rights and ids, as in acl(5): only the owner and user 1234 may read.
    entries = (1, 6, -1), (2, 4, 1234), (4, 0, -1), (16, 4, -1), (32, 0, -1)
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    try:
        os.setxattr(path, "system.posix_acl_access", acl)
    except AttributeError, OSError:
        pytest.skip("the file system has no ACLs")
    replace_rows(path, ("b", 2))
    for file in path, *path.parent.glob(".*/keys-*"):
        assert os.getxattr(file, "system.posix_acl_access") == acl


def test_a_mounted_file_is_overwritten_also_after_a_kill_halfway(path, monkeypatch):
    def rename(source, target):
        if target == path:  # What rename(2) says of a mount point.
            raise OSError(errno.EBUSY, "Device or resource busy")
        os.replace(source, target)

    def die_halfway(*_):
        path.write_text("key,val")
        raise KeyboardInterrupt

    path.touch()
    monkeypatch.setattr(Path, "replace", rename)
    replace_rows(path, ("a", 100))
    replace_rows(path, ("b", 2))
    assert lines(path)[1:] == ["b,2"]
    with monkeypatch.context() as dying:
        dying.setattr(StoredFile, "_overwrite", die_halfway)
        with pytest.raises(KeyboardInterrupt):
            replace_rows(path, ("c", 3))
    assert fl.io.csv(path).describe_target(TABLE, OWN).added_count == 0
    assert write(fl.io.csv(path).open(TABLE), ("d", 4)) == {0: 2}
    assert lines(path)[1:] == ["c,3", "d,4"]
