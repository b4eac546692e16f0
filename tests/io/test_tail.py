"""Followed logs: each line once, through every kind of rotation."""

import gzip
import os
import random
import shutil
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.io.tail_source import files as tail_files
from flowlog.io.tail_source import reading as tail_reading
from tests.io.driving import Driver
from tests.io.rotating import PACKERS, append
from tests.io.seeded_disk import SeededDisk


class Log(Driver):
    """A program that writes app.log, and logrotate."""

    def __init__(self, disk, folder, pattern="*.log", **options):
        super().__init__(fl.io.tail(folder / pattern, **options))
        self.folder, self.path = folder, folder / "app.log"
        self.disk = disk

    def step(self):
        self.disk.note_changes()
        super().step()

    def write(self, data, path=None):
        with (path or self.path).open("ab") as file:
            file.write(data.encode() if isinstance(data, str) else data)
        self.disk.tick()

    def shift(self):
        old = sorted(self.folder.glob("app.log.*"), key=lambda one: -int(one.name.split(".")[2]))
        for path in old:
            _, _, number, *rest = path.name.split(".")
            path.rename(self.folder / ".".join(["app.log", str(int(number) + 1), *rest]))
        return self.folder / "app.log.1"

    def rename(self):
        self.path.rename(self.shift())
        self.write("")

    def copy(self):
        shutil.copy(self.path, self.shift())
        self.disk.tick()

    def truncate(self):
        os.truncate(self.path, 0)
        self.disk.tick()

    def compress(self, between=lambda: None):
        if (plain := self.folder / "app.log.1").exists():
            packed, data = self.folder / "app.log.1.gz", gzip.compress(plain.read_bytes())
            self.write(data[:20], packed)
            between()
            self.write(data[20:], packed)
            between()
            shutil.copystat(plain, packed)
            plain.unlink()


@pytest.fixture
def log_in(tmp_path, monkeypatch):
    logs, disk = [], SeededDisk(tmp_path, monkeypatch, seed=0)

    def make(*arguments, **options):
        logs.append(Log(disk, tmp_path, *arguments, **options))
        return logs[-1]

    yield make
    for log in logs:
        log.stop()
    disk.close()


@pytest.mark.parametrize("pattern", ["*.log", "app.log*"])
@pytest.mark.parametrize(
    "seed", range(125, 125 + int(os.environ.get("FLOWLOG_EXAMPLES", "1")) * 10)
)
def test_each_line_is_read_once_and_in_order_through_rotations_and_restarts(log_in, pattern, seed):
    rng, log, written = random.Random(seed), log_in(pattern), []
    log.write("")
    log.poll()

    def maybe_read():
        rng.choice([log.poll, log.step, log.stop, log.stop, lambda: None, lambda: None])()

    for _ in range(30):
        match rng.choice(["write", "write", "write", "rename", "copy", "compress"]):
            case "write":
                written.append(f"line {len(written)} " + "x" * rng.choice([0, 10, 1500]))
                log.write(written[-1][:3])
                maybe_read()
                log.write(written[-1][3:] + "\n")
            case "rename":
                log.rename()
            case "copy":
                log.copy()
                maybe_read()
                log.truncate()
            case "compress":
                log.compress(maybe_read)
        maybe_read()

    assert log.poll() == written
    assert {record.key for record in log.records} == {str(log.path)}


def test_old_rotated_files_are_left_out_and_other_logs_are_no_rotations(log_in, tmp_path):
    log = log_in()
    log.write("old\n", tmp_path / "app.log.1")
    log.write("same\n")
    log.write("same\n", tmp_path / "app-2.log")
    assert log.poll() == ["same", "same"]
    log.rename()
    assert log.poll() == ["same", "same"]


def test_latest_leaves_out_what_is_there_at_the_first_start_only(log_in):
    log = log_in(start="latest")
    log.write("old\nhal")
    log.poll()
    log.stop()
    log.write("f\n")
    assert log.poll() == ["half"]


def test_lines_read_between_the_copy_and_the_truncation_are_not_doubled(log_in):
    log = log_in()
    log.write("a\n")
    log.copy()
    log.write("b\n")
    log.folder.joinpath("app.log.1").rename(log.folder / "later")
    log.poll()
    log.folder.joinpath("later").rename(log.folder / "app.log.1")
    log.truncate()
    log.write(b"\0\0\0\0c\n")
    assert log.poll() == ["a", "b", "c"]


def test_a_reused_inode_with_other_content_is_read_from_its_start(log_in, caplog):
    log = log_in()
    banner = "#" * 2000
    log.write(f"{banner}\nfirst\n")
    log.poll()
    log.stop()
    log.truncate()
    log.write(f"{banner}\nother\nlonger\n")
    assert log.poll() == [banner, "first", banner, "other", "longer"]
    assert caplog.text.count("lines after byte 2007, if it had any, are lost") == 1


@pytest.mark.parametrize("goes_to", ["app.log.1", "elsewhere", None])
def test_a_program_may_write_on_after_its_log_is_moved_or_deleted(log_in, monkeypatch, goes_to):
    log = log_in()
    with log.path.open("ab", buffering=0) as file:
        file.write(b"a\n")
        log.poll()
        log.path.rename(log.folder / goes_to) if goes_to else log.path.unlink()
        file.write(b"b\nlast")
    monkeypatch.setattr(tail_reading, "QUIET_S", 1e9)
    assert log.poll() == ["a", "b"]
    monkeypatch.setattr(tail_reading, "QUIET_S", -1)
    assert log.poll() == ["a", "b", "last"]


def test_a_log_that_is_away_for_a_while_is_not_read_again(log_in):
    log = log_in()
    log.write("a\n")
    log.poll()
    log.path.rename(log.folder / "away")
    log.poll()
    (log.folder / "away").rename(log.path)
    log.write("b\n")
    assert log.poll() == ["a", "b"]


@pytest.mark.parametrize("name", ["app.2.log", "app.log.2", "app-2026-12-01.log"])
@pytest.mark.parametrize("comes_later", [False, True])
def test_a_live_log_with_a_rotated_name_is_a_log(log_in, tmp_path, monkeypatch, name, comes_later):
    monkeypatch.setattr(tail_reading, "QUIET_S", -1)
    log, other = log_in("*"), tmp_path / name
    if not comes_later:
        log.write("total=1", other)
    log.write("a\n")
    log.poll()
    log.write("total=12" if comes_later else "2", other)
    log.poll()
    log.write("34\n", other)
    assert log.poll() == ["a", "total=1234"]
    assert [one.key for one in log.records] == [str(log.path), str(other)]


def test_a_new_log_outside_the_pattern_is_not_read_after_a_rotation_either(log_in, caplog):
    log = log_in("app.log")
    log.write("a\n")
    log.poll()
    for _ in range(2):
        log.write("other\n", log.folder / "app.2.log")
        assert log.poll() == ["a"]
        log.rename()
    assert caplog.text.count("app.2.log is not read") == 1


def test_files_with_equal_content_are_each_read(log_in, monkeypatch):
    monkeypatch.setattr(tail_files, "QUIET_S", 0)
    log = log_in()
    append(log.path, "done\n")
    log.poll()
    log.stop()
    for _ in range(3):
        log.disk.tick()
        log.path.rename(log.shift())
        append(log.path, "done\n")
    assert log.poll() == ["done"] * 4


def test_an_empty_log_may_get_its_inode_back_where_files_have_no_birth(log_in, monkeypatch):
    monkeypatch.setattr(tail_files, "birth_ns", lambda descriptor: 0)
    log = log_in()
    log.write("")
    log.poll()
    log.write("b\n")
    log.write("a\n", log.shift())  # `renamecopy` copies after it has made the new file.
    assert log.poll() == ["a", "b"]


def test_a_log_that_was_copied_twice_goes_on_in_the_longer_copy(log_in):
    log = log_in()
    log.write("a\n")
    log.poll()
    log.stop()
    for line in "b\n", "c\n":
        log.write(line)
        log.copy()
    log.truncate()
    assert log.poll() == ["a", "b", "c"]


def test_a_linked_log_rotates_beside_its_target_while_no_worker_runs(log_in, tmp_path):
    (pod := tmp_path / "pods" / "web").mkdir(parents=True)
    log = log_in()
    log.path.symlink_to(pod / "0.log")
    log.write("a\n")
    log.poll()
    log.stop()
    for day in "12":
        log.write(f"{day}\n")
        (pod / "0.log").rename(pod / f"0.log.2026120{day}-120000")
    log.write("z\n")
    assert log.poll() == ["a", "1", "2", "z"]


def test_a_link_may_lead_to_a_new_file_each_day(log_in, tmp_path):
    log = log_in("app.log")
    for day in "123":
        log.write(f"{day}\n", target := tmp_path / f"app-2026-12-0{day}.log")
        log.path.unlink(missing_ok=True)
        log.path.symlink_to(target)
        if day == "1":
            log.poll()
            log.stop()
        log.write("more\n")
    assert log.poll() == ["1", "more", "2", "more", "3", "more"]


@pytest.mark.parametrize("suffix", [".gz", ".xz"])
def test_half_written_and_damaged_files_stop_only_themselves(log_in, monkeypatch, caplog, suffix):
    monkeypatch.setattr(tail_files, "QUIET_S", 0)
    log, lines = log_in("*"), [str(number**3) for number in range(3000)]
    packed = PACKERS[suffix]("\n".join(lines).encode())
    log.write("this is not compressed at all", log.folder / f"bad{suffix}")
    log.write(packed[:-999], log.folder / f"half{suffix}")
    assert 0 < len(log.poll()) < len(lines)
    assert f"bad{suffix} cannot be read" in caplog.text
    assert f"half{suffix} cannot be read: it lacks its end" in caplog.text
    log.write(packed[-999:], log.folder / f"half{suffix}")
    assert log.poll() == lines


def test_the_hint_finds_files_elsewhere_and_repeats_none(log_in, tmp_path, caplog, monkeypatch):
    (far := tmp_path / "far" / "away").mkdir(parents=True)
    log = log_in()
    for name, keep_s in ("Mon", 0), ("Tue", 60):
        monkeypatch.setattr("flowlog.io.tail_source.tracking.REPLACED_KEEP_S", keep_s)
        log.write(f"{name}\n")
        log.poll()
        log.stop()
        log.path.rename(far / name)
        log.write("")
        log.poll()
    assert "give rotated=" in caplog.text
    log.stop()
    log.write("late\n", far / "Tue")
    log.write("Wed\n")
    log.path.rename(far / "Wed")
    log.source = fl.io.tail(tmp_path / "*.log", rotated=far)
    assert log.poll() == ["Mon", "Tue", "late", "Wed"]
    assert {one.key for one in log.records} == {str(log.path)}


def test_invalid_bytes_are_escaped_and_a_long_line_comes_in_whole_characters(log_in):
    log = log_in(max_line=17)
    log.write(b"\xef\xbb\xbfa\xff\r\n\n" + "é".encode() * 20 + b"\nz\n")
    assert log.poll() == ["a\\xff", "", "é" * 8, "é" * 8, "é" * 4, "z"]
    assert [bool(one.headers) for one in log.records] == [False, False, True, True, False, False]


def test_lines_of_json_become_values_or_bad_rows(log_in):
    @dataclass
    class Entry:
        level: str

    log = log_in(value=Entry)
    log.write('{"level": "info"}\n\nTraceback\n')
    assert log.poll() == [Entry("info")]
    assert [(bad.place, bad.raw) for bad in log.bad_rows] == [
        (f"{log.path}, byte 19", b"Traceback")
    ]


@pytest.mark.parametrize(
    "options", [{"encoding": "utf-16"}, {"start": "end"}, {"max_line": 1}, {"x": 1}]
)
def test_mistakes_are_reported_when_the_source_is_made(options):
    with pytest.raises(ConfigError):
        fl.io.tail("*.log", **options)


@pytest.mark.slow
def test_each_line_arrives_once_through_kills(tmp_path):
    log = Log(None, tmp_path)

    def feed(numbers):
        if numbers.start:
            log.path.rename(log.shift())
        append(log.path, "".join(f"{number}\n" for number in numbers))

    fl.testing.check_source(
        fl.io.tail(tmp_path / "app.log*"), feed=feed, number=int, kills=2, timeout="3m"
    )
