"""A file is replaced whole or not at all. tests/e2e/test_power_cuts.py cuts the power after it."""

import stat

import pytest

from flowlog.base.durable_files import replacing, write_durably


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def test_a_new_file_gets_its_folders_and_its_mode(tmp_path):
    path = tmp_path / "a/b/notes"
    write_durably(path, b"first", 0o600)
    assert (path.read_bytes(), mode_of(path)) == (b"first", 0o600)


def test_a_replaced_file_keeps_its_mode(tmp_path):
    path = tmp_path / "notes"
    path.write_bytes(b"first")
    path.chmod(0o640)
    write_durably(path, b"second")
    assert (path.read_bytes(), mode_of(path)) == (b"second", 0o640)
    assert list(tmp_path.iterdir()) == [path]


def test_an_error_leaves_the_old_file_and_no_draft(tmp_path):
    path = tmp_path / "notes"
    path.write_bytes(b"first")

    def write_half():
        with replacing(path) as file:
            file.write(b"sec")
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        write_half()
    assert path.read_bytes() == b"first"
    assert list(tmp_path.iterdir()) == [path]
