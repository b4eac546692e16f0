"""`tail` goes on from the positions of a release, and that release from today's."""

import json
import random
from functools import partial
from pathlib import Path

import pytest

import flowlog as fl
from tests.io import driving
from tests.io.rotating import CopyTruncate, Dated, Kubelet, Log4j, Program, PythonHandler
from tests.io.seeded_disk import SeededDisk
from tests.upgrade.releases import THIRD, python, since, variants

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


@pytest.mark.parametrize("seed", variants(0, 1, 2, 3))
@pytest.mark.parametrize("release", since(THIRD))
def test_no_line_is_lost_or_doubled(release, tmp_path, seed, monkeypatch, request):
    disk = SeededDisk(tmp_path, monkeypatch)
    request.addfinalizer(disk.close)
    rng, written = random.Random(seed), []
    (logs := tmp_path / "logs").mkdir()
    reader = driving.Driver(fl.io.tail(logs / "*.log"))
    programs = [make(logs / f"app{at}.log", lambda: None) for at, make in enumerate(PROGRAMS * 3)]
    neighbours = [Program(logs / name, lambda: None) for name in ("web.log", "web.2.log")]

    def write(*, rotates):
        for program in programs + neighbours:
            if rotates and program in programs and rng.random() < 0.7:
                program.rotate()
                program.count += 1
                disk.tick()
            written.append(f"{program.key.name} {len(written)}")
            program.write(written[-1])
            disk.tick()

    def read_with_the_release():
        arguments = "-c", READ, Path(driving.__file__), logs / "*.log"
        said = python(release, *arguments, input=json.dumps(reader.positions), cwd=tmp_path)
        lines, reader.positions = json.loads(said)
        reader.records += lines

    for rotates in False, True, True:
        write(rotates=rotates)
        read_with_the_release()
    assert sorted(reader.values) == sorted(written)
    for _ in range(2):
        for rotates in False, True, True:
            write(rotates=rotates)
        assert sorted(reader.poll()) == sorted(written)
        reader.stop()
    assert reader.records[reader.values.index(written[-1])].key == str(logs / "web.2.log")
    write(rotates=False)
    read_with_the_release()
    assert sorted(reader.values) == sorted(written)
    write(rotates=False)
    assert sorted(reader.poll()) == sorted(written)
    reader.stop()
