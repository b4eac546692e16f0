"""Which files the files source takes for the same after a project has moved."""

import os
import shutil

import pytest

import flowlog as fl
from tests.io.driving import Driver


def source_in(code_folder):
    """A source of in/*.jsonl in the current folder, as code in this folder declares it."""
    declaration = 'fl.io.files("in/*.jsonl", value=int, settle="0s")'
    return eval(declaration, {"fl": fl, "__file__": str(code_folder / "app.py")})


def read(code_folder, positions):
    driver = Driver(source_in(code_folder))
    driver.positions = positions
    values = driver.poll()
    driver.stop()
    return values, driver.positions


@pytest.fixture
def positions(tmp_path, monkeypatch):
    """Those of the project `old`. The test runs in its copy, `new`."""
    (tmp_path / "old/in").mkdir(parents=True)
    (tmp_path / "old/in/a.jsonl").write_text("1\n")
    os.utime(tmp_path / "old/in/a.jsonl", (1, 1))
    monkeypatch.chdir(tmp_path / "old")
    _, positions = read(tmp_path / "old", {})
    monkeypatch.chdir(
        shutil.copytree(tmp_path / "old", tmp_path / "new", copy_function=shutil.copy)
    )
    return positions


@pytest.mark.parametrize("is_of_0_4_0", [False, True])
def test_a_file_that_has_moved_with_the_code_is_read_on(tmp_path, positions, is_of_0_4_0):
    if is_of_0_4_0:
        del positions[str(tmp_path / "old/in/a.jsonl")]["code_folder"]
    (tmp_path / "new/in/a.jsonl").write_text("1\n2\n")
    values, positions = read(tmp_path / "new", positions)
    assert values == [2]
    assert list(positions) == [str(tmp_path / "new/in/a.jsonl")]


def test_the_same_code_in_another_current_folder_reads_other_files(tmp_path, positions):
    assert read(tmp_path / "old", positions)[0] == [1]


def test_code_that_moves_alone_keeps_its_files(tmp_path, positions, monkeypatch):
    monkeypatch.chdir(tmp_path / "old")
    assert read(tmp_path / "new", positions)[0] == []


def test_a_file_that_was_archived_during_the_move_is_known_when_it_is_back(tmp_path, positions):
    os.rename("in/a.jsonl", "a.jsonl")
    _, positions = read(tmp_path / "new", positions)
    os.rename("a.jsonl", "in/a.jsonl")
    assert read(tmp_path / "new", positions)[0] == []


def test_another_delivery_beside_newly_deployed_code_is_a_new_file(tmp_path, positions):
    (tmp_path / "new/in/a.jsonl").write_text("7\n")
    assert read(tmp_path / "new", positions)[0] == [7]


@pytest.mark.parametrize(
    ("data_folder", "kinds"),
    [("new/data", {"corrected", "renamed"}), ("data", {"added", "gone"})],
)
def test_other_rows_are_a_correction_only_if_the_data_folder_has_moved_too(
    tmp_path, positions, data_folder, kinds
):
    (tmp_path / "new/in/a.jsonl").write_text("7\n")
    run = fl.io.SourceRun(
        app="a", name="s", positions=positions, wait=print, data_folder=tmp_path / data_folder
    )
    assert {change.kind for change in source_in(tmp_path / "new").changes(run)} == kinds
