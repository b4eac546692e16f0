"""Two logs with similar names are written, rotated and compressed at random, while `tail` stops at random."""

import os
import random
from collections import defaultdict
from contextlib import ExitStack, closing
from functools import partial

import pytest

import flowlog as fl
from flowlog.io.tail_source import files as tail_files
from tests.io.driving import Driver
from tests.io.rotating import CopyTruncate, Dated, Kubelet, Log4j, Logrotate, PythonHandler
from tests.io.seeded_disk import SeededDisk

pytestmark = pytest.mark.thorough

EXAMPLES = int(os.environ.get("FLOWLOG_EXAMPLES", "1"))
PROGRAMS = {
    "slow copytruncate": CopyTruncate,
    "dated": Dated,
    "kubelet": Kubelet,
    "python by size": PythonHandler,
    "python by time": partial(PythonHandler, is_timed=True),
    "python with gzip": partial(PythonHandler, suffix=".gz"),
    "log4j 1": partial(Log4j, names="{stem}.log.{i}"),
    "log4j index": partial(Log4j, names="{stem}-{i}.log"),
    "log4j zip": partial(Log4j, names="{stem}-{i}.log", suffix=".zip"),
    "log4j bz2": partial(Log4j, names="{stem}.log.{day}", suffix=".bz2"),
    "log4j months": partial(Log4j, names="{day:%Y-%m}/{stem}-{day:%m-%d-%Y}-1.log", suffix=".gz"),
}
DIRECTIVES = [
    "create",
    "nocreate, compress",
    "create, compress, delaycompress",
    "create, dateext, compress, olddir old",
    "copytruncate",
    "copytruncate, compress, delaycompress, olddir old",
    "copytruncate, dateext, extension .log, compress",
    "copy",
    "copy, compress, dateext",
    "renamecopy, create, olddir old",
]


def rotate(program):
    program.rotate()
    program.count += 1


def remove_oldest(folder, programs):
    """This frees an inode, which the next file is likely to get."""
    files = {one for one in folder.glob("*/**/*") if one.is_file() and not one.is_symlink()}
    if rotated := sorted(files - {program.path for program in programs}):
        min(rotated, key=lambda one: one.stat().st_mtime_ns).unlink()


def check_each_line_is_read_once(make_program, seed, folder, monkeypatch):
    rng = random.Random(seed)
    (logs := folder / "logs").mkdir(0o755)
    pattern = rng.choice(
        ["*.log", "*", "**/*", "web-*.log" if make_program is Dated else "web.log"]
    )
    banner = rng.choice([None, "#fields", "#" * 1500])
    disk = SeededDisk(folder, monkeypatch, seed)
    if rng.random() < 0.3:  # Some file systems do not tell when a file was made.
        monkeypatch.setattr(tail_files, "birth_ns", lambda descriptor: 0)
    reader, written, is_down = Driver(fl.io.tail(logs / pattern)), defaultdict(list), False

    def pause():
        disk.note_changes()
        if not is_down:
            rng.choice([reader.poll, reader.step, reader.step, reader.stop, lambda: None])()

    programs = [make_program(logs / name, pause) for name in ("web.log", "web.2.log")]
    disk.empties_first = programs[0].empties_first
    with ExitStack() as stack:
        stack.callback(disk.close)
        stack.callback(reader.stop)
        if pattern == "web.log" and rng.random() < 0.5:  # Earlier rotated files are left out.
            is_down = True
            for number, program in enumerate(programs * 2):
                for line in filter(None, [banner, f"old {number}"]):
                    program.write(line)
                disk.note_changes()
                rotate(program)
                program.path.write_text("")
                disk.tick()
        disk.note_changes()
        reader.poll()
        for number in range(30):
            disk.tick(rng.choice([0, 0, 0, 0, 10, 100]))
            program = rng.choice(programs)
            if rng.random() < 0.15:
                is_down = not is_down
                reader.stop()
            if rng.random() < 0.4:
                rotate(program)
            elif not is_down and rng.random() < 0.2:
                reader.poll()
                remove_oldest(folder, programs)
            else:
                is_empty = not (program.path.exists() and program.path.stat().st_size)
                lines = [banner] if banner and is_empty else []
                for line in [*lines, "x" * rng.choice([0, 10, 1500]) + f"line {number}"]:
                    program.write(line)
                    if program is programs[0] or not pattern.startswith("web"):
                        written[str(program.key)].append(line)
            pause()
        reader.poll()

    def short(lines):
        return [line[-7:].lstrip("x") + f" ({len(line)})" for line in lines]

    case = f"{pattern}, banner of {len(banner or '')}"
    assert sorted(short(reader.values)) == sorted(
        short(line for lines in written.values() for line in lines)
    ), case
    arrange = list if programs[0].keeps_order else sorted
    for key, lines in written.items():
        read = [one.value for one in reader.records if one.key == key and one.value != banner]
        assert arrange(short(read)) == arrange(short(one for one in lines if one != banner)), case
    return reader


def test_a_seed_decides_the_times_and_the_order(tmp_path, monkeypatch):
    def run(name):
        (folder := tmp_path / name).mkdir()
        reader = check_each_line_is_read_once(Kubelet, 0, folder, monkeypatch)
        positions = [one | {"inode": 0} for one in reader.positions.values() if type(one) is dict]
        return reader.values, str(positions).replace(str(folder), "")

    assert run("first") == run("second")


@pytest.mark.parametrize("seed", range(4 * EXAMPLES))
@pytest.mark.parametrize("name", PROGRAMS)
def test_each_line_is_read_once(name, seed, tmp_path, monkeypatch):
    check_each_line_is_read_once(PROGRAMS[name], f"{name} {seed}", tmp_path, monkeypatch)


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_log_may_hold_the_same_lines_each_day(name, tmp_path, monkeypatch):
    rng = random.Random(name)
    for number in range(4 * EXAMPLES):
        (logs := tmp_path / str(number) / "logs").mkdir(parents=True)
        with closing(SeededDisk(logs.parent, monkeypatch, number)) as disk:
            if number % 2:
                monkeypatch.setattr(tail_files, "birth_ns", lambda descriptor: 0)
            reader = Driver(fl.io.tail(logs / rng.choice(["*.log", "*"])))
            program = PROGRAMS[name](logs / "web.log", disk.note_changes)
            line, day_count = "x" * [5, 20_000][number // 2 % 2], rng.choice([2, 3, 3, 4])
            program.write(line)
            disk.tick()
            reader.poll()
            reader.stop()
            for _ in range(day_count - 1):
                disk.tick(43_200)
                rotate(program)
                disk.tick(rng.choice([0, 43_200]))
                program.write(line)
            for after in reader.poll, reader.stop, reader.stop:
                disk.tick(100)
                reader.poll()
                after()
            assert [len(one) for one in reader.values] == [len(line)] * day_count, number


@pytest.mark.servers
@pytest.mark.parametrize("seed", range(3 * EXAMPLES))
@pytest.mark.parametrize("directives", DIRECTIVES)
def test_each_line_is_read_once_under_logrotate(directives, seed, tmp_path, monkeypatch):
    program = partial(Logrotate, directives=directives)
    check_each_line_is_read_once(program, f"{directives} {seed}", tmp_path, monkeypatch)
