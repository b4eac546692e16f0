"""A file that cannot be read stops only itself, and `diagnose` names it."""

import gzip
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial

import pytest

import flowlog as fl
from tests.io.driving import Driver
from tests.io.permissions import without_privileges
from tests.io.rotating import append
from tests.io.seeded_disk import SeededDisk

RUN = fl.io.SourceRun(app="a", name="s", positions={}, wait=lambda seconds: None)
each_source = pytest.mark.parametrize(
    "source", [fl.io.tail, partial(fl.io.files, settle="0s")], ids=["tail", "files"]
)


def poll(driver):
    with without_privileges():
        return driver.poll()


@each_source
@pytest.mark.parametrize(("closed", "mode"), [("a/1.jsonl", 0), ("a", 0), ("a", 0o444)])
def test_the_others_go_on_and_it_is_read_once_it_can_be(tmp_path, source, closed, mode, caplog):
    for name, line in ("a", "1\n"), ("b", "2\n"):
        (tmp_path / name).mkdir()
        append(tmp_path / name / "1.jsonl", line)
    driver = Driver(source(tmp_path / "*" / "*.jsonl", value=int))
    (tmp_path / closed).chmod(mode)
    assert poll(driver) == [2]
    assert caplog.text.count("cannot be read: Permission denied") == 1
    with without_privileges():
        failed, good = driver.source.diagnose(RUN)
    assert (failed.status, good.status) == ("failed", "ok")
    assert failed.message.startswith(str(tmp_path / closed))
    (tmp_path / closed).chmod(0o755)
    assert poll(driver) == [2, 1]

    driver.stop()
    append(tmp_path / "a/1.jsonl", "3\n")
    (tmp_path / closed).chmod(mode)
    assert poll(driver) == [2, 1]
    (tmp_path / closed).chmod(0o755)
    assert poll(driver) == [2, 1, 3]
    assert "lost" not in caplog.text
    driver.stop()


@each_source
def test_they_are_counted_for_the_metric(tmp_path, source):
    append(path := tmp_path / "a.jsonl", "1\n")
    counts = []
    run = replace(RUN, report_unreadable=counts.append)
    with without_privileges(), closing(source(path, value=int).read(run)) as chunks:
        for mode, count in (0, 1), (0o644, 0):
            path.chmod(mode)
            for _ in range(3):
                next(chunks)
            assert counts[-1] == count


def test_a_position_waits_for_a_rotated_file_that_cannot_be_read(tmp_path, monkeypatch, request):
    disk = SeededDisk(tmp_path, monkeypatch)
    request.addfinalizer(disk.close)
    monkeypatch.setattr("flowlog.io.tail_source.tracking.REPLACED_KEEP_S", 0)
    driver = Driver(fl.io.tail(log := tmp_path / "app.log"))
    append(log, "a\n")
    disk.tick()
    poll(driver)
    driver.stop()
    append(packed := tmp_path / "app.log.2.gz", gzip.compress(b"a\nb\n"))
    disk.tick()
    append(plain := tmp_path / "app.log.1", "c\n")
    disk.tick()
    log.write_text("d\n")
    disk.tick()
    for mode, lines in (0, "ad"), (0o644, "abcd"):
        packed.chmod(mode)
        plain.chmod(mode)
        assert sorted(poll(driver)) == list(lines)
    driver.stop()


def test_latest_also_leaves_out_the_start_of_a_log_that_opens_later(tmp_path):
    driver = Driver(fl.io.tail(log := tmp_path / "app.log", start="latest"))
    append(log, "old\n")
    log.chmod(0)
    poll(driver)
    log.chmod(0o644)
    append(log, "new\n")
    assert poll(driver) == ["new"]
    driver.stop()


@each_source
def test_a_diagnosis_warns_of_no_files_and_of_rows_that_do_not_fit(tmp_path, source):
    source = source(tmp_path / "*.jsonl", value=int)
    assert [one.status for one in source.diagnose(RUN)] == ["warning"]
    append(tmp_path / "a.jsonl", "1\n")
    assert [one.status for one in source.diagnose(RUN)] == ["ok"]
    append(tmp_path / "a.jsonl", "x\n")
    assert [one.status for one in source.diagnose(RUN)] == ["warning", "ok"]


def test_a_diagnosis_names_a_missing_column(tmp_path):
    @dataclass
    class Sale:
        price: int

    append(tmp_path / "a.csv", "shop,cost\na,1\n")
    first, *_ = fl.io.files(tmp_path, value=Sale).diagnose(RUN)
    assert first.status == "failed"
    assert "no column 'price'" in first.message
