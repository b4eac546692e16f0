"""Followed logs: each line once, through every kind of rotation."""

import gzip
import os
import random
import shutil
import time
from dataclasses import dataclass
from itertools import count

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.io import tail_reading
from tests.io.driving import Driver


class Log(Driver):
    """A program that writes app.log, and logrotate."""

    def __init__(self, folder, pattern="*.log", **options):
        super().__init__(fl.io.tail(folder / pattern, **options))
        self.folder, self.path = folder, folder / "app.log"
        self._times = count(
            time.time_ns(), 1000
        )  # File times are coarser than these tests are fast.

    def stamp(self, path):
        os.utime(path, ns=(0, next(self._times)))

    def write(self, data, path=None):
        with (path or self.path).open("ab") as file:
            file.write(data.encode() if isinstance(data, str) else data)
        self.stamp(path or self.path)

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
        self.stamp(shutil.copy(self.path, self.shift()))

    def truncate(self):
        os.truncate(self.path, 0)
        self.stamp(self.path)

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
def log_in(tmp_path):
    logs = []
    yield (
        lambda *arguments, **options: logs.append(Log(tmp_path, *arguments, **options)) or logs[-1]
    )
    for log in logs:
        log.stop()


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


@pytest.mark.thorough
def test_each_line_arrives_once_through_kills(tmp_path):
    log = Log(tmp_path)

    def feed(numbers):
        if numbers.start:
            log.rename()
        log.write("".join(f"{number}\n" for number in numbers))

    fl.testing.check_source(
        fl.io.tail(tmp_path / "app.log*"), feed=feed, number=int, kills=2, timeout="3m"
    )
